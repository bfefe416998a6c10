//! Commands in which one key's value decides what happens to another. Each request is atomic; the command is not.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::connection::parse_database;
use super::task::{Scope, Task};
use crate::api::resp::arguments::Arguments;
use crate::api::resp::error::{CommandError, CommandResult};
use crate::api::resp::protocol::Reply;
use crate::api::resp::session::Session;
use crate::api::resp::store::program::{Program, is_unsupported};
use crate::api::resp::store::{Client, Route, bucket_of};
use crate::core::access::Right;
use crate::core::key::Key;
use crate::core::request::{Change, Condition, Failure, Lifetime, Operation, Value};

/// What to do if the destination exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    Replace,
    Keep,
}

/// Writes the destination first, so that no failure loses the value.
pub fn rename(arguments: &mut Arguments, session: &Session, existing: Existing) -> CommandResult<Task> {
    let client = session.client.clone();
    let [source, destination] = [arguments.bytes()?, arguments.bytes()?].map(|name| client.key(name.clone()));
    client.require(&[Right::Read], &source)?;
    Ok(Task::new(Scope::Keys(vec![source.clone(), destination.clone()]), async move {
        let snapshot = client.get(&source).await?;
        let value = snapshot.single(client.on_siblings())?.ok_or(CommandError::other("no such key"))?;
        let is_moved = source != destination && write_copy(&client, &destination, value, existing).await?;
        if is_moved {
            delete_if_unchanged(&client, &source, snapshot.context).await.map_err(|failure| {
                Failure::OutcomeUnknown(format!("the new key was written, but deleting the old key failed: {failure}"))
            })?;
        }
        Ok(if existing == Existing::Keep { Reply::Integer(is_moved.into()) } else { Reply::OK })
    }))
}

pub fn copy(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let [source, mut destination] = [arguments.bytes()?, arguments.bytes()?].map(|name| client.key(name.clone()));
    let mut existing = Existing::Keep;
    while let Some(option) = arguments.keyword() {
        match &*option {
            "REPLACE" => existing = Existing::Replace,
            "DB" => destination.bucket = bucket_of(parse_database(arguments, session)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    client.require(&[Right::Read], &source)?;
    client.require(&[Right::Write], &destination)?;
    if existing == Existing::Keep {
        client.require(&[Right::Read], &destination)?;
    }
    if source == destination {
        return Err(CommandError::other("source and destination objects are the same"));
    }
    Ok(Task::new(Scope::Keys(vec![source.clone(), destination.clone()]), async move {
        let snapshot = client.get(&source).await?;
        let Some(value) = snapshot.single(client.on_siblings())? else { return Ok(Reply::Integer(0)) };
        Ok(Reply::Integer(write_copy(&client, &destination, value, existing).await?.into()))
    }))
}

/// Returns whether the value was written.
async fn write_copy(client: &Client, key: &Key, value: &Value, existing: Existing) -> Result<bool, Failure> {
    let Value { bytes, metadata, expires_ms, .. } = value;
    if existing == Existing::Replace {
        return client.put(key, bytes, metadata.as_ref(), *expires_ms).await.map(|()| true);
    }
    // The TTL of `Change::Put` is relative and drifts in transit. `SET` keeps the exact time, but not the metadata.
    if let (Some(at), None) = (expires_ms, metadata) {
        let set = Program::Commands(vec![vec!["set".into(), bytes.clone(), "pxat".into(), at.to_string().into()]]);
        match client.edit(key, &Condition::Absent, &set.to_change()?).await {
            Err(failure) if is_unsupported(&failure) => {}
            result => return Ok(result?.done),
        }
    }
    let lifetime = expires_ms.map_or(Lifetime::Unlimited, |at| Lifetime::Ms(at.saturating_sub(client.now_ms())));
    let put = Change::Put { value: bytes.clone(), metadata: metadata.clone(), lifetime };
    Ok(client.edit(key, &Condition::Absent, &put).await?.done)
}

/// Deletes the version that `context` describes. A later write survives.
async fn delete_if_unchanged(client: &Client, key: &Key, context: Option<Bytes>) -> Result<(), Failure> {
    match client.edit(key, &Condition::Unchanged { since: context.clone() }, &Change::Delete).await {
        // A causal delete needs no majority, and also covers only what was read.
        Err(failure) if failure.retryable() && !client.options.strict => {
            let delete = || Operation::Delete { key: key.clone(), context: context.clone() };
            client.send(Route::Causal, delete).await.map(drop)
        }
        result => result.map(drop),
    }
}

/// Checks that no key exists, then creates each one unless another client has done so in the meantime.
pub fn msetnx(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let (pairs, []) = arguments.rest().as_chunks() else { return Err(CommandError::Arity(arguments.command())) };
    pairs.iter().try_for_each(|[_, value]| client.limits().object.check_value(value, None))?;
    let pairs: Vec<_> = pairs.iter().map(|[name, value]| (client.key(name.clone()), value.clone())).collect();
    Ok(Task::new(Scope::Keys(pairs.iter().map(|(key, _)| key.clone()).collect()), async move {
        let mut reads = stream::iter(&pairs).map(|(key, _)| client.get(key)).buffered(client.concurrency());
        // The last value of a repeated key counts.
        let mut distinct = BTreeMap::new();
        for (key, value) in &pairs {
            if reads.next().await.transpose()?.is_some_and(|snapshot| !snapshot.values.is_empty()) {
                return Ok(Reply::Integer(0));
            }
            distinct.insert(key, value);
        }
        let total = distinct.len();
        let mut writes = distinct.into_iter().map(|(key, value)| create(&client, key, value));
        // The smallest key goes first and alone, so that exactly one of several clients that race for the same keys
        // wins.
        if let Some(first) = writes.next()
            && !first.await?
        {
            return Ok(Reply::Integer(0));
        }
        let results = stream::iter(writes).buffer_unordered(client.concurrency());
        let created = results.fold(1, async |count, result| count + usize::from(result == Ok(true))).await;
        if created < total {
            let reason = format!("{created} of {total} keys were set; the others failed or were written concurrently");
            return Err(Failure::OutcomeUnknown(reason).into());
        }
        Ok(Reply::Integer(1))
    }))
}

async fn create(client: &Client, key: &Key, value: &Bytes) -> Result<bool, Failure> {
    let put = Change::Put { value: value.clone(), metadata: None, lifetime: Lifetime::Unlimited };
    Ok(client.edit(key, &Condition::Absent, &put).await?.done)
}
