//! Commands in which one key's value decides what happens to another. Each request is atomic; the command is not,
//! unless it is a [`transfer`] from a transactional database.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use kv_core::access::Right;
use kv_core::key::Key;
use kv_core::request::{Change, Condition, Failure, Lifetime, Operation, Value};
use kv_resp::Reply;

use super::connection::parse_database;
use super::copying::{Existing, Stored, has_leader, parse_copy, write_copy};
use super::task::{Scope, Task};
use super::transfer;
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult, not_atomic};
use crate::semantics::transfer::Dump;
use crate::session::Session;
use crate::store::{Client, RequestOrder, Retries, bucket_of};

/// Holds the source, so that no write falls between the copy and the delete. Writes the destination first, so that no
/// failure loses the value.
pub fn rename(arguments: &mut Arguments, session: &Session, existing: Existing) -> CommandResult<Task> {
    let client = session.client.clone();
    let [source, destination] = [arguments.bytes()?, arguments.bytes()?].map(|name| client.key(name.clone()));
    client.require(&[Right::Read], &source)?;
    Ok(Task::new(Scope::Keys(vec![source.clone(), destination.clone()]), async move {
        let is_moved = if source == destination {
            client.get(&source).await?.single(client.on_siblings())?.map(|_| false)
        } else {
            held_move(&client, &source, &destination, existing).await?
        };
        let is_moved = is_moved.ok_or(CommandError::other("no such key"))?;
        Ok(if existing == Existing::Keep { Reply::Integer(is_moved.into()) } else { Reply::OK })
    }))
}

/// From an ordinary database, `MOVE` is `RENAMENX` to another one.
pub fn move_key(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let source = client.key(arguments.bytes()?.clone());
    let destination = Key { bucket: bucket_of(session.node(), parse_database(arguments, session)?), ..source.clone() };
    client.require(&[Right::Read, Right::Write], &destination)?;
    if source == destination {
        return Err(CommandError::other("source and destination objects are the same"));
    }
    refuse_strict_databases(&client, [&source, &destination])?;
    Ok(Task::new(Scope::Keys(vec![source.clone(), destination.clone()]), async move {
        let _between_snapshots = match &client.channel.shared.standalone {
            Some(server) => Some(server.persistence.moves.read().await),
            None => None,
        };
        let is_moved = if transfer::is_possible(&client, &source, &destination).await? {
            transfer::run(&client, source, destination, Existing::Keep, true).await?
        } else {
            held_move(&client, &source, &destination, Existing::Keep).await? == Some(true)
        };
        Ok(Reply::Integer(is_moved.into()))
    }))
}

/// Only a move between two transactional databases is atomic.
fn refuse_strict_databases(client: &Client, keys: [&Key; 2]) -> CommandResult<()> {
    match keys.into_iter().find(|key| client.node().is_strict_database(&key.bucket)) {
        Some(key) => Err(not_atomic(&key.bucket)),
        None => Ok(()),
    }
}

async fn held_move(
    client: &Client,
    source: &Key,
    destination: &Key,
    existing: Existing,
) -> CommandResult<Option<bool>> {
    let run = async |client: &Client| move_value(client, source, destination, existing).await;
    if has_leader(client, source) {
        return run(client).await;
    }
    let held = async |client: &Client| client.holding(source, run).await;
    if source < destination || has_leader(client, destination) {
        held(client).await
    } else {
        client.holding(destination, held).await
    }
}

/// Returns whether the destination was written, or `None` if the source is missing.
async fn move_value(
    client: &Client,
    source: &Key,
    destination: &Key,
    existing: Existing,
) -> CommandResult<Option<bool>> {
    let read = match read_whole(&client.with_majority_reads(), source).await {
        Err(CommandError::Store(Failure::QuorumNotMet { .. })) => read_whole(client, source).await,
        read => read,
    };
    let Some((value, context)) = read? else { return Ok(None) };
    if !write_copy(client, destination, &value, existing).await? {
        return Ok(Some(false));
    }
    let (Stored::String(Value { expires_ms, .. }) | Stored::Collection(Dump { expires_ms, .. })) = value;
    let cause = match delete_if_unchanged(client, source, context).await {
        Ok(true) => return Ok(Some(true)),
        // The copy has expired too.
        Ok(false) if expires_ms.is_some_and(|at| at <= client.now_ms()) => return Ok(Some(true)),
        Ok(false) => "another client changed it meanwhile".into(),
        Err(failure) => failure.to_string(),
    };
    Err(Failure::OutcomeUnknown(format!("the new key was written, but deleting the old key failed: {cause}")).into())
}

pub fn copy(arguments: &mut Arguments, session: &Session) -> CommandResult<Task> {
    let client = session.client.clone();
    let [source, mut destination] = [arguments.bytes()?, arguments.bytes()?].map(|name| client.key(name.clone()));
    let (existing, database) = parse_copy(arguments, |arguments| parse_database(arguments, session))?;
    destination.bucket = database.map_or(destination.bucket, |number| bucket_of(session.node(), number));
    client.require(&[Right::Read], &source)?;
    client.require(&[Right::Write], &destination)?;
    if existing == Existing::Keep {
        client.require(&[Right::Read], &destination)?;
    }
    if source == destination {
        return Err(CommandError::other("source and destination objects are the same"));
    }
    refuse_strict_databases(&client, [&source, &destination])?;
    Ok(Task::new(Scope::Keys(vec![source.clone(), destination.clone()]), async move {
        if transfer::is_possible(&client, &source, &destination).await? {
            return Ok(Reply::Integer(transfer::run(&client, source, destination, existing, false).await?.into()));
        }
        let Some((value, _)) = read_whole(&client, &source).await? else { return Ok(Reply::Integer(0)) };
        Ok(Reply::Integer(write_copy(&client, &destination, &value, existing).await?.into()))
    }))
}

/// The value, and a context that is at most as new.
async fn read_whole(client: &Client, key: &Key) -> CommandResult<Option<(Stored, Option<Bytes>)>> {
    let mut retries = Retries::default();
    loop {
        let snapshot = client.get(key).await?;
        let Some(value) = snapshot.single(client.on_siblings())? else { return Ok(None) };
        let context = snapshot.context.clone();
        if !snapshot.is_collection() {
            return Ok(Some((Stored::String(value.clone()), context)));
        }
        if let Some(dump) = client.dump(key, snapshot).await? {
            return Ok(Some((Stored::Collection(dump), context)));
        }
        if !retries.wait().await {
            return Err(CommandError::Coded("TRYAGAIN other clients keep replacing the key".into()));
        }
    }
}

/// Deletes the version that `context` describes. A later write survives. Returns `false` if the key has changed.
async fn delete_if_unchanged(client: &Client, key: &Key, context: Option<Bytes>) -> Result<bool, Failure> {
    match client.edit(key, &Condition::Unchanged { since: context.clone() }, &Change::Delete).await {
        // A causal delete needs no majority, and also covers only what was read.
        Err(failure) if failure.retryable() && !client.options.strict => {
            let delete = || Operation::Delete { key: key.clone(), context: context.clone() };
            client.send(RequestOrder::Causal, delete).await.map(|_| true)
        }
        result => result.map(|edited| edited.done),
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
        let budget = client.channel.budget().for_part(false);
        for (key, value) in &pairs {
            budget.check()?;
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
