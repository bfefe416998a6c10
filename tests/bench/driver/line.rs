//! A benchmark connection that sends the same reads and writes over any supported protocol.

use std::io;

use bytes::Bytes;
use kv_core::bucket::BlindWrite;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Operation, Options, Request};
use kv_wire::message::{ToClient, ToNode};
use serde::Serialize;

use super::connection::{Connection, Credentials};
use super::text::{self, TextLine};
use crate::BenchError;
use crate::load::Reply;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Interface {
    Native,
    Resp,
    Http,
    /// RESP with `WAIT 1`, so that a write completes once a second server has it.
    RedisWait,
    /// etcd's JSON gateway.
    Etcd,
}

impl Interface {
    /// KV's protocols. The native one comes first because the others are compared with it.
    pub const ALL: [Interface; 3] = [Interface::Native, Interface::Resp, Interface::Http];

    pub fn name(self) -> &'static str {
        match self {
            Interface::Native => "native",
            Interface::Resp => "RESP",
            Interface::Http => "HTTP",
            Interface::RedisWait => "RESP and WAIT",
            Interface::Etcd => "JSON",
        }
    }
}

#[derive(Debug)]
pub enum Line {
    Native(Box<Connection>, Options),
    Text(Box<TextLine>),
}

impl Line {
    /// Connects. Only the native protocol sends `options`; the others use the bucket's quorums.
    pub async fn open(
        interface: Interface,
        address: &str,
        credentials: &Credentials,
        options: Options,
    ) -> Result<Line, BenchError> {
        let failed = BenchError::io(format!("connect to {address}"));
        let dialect = match interface {
            Interface::Native => {
                let connection = Connection::open(address, credentials).await.map_err(failed)?;
                return Ok(Line::Native(Box::new(connection), options));
            }
            Interface::Resp => text::RESP,
            Interface::Http => text::HTTP,
            Interface::RedisWait => text::REDIS_WAIT,
            Interface::Etcd => text::ETCD,
        };
        TextLine::open(dialect, address, credentials).await.map(|line| Line::Text(Box::new(line))).map_err(failed)
    }

    /// Queues a write of `value`, or a read if there is none. `id` must not be in flight.
    pub fn ask(&mut self, id: u64, key: &Key, value: Option<&Bytes>) {
        match self {
            Line::Native(connection, options) => connection.queued.push(call(id, key.clone(), value, options)),
            Line::Text(text) => text.ask(id, key, value),
        }
    }

    /// Sends the queued requests in one batch, waits for responses and appends all that have arrived.
    pub async fn exchange(&mut self, replies: &mut Vec<(u64, Reply)>) -> io::Result<()> {
        let answers = match self {
            Line::Native(connection, _) => connection.exchange().await?,
            Line::Text(text) => return text.exchange(replies).await,
        };
        for answer in answers {
            let ToClient::Answer { id, result, .. } = answer else {
                return Err(io::Error::other("unexpected response"));
            };
            replies.push((id, classify(result)));
        }
        Ok(())
    }

    /// Sends the `count` queued requests in one batch, and fails unless all succeed.
    pub async fn complete(&mut self, count: usize) -> io::Result<()> {
        let mut replies = vec![];
        while replies.len() < count {
            self.exchange(&mut replies).await?;
        }
        replies.into_iter().try_for_each(|(_, reply)| reply).map_err(io::Error::other)
    }
}

fn call(id: u64, key: Key, value: Option<&Bytes>, options: &Options) -> ToNode {
    let operation = match value {
        None => Operation::Get { key },
        Some(value) => {
            let blind = Some(BlindWrite::Supersede);
            Operation::Put { key, value: value.clone(), metadata: None, context: None, ttl_ms: None, blind }
        }
    };
    ToNode::Call { id, epoch: None, request: Request { operation, options: options.clone() } }
}

fn classify(result: Result<Answer, Failure>) -> Reply {
    match result {
        Ok(Answer::Read { values, .. }) if values.is_empty() => Err("not found".into()),
        Ok(_) => Ok(()),
        Err(failure) => {
            log::debug!("{failure}");
            Err(kind(&failure).into())
        }
    }
}

/// The error kind under which reports count a failure.
pub fn kind(failure: &Failure) -> &'static str {
    match failure {
        Failure::Invalid(_) | Failure::Denied(_) | Failure::WrongType(_) | Failure::BucketFull(_) => "invalid",
        Failure::BadContext(_) => "bad context",
        Failure::TooLarge { .. } => "too large",
        Failure::TooMany { .. } => "too many siblings or context entries",
        Failure::Outdated { .. } => "outdated",
        Failure::Siblings { .. } => "siblings",
        Failure::QuorumNotMet { .. } => "quorum not met",
        Failure::RingMayBeStale { .. } => "ring may be stale",
        Failure::Timeout { .. } => "timeout",
        Failure::OutcomeUnknown(_) => "outcome unknown",
        Failure::Overloaded { .. } => "overloaded",
        Failure::Moved { .. } => "moved",
        Failure::ShuttingDown => "shutting down",
        Failure::Unavailable { .. }
        | Failure::MissingPages { .. }
        | Failure::CorruptPages { .. }
        | Failure::ReadLimit { .. } => "unavailable",
        Failure::NotCovered { .. } => "not covered",
    }
}
