//! Detects a protocol from a connection's first bytes, so that a client on the wrong port gets a useful error.

use std::fmt;
use std::io;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Native,
    Http,
    Redis,
    Tls,
}

impl Protocol {
    /// Detects the protocol of a request or reply from its first bytes.
    pub fn of(first: &[u8]) -> Option<Protocol> {
        let line = first.split(|byte| *byte == b'\n').next()?;
        match first {
            // The high bytes of a handshake frame's length.
            [0, 0, ..] => Some(Protocol::Native),
            // A handshake or alert record.
            [0x15 | 0x16, 3, ..] => Some(Protocol::Tls),
            _ if line.starts_with(b"HTTP/") || line.trim_ascii_end().ends_with(b" HTTP/1.1") => Some(Protocol::Http),
            // RESP commands and replies, and inline commands.
            [b'*' | b'-' | b'+' | b':' | b'$' | b'a'..=b'z' | b'A'..=b'Z', ..] => Some(Protocol::Redis),
            _ => None,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Protocol::Native => "the native protocol",
            Protocol::Http => "HTTP",
            Protocol::Redis => "the Redis protocol",
            Protocol::Tls => "TLS",
        })
    }
}

/// Replaces a handshake `error` with a wrong-port error if `answer` is in another protocol.
pub fn explain(error: io::Error, answer: &[u8]) -> io::Error {
    let other = match Protocol::of(answer) {
        None if answer.is_empty() => return error,
        Some(Protocol::Native) => return error,
        // RESP replies start with a type byte; a letter is some other server's banner.
        Some(Protocol::Redis) if answer[0].is_ascii_alphabetic() => "an unknown protocol".into(),
        None => "an unknown protocol".into(),
        Some(other) => other.to_string(),
    };
    io::Error::other(format!(
        "this port speaks {other}: connect to the node's native port (`listen` in its configuration, such as 8000)"
    ))
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::frame::{GREETING, encode};
    use crate::handshake::{Hello, Role};

    #[test]
    fn reply_in_another_protocol_is_explained() {
        for (answer, protocol) in [
            (&b"HTTP/1.1 400 Bad Request\r\n"[..], "this port speaks HTTP: "),
            (b"-ERR unknown command\r\n", "this port speaks the Redis protocol: "),
            (b"SSH-2.0-OpenSSH_9.2\r\n", "this port speaks an unknown protocol: "),
            (b"220 mail\r\n", "this port speaks an unknown protocol: "),
            (b"\0\0\0\x07", "reset"),
            (b"", "reset"),
        ] {
            let message = explain(io::Error::other("reset"), answer).to_string();
            assert!(message.starts_with(protocol), "{message}");
        }
    }

    #[test]
    fn protocol_is_detected_from_the_first_bytes() {
        let mut hello = BytesMut::new();
        encode(&Hello::new(None, Role::Client { name: "HTTP/\n".into() }), GREETING.frame_bytes_max, &mut hello);
        for (first, protocol) in [
            (&hello[..], Some(Protocol::Native)),
            (b"GET /ping HTTP/1.1\r\nHost: a\r\n", Some(Protocol::Http)),
            (b"HTTP/1.1 400 Bad Request\r\n", Some(Protocol::Http)),
            (b"*1\r\n$4\r\nPING\r\n", Some(Protocol::Redis)),
            (b"get HTTP\r\n", Some(Protocol::Redis)),
            (b"-ERR unknown command\r\n", Some(Protocol::Redis)),
            (b"\x16\x03\x01\x02\x00\x01\x00", Some(Protocol::Tls)),
            (b"\x15\x03\x01\x00\x02\x02\x28", Some(Protocol::Tls)),
            (b"\xff", None),
            (b"", None),
        ] {
            assert_eq!(Protocol::of(first), protocol, "{}", first.escape_ascii());
        }
    }
}
