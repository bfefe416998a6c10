//! Scans a partition's durable records in key order, within a budget.
//!
//! The engine returns everything that was applied, and the [`KeyCache`] corrects that to the durable state. Both are
//! read in one turn of the only replica that writes these keys, so they are consistent. A corrupt range is skipped and
//! [reported](Walk::met_damage).

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_storage::{Ranges, ScanPage, Space, StorageError};

use super::cache::KeyCache;
use crate::runtime::env::now;

/// Entries per engine scan, if the time is limited.
const CHUNK_MAX: usize = 512;

pub struct Walk<'a> {
    source: &'a dyn Ranges,
    cache: &'a KeyCache,
    partition: Partition,
    met_damage: Cell<bool>,
    scanned: Cell<Option<ScanPage>>,
}

/// Limits for one call of [`Walk::on`], which visits at least one record unless it meets many removed ones.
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
        Walk { source, cache, partition, met_damage: Cell::new(false), scanned: Cell::new(None) }
    }

    /// Makes the next call of [`Walk::on`] visit only this page, which another thread has scanned from the same
    /// position. The records are then durable, but may have been replaced since that scan.
    pub fn with_page(self, scanned: Option<ScanPage>) -> Walk<'a> {
        Walk { scanned: Cell::new(scanned), ..self }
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
        let mut keys = 0;
        let mut bytes = 0;
        let begun = now();
        let chunk_max = if budget.time == Duration::MAX { usize::MAX } else { CHUNK_MAX };
        loop {
            let count = budget.keys.saturating_sub(keys).clamp(1, chunk_max);
            let limits = (count, budget.bytes.saturating_sub(bytes).max(1));
            let scan = || self.source.scan_bytes(Space::Objects, &prefix, after.as_deref(), limits);
            let scanned = self.scanned.take();
            let is_last = scanned.is_some();
            let ScanPage { entries: shown, next: last } = match scanned.map_or_else(scan, Ok) {
                Err(StorageError::Corrupt { .. }) => {
                    self.met_damage.set(true);
                    self.source.scan_readable(Space::Objects, &prefix, after.as_deref(), count)?
                }
                shown => shown?,
            };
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
            let is_spent = keys >= budget.keys || bytes >= budget.bytes || begun.elapsed() >= budget.time;
            if is_last || last.is_none() || is_spent {
                return Ok(last);
            }
            after = last;
        }
    }
}
