//! Runs a command on several shards and combines their replies. Only each shard's part is atomic.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use kv_core::request::{Failure, Kind};
use kv_core::shard::Shard;
use kv_node::cluster::view::RingView;
use kv_node::runtime::env::Purpose;
use kv_resp::{Protocol, Reply};
use rand::seq::IteratorRandom;
use tokio::task::yield_now;

use super::forwarded::Forwarded;
use crate::error::{CommandError, CommandResult, failure_reply};
use crate::execution::step::check_pairs;
use crate::store::group::{StepKind, decode_reply, encode_words};
use crate::store::own_slots::SlotSet;
use crate::store::{Client, unexpected_answer};
use crate::table::{Access, Call, Command, Gather, Handler, Join};

/// A command with more words is divided in slices, and runs alone.
const SMALL_WORDS_MAX: usize = 1024;

pub fn is_small(call: &Call) -> bool {
    call.words.len() <= SMALL_WORDS_MAX
}

/// A command, divided by shard.
pub struct Parts {
    pub calls: Vec<Forwarded>,
    pub gatherer: Gatherer,
}

impl Parts {
    /// For a command such as `MGET`.
    pub fn of(call: &Call, client: &Client) -> CommandResult<Parts> {
        check_pairs(call)?;
        let mut parts = Parts::new(call, client);
        parts.add(call, &call.words[1..], client, &client.node().ring.load())?;
        Ok(parts)
    }

    fn new(call: &Call, client: &Client) -> Parts {
        let gatherer = Gatherer {
            command: call.command,
            part_of_key: vec![],
            replies: BTreeMap::new(),
            bytes: 0,
            bytes_max: client.reply_bytes_max(),
            failure: None,
        };
        Parts { calls: vec![], gatherer }
    }

    /// All parts must be for the shards of one `view`.
    fn add(&mut self, call: &Call, arguments: &[Bytes], client: &Client, view: &RingView) -> CommandResult<()> {
        let specs = view.buckets.shards(&client.bucket);
        let limits = client.node().config.limits(true);
        for words in arguments.chunks(call.command.key_positions[2] as usize) {
            // Bad input must not fail one part after another has written.
            limits.check_key(&client.key(words[0].clone()))?;
            words[1..].iter().try_for_each(|value| limits.check_value(value, None))?;
            let shard = Shard::of_key(specs, &words[0]);
            let part = self.calls.iter().position(|part| part.shard == shard).unwrap_or(self.calls.len());
            if part == self.calls.len() {
                let call = Call { command: call.command, words: vec![call.words[0].clone()] };
                self.calls.push(Forwarded { shard, ..call.into() });
            }
            self.calls[part].call.words.extend_from_slice(words);
            self.gatherer.part_of_key.push(part);
        }
        Ok(())
    }

    pub(super) async fn run(self, client: &Client) -> Gatherer {
        let Parts { calls, mut gatherer } = self;
        let kind = if gatherer.command.access == Access::Read { Kind::Read } else { Kind::Write };
        let has_large_replies = gatherer.replies_per_key() || gatherer.command.gather == Some(Gather::Listing);
        let concurrency = if has_large_replies { client.concurrency() } else { calls.len() };
        let requests = stream::iter(calls).enumerate();
        let requests = requests.map(async |(part, one)| (part, run_part(client, &one, kind).await));
        let mut results = requests.buffer_unordered(concurrency);
        while let Some((part, result)) = results.next().await {
            gatherer.add(part, result.unwrap_or_else(Reply::from));
            if kind == Kind::Read && gatherer.failure.is_some() {
                break;
            }
        }
        gatherer
    }
}

/// Combines the replies of the parts, which may arrive in any order. The command fails if any part does.
pub struct Gatherer {
    command: &'static Command,
    part_of_key: Vec<usize>,
    replies: BTreeMap<usize, Reply>,
    /// The size of `replies`.
    pub bytes: usize,
    bytes_max: usize,
    failure: Option<Cow<'static, str>>,
}

impl Gatherer {
    pub fn add(&mut self, part: usize, reply: Reply) {
        match reply {
            Reply::Encoded(mut encoded) => {
                self.add(part, decode_reply(&mut encoded).unwrap_or_else(|| failure_reply(unexpected_answer())));
            }
            Reply::Error(message) if message.starts_with("UNKNOWN") => self.failure = Some(message),
            Reply::Error(message) => _ = self.failure.get_or_insert(message),
            reply if self.bytes + reply.weight() > self.bytes_max => self.add(part, CommandError::ReplyTooLarge.into()),
            reply => self.bytes += self.replies.entry(part).or_insert(reply).weight(),
        }
    }

    pub fn finish(&mut self) -> Reply {
        let replies = std::mem::take(&mut self.replies);
        match self.failure.take() {
            None if self.replies_per_key() => {
                self.in_key_order(replies).map_or_else(|| failure_reply(unexpected_answer()), Reply::Array)
            }
            None => combine(replies),
            Some(error) if replies.is_empty() || self.command.access == Access::Read => Reply::Error(error),
            Some(error) => {
                let message = format!("UNKNOWN the command took effect in only some shards; send it again: {error}");
                Reply::Error(message.into())
            }
        }
    }

    fn replies_per_key(&self) -> bool {
        matches!(self.command.handler, Handler::PerKey(_, Join::Array))
    }

    fn in_key_order(&self, replies: BTreeMap<usize, Reply>) -> Option<Vec<Reply>> {
        let mut values = vec![];
        for reply in replies.into_values() {
            let Reply::Array(elements) = reply else { return None };
            values.push(elements.into_iter());
        }
        self.part_of_key.iter().map(|part| values.get_mut(*part)?.next()).collect()
    }
}

/// Runs a large command such as `MGET` on the shards of its keys.
pub async fn split(client: Arc<Client>, call: Call) -> CommandResult {
    check_pairs(&call)?;
    let mut parts = Parts::new(&call, &client);
    let view = client.node().ring.load_full();
    for arguments in call.words[1..].chunks(SMALL_WORDS_MAX) {
        parts.add(&call, arguments, &client, &view)?;
        yield_now().await;
    }
    Ok(parts.run(&client).await.finish())
}

/// Runs a command on all keys.
pub async fn broadcast(client: Arc<Client>, call: Call) -> CommandResult {
    let slots = match call.command.gather {
        Some(Gather::Count | Gather::Sample) => client.counted_slots(),
        Some(Gather::Listing) => client.listed_slots().await,
        _ => SlotSet::default(),
    };
    let view = client.node().ring.load_full();
    let specs = view.buckets.shards(&client.bucket);
    let is_wanted =
        |shard: &Shard| specs.get(usize::from(shard.index)).is_none_or(|spec| slots.contains(spec.slots.first));
    let shards = Vec::from_iter(Shard::all(specs).filter(is_wanted));
    if shards.is_empty() {
        return Err(Failure::Moved { epoch: view.ring.epoch }.into());
    }
    run_in_shards(&client, &call, shards).await
}

async fn run_in_shards(client: &Client, call: &Call, shards: impl IntoIterator<Item = Shard>) -> CommandResult {
    let mut parts = Parts::new(call, client);
    parts.calls.extend(shards.into_iter().map(|shard| Forwarded { shard, ..call.clone().into() }));
    let mut gatherer = parts.run(client).await;
    if call.command.gather != Some(Gather::Sample) || gatherer.failure.is_some() {
        return Ok(gatherer.finish());
    }
    let names = gatherer.replies.into_values().filter(|reply| *reply != Reply::Null);
    let mut rng = client.node().env.rng(client.node().env.uptime().as_micros() as u64, Purpose::Pick);
    Ok(names.choose(&mut rng).unwrap_or(Reply::Null))
}

/// Adds numbers and concatenates arrays. Other replies are all the same.
fn combine(replies: BTreeMap<usize, Reply>) -> Reply {
    replies.into_values().fold(Reply::Null, |total, reply| match (total, reply) {
        (Reply::Integer(sum), Reply::Integer(number)) => Reply::Integer(sum + number),
        (Reply::Array(mut all), Reply::Array(more)) => {
            all.extend(more);
            Reply::Array(all)
        }
        (_, reply) => reply,
    })
}

async fn run_part(client: &Client, Forwarded { call, shard, .. }: &Forwarded, kind: Kind) -> CommandResult {
    let step = encode_words(StepKind::Command, Protocol::Resp2, &call.words);
    let mut encoded = match client.submit(*shard, step, kind, None).await {
        Err(failure) if client.is_resharded(*shard, &failure) => {
            return run_in_children(client, call, *shard).boxed_local().await;
        }
        result => result?.replies.next().unwrap_or_default(),
    };
    let reply = client.workers().compute(encoded.len(), move || decode_reply(&mut encoded)).await;
    Ok(reply.ok_or_else(unexpected_answer)?)
}

async fn run_in_children(client: &Client, call: &Call, parent: Shard) -> CommandResult {
    if call.command.uses_all_keys() {
        run_in_shards(client, call, client.children_of(parent).into_iter().flatten()).await
    } else {
        Ok(Parts::of(call, client)?.run(client).await.finish())
    }
}
