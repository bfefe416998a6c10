//! Decides whether a node is ready for clients.
//!
//! A load balancer drops the clients of an unready node, which helps them only if another node can do better. A node is
//! therefore unready if it reaches too few nodes for a quorum, or if a peer lacks a fault that it has. Faults have one
//! order on all nodes, so the node with the mildest fault is always ready.
//!
//! Readiness also paces rollouts, so a node that is getting back lost data is unready while another node is not.
//!
//! A node cannot tell a network partition from the loss of the other side, so each side with a quorum stays ready.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv_core::id::NodeId;
use kv_core::impairment::{Connectivity, Fitness, Impairment};
use kv_node::NodeHandle;
use kv_node::runtime::env::{Moment, now};
use kv_wire::sample::Sample;
use tokio::sync::Mutex;

use super::cluster_health::ClusterHealth;

/// How long a node that has just started waits for its lease and for links to all peers, some of which may be down.
const STARTUP_S: u64 = 5;
/// Probes need no authentication, so their rate must not determine the traffic between nodes.
pub const CACHE_LIFETIME: Duration = Duration::from_millis(250);

/// The state that a node's probes share.
#[derive(Default)]
pub struct Readiness {
    has_started: AtomicBool,
    peers: Mutex<Option<(Moment, Arc<[Condition]>)>>,
    recovery: Mutex<Option<(Moment, Recovery)>>,
    pub cluster: ClusterHealth,
}

/// Whether this node is still getting back data that it has lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Recovery {
    Complete,
    Running,
    /// So is every other running node.
    RunningEverywhere,
}

/// What limits one node's service.
pub struct Condition {
    node: NodeId,
    unreachable: BTreeSet<NodeId>,
    /// Whether it reaches too few nodes for the default quorums.
    is_cut_off: bool,
    has_invalid_certificate: bool,
    /// The partitions for which it reaches no majority of the primaries.
    without_majority: usize,
    is_read_only: bool,
    impairment: Impairment,
    is_leased: bool,
    uptime_s: u64,
}

impl Readiness {
    /// Whether the node is still making its first connections.
    pub fn is_starting(&self, own: &Condition) -> bool {
        if own.uptime_s >= STARTUP_S || own.is_leased && own.unreachable.is_empty() {
            self.has_started.store(true, Ordering::Relaxed);
        }
        !self.has_started.load(Ordering::Relaxed)
    }

    /// Whether clients are better served by other nodes.
    pub async fn should_be_avoided(&self, node: &NodeHandle, own: &Condition) -> bool {
        if own.is_cut_off || !own.has_fault() {
            return own.is_cut_off;
        }
        let peers = self.peers(node).await;
        let view = node.ring.load();
        let ranking = node.ranking();
        let unreliable =
            view.ring.members().iter().filter(|member| ranking.fitness(member.store) == Fitness::Unreliable);
        own.is_worse_than(&peers, view.default_quorum())
            || own.misses_majority(&peers, unreliable.map(|member| member.node))
    }

    pub async fn recovery(&self, node: &NodeHandle) -> Recovery {
        if !node.may_be_recovering() {
            return Recovery::Complete;
        }
        let mut cached = self.recovery.lock().await;
        if let Some((_, recovery)) = cached.filter(|(asked, _)| asked.elapsed() < CACHE_LIFETIME) {
            return recovery;
        }
        let copies = node.copies().await;
        let was_running = cached.is_some_and(|(_, recovery)| recovery == Recovery::Running);
        let own = node.config.node.id;
        let view = node.ring.load_full();
        let mut replaced = view.ring.members().iter().filter(|member| member.node == NodeId::NONE);
        let recovering = copies.recovering_nodes();
        // The ring does not name a successor at a new address.
        let has_replaced_store = replaced.any(|member| recovering.is_empty() || view.ring.node_of(member.store) == own);
        let recovery = match recovering {
            // Until the rebalance ends, writes also need a quorum of the former owners, which include the lost store.
            nodes if !nodes.contains(&own) && was_running && has_replaced_store => Recovery::Running,
            nodes if !nodes.contains(&own) => Recovery::Complete,
            nodes if nodes == copies.running_nodes() => Recovery::RunningEverywhere,
            _ => Recovery::Running,
        };
        cached.insert((now(), recovery)).1
    }

    /// The conditions of the peers that report theirs.
    async fn peers(&self, node: &NodeHandle) -> Arc<[Condition]> {
        let mut cached = self.peers.lock().await;
        if let Some((_, peers)) = cached.as_ref().filter(|(asked, _)| asked.elapsed() < CACHE_LIFETIME) {
            return peers.clone();
        }
        let samples = node.peer_samples().await;
        cached.insert((now(), samples.iter().map(|sample| Condition::of(sample, node)).collect())).1.clone()
    }
}

impl Condition {
    pub fn of(sample: &Sample, node: &NodeHandle) -> Condition {
        let view = node.ring.load();
        let impairment =
            view.ring.node(sample.status.node).and_then(|member| node.ranking().get(member.store).cloned());
        let status = &sample.status;
        let unreachable: BTreeSet<_> = status.peers.iter().filter(|peer| !peer.up).map(|peer| peer.node).collect();
        let is_reached = |node| node != NodeId::NONE && !unreachable.contains(&node);
        Condition {
            node: status.node,
            is_cut_off: view.ring.members().iter().filter(|member| is_reached(member.node)).count()
                < view.default_quorum(),
            has_invalid_certificate: sample.certificate_left_s.is_some_and(|left_s| left_s < 0),
            without_majority: view.ring.partitions_without_majority(is_reached),
            is_read_only: status.read_only.is_some(),
            impairment: impairment.unwrap_or_default(),
            is_leased: status.leased,
            uptime_s: status.uptime_s,
            unreachable,
        }
    }

    /// The faults other than refused writes, most severe first.
    fn rank(&self) -> (bool, bool, bool, usize, bool) {
        let is_avoided = self.impairment.slow.is_some() || self.impairment.cordoned;
        (self.is_cut_off, self.has_invalid_certificate, self.is_isolated(), self.without_majority, is_avoided)
    }

    fn is_isolated(&self) -> bool {
        self.impairment.connectivity == Connectivity::Isolated
    }

    fn has_fault(&self) -> bool {
        self.rank() != Default::default() || self.is_read_only
    }

    /// With fewer than `quorum` disks that accept writes, a write fails through every node.
    fn is_worse_than(&self, peers: &[Condition], quorum: usize) -> bool {
        let writable = peers.iter().filter(|peer| !peer.is_read_only && peer.rank() == self.rank());
        peers.iter().any(|peer| peer.rank() < self.rank()) || self.is_read_only && writable.count() >= quorum
    }

    /// Whether the nodes that could do better may be those that this one cannot ask. The `unreliable` ones are running.
    fn misses_majority(&self, peers: &[Condition], mut unreliable: impl Iterator<Item = NodeId>) -> bool {
        self.is_isolated() && (peers.is_empty() || unreliable.any(|node| peers.iter().all(|peer| peer.node != node)))
    }

    /// Describes the missing links, if they matter to requests.
    pub fn link_faults(&self) -> impl Iterator<Item = String> {
        let cut_off = self.is_cut_off.then(|| "too few nodes are reachable for a quorum".into());
        let partitions = Some(self.without_majority).filter(|partitions| *partitions > 0);
        let lacking = partitions.map(|n| format!("{n} partitions lack a majority of their primaries"));
        let isolated = self.is_isolated().then(|| "the links to most nodes are one-way, cut or keep breaking".into());
        cut_off.into_iter().chain(isolated).chain(lacking)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bits of `faults` select an invalid certificate, missing majorities, a full disk and a cordon.
    fn condition(faults: usize) -> Condition {
        Condition {
            node: NodeId(1),
            unreachable: BTreeSet::new(),
            is_cut_off: false,
            has_invalid_certificate: faults & 1 != 0,
            without_majority: faults & 2,
            is_read_only: faults & 4 != 0,
            impairment: Impairment { cordoned: faults & 8 != 0, ..Impairment::default() },
            is_leased: true,
            uptime_s: 0,
        }
    }

    fn ready(faults: [usize; 3]) -> [bool; 3] {
        [0, 1, 2].map(|i| !condition(faults[i]).is_worse_than(&[1, 2].map(|j| condition(faults[(i + j) % 3])), 2))
    }

    #[test]
    fn no_combination_of_faults_makes_all_nodes_unready() {
        for all in 0..16 * 16 * 16 {
            let faults = [all % 16, all / 16 % 16, all / 256];
            assert!(ready(faults).contains(&true), "{faults:?}");
        }
    }

    #[test]
    fn a_fault_makes_a_node_unready_only_if_others_can_do_better() {
        for fault in 1..16 {
            assert_eq!(ready([fault; 3]), [true; 3]);
            assert_eq!(ready([fault, 0, 0]), [false, true, true]);
        }
        assert_eq!(ready([1, 1, 0]), [false, false, true]);
        assert_eq!(ready([4, 4, 0]), [true; 3], "one disk is no write quorum");
    }

    #[test]
    fn a_starting_node_waits_for_its_links_once_and_not_for_long() {
        let unlinked = |uptime_s| Condition { unreachable: [NodeId(2)].into(), uptime_s, ..condition(0) };
        let readiness = Readiness::default();
        assert!(readiness.is_starting(&unlinked(0)));
        assert!(readiness.is_starting(&Condition { is_leased: false, ..condition(0) }));
        assert!(!readiness.is_starting(&condition(0)) && !readiness.is_starting(&unlinked(0)));
        assert!(!Readiness::default().is_starting(&unlinked(STARTUP_S)));
    }

    #[test]
    fn isolated_nodes_are_unready_unless_all_running_nodes_are_isolated() {
        let isolated = |id| {
            let mut isolated = condition(0);
            isolated.node = NodeId(id);
            isolated.impairment.connectivity = Connectivity::Isolated;
            isolated
        };
        assert!(isolated(4).misses_majority(&[isolated(5)], (1..=3).map(NodeId)));
        assert!(!isolated(4).misses_majority(&[isolated(5)], [NodeId(5)].into_iter()));
        assert!(!condition(0).misses_majority(&[], (1..=3).map(NodeId)));
    }
}
