//! Gathers the facts of the [health model](kv_diagnostics) on a node, for the console, the metrics and the probes.

use std::sync::Arc;

use kv_core::access::{Need, Right};
use kv_core::impairment::ImpairedNodes;
use kv_diagnostics::advice::format::quoted;
use kv_diagnostics::{Facts, Problem, problems};
use kv_node::NodeHandle;
use kv_node::clients::access::Caller;
use kv_wire::group::GroupReport;
use kv_wire::report::{Inspect, Inspection};
use kv_wire::sample::Sample;

use super::outage;
use crate::error::HttpResult;
use crate::object::unexpected_answer;

/// Whose status and statistics to gather.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    AllNodes,
    /// For the metrics. Every node is scraped, so each counts only the faults in its own status and statistics.
    ThisNode,
}

/// Sends all requests at once, so that a node that does not answer costs a single timeout.
pub async fn gather(node: &NodeHandle, caller: &Caller, asked: Asked) -> HttpResult<Facts> {
    caller.may(Need::Progress)?;
    let (cluster, ring, recovery, backups, watched) = tokio::join!(
        node.show(caller, Inspect::Cluster),
        node.ring_report(),
        node.pending_steps(),
        node.gateway.backup_places(),
        gather_watched(node, caller, asked)
    );
    let Inspection::Cluster(cluster) = cluster? else { return Err(unexpected_answer()) };
    let own = cluster.members.iter().find(|member| member.node == cluster.asked);
    let unasked = cluster.members.iter().filter(|member| member.up && asked == Asked::ThisNode);
    Ok(Facts {
        unasked: unasked.map(|member| member.node).collect(),
        options: own.map(|member| format!(" --servers {}", quoted(&member.address))).unwrap_or_default(),
        ring: ring.map(Arc::new),
        cluster: Some(*cluster),
        recovery: Some(recovery),
        impaired: node.impaired_nodes(),
        links: node.broken_links(),
        backups,
        now_ms: node.env.wall_ms(),
        ..watched?
    })
}

/// The facts that need the `watch` permission, which an administrator may lack.
async fn gather_watched(node: &NodeHandle, caller: &Caller, asked: Asked) -> HttpResult<Facts> {
    if !caller.could(Need::All(Right::Watch)) {
        return Ok(Facts::default());
    }
    let of_nodes = async {
        match asked {
            Asked::AllNodes => tokio::join!(node.samples(caller), node.cluster_stats()),
            Asked::ThisNode => (Ok(Vec::from_iter(node.own_sample().await)), Vec::from_iter(node.own_stats().await)),
        }
    };
    let ((samples, stats), shards, reshardings) = tokio::join!(of_nodes, node.shard_reports(), node.reshard_reports());
    Ok(Facts { stats, groups: GroupReport::totals(&shards), shards, reshardings, ..of_samples(samples?) })
}

fn of_samples(samples: Vec<Sample>) -> Facts {
    let mut facts = Facts::default();
    for sample in samples {
        facts.certificates.extend(sample.certificate_left_s.map(|left_s| (sample.status.node, left_s)));
        facts.statuses.push(sample.status);
    }
    facts
}

/// The problems of the cluster, after a summary of what fails for this node's clients while nodes are down.
pub fn of_cluster(node: &NodeHandle, facts: &Facts) -> Vec<Problem> {
    outage::describe(&node.ring.load(), facts).into_iter().chain(problems(facts)).collect()
}

/// The present faults of one node. Probes are unauthenticated, so the rules get no fact that names a bucket or a file.
pub fn for_probe(mut sample: Sample, impaired: ImpairedNodes, may_name_files: bool) -> Vec<Problem> {
    if let Some(reason) = &mut sample.status.read_only
        && !may_name_files
    {
        *reason = "run `kv-cli status` for the reason".into();
    }
    // A certificate is no fault until it has expired.
    sample.certificate_left_s = sample.certificate_left_s.filter(|left_s| *left_s < 0);
    problems(&Facts { impaired, ..of_samples(vec![sample]) })
}
