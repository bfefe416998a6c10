//! Writes the whole value of one key to another, for `RENAME`, `MOVE` and `COPY`.

use kv_core::key::Key;
use kv_core::request::{Change, Condition, Failure, Lifetime, Value};
use kv_resp::Reply;
use serde::{Deserialize, Serialize};

use crate::arguments::Arguments;
use crate::error::{CommandError, CommandResult};
use crate::semantics::transfer::{Dump, restore_arguments};
use crate::store::Client;
use crate::store::program::Program;

/// What to do if the destination exists.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Existing {
    Replace,
    Keep,
}

/// A key's whole value.
#[derive(Serialize, Deserialize)]
pub(super) enum Stored {
    String(Value),
    Collection(Dump),
}

impl Stored {
    pub fn bytes(&self) -> usize {
        match self {
            Stored::String(value) => value.bytes.len(),
            Stored::Collection(dump) => dump.contents.len(),
        }
    }
}

/// Whether a leader orders the key. Otherwise it has a queue of its own, which a command can hold.
pub(super) fn has_leader(client: &Client, key: &Key) -> bool {
    client.node().ring.load().buckets.is_transactional(&key.bucket)
}

/// The options of `COPY`.
pub(super) fn parse_copy(
    arguments: &mut Arguments,
    parse_database: impl Fn(&mut Arguments) -> CommandResult<u32>,
) -> CommandResult<(Existing, Option<u32>)> {
    let mut existing = Existing::Keep;
    let mut database = None;
    while let Some(option) = arguments.keyword() {
        match &*option {
            "REPLACE" => existing = Existing::Replace,
            "DB" => database = Some(parse_database(arguments)?),
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok((existing, database))
}

/// Returns whether the value was written.
pub(super) async fn write_copy(client: &Client, key: &Key, value: &Stored, existing: Existing) -> CommandResult<bool> {
    if key.bucket != client.bucket && client.node().is_full(&key.bucket) {
        return Err(CommandError::BucketFull);
    }
    match value {
        Stored::String(value) => Ok(write_string(client, key, value, existing).await?),
        Stored::Collection(Dump { contents, expires_ms }) => {
            let arguments = restore_arguments(contents.clone(), *expires_ms, existing == Existing::Replace);
            Ok(client.write_part(key, "kv.restore", arguments).await? == Reply::Integer(1))
        }
    }
}

async fn write_string(client: &Client, key: &Key, value: &Value, existing: Existing) -> Result<bool, Failure> {
    let Value { bytes, metadata, expires_ms, .. } = value;
    if existing == Existing::Replace {
        return client.put(key, bytes, metadata.as_ref(), *expires_ms).await.map(|()| true);
    }
    // The TTL of `Change::Put` is relative and drifts in transit. `SET` keeps the exact time, but not the metadata.
    if let (Some(at), None) = (expires_ms, metadata) {
        let set = Program::Commands(vec![vec!["set".into(), bytes.clone(), "pxat".into(), at.to_string().into()]]);
        return Ok(client.edit(key, &Condition::Absent, &set.to_change()).await?.done);
    }
    let lifetime = expires_ms.map_or(Lifetime::Unlimited, |at| Lifetime::Ms(at.saturating_sub(client.now_ms())));
    let put = Change::Put { value: bytes.clone(), metadata: metadata.clone(), lifetime };
    Ok(client.edit(key, &Condition::Absent, &put).await?.done)
}
