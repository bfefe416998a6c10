//! Adds the unapplied end of the log to a snapshot, in memory, for the backup of a damaged shard.
//!
//! A restarted replica applies the entries after its checkpoint only once a leader has confirmed them. A damaged shard
//! may never get a leader, and those entries can have the only copy of acknowledged writes.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_storage::{Ranges, ScanPage, Space, StorageError};
use openraft::{EntryPayload, LogIdOptionExt};

use super::log::Log;
use super::snapshot::Snapshot;
use super::storage::Area;
use crate::state::{Layers, Pairs, SharedLayers, merge_pages, page_of};

impl Snapshot {
    /// Applies the entries that follow the checkpoint, committed or not, until one is unreadable. Waits for the disk.
    pub fn with_unapplied(self, log: &Log) -> PageResult<Snapshot> {
        let Snapshot { mut checkpoint, map } = self;
        let base = Arc::<dyn Ranges>::from(map.ranges);
        let with_changes = |changes| {
            let ranges: Box<dyn Ranges> = Box::new(Overlay { base: base.clone(), changes });
            Area { ranges, prefix: map.prefix.clone() }
        };
        let layers = SharedLayers::new(Layers::new(checkpoint.header, Box::new(with_changes(BTreeMap::new()))));
        for index in checkpoint.applied.next_index()..log.last().next_index() {
            let Ok(Some(entry)) = log.entry(index) else { break };
            let EntryPayload::Normal(batch) = &entry.payload else { continue };
            let term = entry.log_id.leader_id.term;
            let mut resolved = vec![];
            for (key, value) in layers.resolve_deltas(term, batch) {
                match value {
                    // The base of the delta is damaged.
                    Err(PageError::Corrupt | PageError::Missing) => resolved.push((key, Bytes::new())),
                    value => resolved.push((key, value?)),
                }
            }
            layers.lock().apply(term, batch, resolved);
        }
        checkpoint.header = layers.lock().header();
        let changes = layers.lock().freeze();
        let changes = changes.iter().map(|entry| ([&map.prefix, entry.key()].concat().into(), entry.shared_value()));
        Ok(Snapshot { checkpoint, map: with_changes(changes.collect()) })
    }
}

pub struct Overlay {
    pub base: Arc<dyn Ranges>,
    /// An empty value removes its key.
    pub changes: BTreeMap<Bytes, Bytes>,
}

impl Ranges for Overlay {
    fn scan(&self, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Pairs, StorageError> {
        let mut page = self.scan_page(space, prefix, after, limit)?;
        let mut entries = page.entries;
        while let Some(after) = page.next.filter(|_| entries.len() < limit) {
            page = self.scan_page(space, prefix, Some(&after), limit - entries.len())?;
            entries.extend(page.entries);
        }
        Ok(entries)
    }

    fn scan_page(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        let stored = self.base.scan_page(space, prefix, after, limit)?;
        let start = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        let changed = self.changes.range::<[u8], _>((start, Bound::Unbounded));
        let changed = changed.take_while(|(key, _)| key.starts_with(prefix)).take(limit);
        let changed = changed.map(|(key, value)| (key.clone(), value.clone())).collect();
        let (mut entries, mut next) = merge_pages(vec![(stored.entries, stored.next), page_of(changed, limit)]);
        if entries.len() > limit {
            entries.truncate(limit);
            next = entries.last().map(|(key, _)| key.clone());
        }
        Ok(ScanPage { entries, next })
    }
}
