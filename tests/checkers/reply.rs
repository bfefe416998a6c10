//! A reply of the Redis protocol.

use std::fmt;

/// A reply, with RESP3 types reduced to those of RESP2. Displays as `OK`, `-ERR …`, `5`, `"bytes"`, `nil` or `["a", "b"]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    Status(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Reply>),
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Reply::Status(word) => f.write_str(word),
            Reply::Error(message) => write!(f, "-{message}"),
            Reply::Integer(number) => write!(f, "{number}"),
            Reply::Bulk(bytes) => write!(f, "\"{}\"", bytes.escape_ascii()),
            Reply::Null => f.write_str("nil"),
            Reply::Array(replies) => {
                let replies: Vec<String> = replies.iter().map(Reply::to_string).collect();
                write!(f, "[{}]", replies.join(", "))
            }
        }
    }
}

/// The strings in a reply, in order.
pub fn leaves(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Array(replies) => replies.iter().flat_map(leaves).collect(),
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into()],
        other => vec![other.to_string()],
    }
}
