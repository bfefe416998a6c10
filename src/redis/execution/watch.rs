//! `WATCH` records a key's version. `EXEC` sends it to the key's primary as the condition of its program.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_core::key::Key;
use kv_core::request::{Condition, Failure};
use kv_resp::Reply;

use super::runner::run_program;
use crate::error::{CommandError, CommandResult};
use crate::store::program::Mode;
use crate::store::{Client, Snapshot};

/// A watched key's share of the map and of the allocator's bookkeeping.
const KEY_OVERHEAD_BYTES: usize = 256;

#[derive(Default)]
pub struct WatchedKeys {
    conditions: BTreeMap<Key, Condition>,
    /// Expiry changes a key without giving it a new version.
    first_expiry_ms: Option<u64>,
    bytes: usize,
    /// A `WATCH` failed. A client that has already sent `EXEC` must not get an unguarded transaction.
    is_incomplete: bool,
}

impl WatchedKeys {
    pub async fn watch(&mut self, client: &Client, names: &[Bytes]) -> CommandResult {
        let result = self.read_versions(&client.with_majority_reads(), names).await;
        self.is_incomplete |= result.is_err();
        result.map(|()| Reply::OK)
    }

    async fn read_versions(&mut self, client: &Client, names: &[Bytes]) -> CommandResult<()> {
        let keys = stream::iter(names).map(|name| client.key(name.clone()));
        let mut reads = keys.map(async |key| (client.get(&key).await, key)).buffer_unordered(client.concurrency());
        while let Some((snapshot, key)) = reads.next().await {
            let Snapshot { values, context, .. } = snapshot?;
            let Entry::Vacant(entry) = self.conditions.entry(key) else { continue };
            self.bytes += KEY_OVERHEAD_BYTES + entry.key().name.len() + context.as_ref().map_or(0, Bytes::len);
            if self.bytes > client.limits().message_bytes_max as usize {
                return Err(CommandError::other("too many watched keys (limits.message_bytes_max)"));
            }
            entry.insert(Condition::Unchanged { since: context.as_deref().map(Bytes::copy_from_slice) });
            self.first_expiry_ms = values.iter().filter_map(|value| value.expires_ms).chain(self.first_expiry_ms).min();
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether the transaction must abort, as far as that is known without a request.
    pub fn is_invalidated(&self, now_ms: u64) -> bool {
        self.is_incomplete || self.first_expiry_ms.is_some_and(|at| at <= now_ms)
    }

    /// The condition for `key`, if it is the only watched key.
    pub fn sole_condition(&self, key: &Key) -> Option<&Condition> {
        self.conditions.get(key).filter(|_| self.conditions.len() == 1)
    }

    pub async fn are_unchanged(&self, client: &Client) -> Result<bool, Failure> {
        let checks =
            self.conditions.iter().map(|(key, condition)| run_program(client, key, &[], Mode::Atomic, condition));
        stream::iter(checks).buffer_unordered(client.concurrency()).try_all(async |replies| replies.is_some()).await
    }
}
