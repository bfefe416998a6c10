//! Parses server lists, as in `--servers` and `KV_SERVERS`.

use kv_core::id::NodeId;
use kv_wire::servers::{BadAddress, entries, split_address};

/// One entry of a server list: `host:port`, or `1|host:port` with a node id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Server {
    /// The node id, if the entry has one.
    pub node: Option<NodeId>,
    /// The node's address, as `host:port`.
    pub address: String,
}

/// The error from parsing a server list.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadServers {
    /// The text before `|` in this entry is not a positive integer.
    #[error("'{0}' in the list of servers has an invalid node id; expected 1|host:port,2|host:port")]
    Number(String),
    /// An address is not `host:port`.
    #[error("in the list of servers {0}")]
    Address(#[from] BadAddress),
}

/// Parses `1|host:port,2|host:port` or `host:port,host:port`. Ignores spaces, extra commas and an `http://` prefix.
pub fn parse(list: &str) -> Result<Vec<Server>, BadServers> {
    if entries(list).next().is_none() {
        split_address(list)?;
    }
    entries(list).map(parse_one).collect()
}

fn parse_one(entry: &str) -> Result<Server, BadServers> {
    let (node, address) = match entry.split_once('|') {
        None => (None, entry),
        Some((number, address)) => {
            let number = number.trim().parse().ok().filter(|n| *n > 0);
            (Some(NodeId(number.ok_or_else(|| BadServers::Number(entry.into()))?)), address.trim())
        }
    };
    // Other stores, such as etcd, write their endpoints as URLs.
    let address = address.strip_prefix("http://").map_or(address, |address| address.trim_end_matches('/'));
    split_address(address)?;
    Ok(Server { node, address: address.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_are_read() {
        let server = |node, address: &str| Server { node, address: address.into() };
        assert_eq!(
            parse("1|localhost:8000, 2|10.0.0.1:8001,[::1]:9,"),
            Ok(vec![
                server(Some(NodeId(1)), "localhost:8000"),
                server(Some(NodeId(2)), "10.0.0.1:8001"),
                server(None, "[::1]:9")
            ])
        );
    }

    #[test]
    fn spaces_commas_and_urls_are_accepted() {
        let addresses = |list| parse(list).map(|servers| servers.into_iter().map(|server| server.address).collect());
        for list in ["a:1,b:2", " a:1 , b:2 ,\n", "http://a:1,http://b:2/", "1|a:1,,2|http://b:2"] {
            assert_eq!(addresses(list), Ok(vec!["a:1".to_string(), "b:2".into()]), "{list}");
        }
        for empty in ["", " ", ","] {
            assert!(addresses(empty).is_err(), "{empty}");
        }
    }

    #[test]
    fn errors_name_the_entry() {
        let problem = |list| parse(list).unwrap_err().to_string();
        assert_eq!(
            problem("localhost:8000,localhost"),
            "in the list of servers 'localhost' has no port; give host:port, for example 127.0.0.1:8000"
        );
        for number in ["0|localhost:8000", "a|localhost:8000"] {
            assert_eq!(parse(number), Err(BadServers::Number(number.into())));
        }
    }
}
