//! Scans a partition's durable records in key order, within a budget.
//!
//! The engine returns everything that was applied, and the [`KeyCache`] corrects that to the durable state. Both are
//! read in one turn of the only replica that writes these keys, so they are consistent. A corrupt range is skipped and
//! [reported](Walk::met_damage).

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_storage::{self as storage, Ranges, Space, StorageError};

use super::cache::KeyCache;
use crate::runtime::env::now;

/// Entries per engine scan. The engine loads values of any size, so this bounds peak memory.
const CHUNK_MAX: usize = 64;
/// Entries in the first scan, when the record size is still unknown.
const CHUNK_FIRST: usize = 8;

pub struct Walk<'a> {
    source: &'a dyn Ranges,
    cache: &'a KeyCache,
    partition: Partition,
    met_damage: Cell<bool>,
}

/// Limits for one call of [`Walk::on`], which always visits at least one record.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub keys: usize,
    /// The total size of keys and records.
    pub bytes: usize,
    /// Checked between engine scans only.
    pub time: Duration,
}

/// Whether a visitor wants more records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visited {
    GoOn,
    Enough,
}

impl<'a> Walk<'a> {
    pub fn new(source: &'a dyn Ranges, cache: &'a KeyCache, partition: Partition) -> Walk<'a> {
        Walk { source, cache, partition, met_damage: Cell::new(false) }
    }

    /// Whether the walk has skipped an unreadable range.
    pub fn met_damage(&self) -> bool {
        self.met_damage.get()
    }

    /// Calls `visit` with each stored key and record after `after`, until the budget is spent or the visitor stops.
    /// Returns the key to resume after, or `None` at the end of the partition.
    pub fn on(
        &self,
        mut after: Option<Bytes>,
        budget: Budget,
        mut visit: impl FnMut(Bytes, Bytes) -> Visited,
    ) -> Result<Option<Bytes>, StorageError> {
        let prefix = self.partition.0.to_be_bytes();
        let (mut keys, mut bytes, mut is_careful, begun) = (0, 0, false, now());
        loop {
            if keys > 0 && begun.elapsed() >= budget.time {
                return Ok(after);
            }
            let wanted = if is_careful { 1 } else { chunk(budget, keys, bytes) };
            let shown = match self.source.scan(Space::Objects, &prefix, after.as_deref(), wanted) {
                Err(StorageError::Corrupt { .. }) if !is_careful => {
                    // Read one entry at a time, to return everything before the damage.
                    is_careful = true;
                    continue;
                }
                Err(StorageError::Corrupt { .. }) => {
                    self.met_damage.set(true);
                    let behind = storage::behind_damage(self.source, Space::Objects, &prefix, after.as_deref());
                    let Some(behind) = behind else { return Ok(None) };
                    (after, is_careful) = (Some(behind), false);
                    continue;
                }
                shown => shown?,
            };
            let last = shown.last().filter(|_| shown.len() == wanted).map(|(key, _)| key.clone());
            for (key, record) in self.cache.durable_among(shown, &prefix, after.as_deref(), last.as_deref()) {
                let weight = key.len() + record.len();
                if keys > 0 && (keys >= budget.keys || bytes + weight > budget.bytes) {
                    return Ok(after);
                }
                (keys, bytes) = (keys + 1, bytes + weight);
                after = Some(key.clone());
                if visit(key, record) == Visited::Enough {
                    return Ok(after);
                }
            }
            if last.is_none() {
                return Ok(None);
            }
            after = last;
        }
    }
}

/// How many entries to read next: as many as will probably fit the budget.
fn chunk(budget: Budget, keys: usize, bytes: usize) -> usize {
    let Some(mean) = bytes.checked_div(keys) else { return CHUNK_FIRST };
    let fitting = budget.bytes.saturating_sub(bytes) / mean.max(1) + 1;
    fitting.min(budget.keys.saturating_sub(keys)).clamp(1, CHUNK_MAX)
}
