//! Decides whether a backup has every write that a quorum acknowledged.
//!
//! Such a write is on W primaries. The backup can lack it only if at least W of them failed to provide their copy:
//! they were skipped, could not read a record, or are waiting for a repair.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use kv_core::bucket::BucketSettings;
use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::key::{DEFAULT_BUCKET, Key};
use kv_wire::report::{RingReport, SnapshotRoots};

use super::merger::partition_of;

/// A bucket of which a backup may lack keys or versions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncompleteBucket {
    /// `None` stands for all buckets without properties of their own.
    pub name: Option<String>,
    /// How many of its partitions are affected.
    pub partitions: u32,
    /// Empty for a shard that cannot serve, if all its replicas were read.
    pub faults: BTreeSet<(NodeId, ReplicaFault)>,
}

/// Why a backup cannot rely on a replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReplicaFault {
    /// Its node was left out.
    Skipped,
    /// Reading it failed.
    Unreadable,
    /// It may lack data until it is repaired.
    NeedsRepair,
}

pub(super) struct Completeness {
    pub report: Arc<RingReport>,
    pub snapshots: BTreeMap<NodeId, SnapshotHealth>,
    pub damaged_shards: Vec<IncompleteBucket>,
    /// Whether the caller chose the nodes, so that the absence of the others is no fault by itself.
    pub is_selection: bool,
}

#[derive(Default)]
pub(super) struct SnapshotHealth {
    store: StoreId,
    pub roots: SnapshotRoots,
    pub needs_repair: BTreeSet<Partition>,
    /// The partitions with an unreadable range, whose buckets are unknown.
    unreadable_ranges: BTreeSet<Partition>,
    /// The buckets with an unreadable record, named as in [`IncompleteBucket`].
    unreadable_records: BTreeSet<(Partition, Option<String>)>,
}

impl SnapshotHealth {
    pub fn new(store: StoreId) -> SnapshotHealth {
        SnapshotHealth { store, ..SnapshotHealth::default() }
    }

    fn is_readable(&self, partition: Partition, bucket: &Option<String>) -> bool {
        !self.unreadable_ranges.contains(&partition) && !self.unreadable_records.contains(&(partition, bucket.clone()))
    }
}

impl Completeness {
    /// `stored` is an entry of a page's `unreadable`.
    pub fn on_unreadable(&mut self, node: NodeId, stored: &Bytes) {
        let Some(snapshot) = self.snapshots.get_mut(&node) else { return };
        match Key::from_stored(stored) {
            Some((partition, key)) => {
                let bucket = self.report.buckets.keys().find(|name| **name == key.bucket);
                snapshot.unreadable_records.insert((partition, bucket.cloned()))
            }
            None => snapshot.unreadable_ranges.insert(partition_of(stored)),
        };
    }

    pub fn incomplete_buckets(&self) -> Vec<IncompleteBucket> {
        let configured = self.report.buckets.settings.clone();
        let inherited = configured.get(DEFAULT_BUCKET).map(BucketSettings::inherited).unwrap_or_default();
        let buckets = configured.into_iter().map(|(name, settings)| (Some(name), settings)).chain([(None, inherited)]);
        let ordinary = buckets.filter(|(_, settings)| !settings.transactions);
        let checked = ordinary.map(|(name, settings)| self.check(name, &settings));
        let mut incomplete = Vec::from_iter(checked.filter(|bucket| bucket.partitions > 0));
        incomplete.extend(self.damaged_shards.iter().cloned());
        incomplete.dedup();
        incomplete
    }

    fn check(&self, name: Option<String>, settings: &BucketSettings) -> IncompleteBucket {
        let ring = &self.report.ring;
        let mut bucket = IncompleteBucket { name, partitions: 0, faults: BTreeSet::new() };
        for partition in (0..ring.partitions()).map(|number| Partition(number as u16)) {
            let primaries = ring.owners(partition).take(settings.n.unwrap_or(u8::MAX).into());
            let n = primaries.len() as u8;
            // Atomic updates use a majority, whatever the bucket's W.
            let copies = settings.w.of(n).clamp(1, n / 2 + 1);
            let faults = Vec::from_iter(primaries.filter_map(|primary| {
                Some((primary.node, self.fault(primary.node, primary.store, partition, &bucket.name)?))
            }));
            let is_intended = self.is_selection && faults.iter().all(|(_, fault)| *fault == ReplicaFault::Skipped);
            if faults.len() >= copies.into() && !is_intended {
                bucket.partitions += 1;
                bucket.faults.extend(faults);
            }
        }
        bucket
    }

    fn fault(
        &self,
        node: NodeId,
        store: StoreId,
        partition: Partition,
        bucket: &Option<String>,
    ) -> Option<ReplicaFault> {
        let Some(snapshot) = self.snapshots.get(&node).filter(|snapshot| snapshot.store == store) else {
            return Some(ReplicaFault::Skipped);
        };
        if snapshot.needs_repair.contains(&partition) {
            return Some(ReplicaFault::NeedsRepair);
        }
        // A snapshot with the same Merkle root has the records that this one cannot read.
        let root = snapshot.roots.0.get(&partition);
        let equal = self.snapshots.values().filter(|other| root.is_some() && other.roots.0.get(&partition) == root);
        let is_provided = [snapshot].into_iter().chain(equal).any(|source| source.is_readable(partition, bucket));
        (!is_provided).then_some(ReplicaFault::Unreadable)
    }
}
