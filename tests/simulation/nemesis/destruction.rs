//! The faults that destroy durable data.

use std::cmp::Reverse;
use std::fmt;

use kv_checkers::history::{Fault, What};
use kv_storage::Space;
use kv_test_support::lock::lock;
use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};

use super::{Ending, Nemesis, VOTERS};
use crate::cluster::SimCluster;
use crate::home::Copy;

/// With their weights. Most blocks of a real store hold values.
const SPACES: [(Space, u32); 6] = [
    (Space::Objects, 5),
    (Space::Records, 12),
    (Space::Queues, 2),
    (Space::Pages, 1),
    (Space::Hints, 1),
    (Space::Meta, 1),
];

/// Volume snapshots that are taken in turn, and restored together.
pub struct Snapshots {
    nodes: Vec<usize>,
    taken: Vec<Copy>,
    /// The nodes that lose their disks at that moment.
    lost: Vec<usize>,
}

impl Snapshots {
    pub fn of(nodes: Vec<usize>) -> Snapshots {
        Snapshots { nodes, taken: vec![], lost: vec![] }
    }

    pub fn of_last_voter(voter: usize) -> Snapshots {
        Snapshots { lost: (0..VOTERS).filter(|other| *other != voter).collect(), ..Snapshots::of(vec![voter]) }
    }

    pub fn is_complete(&self) -> bool {
        self.taken.len() == self.nodes.len()
    }
}

impl fmt::Debug for Snapshots {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        self.nodes.fmt(f)
    }
}

impl Nemesis {
    pub(super) fn add_bad_blocks(&mut self, cluster: &SimCluster) -> Option<Ending> {
        let (space, _) = *SPACES.choose_weighted(&mut self.rng, |(_, weight)| *weight).ok()?;
        let mut is_injected = false;
        for node in self.targets(cluster) {
            let drive = &cluster.nodes[node].machine.drive;
            let damage = || lock(&drive.damage).add_bad_block(drive.disk(), space, &mut self.rng);
            if let Some(keys) = cluster.census.destroy(&[node], damage) {
                self.record_loss(cluster, node, Fault::BadBlock, &format!("cannot read {space:?} {keys:?}"));
                is_injected = true;
            }
        }
        is_injected.then_some(Ending::Never)
    }

    pub(super) fn cut_journals(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster) -> Option<Ending> {
        let nodes = self.targets(cluster);
        for &node in &nodes {
            cluster.stop(sim, node, Fault::Crash, &mut self.rng);
            let drive = &cluster.nodes[node].machine.drive;
            let cut = || lock(&drive.damage).cut_journal(drive.disk(), &mut self.rng);
            if let Some(batches) = cluster.census.destroy(&[node], cut) {
                self.record_loss(cluster, node, Fault::JournalCut, &format!("loses {batches} fsynced batches"));
            }
        }
        (!nodes.is_empty()).then_some(Ending::Restart(nodes))
    }

    pub(super) fn lose_disks(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster) -> Option<Ending> {
        let count = cluster.nodes.len();
        let members = cluster.nodes.iter().filter(|node| node.machine.has_joined()).count();
        let mut nodes = self.targets(cluster);
        // Without any member's disk, only a backup helps.
        nodes.truncate((count / 2 + 1).min(members.saturating_sub(1)).saturating_sub(self.lost_disks));
        if !(0..count).any(|node| !nodes.contains(&node) && cluster.nodes[node].machine.drive.has_ring()) {
            return None;
        }
        self.wipe(sim, cluster, &nodes);
        (!nodes.is_empty()).then_some(Ending::Restart(nodes))
    }

    fn wipe(&mut self, sim: &mut turmoil::Sim, cluster: &mut SimCluster, nodes: &[usize]) {
        self.lost_disks += nodes.len();
        for &node in nodes {
            cluster.stop(sim, node, Fault::Crash, &mut self.rng);
            self.record_loss(cluster, node, Fault::Wipe, "loses its disk");
            cluster.nodes[node].is_dead = self.rng.random();
        }
        cluster.census.destroy(nodes, || nodes.iter().for_each(|node| cluster.nodes[*node].machine.lose_disk()));
    }

    /// Takes the next snapshot, or restores them all.
    pub(super) fn advance_snapshots(
        &mut self,
        sim: &mut turmoil::Sim,
        cluster: &mut SimCluster,
        mut snapshots: Snapshots,
    ) -> Ending {
        let usage = cluster.plan.exploration.as_ref().map(|exploration| exploration.snapshots).unwrap_or_default();
        if let Some(&node) = snapshots.nodes.get(snapshots.taken.len()) {
            let machine = &cluster.nodes[node].machine;
            cluster.recorder.record(What::Struck(format!("a snapshot of {} is taken", machine.name)));
            snapshots.taken.push(machine.drive.copy());
            if usage.precedes_restart && cluster.nodes[node].running {
                self.reboot(sim, cluster, node, Fault::Crash);
            }
            return Ending::Snapshots(snapshots);
        }
        let Snapshots { nodes, taken, lost } = snapshots;
        if !lost.is_empty() {
            self.wipe(sim, cluster, &lost);
        }
        for &node in &nodes {
            cluster.stop(sim, node, Fault::Crash, &mut self.rng);
            self.record_loss(cluster, node, Fault::Rollback, "returns to its snapshot");
        }
        cluster.census.roll_back(&nodes, &taken, usage.is_declared);
        for &node in nodes.iter().filter(|_| usage.is_declared) {
            cluster.nodes[node].machine.drive.declare_snapshot(sim.elapsed());
            cluster.recorder.count("operator: declares a snapshot");
        }
        Ending::Restart([nodes, lost].concat())
    }

    /// Any number of nodes in a destructive run. Otherwise one.
    fn targets(&mut self, cluster: &SimCluster) -> Vec<usize> {
        let mut nodes = cluster.may_stop();
        nodes.shuffle(&mut self.rng);
        // A node that is cut off is the most likely to have the only copy of a write.
        let cuts = self
            .endings
            .iter()
            .filter_map(|(_, ending)| if let Ending::Repair(cut) = ending { Some(cut) } else { None });
        let cut_links = |name: &String| cuts.clone().flatten().filter(|(from, to)| from == name || to == name).count();
        nodes.sort_by_key(|node| Reverse(cut_links(&cluster.nodes[*node].machine.name)));
        let several = match self.rng.random_range(0..3) {
            0 => 1,
            1 => nodes.len(),
            _ => self.rng.random_range(1..=cluster.nodes.len()),
        };
        nodes.truncate(if cluster.plan.is_destructive() { several } else { 1 });
        nodes
    }

    fn record_loss(&self, cluster: &SimCluster, node: usize, fault: Fault, description: &str) {
        let machine = &cluster.nodes[node].machine;
        cluster.recorder.record(What::Struck(format!("{} {description}", machine.name)));
        if let Some(store) = machine.store() {
            cluster.recorder.fault(store, fault);
        }
    }
}
