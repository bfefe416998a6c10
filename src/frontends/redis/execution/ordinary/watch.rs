//! `WATCH` records a key's version, and `EXEC` sends it to the key's primary as the condition of its program.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use kv_core::key::Key;
use kv_core::request::{Condition, Failure};

use super::runner::run_program;
use crate::error::CommandResult;
use crate::execution::watch_size::WatchSize;
use crate::store::program::ProgramMode;
use crate::store::{Client, Snapshot};

#[derive(Default)]
pub struct WatchedVersions {
    conditions: BTreeMap<Key, Condition>,
    /// Expiry changes a key without giving it a new version.
    first_expiry_ms: Option<u64>,
}

impl WatchedVersions {
    pub async fn read(&mut self, client: &Client, names: &[Bytes], size: &mut WatchSize) -> CommandResult<()> {
        let keys = stream::iter(names).map(|name| client.key(name.clone()));
        let mut reads = keys.map(async |key| (client.get(&key).await, key)).buffer_unordered(client.concurrency());
        let budget = client.channel.budget();
        while let Some((snapshot, key)) = reads.next().await {
            budget.check()?;
            let Snapshot { values, context, .. } = snapshot?;
            let Entry::Vacant(entry) = self.conditions.entry(key) else { continue };
            size.add_key(entry.key().name.len() + context.as_ref().map_or(0, Bytes::len), client)?;
            entry.insert(Condition::Unchanged { since: context.as_deref().map(Bytes::copy_from_slice) });
            self.first_expiry_ms = values.iter().filter_map(|value| value.expires_ms).chain(self.first_expiry_ms).min();
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub fn has_expired_key(&self, now_ms: u64) -> bool {
        self.first_expiry_ms.is_some_and(|at| at <= now_ms)
    }

    /// The condition for `key`, if it is the only watched key.
    pub fn sole_condition(&self, key: &Key) -> Option<&Condition> {
        self.conditions.get(key).filter(|_| self.conditions.len() == 1)
    }

    pub async fn are_unchanged(&self, client: &Client) -> Result<bool, Failure> {
        let checks = self
            .conditions
            .iter()
            .map(|(key, condition)| run_program(client, key, &[], ProgramMode::Atomic, condition));
        stream::iter(checks).buffer_unordered(client.concurrency()).try_all(async |replies| replies.is_some()).await
    }
}
