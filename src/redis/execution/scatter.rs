//! Runs a command on several shards and combines their replies. Only each shard's part is atomic.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use kv_core::request::Kind;
use kv_core::shard::Shard;
use kv_node::runtime::env::Purpose;
use kv_resp::{Protocol, Reply};
use rand::seq::IteratorRandom;

use super::step::check_pairs;
use crate::error::{CommandError, CommandResult};
use crate::pacer::Pacer;
use crate::store::group::{StepKind, decode_reply, put_words};
use crate::store::{Client, unexpected_answer};
use crate::table::{Access, Call};

/// Runs a command such as `MGET` on the shards of its keys.
pub async fn split(client: Arc<Client>, call: Call) -> CommandResult {
    check_pairs(&call)?;
    let view = client.node().ring.load_full();
    let specs = view.buckets.shards(&client.bucket);
    let limits = client.node().env.settings().limits(true);
    let mut parts = BTreeMap::new();
    let mut shard_of_key = vec![];
    let mut pacer = Pacer::default();
    for words in call.words[1..].chunks(call.command.key_positions[2] as usize) {
        // Bad input must not fail one part after another has written.
        limits.check_key(&client.key(words[0].clone()))?;
        words[1..].iter().try_for_each(|value| limits.check_value(value, None))?;
        let shard = *shard_of_key.push_mut(Shard::of_key(specs, &words[0]));
        parts.entry(shard).or_insert_with(|| vec![call.words[0].clone()]).extend_from_slice(words);
        pacer.pace(words[0].len()).await;
    }
    let replies = run_parts(&client, &call, parts).await?;
    if call.command.name != "mget" {
        return Ok(combine(replies));
    }
    let mut values = BTreeMap::new();
    for (shard, reply) in replies {
        let Reply::Array(elements) = reply else { return Err(unexpected_answer().into()) };
        values.insert(shard, elements.into_iter());
    }
    let in_order: Option<_> = shard_of_key.iter().map(|shard| values.get_mut(shard)?.next()).collect();
    Ok(Reply::Array(in_order.ok_or_else(unexpected_answer)?))
}

/// Runs a command on all keys.
pub async fn broadcast(client: Arc<Client>, call: Call) -> CommandResult {
    let replies = run_parts(&client, &call, client.shards().map(|shard| (shard, call.words.clone())).collect()).await?;
    if call.command.name != "randomkey" {
        return Ok(combine(replies));
    }
    let names = replies.into_values().filter(|reply| *reply != Reply::Null);
    let mut rng = client.node().env.rng(client.node().env.uptime().as_micros() as u64, Purpose::Pick);
    Ok(names.choose(&mut rng).unwrap_or(Reply::Null))
}

/// Adds numbers and concatenates arrays. Other replies are all the same.
fn combine(replies: BTreeMap<Shard, Reply>) -> Reply {
    replies.into_values().fold(Reply::Null, |total, reply| match (total, reply) {
        (Reply::Integer(sum), Reply::Integer(number)) => Reply::Integer(sum + number),
        (Reply::Array(mut all), Reply::Array(more)) => {
            all.extend(more);
            Reply::Array(all)
        }
        (_, reply) => reply,
    })
}

/// Fails if any part does.
async fn run_parts(
    client: &Client,
    call: &Call,
    parts: BTreeMap<Shard, Vec<Bytes>>,
) -> CommandResult<BTreeMap<Shard, Reply>> {
    let kind = if call.command.access == Access::Read { Kind::Read } else { Kind::Write };
    let has_large_replies = matches!(call.command.name, "mget" | "keys");
    let concurrency = if has_large_replies { client.concurrency() } else { parts.len() };
    let requests = stream::iter(parts).map(async |(shard, words)| (shard, run_part(client, shard, &words, kind).await));
    let mut results = requests.buffer_unordered(concurrency);
    let mut replies = BTreeMap::new();
    let mut bytes = 0;
    let mut failure = None;
    while let Some((shard, result)) = results.next().await {
        match result {
            Ok(reply) => bytes += replies.entry(shard).or_insert(reply).weight(),
            Err(error) if kind == Kind::Read => return Err(error),
            Err(CommandError::Store(unknown)) if unknown.outcome_unknown() => failure = Some(unknown.into()),
            Err(error) => failure = failure.or(Some(error)),
        }
        if bytes > client.reply_bytes_max() {
            return Err(CommandError::ReplyTooLarge);
        }
    }
    match failure {
        None => Ok(replies),
        Some(error) if replies.is_empty() => Err(error),
        Some(error) => {
            let message = format!("UNKNOWN the command took effect in only some shards; send it again: {error}");
            Err(CommandError::Coded(message.into()))
        }
    }
}

async fn run_part(client: &Client, shard: Shard, words: &[Bytes], kind: Kind) -> CommandResult {
    let mut step = BytesMut::new();
    put_words(&mut step, StepKind::Command, Protocol::Resp2, words);
    let mut encoded = client.submit(shard, step, kind, None).await?.replies.next().unwrap_or_default();
    let reply = client.workers().compute(encoded.len(), move || decode_reply(&mut encoded)).await;
    match reply.ok_or_else(unexpected_answer)? {
        Reply::Error(message) => Err(CommandError::Coded(message)),
        reply => Ok(reply),
    }
}
