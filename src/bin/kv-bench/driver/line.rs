//! One connection of a loop: the same reads and writes, whatever interface carries them.

use std::borrow::Cow;
use std::{fmt, io};

use bytes::Bytes;
use kv::core::bucket::BlindWrite;
use kv::core::key::Key;
use kv::core::request::{Answer, Failure, Operation, Options, Request};
use kv::wire::message::{ToClient, ToNode};
use serde::Serialize;

use super::connection::{Connection, Pass};
use super::text::{self, TextLine};
use crate::BenchError;

/// What a node is spoken to in.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Interface {
    /// As the client library does.
    Native,
    /// As Redis's clients do.
    Resp,
    /// As Riak's clients do.
    Http,
    /// Redis's protocol, where a write is answered once a second server has it (`WAIT 1`).
    RedisWait,
    /// The JSON that etcd takes over HTTP.
    Etcd,
}

impl Interface {
    /// Those of KV; native frames, which the others are held against, come first.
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

/// What came of a request: a failure in a word or two, if it was not met.
pub type Met = Result<(), Cow<'static, str>>;

/// A connection.
#[derive(Debug)]
pub enum Line {
    /// In native frames.
    Native(Box<NativeLine>),
    /// In text.
    Text(Box<TextLine>),
}

/// One in native frames, and what waits to be sent on it.
#[derive(Debug)]
pub struct NativeLine {
    connection: Connection,
    /// The quorums of every request.
    options: Options,
    calls: Vec<ToNode>,
    answers: Vec<ToClient>,
}

impl Line {
    /// Connects. Only native frames carry `options`; by the others every request is as sure as its bucket says.
    pub async fn open(interface: Interface, address: &str, pass: &Pass, options: Options) -> Result<Line, BenchError> {
        let dialect = match interface {
            Interface::Native => {
                let connection = Connection::open(address, pass).await?;
                let native = NativeLine { connection, options, calls: vec![], answers: vec![] };
                return Ok(Line::Native(Box::new(native)));
            }
            Interface::Resp => text::RESP,
            Interface::Http => text::HTTP,
            Interface::RedisWait => text::REDIS_WAIT,
            Interface::Etcd => text::ETCD,
        };
        TextLine::open(dialect, address, pass).await.map(|line| Line::Text(Box::new(line)))
    }

    /// Puts a request under a number that is not in use: a write of `value`, or a read.
    pub fn ask(&mut self, id: u64, key: &Key, value: Option<&Bytes>) {
        match self {
            Line::Native(native) => native.calls.push(call(id, key.clone(), value, &native.options)),
            Line::Text(text) => text.ask(id, key, value),
        }
    }

    /// Sends what was put, at once.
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

    /// Waits for answers, and takes all that have come. `false`: the connection ended.
    pub async fn receive(&mut self, met: &mut Vec<(u64, Met)>) -> io::Result<bool> {
        let native = match self {
            Line::Native(native) => native,
            Line::Text(text) => return text.receive(met).await,
        };
        let is_open = native.connection.receive(&mut native.answers).await?;
        for answer in native.answers.drain(..) {
            let ToClient::Answer { id, result, .. } = answer else {
                return Err(io::Error::other(format!("the node said {answer:?}")));
            };
            met.push((id, judge(result)));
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

fn judge(result: Result<Answer, Failure>) -> Met {
    match result {
        Ok(Answer::Read { values, .. }) if values.is_empty() => Err("not found".into()),
        Ok(_) => Ok(()),
        Err(failure) => {
            log::debug!("{failure}");
            Err(kind(&failure).into())
        }
    }
}

/// A failure in a word or two.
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
