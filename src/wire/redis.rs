//! Requests between nodes that serve the Redis API and involve no replica actor. Since version 4.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::core::collection::Kind;
use crate::core::key::Key;
use crate::core::request::{Failure, Value};

/// What a client subscribes to. Each kind has its own namespace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TopicKind {
    Channel,
    Pattern,
    Shard,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RedisRequest {
    /// The sender knows that every member supports collections. Not answered, and repeated on each new link.
    EnableCollections,
    /// An empty list or sorted set has received an element. Not answered; if it is lost, waiters notice later.
    Wake { key: Key, kind: Kind },
    /// Runs a read-only program on the result of a quorum read, with the receiver's pages. Answered by `Evaluated`.
    Query {
        key: Key,
        values: Vec<Value>,
        #[serde(with = "crate::core::blob")]
        program: Bytes,
    },
    /// Delivers a message to the receiver's subscribers. Answered by `Receivers`. Never resent.
    Publish { kind: TopicKind, channel: Bytes, payload: Bytes },
    /// Counts the receiver's subscribers of these topics, or of all topics of the kind. Answered by `Topics`.
    Topics { kind: TopicKind, names: Option<Vec<Bytes>> },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RedisResponse {
    Evaluated(Result<Bytes, Failure>),
    Receivers(u64),
    /// Each topic that has subscribers, and their number.
    Topics(Vec<(Bytes, u64)>),
}

impl RedisRequest {
    /// The size of the payload in bytes.
    pub fn weight(&self) -> usize {
        match self {
            RedisRequest::EnableCollections => 0,
            RedisRequest::Wake { key, .. } => key.name.len(),
            RedisRequest::Query { key, values, program } => {
                key.name.len() + program.len() + values.iter().map(Value::weight).sum::<usize>()
            }
            RedisRequest::Publish { channel, payload, .. } => channel.len() + payload.len(),
            RedisRequest::Topics { names, .. } => names.iter().flatten().map(Bytes::len).sum(),
        }
    }
}

impl RedisResponse {
    /// The size of the payload in bytes.
    pub fn weight(&self) -> usize {
        match self {
            RedisResponse::Evaluated(result) => result.as_ref().map_or(0, Bytes::len),
            RedisResponse::Receivers(_) => 0,
            RedisResponse::Topics(topics) => topics.iter().map(|(name, _)| name.len() + size_of::<u64>()).sum(),
        }
    }
}
