//! `MOVE` and `COPY` from a transactional database to another database. [`kv_transactions::transfers`] explains the
//! steps. This file has the origin's side, and the two steps with which a leader reads and writes the value.

use bytes::Bytes;
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::key::Key;
use kv_core::msgpack;
use kv_core::request::{self, Failure, Kind};
use kv_core::version::Timestamp;
use kv_node::redis::Feature;
use kv_resp::{Protocol, Reply};
use kv_transactions::Transactions;
use kv_transactions::state::{Abort, Receipt, Transfer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::atomic::{Database, KeyUse};
use super::copying::{Existing, Stored, has_leader, write_copy};
use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::Record;
use crate::semantics::transfer::{Dump, dump, restore, restore_arguments};
use crate::store::group::{StepKind, decode_reply, encode_words};
use crate::store::program::malformed;
use crate::store::{Client, Retries, unexpected_answer};

/// How long the requests for a small key wait if the origin of its transfer fails.
const PATIENCE_MS: u64 = 2000;
/// An attempt that took too long doubles the patience for the next, up to this.
const PATIENCE_MS_MAX: u64 = 32_000;
/// A value adds the time that it takes at this rate.
const BYTES_PER_MS: usize = 2000;

#[derive(Serialize, Deserialize)]
enum TransferStep {
    /// Replies the [`Source`], unless the key is missing.
    Lock { transfer: Transfer, patience_ms: u64 },
    /// Replies an [`Arrival`].
    Deliver { transfer: Transfer, value: Stored, existing: Existing },
}

#[derive(Serialize, Deserialize)]
struct Source {
    value: Stored,
    version: Timestamp,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Arrival {
    Written,
    Exists,
    /// The destination is the source of another transfer.
    Locked,
    /// The source's leader has ended the transfer.
    Cancelled,
}

/// Whether the source can be locked.
pub(super) async fn is_possible(client: &Client, source: &Key, destination: &Key) -> CommandResult<bool> {
    if source.bucket == destination.bucket || !has_leader(client, source) {
        return Ok(false);
    }
    // A node that has just started must not take its peers for older ones, and move the key without a lock.
    match client.node().redis.gate.await_decision(Feature::Version10).await {
        Some(is_enabled) => Ok(is_enabled),
        None => Err(CommandError::Coded("TRYAGAIN this node has not reached a peer yet; nothing was written".into())),
    }
}

/// Returns whether the destination was written. The source must be in the client's database.
pub(super) async fn run(
    client: &Client,
    source: Key,
    destination: Key,
    existing: Existing,
    deletes_source: bool,
) -> CommandResult<bool> {
    let mut transfer = Transfer { id: 0, source, destination, deletes_source };
    let mut patience_ms = PATIENCE_MS;
    let mut retries = Retries::default();
    loop {
        transfer.id = client.new_token();
        match attempt(client, &transfer, existing, patience_ms).await? {
            None | Some(Arrival::Exists) => return Ok(false),
            Some(Arrival::Written) => return Ok(true),
            Some(Arrival::Locked) => {}
            Some(Arrival::Cancelled) if patience_ms < PATIENCE_MS_MAX => patience_ms *= 2,
            Some(Arrival::Cancelled) => break,
        }
        if !retries.wait().await {
            break;
        }
    }
    Err(CommandError::Coded("TRYAGAIN the destination is busy or too slow; nothing was written".into()))
}

/// `None` if the source is missing.
async fn attempt(
    client: &Client,
    transfer: &Transfer,
    existing: Existing,
    patience_ms: u64,
) -> CommandResult<Option<Arrival>> {
    let all = Transactions::of(client.node())?;
    let shards = client.shards().count();
    let has_receipt = has_leader(client, &transfer.destination);

    let lock = TransferStep::Lock { transfer: transfer.clone(), patience_ms };
    let Some(Source { value, version }) = submit(client, &transfer.source, lock).await? else { return Ok(None) };

    let result = if has_receipt {
        let deliver = TransferStep::Deliver { transfer: transfer.clone(), value, existing };
        submit(client, &transfer.destination, deliver).await
    } else {
        let written = write_copy(client, &transfer.destination, &value, existing).await;
        written.map(|is_written| if is_written { Arrival::Written } else { Arrival::Exists })
    };
    // Only the receipt can tell whether the source must be deleted. The source's leader will ask for it.
    if has_receipt && matches!(&result, Err(CommandError::Store(failure)) if failure.outcome_unknown()) {
        return result.map(Some);
    }

    let is_delivered = result == Ok(Arrival::Written);
    let unlocked = all.unlock_source(transfer, version, is_delivered, &client.options).await;
    // While the lock may still exist, deleting the receipt would turn a delivery into a cancellation.
    if has_receipt && unlocked.is_ok() && matches!(result, Ok(Arrival::Written | Arrival::Cancelled)) {
        all.delete_receipt(transfer).await;
    }
    if !is_delivered || !transfer.deletes_source {
        return result.map(Some);
    }
    let cause = match unlocked {
        Ok(true) => return result.map(Some),
        // The leader has found the receipt, and completed the move itself.
        Ok(false) if has_receipt && client.shards().count() == shards => return result.map(Some),
        Ok(false) => "another client changed it meanwhile".into(),
        Err(failure) => failure.to_string(),
    };
    Err(Failure::OutcomeUnknown(format!("the new key was written, but deleting the old key failed: {cause}")).into())
}

/// Runs a step on the leader of the key's shard.
async fn submit<T>(client: &Client, key: &Key, step: TransferStep) -> CommandResult<T>
where
    T: DeserializeOwned + Send + 'static,
{
    let client = Client { bucket: key.bucket.clone(), ..client.clone() };
    let cost = if let TransferStep::Deliver { value, .. } = &step { value.bytes() / BYTES_PER_WORK_UNIT } else { 0 };
    let encode = move || encode_words(StepKind::Transfer, Protocol::Resp2, &[msgpack::encode(&step).into()]);
    let steps = client.workers().compute(cost, encode).await;
    let send = async || Ok(client.submit(client.shard_of_key(&key.name), steps.clone(), Kind::Write, None).await?);
    let mut answer = client.repeat_after_resharding(send).await?;
    match answer.replies.next().and_then(|mut reply| decode_reply(&mut reply)) {
        Some(Reply::Bulk(encoded)) => {
            let cost = encoded.len() / BYTES_PER_WORK_UNIT;
            let decoded = client.workers().compute(cost, move || msgpack::decode(&encoded).ok()).await;
            Ok(decoded.ok_or_else(unexpected_answer)?)
        }
        Some(Reply::Error(message)) => Err(CommandError::Coded(message)),
        _ => Err(unexpected_answer().into()),
    }
}

/// The leader's side of [`submit`]. The origin has checked the permissions. A step that fails has no effect.
pub fn run_step(encoded: &[u8], database: &mut Database) -> CommandResult {
    let result = decode_and_run(encoded, database);
    if let Err(CommandError::Page(error)) = &result {
        database.abort.get_or_insert(error.clone().into());
    }
    if result.is_err() {
        database.transaction.roll_back();
    }
    result.map(|reply| Reply::Bulk(reply.into()))
}

fn decode_and_run(encoded: &[u8], database: &mut Database) -> CommandResult<Vec<u8>> {
    allowance::spend(encoded.len() / BYTES_PER_WORK_UNIT)?;
    Ok(match msgpack::decode(encoded).map_err(malformed)? {
        TransferStep::Lock { transfer, patience_ms } => msgpack::encode(&lock(transfer, patience_ms, database)?),
        TransferStep::Deliver { transfer, value, existing } => {
            msgpack::encode(&deliver(&transfer, value, existing, database)?)
        }
    })
}

fn lock(transfer: Transfer, patience_ms: u64, database: &mut Database) -> CommandResult<Option<Source>> {
    let name = &transfer.source.name;
    let Some(Record { value, metadata, expires_ms }) = database.get(name)? else { return Ok(None) };
    allowance::spend(value.bytes() / BYTES_PER_WORK_UNIT)?;
    let value = match value.whole_string()? {
        Some(bytes) => Stored::String(request::Value { bytes, metadata, written_ms: 0, expires_ms }),
        None => {
            let reply = database.with_entry(name, KeyUse::Usual, |entry| dump(&mut Arguments::new("move", &[]), entry));
            let Some(dump) = Dump::from_reply(&reply?) else { return Ok(None) };
            Stored::Collection(dump)
        }
    };
    let patience_ms = patience_ms + (value.bytes() / BYTES_PER_MS) as u64;
    let version = database.access(|transaction| transaction.lock_source(transfer, patience_ms))?;
    Ok(Some(Source { value, version }))
}

fn deliver(transfer: &Transfer, value: Stored, existing: Existing, database: &mut Database) -> CommandResult<Arrival> {
    let name = &transfer.destination.name;
    match database.access(|transaction| transaction.receipt(transfer.id))? {
        Some(Receipt::Cancelled) => return Ok(Arrival::Cancelled),
        Some(Receipt::Delivered) => return Ok(Arrival::Written),
        None => {}
    }
    if database.access(|transaction| transaction.is_locked(name))? {
        // A transfer waits only for a greater key than the one that it has locked, so no two wait for each other.
        let may_wait = transfer.source < transfer.destination;
        return database.access(|_| if may_wait { Err(Abort::Locked) } else { Ok(Arrival::Locked) });
    }
    let old_type = database.type_of(name)?;
    if old_type.is_some() && existing == Existing::Keep {
        return Ok(Arrival::Exists);
    }
    if database.transaction.is_full() {
        return Err(CommandError::BucketFull);
    }
    if old_type.is_some() {
        // A replaced key counts as new in notifications.
        database.access(|transaction| transaction.set(name, None))?;
    }
    write(name, value, database)?;
    // The value may have expired on its way.
    if let Some(new_type) = database.type_of(name)? {
        database.notify(b'g', if transfer.deletes_source { "move_to" } else { "copy_to" }, name)?;
        database.notify_overwritten(name, old_type, new_type)?;
    }
    database.access(|transaction| transaction.record_receipt(transfer.id, Receipt::Delivered))?;
    Ok(Arrival::Written)
}

fn write(name: &Bytes, value: Stored, database: &mut Database) -> CommandResult<()> {
    match value {
        Stored::String(request::Value { bytes, metadata, expires_ms, .. }) => {
            database.settings.limits.check_value(&bytes, metadata.as_deref())?;
            if expires_ms.is_some_and(|at_ms| at_ms <= database.transaction.now_ms()) {
                return Ok(());
            }
            database.access(|transaction| transaction.set(name, Some(Record::string(bytes, metadata, expires_ms))))
        }
        Stored::Collection(Dump { contents, expires_ms }) => {
            let words = restore_arguments(contents, expires_ms, true);
            let mut arguments = Arguments::new("move", &words);
            database.with_entry(name, KeyUse::Usual, |entry| restore(&mut arguments, entry)).map(drop)
        }
    }
}
