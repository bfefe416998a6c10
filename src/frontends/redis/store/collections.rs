//! Requests for collections. A read returns only a collection's root, so commands have to run where its pages are.

use bytes::Bytes;
use kv_core::access::Right;
use kv_core::collection::{AnyContents, PageError, WRONG_TYPE, is_marker, merge};
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Failure, KeyState, Options, Value};
use kv_node::NodeHandle;
use kv_node::clients::access::Caller;
use kv_resp::Reply;
use kv_wire::boxed;

use super::channel::RequestOrder;
use super::client::{Client, Snapshot, unexpected_answer};
use super::program::{Program, ProgramMode, WireStep, decode_replies};
use crate::error::{CommandError, CommandResult};
use crate::semantics::transfer::Dump;

const QUERY_ATTEMPTS: usize = 3;

/// For the other APIs: a collection with its reserved elements, and its expiry in milliseconds since 1970. `None` if
/// the key is absent or holds a string. Needs only the read permission.
///
/// # Errors
/// Those of a read.
#[boxed(?Send)]
pub(crate) async fn read_collection(
    node: &NodeHandle,
    caller: &Caller,
    arbiter: usize,
    key: Key,
    options: Options,
) -> Result<Option<(AnyContents, Option<u64>)>, Failure> {
    let client = Client::detached(node, caller, arbiter, key.bucket.clone(), options);
    let dump = client.channel.flushing(async { client.dump(&key, client.get(&key).await?).await });
    let Some(Dump { contents, expires_ms }) = dump.await? else { return Ok(None) };
    let contents = client.workers().compute(contents.len(), move || AnyContents::decode(&contents)).await;
    Ok(Some((contents.map_err(|_| unexpected_answer())?, expires_ms)))
}

impl Client {
    /// The result of a read, with this node's pages. They are verified, so those of another version cause an error.
    pub fn local_state(&self, key: &Key, snapshot: &Snapshot) -> KeyState {
        KeyState::new(key.clone(), snapshot.values.clone(), None).with_environment(self.node().collection_environment())
    }

    /// Runs a read-only program for which this node lacks the pages. It sees `snapshot` or a newer version,
    /// except that it may lack a mergeable write whose W does not overlap the read's R.
    pub async fn query(&self, key: &Key, snapshot: Snapshot, program: Program) -> Result<Vec<Reply>, Failure> {
        let (node, Snapshot { values, replicas, .. }) = (self.node(), snapshot);
        let is_mergeable = |value: &Value| is_marker(value.metadata.as_ref()) && merge::is_mergeable(&value.bytes);
        let merges = self.merges(key) || values.iter().any(is_mergeable);
        // If this node has answered the read, a write has replaced the pages since, probably on all replicas.
        if !replicas.contains(&node.config.node.id) {
            let program = self.encode(program.clone()).await;
            match node.query(self.channel.arbiter, key.clone(), values, &replicas, program).await {
                Err(failure) if PageError::of(&failure).is_some() => {}
                result => return self.decode(result?).await,
            }
        }
        // The key's queue treats every program as a write, but this one is safe to repeat.
        let program = if merges { program.into_mergeable() } else { program };
        for _ in 0..QUERY_ATTEMPTS {
            match self.run_with(Right::Read, key, program.clone()).await {
                Err(failure) if failure.outcome_unknown() => {}
                result => return result,
            }
        }
        Err(Failure::Unavailable { node: node.config.node.id, reason: "the key's primary does not answer".into() })
    }

    /// The collection among the siblings of `snapshot`, with its reserved elements.
    pub async fn dump(&self, key: &Key, mut snapshot: Snapshot) -> Result<Option<Dump>, Failure> {
        snapshot.values.retain(|value| is_marker(value.metadata.as_ref()));
        let state = self.local_state(key, &snapshot);
        match state.collection() {
            Ok(None) => return Ok(None),
            Ok(Some(collection)) => {
                let cost = if collection.is_paged() { usize::MAX } else { collection.bytes() };
                let (now_ms, expires_ms) = (self.now_ms(), collection.own_expiry(state.expires_ms()));
                let read = move || AnyContents::of(&collection, now_ms).map(|contents| contents.encode());
                if let Ok(contents) = self.workers().compute(cost, read).await {
                    return Ok(Some(Dump { contents, expires_ms }));
                }
            }
            Err(failure) if PageError::of(&failure).is_some() => {}
            Err(failure) => return Err(failure),
        }
        let replies = self.query(key, snapshot, one_command(key, "kv.dump", vec!["RESERVED".into()])).await?;
        match replies.first() {
            Some(Reply::Error(message)) if message != WRONG_TYPE => {
                Err(Failure::parse(message.strip_prefix("ERR ").unwrap_or(message)))
            }
            reply => Ok(reply.and_then(Dump::from_reply)),
        }
    }

    /// Runs part of a command that has been authorized as a whole. A destination needs only the write permission.
    pub async fn write_part(&self, key: &Key, command: &'static str, arguments: Vec<Bytes>) -> CommandResult {
        only_reply(self.run_with(Right::Write, key, one_command(key, command, arguments)).await?)
    }

    async fn run_with(&self, right: Right, key: &Key, program: Program) -> Result<Vec<Reply>, Failure> {
        let change = Change::Run { program: self.encode(program).await };
        let edited = self.edit_via(RequestOrder::OrderedWith(right), key, &Condition::Always, &change).await?;
        self.decode(edited.before.ok_or_else(unexpected_answer)?).await
    }

    /// Returns `None` if `condition` does not hold.
    pub async fn run(&self, key: &Key, condition: &Condition, program: Program) -> Result<Option<Vec<Reply>>, Failure> {
        let change = Change::Run { program: self.encode(program).await };
        match self.edit(key, condition, &change).await?.before {
            Some(replies) => self.decode(replies).await.map(Some),
            None => Ok(None),
        }
    }

    async fn encode(&self, program: Program) -> Bytes {
        self.workers().compute(program.encoding_cost(), move || program.encode()).await
    }

    async fn decode(&self, replies: Bytes) -> Result<Vec<Reply>, Failure> {
        self.workers().compute(replies.len(), move || decode_replies(&replies)).await
    }
}

/// The result of a program of one step.
pub fn only_reply(mut replies: Vec<Reply>) -> CommandResult {
    match replies.pop().ok_or_else(unexpected_answer)? {
        Reply::Error(message) => Err(CommandError::Coded(message)),
        reply => Ok(reply),
    }
}

fn one_command(key: &Key, command: &'static str, mut words: Vec<Bytes>) -> Program {
    words.insert(0, command.into());
    Program::Steps { key: key.name.clone(), mode: ProgramMode::Atomic, steps: vec![WireStep::Command(words)] }
}
