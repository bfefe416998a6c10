//! Helpers that fetch and summarize the nodes' inspection reports.

use std::collections::BTreeSet;

use kv::client::Client;
use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::{Ring, Slice};
use kv_wire::change::{ChangeAnswer, ChangeRequest};
use kv_wire::report::{
    ClusterReport, Finding, FlatStats, Inspect, Inspection, LocateReport, NookeeperReport, ParticipantReport,
    ServiceReport, StatusReport, StoreFate,
};

use crate::wait::until_true;

pub async fn status(client: &Client, id: u32) -> StatusReport {
    match client.inspect(NodeId(id), Inspect::Status).await.unwrap() {
        Inspection::Status(status) => status,
        other => panic!("{other:?}"),
    }
}

/// The cluster report of node `id`, or `None` if the request fails.
pub async fn cluster(client: &Client, id: u32) -> Option<ClusterReport> {
    match client.inspect(NodeId(id), Inspect::Cluster).await {
        Ok(Inspection::Cluster(report)) => Some(*report),
        Ok(other) => panic!("{other:?}"),
        Err(_) => None,
    }
}

pub fn nookeeper(report: &ClusterReport) -> &NookeeperReport {
    match &report.service {
        Some(ServiceReport::Nookeeper(service)) => service,
        other => panic!("{other:?}"),
    }
}

/// The sorted node IDs of the voters and of the learners.
pub fn roles(report: &ClusterReport) -> (Vec<u32>, Vec<u32>) {
    let service = nookeeper(report);
    let nodes = |participants: &[ParticipantReport]| {
        let mut nodes: Vec<u32> = participants.iter().map(|participant| participant.node.0).collect();
        nodes.sort_unstable();
        nodes
    };
    (nodes(&service.voters), nodes(&service.learners))
}

/// The report's findings about the stores of node `of`.
pub fn fates(report: &ClusterReport, of: u32) -> Vec<(StoreId, StoreFate)> {
    let fate = |finding: &Finding| match finding {
        Finding::Store { store, node, fate } if node.0 == of => Some((*store, fate.clone())),
        _ => None,
    };
    report.findings.iter().filter_map(fate).collect()
}

pub async fn counter(client: &Client, id: u32, name: &str) -> u64 {
    match client.inspect(NodeId(id), Inspect::Stats).await.unwrap() {
        Inspection::Stats(stats) => {
            FlatStats::from(stats).counters.iter().find(|(counter, _)| counter == name).unwrap().1
        }
        other => panic!("{other:?}"),
    }
}

/// The sum of a counter on these nodes.
pub async fn counter_sum(client: &Client, nodes: &[u32], name: &str) -> u64 {
    let mut sum = 0;
    for id in nodes {
        sum += counter(client, *id, name).await;
    }
    sum
}

/// What each replica holds for a key in the default bucket.
pub async fn locate(client: &Client, key: &str) -> LocateReport {
    match client.inspect_any(Inspect::Locate(Key::bare(key.to_string()))).await.unwrap() {
        Inspection::Located(report) => report,
        other => panic!("{other:?}"),
    }
}

/// The distinct versions of a key on its primaries. A primary without the key contributes `None`.
pub async fn versions(client: &Client, key: &str) -> BTreeSet<Option<String>> {
    let owners = locate(client, key).await.replicas.into_iter().filter(|replica| replica.owner);
    owners.map(|owner| owner.holds.unwrap().map(|held| held.context)).collect()
}

/// The total number of hints on these nodes.
pub async fn hints(client: &Client, nodes: &[u32]) -> u64 {
    let mut hints = 0;
    for id in nodes {
        hints += status(client, *id).await.hints.iter().map(|(_, count)| count).sum::<u64>();
    }
    hints
}

/// The node's Nookeeper report, or `None` if the node is unreachable or is not using Nookeeper.
pub async fn service(client: &Client, id: u32) -> Option<NookeeperReport> {
    match client.inspect(NodeId(id), Inspect::Service).await.ok()? {
        Inspection::Service { service, .. } => match *service? {
            ServiceReport::Nookeeper(report) => Some(report),
            ServiceReport::ZooKeeper(_) => None,
        },
        other => panic!("{other:?}"),
    }
}

/// The leader of the coordination service, if all these nodes agree on it.
pub async fn leader(client: &Client, nodes: &[u32]) -> Option<u32> {
    let mut leaders = BTreeSet::new();
    for id in nodes {
        leaders.insert(service(client, *id).await?.leader?.0);
    }
    leaders.pop_first().filter(|_| leaders.is_empty())
}

/// Returns the ring that all nodes use, or why the cluster is unhealthy: a node is unreachable, has no lease, holds
/// hints or fails the further `check`, or the ring is changing.
pub async fn healthy_ring(client: &Client, nodes: &[NodeId], check: fn(&StatusReport) -> bool) -> Result<Ring, String> {
    let is_healthy =
        |node: &StatusReport| node.leased && node.hints.is_empty() && node.peers.iter().all(|peer| peer.up);
    match client.change(ChangeRequest::Progress).await {
        Ok(ChangeAnswer::Change(Some(change))) if change.ended_ms.is_none() => {
            return Err(format!("a change waits: {change:?}"));
        }
        Ok(ChangeAnswer::Change(_)) => {}
        other => return Err(format!("how far changes are: {other:?}")),
    }
    let mut rings: Vec<Ring> = vec![];
    for &node in nodes {
        match client.inspect(node, Inspect::Status).await {
            Ok(Inspection::Status(status)) if is_healthy(&status) && check(&status) => {}
            other => return Err(format!("node {node} is not healthy: {other:?}")),
        }
        match client.inspect(node, Inspect::Ring).await {
            Ok(Inspection::Ring(report)) => rings.push(report.ring),
            other => return Err(format!("the ring of node {node}: {other:?}")),
        }
    }
    let ring = rings.swap_remove(0);
    if rings.iter().any(|other| other.epoch != ring.epoch) {
        return Err("the nodes work with different rings".into());
    }
    let is_at_rest = |slice: &Slice| slice.motion.is_none() && slice.draining.is_empty();
    let partitions = (0..ring.partitions()).map(|partition| Partition(partition as u16));
    match partitions.into_iter().find(|partition| !is_at_rest(&ring.slice(*partition))) {
        Some(partition) => Err(format!("partition {partition} is not at rest: {:?}", ring.slice(partition))),
        None => Ok(ring),
    }
}

pub async fn until_leased_and_linked(client: &Client, id: u32, peers: usize) {
    until_true(&format!("node {id} has a lease and {peers} links"), async || {
        let Ok(Inspection::Status(status)) = client.inspect(NodeId(id), Inspect::Status).await else { return false };
        status.leased && status.peers.iter().filter(|peer| peer.up).count() == peers
    })
    .await;
}
