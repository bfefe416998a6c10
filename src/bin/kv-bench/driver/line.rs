//! A benchmark connection that sends the same reads and writes over any supported protocol.

use std::borrow::Cow;
use std::{fmt, io};

use bytes::Bytes;
use kv_core::bucket::BlindWrite;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Operation, Options, Request};
use kv_wire::message::{ToClient, ToNode};
use serde::Serialize;

use super::connection::{Connection, Credentials};
use super::text::{self, TextLine};
use crate::BenchError;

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
}

impl fmt::Display for Interface {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Interface::Native => "native",
            Interface::Resp => "RESP",
            Interface::Http => "HTTP",
            Interface::RedisWait => "RESP and WAIT",
            Interface::Etcd => "JSON",
        })
    }
}

/// Success, or a short error kind.
pub type Reply = Result<(), Cow<'static, str>>;

#[derive(Debug)]
pub enum Line {
    Native(Box<NativeLine>),
    Text(Box<TextLine>),
}

#[derive(Debug)]
pub struct NativeLine {
    connection: Connection,
    options: Options,
    calls: Vec<ToNode>,
    answers: Vec<ToClient>,
}

impl Line {
    /// Connects. Only the native protocol sends `options`; the others use the bucket's quorums.
    pub async fn open(
        interface: Interface,
        address: &str,
        credentials: &Credentials,
        options: Options,
    ) -> Result<Line, BenchError> {
        let dialect = match interface {
            Interface::Native => {
                let connection = Connection::open(address, credentials).await?;
                let native = NativeLine { connection, options, calls: vec![], answers: vec![] };
                return Ok(Line::Native(Box::new(native)));
            }
            Interface::Resp => text::RESP,
            Interface::Http => text::HTTP,
            Interface::RedisWait => text::REDIS_WAIT,
            Interface::Etcd => text::ETCD,
        };
        TextLine::open(dialect, address, credentials).await.map(|line| Line::Text(Box::new(line)))
    }

    /// Queues a write of `value`, or a read if there is none. `id` must not be in flight.
    pub fn ask(&mut self, id: u64, key: &Key, value: Option<&Bytes>) {
        match self {
            Line::Native(native) => native.calls.push(call(id, key.clone(), value, &native.options)),
            Line::Text(text) => text.ask(id, key, value),
        }
    }

    /// Sends the queued requests in one batch.
    pub async fn send(&mut self) -> io::Result<()> {
        match self {
            Line::Native(native) if native.calls.is_empty() => Ok(()),
            Line::Native(native) => {
                native.connection.send(&native.calls).await?;
                native.calls.clear();
                Ok(())
            }
            Line::Text(text) => text.send().await,
        }
    }

    /// Waits for responses and appends all that have arrived. Returns false at end of stream.
    pub async fn receive(&mut self, replies: &mut Vec<(u64, Reply)>) -> io::Result<bool> {
        let native = match self {
            Line::Native(native) => native,
            Line::Text(text) => return text.receive(replies).await,
        };
        let is_open = native.connection.receive(&mut native.answers).await?;
        for answer in native.answers.drain(..) {
            let ToClient::Answer { id, result, .. } = answer else {
                return Err(io::Error::other(format!("unexpected response {answer:?}")));
            };
            replies.push((id, classify(result)));
        }
        Ok(is_open)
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
        Failure::Invalid(_) => "invalid",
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
        Failure::Unavailable { .. } => "unavailable",
        Failure::NotCovered { .. } => "not covered",
    }
}
