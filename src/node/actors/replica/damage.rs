//! Tracks corrupt records and marks their partitions for repair.
//!
//! Anti-entropy ([`kv_core::anti_entropy`]) repairs a marked partition at once, and an object from another primary
//! replaces the corrupt record. The record also named this store's actor for the key, so the next write here starts a
//! new actor ([`kv_core::version::mint`]).
//!
//! The replacement may come from a primary that has missed writes. It is therefore not served to readers until the
//! partition has been compared with all primaries.
//!
//! A record that no primary can replace is found again and again, but marks its partition only once per start.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::partition_of;
use kv_storage::Batch;

use super::cache::KeyCache;
use super::needs_sync::{Change, NeedsSync, Why};
use crate::stats::{Counter, Stats};

/// How many corrupt keys are remembered. Any others are reported each time they are read.
const KEYS_MAX: usize = 4096;

/// Each report also evicts the affected cache entries, which would hide that the data on disk needs replacing.
pub(super) struct DamageTracker {
    needs_sync: Arc<NeedsSync>,
    stats: Arc<Stats>,
    keys: BTreeSet<Bytes>,
    gaps: BTreeSet<Partition>,
    /// The keys whose corrupt record has been replaced.
    replaced: BTreeSet<Bytes>,
    /// The partitions that may have more such keys, from before this start or beyond [`KEYS_MAX`].
    untracked: BTreeSet<Partition>,
    unwritten_marks: Vec<Change>,
}

impl DamageTracker {
    pub fn new(needs_sync: Arc<NeedsSync>, stats: Arc<Stats>) -> DamageTracker {
        let marks = needs_sync.list();
        let untracked = marks.iter().filter(|(_, mark)| mark.why == Why::Damage).map(|(at, _)| *at).collect();
        DamageTracker {
            needs_sync,
            stats,
            replaced: BTreeSet::new(),
            untracked,
            keys: BTreeSet::new(),
            gaps: BTreeSet::new(),
            unwritten_marks: vec![],
        }
    }

    /// Reports a corrupt record. Returns its partition, unless the record was already reported or is being replaced.
    pub fn report_record(&mut self, cache: &mut KeyCache, stored: &[u8]) -> Option<Partition> {
        let partition = partition_of(stored)?;
        cache.evict(stored);
        // Reads keep finding the corrupt record until its replacement is durable.
        if self.keys.contains(stored) || cache.in_flight(stored).is_some() {
            return None;
        }
        if self.keys.len() < KEYS_MAX {
            self.keys.insert(Bytes::copy_from_slice(stored));
        }
        self.stats.count(Counter::DamagedRecords);
        log::error!("a record of partition {partition} cannot be read; {REPAIRING}");
        self.mark(partition);
        Some(partition)
    }

    /// Reports an unreadable range, whose keys are unknown. Returns whether it is the partition's first.
    pub fn report_gap(&mut self, cache: &mut KeyCache, partition: Partition) -> bool {
        let is_new = self.gaps.insert(partition);
        if is_new {
            self.needs_sync.note_gap(partition);
            cache.evict_all();
            self.stats.count(Counter::DamagedRecords);
            log::error!("a key range of partition {partition} cannot be read; {REPAIRING}");
            self.mark(partition);
        }
        is_new
    }

    pub fn has_gap(&self, partition: Partition) -> bool {
        self.gaps.contains(&partition)
    }

    /// Reports that a rescan of the partition disagrees with its Merkle tree.
    pub fn report_mismatch(&mut self, cache: &mut KeyCache, partition: Partition, leaves: usize) {
        cache.evict_all();
        self.stats.add(Counter::MerkleLeavesWrong, leaves as u64);
        log::error!("partition {partition} differs from what was written in {leaves} Merkle leaves; {REPAIRING}");
        self.mark(partition);
    }

    pub fn on_repaired(&mut self, stored: &[u8]) {
        self.keys.remove(stored);
        self.stats.count(Counter::DamagedMended);
        if self.replaced.len() < KEYS_MAX {
            self.replaced.insert(Bytes::copy_from_slice(stored));
        } else {
            self.untracked.extend(partition_of(stored));
        }
    }

    /// Whether a key of a marked partition may be older than a version that this store has acknowledged.
    pub fn may_be_outdated(&self, partition: Partition, stored: &[u8]) -> bool {
        let is_damaged = || self.needs_sync.list().get(&partition).is_some_and(|mark| mark.why == Why::Damage);
        self.replaced.contains(stored) || self.untracked.contains(&partition) && is_damaged()
    }

    fn mark(&mut self, partition: Partition) {
        if !self.needs_sync.contains(partition) {
            self.replaced.retain(|stored| partition_of(stored) != Some(partition));
            self.untracked.remove(&partition);
        }
        self.unwritten_marks.push(self.needs_sync.mark(partition, Why::Damage));
    }

    /// Takes the changes that persist the new repair marks.
    pub fn take_marks(&mut self) -> Batch {
        Batch { changes: std::mem::take(&mut self.unwritten_marks) }
    }
}

const REPAIRING: &str = "anti-entropy will repair it from the other primaries. Check this node's disk";
