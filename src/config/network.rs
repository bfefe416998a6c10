//! Listen addresses and bind errors.

use std::ffi::CStr;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use kv_wire::servers::{is_same_place, split_address};

/// Whether `host` is `localhost` or a loopback address. Other names count as remote, because DNS can change.
pub(super) fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || bare.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_loopback())
        || bare.parse::<Ipv6Addr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether `host` is a wildcard address, which can be bound but not dialled.
pub(super) fn is_unspecified(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.parse::<Ipv4Addr>().is_ok_and(|ip| ip.is_unspecified())
        || bare.parse::<Ipv6Addr>().is_ok_and(|ip| ip.is_unspecified())
}

/// Whether binding both addresses would conflict.
pub(super) fn is_same_port(one: &str, other: &str) -> bool {
    let (Ok((host, port)), Ok((other_host, other_port))) = (split_address(one), split_address(other)) else {
        return false;
    };
    port == other_port && (is_unspecified(host) || is_unspecified(other_host) || is_same_place(one, other))
}

/// The machine's host name. Asks the kernel, because the systemd unit hides `/proc/sys`.
pub fn hostname() -> Option<String> {
    let mut name = [0u8; 256];
    // SAFETY: the pointer and the length describe `name`.
    if unsafe { libc::gethostname(name.as_mut_ptr().cast(), name.len()) } != 0 {
        return None;
    }
    Some(CStr::from_bytes_until_nul(&name).ok()?.to_string_lossy().into_owned())
}

/// One of a node's listening ports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Port {
    /// The native protocol, for client libraries, `kv-cli` and other nodes.
    Native,
    Http,
    Resp,
}

impl Port {
    /// The configuration key that sets this port.
    pub fn key(self) -> &'static str {
        match self {
            Port::Native => "listen",
            Port::Http => "http.listen",
            Port::Resp => "resp.listen",
        }
    }
}

impl fmt::Display for Port {
    /// The key and its flag.
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Port::Native => "listen (--listen)",
            Port::Http => "http.listen (--http)",
            Port::Resp => "resp.listen",
        })
    }
}

/// A failure to bind a port. The message names the key to change.
#[derive(Debug, thiserror::Error)]
#[error("{} = \"{listen}\": {}", port.key(), self.reason())]
pub struct ListenError {
    port: Port,
    listen: String,
    source: io::Error,
}

impl ListenError {
    pub fn new(port: Port, listen: &str, source: io::Error) -> ListenError {
        ListenError { port, listen: listen.into(), source }
    }

    fn reason(&self) -> String {
        let port = self.port;
        match self.source.kind() {
            io::ErrorKind::AddrInUse => {
                let number = self.listen.rsplit(':').next().unwrap_or_default();
                format!(
                    "the port is in use, possibly by another instance of this node; `ss -ltnp sport = :{number}` \
                     shows the process. Stop it, or change {port}"
                )
            }
            io::ErrorKind::AddrNotAvailable => {
                format!("this machine has no such address; use a local address or 127.0.0.1 for {port}")
            }
            io::ErrorKind::PermissionDenied => {
                format!("permission denied; ports below 1024 are privileged, so use a higher one for {port}")
            }
            _ => self.source.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_localhost_and_loopback_addresses_are_local() {
        for host in ["localhost", "LOCALHOST", "127.0.0.1", "127.1.2.3", "[::1]"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["0.0.0.0", "[::]", "10.0.0.1", "example", "localhost.example", "[::ffff:10.0.0.1]"] {
            assert!(!is_loopback(host), "{host}");
        }
    }

    #[test]
    fn a_port_in_use_names_the_key() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listen = taken.local_addr().unwrap().to_string();
        let error = ListenError::new(Port::Http, &listen, std::net::TcpListener::bind(&listen).unwrap_err());
        let number = taken.local_addr().unwrap().port();
        let message = format!(
            "the port is in use, possibly by another instance of this node; `ss -ltnp sport = :{number}` shows the \
             process. Stop it, or change http.listen (--http)"
        );
        assert_eq!(error.to_string(), format!("http.listen = \"{listen}\": {message}"));
    }

    #[test]
    fn each_failure_names_the_key() {
        for (kind, message) in [
            (
                io::ErrorKind::AddrNotAvailable,
                "this machine has no such address; use a local address or 127.0.0.1 for listen (--listen)",
            ),
            (
                io::ErrorKind::PermissionDenied,
                "permission denied; ports below 1024 are privileged, so use a higher one for listen (--listen)",
            ),
            (io::ErrorKind::TimedOut, "timed out"),
        ] {
            let error = ListenError::new(Port::Native, "a:1", kind.into());
            assert_eq!(error.to_string(), format!("listen = \"a:1\": {message}"));
        }
    }

    #[test]
    fn a_wildcard_address_conflicts_with_any_host() {
        assert!(is_same_port("0.0.0.0:8000", "127.0.0.1:8000") && is_same_port("localhost:8000", "127.0.0.1:8000"));
        assert!(!is_same_port("0.0.0.0:8000", "0.0.0.0:8001") && !is_same_port("10.0.0.1:8000", "127.0.0.1:8000"));
    }
}
