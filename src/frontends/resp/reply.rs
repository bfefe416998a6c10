//! Replies and their encoding in RESP2 and RESP3.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};
use kv_wire::peer::TopicKind;
use serde::{Deserialize, Serialize};

/// A connection's protocol version, chosen with `HELLO`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub enum Protocol {
    #[default]
    Resp2 = 2,
    Resp3 = 3,
}

/// A reply in RESP3's types. For RESP2, the encoder substitutes the same types as Redis.
///
/// The replies of programs travel between nodes, so the variant names are part of the wire format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    Status(Cow<'static, str>),
    /// The first word is the error code.
    Error(Cow<'static, str>),
    Integer(i64),
    Bulk(#[serde(with = "kv_core::blob")] Bytes),
    /// A verbatim string in the format `txt`.
    Text(String),
    Null,
    NullArray,
    Array(Vec<Reply>),
    /// A map with text keys.
    Map(Vec<(Cow<'static, str>, Reply)>),
    /// Already formatted.
    Double(#[serde(with = "kv_core::blob")] Bytes),
    Boolean(bool),
    BigNumber(#[serde(with = "kv_core::blob")] Bytes),
    Set(Vec<Reply>),
    /// A map with arbitrary keys.
    Pairs(Vec<(Reply, Reply)>),
    /// An array of two-element arrays, which RESP2 flattens.
    PairList(Vec<(Reply, Reply)>),
    /// Out-of-band data for a subscriber.
    Push(Vec<Reply>),
    /// The reply of a script, with the channels and payloads that it published. It is unwrapped before it is sent.
    Publishing {
        reply: Box<Reply>,
        messages: Vec<(TopicKind, Bytes, Bytes)>,
    },
    Verbatim {
        format: [u8; 3],
        #[serde(with = "kv_core::blob")]
        text: Bytes,
    },
    /// A map, which is an array of two-element arrays in RESP2.
    NestedPairs(Vec<(Reply, Reply)>),
    /// The only reply of a program that had no effect, because a script lacks this input. No client receives it.
    Incomplete(#[serde(with = "kv_core::blob")] Bytes),
    /// The replies in RESP2 and in RESP3, if no substitution of types relates them.
    ByProtocol(Box<Reply>, Box<Reply>),
    /// A reply that is already in its connection's protocol.
    #[serde(skip)]
    Encoded(Bytes),
}

impl Reply {
    pub const OK: Reply = Reply::status("OK");

    pub const fn status(text: &'static str) -> Reply {
        Reply::Status(Cow::Borrowed(text))
    }

    pub fn map(entries: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        Reply::Map(entries.into_iter().map(|(name, reply)| (name.into(), reply)).collect())
    }

    /// A bulk string.
    pub fn text(text: impl Into<String>) -> Reply {
        Reply::Bulk(Bytes::from(text.into()))
    }

    pub fn count(count: usize) -> Reply {
        Reply::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// A bulk string, or null.
    pub fn maybe(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Null, Reply::Bulk)
    }

    /// Roughly the memory that the reply occupies.
    pub fn weight(&self) -> usize {
        let content = match self {
            Reply::Integer(_) | Reply::Boolean(_) | Reply::Null | Reply::NullArray => 0,
            Reply::Status(text) | Reply::Error(text) => text.len(),
            Reply::Text(text) => text.len(),
            Reply::Encoded(bytes) | Reply::Incomplete(bytes) => bytes.len(),
            Reply::Bulk(text) | Reply::Double(text) | Reply::BigNumber(text) | Reply::Verbatim { text, .. } => {
                text.len()
            }
            Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
                replies.iter().map(Reply::weight).sum()
            }
            Reply::Publishing { reply, messages } => {
                reply.weight()
                    + messages.iter().map(|(_, channel, payload)| channel.len() + payload.len()).sum::<usize>()
            }
            Reply::ByProtocol(resp2, resp3) => resp2.weight() + resp3.weight(),
            Reply::Map(entries) => entries.iter().map(|(name, value)| name.len() + value.weight()).sum(),
            Reply::Pairs(entries) | Reply::NestedPairs(entries) | Reply::PairList(entries) => {
                entries.iter().map(|(key, value)| key.weight() + value.weight()).sum()
            }
        };
        size_of::<Reply>() + content
    }

    /// Copies a small bulk string that will be kept, because it may be a slice of a much larger network buffer.
    pub fn detach(self) -> Reply {
        const SMALL_BYTES: usize = 16 << 10;
        match self {
            Reply::Bulk(bytes) if bytes.len() < SMALL_BYTES => Reply::Bulk(Bytes::copy_from_slice(&bytes)),
            reply => reply,
        }
    }

    /// Appends the reply to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Reply::Status(text) if text == "OK" => out.extend_from_slice(b"+OK\r\n"),
            Reply::Status(text) => line(out, b"+", text.as_bytes()),
            Reply::Error(text) => line(out, b"-", text.as_bytes()),
            Reply::Integer(number) => head(out, b':', *number),
            Reply::Text(text) if is_resp3 => verbatim(out, *b"txt", text.as_bytes()),
            Reply::Text(text) => bulk(out, text.as_bytes()),
            Reply::Verbatim { format, text } if is_resp3 => verbatim(out, *format, text),
            Reply::Bulk(bytes) | Reply::Verbatim { text: bytes, .. } => bulk(out, bytes),
            Reply::Null | Reply::NullArray if is_resp3 => out.extend_from_slice(b"_\r\n"),
            Reply::Null => out.extend_from_slice(b"$-1\r\n"),
            Reply::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Reply::Double(digits) if is_resp3 => line(out, b",", digits),
            Reply::BigNumber(digits) if is_resp3 => line(out, b"(", digits),
            Reply::Double(digits) | Reply::BigNumber(digits) => {
                head(out, b'$', digits.len() as i64);
                line(out, b"", digits);
            }
            Reply::Boolean(value) if is_resp3 => line(out, b"#", if *value { b"t" } else { b"f" }),
            Reply::Boolean(value) => head(out, b':', i64::from(*value)),
            Reply::Publishing { reply, .. } => reply.encode(protocol, out),
            Reply::ByProtocol(resp2, resp3) => if is_resp3 { resp3 } else { resp2 }.encode(protocol, out),
            Reply::Incomplete(_) => line(out, b"-", b"ERR the script lacks an input; nothing was written"),
            Reply::Encoded(bytes) => out.extend_from_slice(bytes),
            Reply::Array(replies) | Reply::Set(replies) | Reply::Push(replies) => {
                let mark = match self {
                    Reply::Set(_) if is_resp3 => b'~',
                    Reply::Push(_) if is_resp3 => b'>',
                    _ => b'*',
                };
                head(out, mark, replies.len() as i64);
                replies.iter().for_each(|reply| reply.encode(protocol, out));
            }
            Reply::Map(entries) => {
                map_head(out, protocol, entries.len());
                for (name, value) in entries {
                    bulk(out, name.as_bytes());
                    value.encode(protocol, out);
                }
            }
            Reply::PairList(pairs) | Reply::NestedPairs(pairs) if is_resp3 == matches!(self, Reply::PairList(_)) => {
                head(out, b'*', pairs.len() as i64);
                for (first, second) in pairs {
                    head(out, b'*', 2);
                    first.encode(protocol, out);
                    second.encode(protocol, out);
                }
            }
            Reply::Pairs(entries) | Reply::NestedPairs(entries) | Reply::PairList(entries) => {
                map_head(out, protocol, entries.len());
                for (key, value) in entries {
                    key.encode(protocol, out);
                    value.encode(protocol, out);
                }
            }
        }
    }
}

/// Replaces line breaks with spaces, because the client would take the rest of `text` for another reply.
fn line(out: &mut BytesMut, mark: &[u8], text: &[u8]) {
    out.extend_from_slice(mark);
    let start = out.len();
    out.extend_from_slice(text);
    out[start..].iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
    out.extend_from_slice(b"\r\n");
}

fn verbatim(out: &mut BytesMut, format: [u8; 3], text: &[u8]) {
    head(out, b'=', (format.len() + 1 + text.len()) as i64);
    for part in [&format[..], b":", text, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

fn map_head(out: &mut BytesMut, protocol: Protocol, entries: usize) {
    match protocol {
        Protocol::Resp2 => head(out, b'*', 2 * entries as i64),
        Protocol::Resp3 => head(out, b'%', entries as i64),
    }
}

fn bulk(out: &mut BytesMut, bytes: &[u8]) {
    head(out, b'$', bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

/// Writes a type marker and a number. Nearly every reply needs this, so it avoids `std::fmt`.
pub(super) fn head(out: &mut BytesMut, mark: u8, number: i64) {
    const END: usize = ":-9223372036854775808".len();
    let (mut text, mut start, mut rest) = ([b'\n'; END + 2], END, number.unsigned_abs());
    text[END] = b'\r';
    loop {
        start -= 1;
        text[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        start -= 1;
        text[start] = b'-';
    }
    text[start - 1] = mark;
    out.extend_from_slice(&text[start - 1..]);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.encode(protocol, &mut out);
        out.escape_ascii().to_string()
    }

    #[test]
    fn each_version_has_its_forms() {
        let map = Reply::map([("proto", Reply::Integer(3)), ("modules", Reply::Array(vec![]))]);
        let cases = [
            (Reply::OK, r"+OK\r\n", r"+OK\r\n"),
            (Reply::Error("ERR two\r\nlines".into()), r"-ERR two  lines\r\n", r"-ERR two  lines\r\n"),
            (Reply::status("a\r\n+b\t"), r"+a  +b\t\r\n", r"+a  +b\t\r\n"),
            (Reply::Double("1.5".into()), r"$3\r\n1.5\r\n", r",1.5\r\n"),
            (Reply::BigNumber("1\n2".into()), r"$3\r\n1 2\r\n", r"(1 2\r\n"),
            (Reply::Boolean(false), r":0\r\n", r"#f\r\n"),
            (Reply::Set(vec![Reply::OK]), r"*1\r\n+OK\r\n", r"~1\r\n+OK\r\n"),
            (Reply::Pairs(vec![(Reply::OK, Reply::OK)]), r"*2\r\n+OK\r\n+OK\r\n", r"%1\r\n+OK\r\n+OK\r\n"),
            (Reply::Verbatim { format: *b"mkd", text: "a".into() }, r"$1\r\na\r\n", r"=5\r\nmkd:a\r\n"),
            (Reply::Null, r"$-1\r\n", r"_\r\n"),
            (Reply::NullArray, r"*-1\r\n", r"_\r\n"),
            (Reply::text("a\n"), r"$2\r\na\n\r\n", r"$2\r\na\n\r\n"),
            (Reply::Text("hi".into()), r"$2\r\nhi\r\n", r"=6\r\ntxt:hi\r\n"),
            (
                map,
                r"*4\r\n$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*0\r\n",
                r"%2\r\n$5\r\nproto\r\n:3\r\n$7\r\nmodules\r\n*0\r\n",
            ),
        ];
        for (reply, resp2, resp3) in cases {
            assert_eq!(written(&reply, Protocol::Resp2), resp2);
            assert_eq!(written(&reply, Protocol::Resp3), resp3);
        }
    }

    proptest! {
        #[test]
        fn integers_match_the_standard_formatter(number: i64) {
            prop_assert_eq!(written(&Reply::Integer(number), Protocol::Resp2), format!(r":{number}\r\n"));
        }
    }

    #[test]
    fn the_longest_number_fits() {
        assert_eq!(written(&Reply::Integer(i64::MIN), Protocol::Resp2), format!(r":{}\r\n", i64::MIN));
    }
}
