//! Parses `host:port` addresses and server lists of the form `1|host:port,2|host:port`.
//!
//! Only the syntax is checked. Names are resolved at each connection attempt.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kv_core::id::NodeId;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadAddress {
    #[error("'{0}' has no port; give host:port, for example 127.0.0.1:8000")]
    NoPort(String),
    #[error("'{address}' has no valid port; '{port}' should be a number from 1 to 65535")]
    Port { address: String, port: String },
    #[error("'{0}' has no valid host; give a name or an IP address, IPv6 in brackets as in [::1]:8000")]
    Host(String),
}

/// Splits `host:port`; an IPv6 host keeps its brackets. Rejects port 0, which cannot be connected to.
pub fn split_address(address: &str) -> Result<(&str, u16), BadAddress> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.is_empty() && !port.ends_with(']') => (host, port),
        _ => return Err(BadAddress::NoPort(address.into())),
    };
    let number = match port.parse::<u16>() {
        Ok(number) if number > 0 && port.bytes().all(|b| b.is_ascii_digit()) => number,
        _ => return Err(BadAddress::Port { address: address.into(), port: port.into() }),
    };
    if !is_host(host) {
        return Err(BadAddress::Host(address.into()));
    }
    Ok((host, number))
}

/// Whether two addresses are certainly the same, allowing for case, IP notation and `localhost`. Does not use DNS.
pub fn is_same_place(one: &str, other: &str) -> bool {
    let (Ok((host, port)), Ok((other_host, other_port))) = (split_address(one), split_address(other)) else {
        return one == other;
    };
    let (host, other_host) = (Host::of(host), Host::of(other_host));
    let is_local = |host: &Host, other: &Host| *host == Host::Localhost && other.is_first_loopback();
    port == other_port && (host == other_host || is_local(&host, &other_host) || is_local(&other_host, &host))
}

#[derive(PartialEq, Eq)]
enum Host {
    /// Either `127.0.0.1` or `::1`, depending on the resolver.
    Localhost,
    Ip(IpAddr),
    Name(String),
}

impl Host {
    fn of(host: &str) -> Host {
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        match host.trim_matches(['[', ']']).parse::<IpAddr>() {
            Ok(ip) => Host::Ip(ip.to_canonical()),
            Err(_) if name == "localhost" => Host::Localhost,
            Err(_) => Host::Name(name),
        }
    }

    fn is_first_loopback(&self) -> bool {
        matches!(self, Host::Ip(ip) if *ip == Ipv4Addr::LOCALHOST || *ip == Ipv6Addr::LOCALHOST)
    }
}

/// Splits a comma-separated list, skipping empty entries.
pub fn entries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|entry| !entry.is_empty())
}

fn is_host(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ipv6) => ipv6.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)),
    }
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadServers {
    #[error("the server list is empty; give ID|HOST:PORT, several separated by commas")]
    Empty,
    #[error("'{0}' is not a server entry; give ID|HOST:PORT with an id from 1, for example 1|localhost:8000")]
    Entry(String),
    #[error("server {id}: {source}")]
    Address { id: NodeId, source: BadAddress },
    #[error("the server list names node {0} twice; node IDs must be unique")]
    DuplicateId(NodeId),
    #[error("the server list gives {address} to nodes {first} and {second}; addresses must be unique")]
    DuplicateAddress { address: String, first: NodeId, second: NodeId },
}

/// Parses `1|host:port,2|host:port`, keeping the order and ignoring whitespace around each part.
pub fn parse_servers(list: &str) -> Result<Vec<(NodeId, String)>, BadServers> {
    let mut servers: Vec<(NodeId, String)> = Vec::new();
    for entry in entries(list) {
        let (id, address) = parse_server(entry)?;
        if servers.iter().any(|(other, _)| *other == id) {
            return Err(BadServers::DuplicateId(id));
        }
        if let Some((first, _)) = servers.iter().find(|(_, other)| is_same_place(other, &address)) {
            return Err(BadServers::DuplicateAddress { address, first: *first, second: id });
        }
        servers.push((id, address));
    }
    if servers.is_empty() { Err(BadServers::Empty) } else { Ok(servers) }
}

fn parse_server(entry: &str) -> Result<(NodeId, String), BadServers> {
    let bad = || BadServers::Entry(entry.into());
    let (id, address) = entry.split_once('|').ok_or_else(bad)?;
    let id = id.trim().parse().ok().filter(|id| *id > 0).map(NodeId).ok_or_else(bad)?;
    let address = address.trim();
    split_address(address).map_err(|source| BadServers::Address { id, source })?;
    Ok((id, address.into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn server_list_keeps_its_order() {
        let servers = parse_servers("2|localhost:8001, 1 | [::1]:8000,").unwrap();
        assert_eq!(servers, [(NodeId(2), "localhost:8001".into()), (NodeId(1), "[::1]:8000".into())]);
    }

    #[test]
    fn equivalent_addresses_are_recognized() {
        for (one, other, is_same) in [
            ("db1:8000", "DB1.:8000", true),
            ("localhost:8000", "127.0.0.1:8000", true),
            ("[::1]:8000", "localhost:8000", true),
            ("[::1]:8000", "127.0.0.1:8000", false),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1:1", true),
            ("[2001:DB8::0:1]:1", "[2001:db8::1]:1", true),
            ("localhost:8000", "127.0.0.2:8000", false),
            ("db1:8000", "db1:8001", false),
            ("db1:8000", "db2:8000", false),
        ] {
            assert_eq!(is_same_place(one, other), is_same, "{one} {other}");
        }
    }

    #[test]
    fn server_list_errors_show_the_expected_form() {
        for (list, message) in [
            ("", "the server list is empty; give ID|HOST:PORT, several separated by commas"),
            ("x:1", "'x:1' is not a server entry; give ID|HOST:PORT with an id from 1, for example 1|localhost:8000"),
            (
                "0|x:1",
                "'0|x:1' is not a server entry; give ID|HOST:PORT with an id from 1, for example 1|localhost:8000",
            ),
            (" , ", "the server list is empty; give ID|HOST:PORT, several separated by commas"),
            ("1|localhost:1,2|[::1]:1", "the server list gives [::1]:1 to nodes 1 and 2; addresses must be unique"),
            ("1|x", "server 1: 'x' has no port; give host:port, for example 127.0.0.1:8000"),
            ("1|x:1,1|y:1", "the server list names node 1 twice; node IDs must be unique"),
            ("1|x:1,2|X:1", "the server list gives X:1 to nodes 1 and 2; addresses must be unique"),
        ] {
            assert_eq!(parse_servers(list).unwrap_err().to_string(), message, "{list}");
        }
    }

    #[test]
    fn address_errors_show_the_expected_form() {
        let port = |address: &str, port: &str| {
            format!("'{address}' has no valid port; '{port}' should be a number from 1 to 65535")
        };
        let host = |address: &str| {
            format!("'{address}' has no valid host; give a name or an IP address, IPv6 in brackets as in [::1]:8000")
        };
        for (address, message) in [
            ("[::1]", "'[::1]' has no port; give host:port, for example 127.0.0.1:8000".into()),
            ("a:", "'a:' has no port; give host:port, for example 127.0.0.1:8000".into()),
            ("a:0", port("a:0", "0")),
            ("a:65536", port("a:65536", "65536")),
            ("a:+1", port("a:+1", "+1")),
            (":80", host(":80")),
            ("::1:80", host("::1:80")),
            ("a b:80", host("a b:80")),
        ] {
            assert_eq!(split_address(address).unwrap_err().to_string(), message, "{address}");
        }
    }

    proptest! {
        #[test]
        fn server_list_round_trips(ids in proptest::collection::btree_set(1u32.., 1..9)) {
            let servers: Vec<_> = ids.into_iter().map(|id| (NodeId(id), format!("host-{id}.example:{}", 1 + id % 65535))).collect();
            let list: Vec<_> = servers.iter().map(|(id, address)| format!("{id}|{address}")).collect();
            prop_assert_eq!(parse_servers(&list.join(",")), Ok(servers));
        }

        #[test]
        fn garbage_never_panics(list in "\\PC{0,40}") {
            let _ = parse_servers(&list);
        }
    }
}
