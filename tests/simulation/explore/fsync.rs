//! Runs with `sync = "interval"`, which check what `docs/concepts/durability.md` promises for it.
//!
//! - A crash loses nothing. A run that is not destructive has crashes in place of power losses, and must satisfy every
//!   invariant.
//! - A power loss loses a write only if no primary has it afterwards. A destructive run reads the disks at each one.
//! - No batch waits longer than the interval for its fsync, which bounds those losses. The [engine](crate::watched)
//!   checks that.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use kv_checkers::history::durability::Event;
use kv_checkers::history::{Fault, What, WriteId};
use kv_core::key::Key;
use kv_storage::{Ranges, Space};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::durability::{KEY_PREFIX, values_in};
use super::plans::buckets;
use super::{Exploration, SnapshotUse};
use crate::cluster::SimCluster;
use crate::machine::Machine;
use crate::nemesis::{Kind, LeaderFault};
use crate::operator::Deed;
use crate::plan::Plan;
use crate::run::run_checked;

const LOST_WRITES: &str = "power loss between fsyncs: the last primary loses a write";

/// The keys and values on a disk.
type Entries = BTreeSet<(Bytes, Bytes)>;

impl Plan {
    pub(super) fn with_fsync_interval(mut self) -> Plan {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ 0x66_7379_6e63);
        self.fsync_interval_ms = Some(rng.random_range(50..=1000));
        // It would also stop the disk writer, which is a thread of its own in a real node.
        self.temper.faults.retain(|kind| *kind != Kind::BucketLeader(LeaderFault::Pause));
        self
    }

    /// Any number of nodes lose power before their next fsync.
    pub fn power_losses_between_fsyncs(seed: u64) -> Plan {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x70_6f77_6572);
        let mut plan = Plan::of(seed);
        plan.nodes = *[1, 1, 2, 3, 3, 4].choose(rng).unwrap();
        let other = *Kind::ALL.choose(rng).unwrap();
        plan.set_faults(&[Kind::PowerLoss, Kind::PowerLossOfMany, Kind::Reboot, Kind::Lonely, other]);
        plan.temper.pause_max = Duration::from_secs(3);
        plan.temper.fault_max = Duration::from_secs(1);
        plan.habits.duration = Duration::from_secs(12);
        plan.habits.characters = &[];
        if plan.nodes > 1 && rng.random() {
            plan.guests = 1;
            plan.deeds = vec![*[Deed::Join, Deed::Replace].choose(rng).unwrap()];
        }
        let replication = plan.nodes.min(3) as u8;
        let mut buckets = buckets(rng, replication, true);
        // A shard with several replicas can lose a write that one of them still has, as the manual warns.
        if plan.nodes > 1 {
            buckets.retain(|_, bucket| !bucket.transactions);
            buckets.entry("siblings".into()).or_default();
        }
        let snapshots = SnapshotUse::default();
        plan.exploration = Some(Exploration { is_destructive: true, snapshots, partitions: 4, replication, buckets });
        plan.with_fsync_interval()
    }
}

/// Leaves the drive of a node with `sync = "interval"` as the fault does. Returns the fault that took place.
pub fn stop_drive(cluster: &SimCluster, machine: &Machine, fault: Fault, rng: &mut StdRng) -> Fault {
    if fault == Fault::PowerLoss && cluster.plan.is_destructive() {
        let before = entries(machine);
        machine.drive.power_loss(rng);
        record_loss(cluster, &(&before - &entries(machine)));
        return fault;
    }
    machine.drive.crash();
    // The operating system writes back what the process has left, so the census must find it. An opening does that.
    machine.drive.disk().open();
    if fault == Fault::PowerLoss { Fault::Crash } else { fault }
}

fn record_loss(cluster: &SimCluster, lost: &Entries) {
    let ring = cluster.recorder.ring();
    let held_by_node = Vec::from_iter(cluster.nodes.iter().map(|node| writes_in(&entries(&node.machine))));
    let is_on_primary = |write: &WriteId| {
        let key = cluster.census.key_of(*write);
        let n = cluster.census.bucket(&key).n.unwrap_or(u8::MAX);
        ring.owners(ring.partition_of(&key)).take(n.into()).any(|primary| {
            let node = cluster.nodes.iter().position(|node| node.machine.store() == Some(primary.store));
            node.is_some_and(|node| held_by_node[node].contains(write))
        })
    };
    let mut writes = writes_in(lost);
    writes.retain(|write| !is_on_primary(write));
    if !writes.is_empty() {
        cluster.recorder.count(LOST_WRITES);
    }
    let keys = keys_in(lost, cluster.census.keys());
    cluster.recorder.record(What::Durability(Event::PowerLost { keys, writes }));
}

/// Includes what is not fsynced yet.
fn entries(machine: &Machine) -> Entries {
    let applied = machine.drive.disk().snapshot_with_unsynced();
    let scan = |space| applied.scan(space, &[], None, usize::MAX).expect("a snapshot is readable");
    Space::ALL.into_iter().flat_map(scan).collect()
}

fn writes_in(entries: &Entries) -> BTreeSet<WriteId> {
    entries.iter().flat_map(|(_, value)| values_in(value)).collect()
}

/// Those of `keys` that have a record or a log entry among `entries`.
fn keys_in(entries: &Entries, mut keys: BTreeSet<Key>) -> BTreeSet<Key> {
    let mut names = vec![];
    for bytes in entries.iter().flat_map(|(key, value)| [key, value]) {
        names.extend((0..bytes.len()).map(|at| &bytes[at..]).filter(|rest| rest.starts_with(KEY_PREFIX.as_bytes())));
    }
    keys.retain(|key| names.iter().any(|name| name.starts_with(&key.name)));
    keys
}

#[test]
fn a_power_loss_takes_only_writes_since_the_last_fsync() {
    let loses_writes = |seed| run_checked(Plan::power_losses_between_fsyncs(seed)).counts.contains_key(LOST_WRITES);
    assert!((0..20).any(loses_writes), "no seed loses power between two fsyncs");
}
