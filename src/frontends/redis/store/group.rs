//! Requests to the leader of a transactional bucket.
//!
//! A step is two bytes, its [`StepKind`] and the client's protocol, followed by [`strings`]. The leader replies in that
//! protocol, so the client's node only copies the reply.

use std::future::poll_fn;
use std::pin::pin;

use bytes::{Buf, Bytes, BytesMut};
use kv_core::bucket::Eviction;
use kv_core::containment;
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_node::NodeHandle;
use kv_node::runtime::env::now;
use kv_resp::{Protocol, Reply};
use kv_transactions::state::strings::{self, Strings};
use kv_transactions::state::{Language, LeaderRequest};
use kv_transactions::{Interrupt, LeaderReplies, Submission, Transactions};

use super::budget::abandoned;
use super::client::{Client, bucket_of, unexpected_answer};
use super::denials;
use crate::error::{CommandError, CommandResult, needs_one_order};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StepKind {
    /// The strings are the words.
    Command,
    /// The strings are names. Replies their tokens.
    Watch,
    /// The strings are the watched names with their tokens, and then command steps. Replies one string for each command
    /// after an empty one, or else the only string is the reply of `EXEC`.
    Exec,
    /// The string, if any, is a new value for `notify-keyspace-events`. Replies the value.
    EventFilter,
    /// The strings are a script's [inputs](super::script_inputs), and then the words. Since release 0.1.4.
    Script,
    /// The strings are the words of an `FT.*` command. Replies the shard's part. Since release 0.1.6.
    Search,
    /// The string is a step of a [transfer](crate::commands::transfer). Since release 0.1.8.
    Transfer,
    /// The string is the [`FlushCommand`](kv_wire::history::FlushCommand) that this flush is part of. Since 0.1.8.
    Flush,
}

/// Within the reply of an `Exec`, this byte and a position among the messages stand for the reply of `PUBLISH`.
pub const RECEIVERS: u8 = 0;

#[inline]
pub fn put_step(out: &mut BytesMut, kind: StepKind, protocol: Protocol, put_strings: impl FnOnce(&mut BytesMut)) {
    strings::put_with(out, |out| {
        out.extend_from_slice(&[kind as u8, protocol as u8]);
        put_strings(out);
    });
}

pub fn put_words(out: &mut BytesMut, kind: StepKind, protocol: Protocol, words: &[Bytes]) {
    put_step(out, kind, protocol, |out| words.iter().for_each(|word| strings::put(out, word)));
}

/// Like [`put_words`], for a request of one step.
pub fn encode_words(kind: StepKind, protocol: Protocol, words: &[Bytes]) -> Bytes {
    let mut step = BytesMut::new();
    put_words(&mut step, kind, protocol, words);
    step.freeze()
}

pub fn parse_step(mut step: Bytes) -> Option<(StepKind, Protocol, Strings)> {
    let [kind, protocol] = step.try_get_u16().ok()?.to_be_bytes();
    let kinds = [
        StepKind::Command,
        StepKind::Watch,
        StepKind::Exec,
        StepKind::EventFilter,
        StepKind::Script,
        StepKind::Search,
        StepKind::Transfer,
        StepKind::Flush,
    ];
    let kind = *kinds.get(usize::from(kind))?;
    Some((kind, protocol_of(protocol), Strings(step)))
}

/// Like [`parse_step`], for [`StepKind::Command`] only.
#[inline]
pub fn parse_command_step(step: &[u8]) -> Option<(Protocol, &[u8])> {
    let ([kind, protocol], words) = step.split_first_chunk()?;
    (*kind == StepKind::Command as u8).then(|| (protocol_of(*protocol), words))
}

fn protocol_of(code: u8) -> Protocol {
    if code == Protocol::Resp3 as u8 { Protocol::Resp3 } else { Protocol::Resp2 }
}

/// Decodes a leader's reply in RESP2, or one that differs from RESP2 only in its nulls.
pub fn decode_reply(input: &mut Bytes) -> Option<Reply> {
    let line = |input: &mut Bytes, len| (len + 2 <= input.len()).then(|| input.split_to(len + 2).slice(..len));
    let kind = input.try_get_u8().ok()?;
    let header_len = input.iter().position(|byte| *byte == b'\r')?;
    let header = line(input, header_len)?;
    let text = String::from_utf8_lossy(&header);
    Some(match (kind, text.parse::<usize>()) {
        (b'$', Ok(len)) => Reply::Bulk(line(input, len)?),
        (b'*', Ok(len)) => Reply::Array((0..len).map(|_| decode_reply(input)).collect::<Option<_>>()?),
        (b'$' | b'*' | b'_', Err(_)) => Reply::Null,
        (b':', _) => Reply::Integer(text.parse().ok()?),
        (b'-', _) => Reply::Error(text.into_owned().into()),
        _ => Reply::Status(text.into_owned().into()),
    })
}

/// The largest collection that is read whole. `None` in an ordinary bucket, which limits what it stores instead.
pub fn transactional_read_bytes_max(node: &NodeHandle, key: &Key) -> Option<u32> {
    node.ring.load().buckets.is_transactional(&key.bucket).then(|| node.config.node.limits.message_bytes_max / 4)
}

impl Client {
    #[inline]
    pub fn is_transactional(&self) -> bool {
        self.node().ring.load().buckets.is_transactional(&self.bucket)
    }

    pub fn require_transactional(&self, feature: &str) -> CommandResult<()> {
        if self.is_transactional() { Ok(()) } else { Err(needs_one_order(feature, &self.bucket)) }
    }

    /// This client in each transactional database.
    pub fn in_transactional_databases(&self) -> impl Iterator<Item = Client> {
        let databases = 0..self.node().config.node.resp.databases;
        databases
            .map(|number| Client { bucket: bucket_of(self.node(), number), ..self.clone() })
            .filter(Client::is_transactional)
    }

    /// Those of the selected database.
    pub fn bucket_limits(&self) -> Limits {
        self.node().config.limits(self.is_transactional())
    }

    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.node().ring.load().buckets.is_sharded(&self.bucket)
    }

    pub fn shards(&self) -> impl DoubleEndedIterator<Item = Shard> + use<> {
        Shard::all(self.node().ring.load().buckets.shards(&self.bucket))
    }

    pub fn shard_of_key(&self, name: &[u8]) -> Shard {
        Shard::of_key(self.node().ring.load().buckets.shards(&self.bucket), name)
    }

    pub fn shard_of_slot(&self, slot: u16) -> Shard {
        Shard::of_slot(self.node().ring.load().buckets.shards(&self.bucket), slot)
    }

    /// The shards that have the slots of one that a resharding has replaced.
    pub fn children_of(&self, shard: Shard) -> Option<impl Iterator<Item = Shard> + use<>> {
        shard.children(self.shards().count() as u16)
    }

    /// Whether a request for the shard has had no effect, and must go to its children.
    pub fn is_resharded(&self, shard: Shard, failure: &Failure) -> bool {
        matches!(failure, Failure::Moved { .. }) && self.children_of(shard).is_some()
    }

    /// Repeats `run` if a resharding has refused it. It must find its shards itself, and be safe to repeat then.
    pub async fn repeat_after_resharding<T>(&self, mut run: impl AsyncFnMut() -> CommandResult<T>) -> CommandResult<T> {
        loop {
            let first = self.shards().next().unwrap_or(Shard::ONLY);
            match run().await {
                Err(CommandError::Store(failure)) if self.is_resharded(first, &failure) => {}
                result => return result,
            }
        }
    }

    /// Returns the reply to one step, whichever shard is the first by then.
    pub async fn submit_to_first(&self, step: Bytes, kind: Kind) -> CommandResult<Bytes> {
        let submit = async || {
            let first = self.shards().next().ok_or_else(unexpected_answer)?;
            Ok(self.submit(first, step.clone(), kind, None).await?.replies.next().ok_or_else(unexpected_answer)?)
        };
        self.repeat_after_resharding(submit).await
    }

    /// Repeats a read until the bucket has had the same shards throughout.
    pub async fn read_in_same_shards<T>(&self, mut read: impl AsyncFnMut() -> T) -> T {
        loop {
            let count = self.shards().count();
            let result = read().await;
            if self.shards().count() == count {
                return result;
            }
        }
    }

    pub fn any_shard(&self) -> Result<Shard, Failure> {
        Ok(Transactions::of(self.node())?.any_shard(&self.bucket))
    }

    /// The database's limit as Redis's `maxmemory` and `maxmemory-policy`.
    pub fn memory_limit(&self) -> (u64, &'static str) {
        let view = self.node().ring.load();
        let bucket = view.buckets.settings(&self.bucket);
        let name = match bucket.eviction {
            Eviction::Lru => "allkeys-lru",
            Eviction::Ttl => "volatile-ttl",
            _ => "noeviction",
        };
        (bucket.max_bytes.unwrap_or(0), name)
    }

    /// Of the shards that this node leads, so that the sum over all nodes is the cluster's count.
    pub fn evicted_keys(&self) -> u64 {
        self.node().redis.groups.get().map_or(0, |groups| groups.own_reports().iter().map(|own| own.evicted).sum())
    }

    /// Runs the first of `steps`, or more. A connection must have only one such request for each shard at a time.
    pub fn submit(
        &self,
        shard: Shard,
        steps: Bytes,
        kind: Kind,
        interrupt: Option<Interrupt<'_>>,
    ) -> impl Future<Output = Result<LeaderReplies, Failure>> {
        self.submit_mixed(shard, steps, kind, std::iter::repeat(kind == Kind::Read), interrupt)
    }

    /// Like [`Client::submit`]. For the statistics, `reads` says of each step whether it only reads.
    pub async fn submit_mixed(
        &self,
        shard: Shard,
        steps: Bytes,
        kind: Kind,
        reads: impl Iterator<Item = bool>,
        interrupt: Option<Interrupt<'_>>,
    ) -> Result<LeaderReplies, Failure> {
        let slot = self.channel.slot(&self.bucket, shard)?;
        let began = now();
        let may_block = interrupt.is_some();
        let context = self.caller.grants_in(&self.bucket).map(|grants| denials::encode_context(&grants));
        let has_grants = context.is_some();
        let request = LeaderRequest::new(Language::Redis, context.unwrap_or_default(), steps);
        let request = LeaderRequest { tracker: self.tracker, no_touch: self.no_touch, ..request };
        let submission = Submission { request, kind, options: &self.options, deadline: None, interrupt };
        let mut submitted = pin!(slot.submit(submission));
        let mut result = poll_fn(|cx| containment::outside(|| submitted.as_mut().poll(cx))).await;
        if has_grants && let Ok(LeaderReplies { replies, .. }) = &mut result {
            denials::detach(replies, &self.caller);
        }
        let took = (!may_block).then(|| began.elapsed());
        match &result {
            Ok(LeaderReplies { replies, .. }) => {
                let mut read_count = 0;
                let mut write_count = 0;
                let mut misses = 0;
                for (reply, is_read) in strings::slices(&replies.0).zip(reads) {
                    read_count += u64::from(is_read);
                    write_count += u64::from(!is_read);
                    misses += u64::from(is_read && matches!(reply, b"$-1\r\n" | b"_\r\n"));
                }
                self.node().stats.record_commands(Kind::Read, took, read_count, misses);
                self.node().stats.record_commands(kind, took, write_count, 0);
            }
            // The leader does not know why the read was cancelled.
            Err(Failure::Invalid(_)) if kind == Kind::Read && self.channel.inbox.is_abandoned() => {
                return Err(abandoned());
            }
            Err(failure) => slot.group().record(kind, took, &Err(failure.clone())),
        }
        result
    }
}
