//! Finds reap candidates: due entries in the tombstone queue, and causal contexts to prune from a slow scan of all
//! keys. That scan also finds the expired values that the queue does not show.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::reap::{Removal, queue};
use kv_core::version::Record;
use kv_storage::{Engine, ScanPage, Space, StorageError};

/// A storage scan has a fixed cost, so it counts as at least this many keys.
const SCAN_KEYS_MIN: usize = 8;
/// Bytes per search step. The last record may exceed it.
const BYTES_MAX: usize = 128 << 10;
/// Candidates remembered per partition. A later pass finds the rest.
const PRUNABLE_MAX: usize = 4096;

/// A page of a partition's tombstone queue.
#[derive(Debug, Default)]
pub(super) struct Page {
    /// Oldest first.
    pub due: Vec<Removal>,
    /// The keys of queue entries that no longer match their record.
    pub stale: Vec<Bytes>,
    /// The cursor for the next page, or `None` at the end.
    pub next: Option<Bytes>,
}

/// Reads the queue entries after `after` whose grace period started at or before `until_ms`.
pub(super) fn queued(
    engine: &dyn Engine,
    partition: Partition,
    until_ms: u64,
    after: Option<&Bytes>,
    limit: usize,
) -> Result<Page, StorageError> {
    let found = engine.scan_page(Space::Queues, &queue::of(partition), after.map(|after| &after[..]), limit)?;
    let mut page = Page::default();
    for (key, value) in &found.entries {
        let Some(entry) = queue::Entry::decode(key, value) else { continue };
        if entry.since_ms > until_ms {
            return Ok(page);
        }
        // A record and its queue entry are written in one batch, so a mismatch means that the entry is stale. Only
        // `expires` may have changed since the scan, if the value was stripped meanwhile.
        let record = engine.get(Space::Objects, &entry.stored)?;
        let current = record.and_then(|record| queue::entry_of(&entry.stored, &record));
        if current.is_some_and(|current| (current.since_ms, current.clock) == (entry.since_ms, entry.clock)) {
            page.due.push(Removal { stored: entry.stored, clock: entry.clock, prunes: false });
        } else {
            page.stale.push(key.clone());
        }
    }
    page.next = found.next;
    Ok(page)
}

/// Whether the partition may have a queue entry whose grace period started at or before `until_ms`.
pub(super) fn is_any(engine: &dyn Engine, partition: Partition, until_ms: u64) -> bool {
    let page = engine.scan_page(Space::Queues, &queue::of(partition), None, 1).unwrap_or_else(|error| {
        log::warn!("cannot read the tombstone queue of partition {partition}: {error}");
        ScanPage::default()
    });
    let Some((key, value)) = page.entries.first() else { return page.next.is_some() };
    queue::Entry::decode(key, value).is_some_and(|entry| entry.since_ms <= until_ms)
}

/// An incremental scan of all keys for contexts to prune.
#[derive(Debug, Default)]
pub(super) struct Search {
    partition: u32,
    after: Option<Bytes>,
    prunable: BTreeMap<Partition, Vec<Removal>>,
    entries_most: usize,
    /// The stored keys that still have an expired value. The caller takes them after each step.
    pub expired: Vec<(Partition, Bytes)>,
    /// Whether the scan has seen a value that may expire before its key. The caller resets it.
    pub has_expiring_sibling: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PruneCriteria {
    /// The minimum number of idle entries in the context.
    pub entries_min: usize,
    /// The version must have been stored at or before this time.
    pub until_ms: u64,
    /// Decides which values have expired.
    pub now_ms: u64,
}

impl Search {
    /// A search that continues this one, on any thread. [`Search::join`] adds its findings.
    pub fn fork(&self) -> Search {
        let Search { partition, entries_most, has_expiring_sibling, .. } = *self;
        Search { partition, after: self.after.clone(), entries_most, has_expiring_sibling, ..Search::default() }
    }

    pub fn join(&mut self, mut step: Search) {
        for (partition, found) in std::mem::take(&mut step.prunable) {
            found.into_iter().for_each(|candidate| self.add(partition, candidate));
        }
        *self = Search { prunable: std::mem::take(&mut self.prunable), ..step };
    }

    /// Scans up to `keys` more keys of the `owned` partitions. At the end of a pass, returns the number of entries in
    /// the largest context.
    pub fn look(
        &mut self,
        engine: &dyn Engine,
        partitions: u32,
        owned: impl Fn(Partition) -> bool,
        keys: usize,
        criteria: PruneCriteria,
    ) -> Result<Option<usize>, StorageError> {
        let (mut seen, mut bytes) = (0, 0);
        while seen < keys && bytes < BYTES_MAX {
            if self.partition >= partitions {
                self.partition = 0;
                return Ok(Some(std::mem::take(&mut self.entries_most)));
            }
            let partition = Partition(self.partition as u16);
            let (mut page, limits) = (ScanPage::default(), (keys - seen, BYTES_MAX - bytes));
            if owned(partition) {
                match engine.scan_bytes(Space::Objects, &partition.0.to_be_bytes(), self.after.as_deref(), limits) {
                    // The engine reports the damage. Another attempt would never reach the later partitions.
                    Err(StorageError::Corrupt { .. }) => {}
                    scanned => page = scanned?,
                }
                seen += page.entries.len().max(SCAN_KEYS_MIN);
            }
            for (stored, record) in &page.entries {
                bytes += stored.len() + record.len();
                self.see(partition, stored, record, criteria);
            }
            self.partition += u32::from(page.next.is_none());
            self.after = page.next;
        }
        Ok(None)
    }

    fn see(&mut self, partition: Partition, stored: &Bytes, record: &Bytes, criteria: PruneCriteria) {
        // Anti-entropy repairs unreadable records.
        let Ok(Record { since_ms, object, .. }) = Record::decode(record) else { return };
        self.entries_most = self.entries_most.max(object.context.entries());
        self.has_expiring_sibling |= object.has_expiring_sibling();
        if object.is_strippable(criteria.now_ms) {
            self.expired.push((partition, stored.clone()));
        }
        // Tombstones and expiring values are purged whole instead.
        if object.fades() || since_ms > criteria.until_ms || object.idle_entries() < criteria.entries_min {
            return;
        }
        self.add(partition, Removal { stored: stored.clone(), clock: object.clock(), prunes: true });
    }

    fn add(&mut self, partition: Partition, candidate: Removal) {
        let known = self.prunable.entry(partition).or_default();
        if known.len() < PRUNABLE_MAX && !known.contains(&candidate) {
            known.push(candidate);
        }
    }

    pub fn has(&self, partition: Partition) -> bool {
        self.prunable.contains_key(&partition)
    }

    /// Takes up to `limit` candidates. If they are not pruned, a later pass finds them again.
    pub fn take(&mut self, partition: Partition, limit: usize) -> Vec<Removal> {
        let Some(known) = self.prunable.get_mut(&partition) else { return vec![] };
        let taken = known.drain(..known.len().min(limit)).collect();
        if known.is_empty() {
            self.prunable.remove(&partition);
        }
        taken
    }
}
