//! Decides whether a rolling restart may stop the next node.

use std::collections::BTreeSet;

use kv_core::id::NodeId;
use kv_core::impairment::ImpairedNodes;
use kv_diagnostics::Severity;
use kv_diagnostics::redundancy::single_points;
use kv_node::NodeHandle;
use kv_node::groups::GroupFault;
use kv_node::runtime::env::{Moment, now};
use kv_wire::report::ServiceReport;
use kv_wire::sample::Sample;
use tokio::sync::Mutex;

use super::health::problems;
use super::readiness::CACHE_LIFETIME;

/// The probe is unauthenticated, so these texts name no bucket.
#[derive(Clone, Default)]
pub struct Verdict {
    pub troubles: Vec<String>,
    /// What waiting does not change.
    pub warnings: Vec<String>,
    /// The primaries and the voters.
    needed: BTreeSet<NodeId>,
}

/// The last verdict on everything but this node, which concurrent probes share.
#[derive(Default)]
pub struct ClusterHealth(Mutex<Option<(Moment, Verdict)>>);

impl ClusterHealth {
    pub async fn verdict(&self, node: &NodeHandle, own: Sample) -> Verdict {
        let mut cached = self.0.lock().await;
        let mut verdict = match &*cached {
            Some((at, verdict)) if at.elapsed() < CACHE_LIFETIME => verdict.clone(),
            _ => {
                let verdict = check(node).await;
                cached.insert((now(), verdict)).1.clone()
            }
        };
        verdict.troubles.extend(obstacles(own, &verdict.needed));
        verdict
    }
}

/// Why stopping another node could make requests fail, as far as one node's state shows.
fn obstacles(sample: Sample, needed: &BTreeSet<NodeId>) -> Vec<String> {
    let node = sample.status.node;
    let lost = sample.status.peers.iter().filter(|peer| !peer.up && needed.contains(&peer.node));
    let mut obstacles = Vec::from_iter(lost.map(|peer| format!("node {node} cannot reach node {}", peer.node)));
    for problem in problems::for_probe(sample, ImpairedNodes::new(), false) {
        if problem.severity == Severity::Critical {
            obstacles.push(problem.summary);
        }
    }
    obstacles
}

async fn check(node: &NodeHandle) -> Verdict {
    let (samples, faults, report, copies) =
        tokio::join!(node.peer_samples(), node.group_faults(), node.ring_report(), node.copies());
    let (view, service) = (node.ring.load_full(), node.gateway.service());
    let (members, mut troubles) = (view.ring.members(), vec![]);
    let owners = view.ring.slices().iter().flat_map(|slice| &slice.owners);
    let mut needed = BTreeSet::from_iter(owners.map(|owner| members[*owner as usize].node));
    if needed.remove(&NodeId::NONE) {
        troubles.push("the partitions of a replaced store are being copied".into());
    }
    troubles.extend(copies.recovering_nodes().iter().map(|node| format!("node {node} is copying its data")));
    if let Some(ServiceReport::Nookeeper(service)) = &service {
        needed.extend(service.voters.iter().map(|voter| voter.node));
        if service.leader.is_none() {
            troubles.push("the coordination service has no leader".into());
        }
        if service.changing || service.voters.iter().any(|voter| view.ring.member(voter.store).is_none()) {
            troubles.push("the voters of the coordination service are changing".into());
        }
    }
    let up = BTreeSet::from_iter(samples.iter().map(|sample| sample.status.node).chain([node.config.node.id]));
    troubles.extend(samples.into_iter().flat_map(|sample| obstacles(sample, &needed)));
    troubles.extend(needed.difference(&up).map(|node| format!("node {node} does not answer")));
    troubles.extend(faults.into_iter().map(|fault| match fault {
        GroupFault::NoLeader => "a transactional bucket has no leader".into(),
        GroupFault::Behind(node) => format!("node {node} has not caught up on a transactional bucket"),
    }));
    let is_sharded = node.ring.load().buckets.any_is_sharded();
    let shards = if is_sharded { node.shard_reports().await } else { vec![] };
    let points = report.iter().flat_map(|report| single_points(report, service.as_ref(), &[], &shards, &up));
    let essential = BTreeSet::from_iter(points.flat_map(|point| point.nodes));
    let warn = |node| format!("the loss of node {node} can stop a service; see `kv-cli status`");
    Verdict { troubles, warnings: essential.into_iter().map(warn).collect(), needed }
}
