//! What the overview lists first: everything that `kv-cli cluster status` and `kv-cli status` would point out.

use kv_coordination::registry::BackupPlaces;
use kv_core::containment;
use kv_core::recovery::{BrokenLinks, Step};
use kv_diagnostics::advice::format::{count, expiry, quoted};
use kv_diagnostics::advice::{Advice, advise, has_leader, steps};
use kv_diagnostics::redundancy::single_points;
use kv_diagnostics::resharding;
use kv_diagnostics::{archives, groups, impairments, internal_errors};
use kv_node::NodeHandle;
use kv_wire::group::{GroupReport, ShardReport};
use kv_wire::report::{ClusterReport, Finding};
use kv_wire::sample::Sample;
use serde::Serialize;

use super::outage::{self, Outage};

#[derive(Serialize)]
pub struct Problem {
    severity: Severity,
    summary: String,
    details: Vec<String>,
    commands: Vec<String>,
    outage: Option<OutageRole>,
}

/// While nodes are down, the page shows one summary, and the details only on request.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum OutageRole {
    Summary,
    Detail,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// Some requests fail.
    Critical,
    Warning,
    /// Nothing is at risk.
    Notice,
}

impl Problem {
    fn new(severity: Severity, summary: String, detail: &str, command: String) -> Problem {
        Problem { severity, summary, details: vec![detail.into()], commands: vec![command], outage: None }
    }

    fn from_advice(severity: Severity, Advice { summary, details, commands }: Advice) -> Problem {
        Problem { severity, summary, details, commands, outage: None }
    }

    fn detail_of_outage(self) -> Problem {
        Problem { outage: Some(OutageRole::Detail), ..self }
    }
}

/// The option that connects a suggested command to this node.
pub fn cli_options(node: &NodeHandle) -> String {
    let view = node.ring.load();
    let own = view.ring.node(node.config.node.id);
    own.map(|member| format!(" --servers {}", quoted(&member.address))).unwrap_or_default()
}

pub fn of_outage(node: &NodeHandle, report: &ClusterReport, links: &BrokenLinks, options: &str) -> Option<Problem> {
    let Outage { advice, fails_requests } = outage::describe(&node.ring.load(), report, links, options)?;
    let severity = if fails_requests { Severity::Critical } else { Severity::Warning };
    Some(Problem { outage: Some(OutageRole::Summary), ..Problem::from_advice(severity, advice) })
}

pub fn of_cluster(report: &ClusterReport, options: &str) -> Vec<Problem> {
    let describe = |finding: &Finding| {
        let problem = Problem::from_advice(severity(finding), advise(finding, report, options));
        if follows_from_outage(finding, report) { problem.detail_of_outage() } else { problem }
    };
    let mut problems = Vec::from_iter(report.findings.iter().map(describe));
    for member in report.members.iter().filter(|member| member.up) {
        let Some(skew) = &member.trouble else { continue };
        let (summary, detail) = (format!("Node {}: {skew}", member.node), "Enable time synchronization on its host:");
        problems.push(Problem::new(Severity::Warning, summary, detail, "timedatectl set-ntp true".into()));
    }
    problems
}

fn follows_from_outage(finding: &Finding, report: &ClusterReport) -> bool {
    match finding {
        Finding::NodeDown { .. } | Finding::NodeUnreached { .. } | Finding::NoVoterToSpare { .. } => true,
        Finding::LeaseEnds { .. } | Finding::LeaseOver | Finding::NoSession => !has_leader(report),
        _ => false,
    }
}

pub fn of_backups(places: &BackupPlaces, now_ms: u64, options: &str) -> Vec<Problem> {
    let stopped = archives::advise(&places.archives(now_ms), options);
    let mut problems =
        Vec::from_iter(stopped.into_iter().map(|advice| Problem::from_advice(Severity::Warning, advice)));
    for (place, _) in places.places.iter().filter(|(_, record)| record.pruning_failed) {
        let summary = format!("Old backups in {} could not be deleted.", place.escape_debug());
        let detail = "The place will fill up. Read the log of its backup schedule. To list its backups:";
        let command = format!("kv-cli{options} backups {}", quoted(place));
        problems.push(Problem::new(Severity::Warning, summary, detail, command));
    }
    problems
}

/// The recovery steps that no other problem names.
pub async fn of_recovery(node: &NodeHandle, options: &str) -> Vec<Problem> {
    let advise = if node.ring.load().ring.members().len() == 1 { steps::advise_only_node } else { steps::advise };
    let problems = node.problems().await.into_iter().filter_map(|problem| {
        let severity = match problem.step {
            Step::AcceptLoss | Step::AdoptShards { .. } => Severity::Critical,
            Step::ReplaceDisk { .. } | Step::SetVoters { .. } | Step::Dismiss { .. } => Severity::Warning,
            Step::RepairNetwork { .. } | Step::JoinNodes { .. } => Severity::Warning,
            _ => return None,
        };
        Some(Problem::from_advice(severity, advise(&problem, options)))
    });
    problems.collect()
}

pub fn of_node(sample: &Sample, options: &str) -> impl Iterator<Item = Problem> + use<> {
    let node = sample.status.node;
    let read_only = sample.status.read_only.as_ref().map(|reason| {
        let detail = "Fallbacks take its writes. If its disk is full, free some space; if the disk has failed, restart \
                      the node after the repair. Then check:";
        let summary = format!("Node {node} refuses writes: {reason}");
        Problem::new(Severity::Warning, summary, detail, format!("kv-cli{options} status"))
    });
    let certificate = sample.certificate_left_s.and_then(expiry).map(|expiry| {
        let detail = "Issue new certificates and copy them to the nodes, which reload them without a restart.";
        let summary = format!("The certificate of node {node} {expiry}.");
        Problem::new(Severity::Warning, summary, detail, "kv-cli certs --config cluster.toml --renew".into())
    });
    read_only.into_iter().chain(certificate)
}

pub fn of_impairments(node: &NodeHandle, options: &str) -> impl Iterator<Item = Problem> {
    let warning = |advice| Problem::from_advice(Severity::Warning, advice);
    let flapping = impairments::advise_on_flapping(&node.broken_links());
    impairments::advise(&node.impaired_nodes(), options).into_iter().chain(flapping).map(warning)
}

pub fn of_shards(shards: &[ShardReport], options: &str) -> Vec<Problem> {
    let notice = |advice| Problem::from_advice(Severity::Notice, advice);
    ShardReport::by_bucket(shards).flat_map(|shards| groups::outliers(shards, options)).map(notice).collect()
}

pub async fn of_resharding(node: &NodeHandle, shards: &[ShardReport], options: &str) -> Vec<Problem> {
    let running = node.reshard_reports().await;
    let may_grow = ShardReport::by_bucket(shards).any(|shards| resharding::growth_cause(shards).is_some());
    let stats = if may_grow { node.cluster_stats().await } else { vec![] };
    let advice = running.iter().map(|report| resharding::advise(report, options));
    let advice = advice.chain(resharding::suggest(shards, &running, &stats, options));
    advice.map(|advice| Problem::from_advice(Severity::Notice, advice)).collect()
}

pub fn of_group(group: &GroupReport, shards: &[ShardReport], are_all_up: bool, options: &str) -> Option<Problem> {
    let advice = groups::advise(group, shards, are_all_up, options)?;
    Some(match group.leader {
        Some(_) => Problem::from_advice(Severity::Warning, advice).detail_of_outage(),
        None => Problem::from_advice(Severity::Critical, advice),
    })
}

pub async fn of_redundancy(
    node: &NodeHandle,
    samples: &[Sample],
    groups: &[GroupReport],
    shards: &[ShardReport],
    options: &str,
) -> Vec<Problem> {
    let Some(ring) = node.ring_report().await else { return vec![] };
    let up = samples.iter().map(|sample| sample.status.node).collect();
    let points = single_points(&ring, node.gateway.service().as_ref(), groups, shards, &up);
    let problems = points.iter().map(|point| Problem::from_advice(Severity::Warning, point.advise(options)));
    problems.map(Problem::detail_of_outage).collect()
}

/// Covers only this node's clients, because the released `Sample` cannot carry the counts of other nodes.
pub fn of_non_atomic_transactions(node: &NodeHandle, options: &str) -> Vec<Problem> {
    let (id, mut counts) = (node.config.node.id, node.redis.non_atomic.counts());
    counts.retain(|bucket, _| !node.ring.load().buckets.is_transactional(bucket));
    Vec::from_iter(counts.iter().map(|(bucket, number)| {
        let command = format!("kv-cli{options} bucket set {} transactions=true", quoted(bucket));
        let bucket = bucket.escape_ascii();
        let transactions = count(number, "transaction");
        let summary = format!("Node {id} ran {transactions} over several keys of bucket {bucket}.");
        let detail = "MULTI is atomic only per key there. If the application needs more, empty the bucket and run:";
        Problem::new(Severity::Notice, summary, detail, command)
    }))
}

/// Likewise covers only this node.
pub fn of_internal_errors(node: &NodeHandle) -> Vec<Problem> {
    let id = node.config.node.id;
    let panics = containment::panics();
    let of_panics = (panics > 0).then(|| internal_errors::advise_on_panics(id, panics));
    let paused = node.redis.groups.get().map_or(vec![], |groups| groups.paused_indexes());
    let of_indexes = paused.iter().map(|index| internal_errors::advise_on_paused_index(id, index));
    of_panics.into_iter().chain(of_indexes).map(|advice| Problem::from_advice(Severity::Warning, advice)).collect()
}

fn severity(finding: &Finding) -> Severity {
    match finding {
        Finding::NoOwner { .. } | Finding::LeaseOver | Finding::NoLeader { .. } => Severity::Critical,
        Finding::LeaseEnds { .. }
        | Finding::NoSession
        | Finding::ServiceTrouble { .. }
        | Finding::Store { .. }
        | Finding::NodeDown { .. }
        | Finding::NodeUnreached { .. }
        | Finding::NodeWithoutSession { .. }
        | Finding::NoVoterToSpare { .. } => Severity::Warning,
        Finding::NodeBehind { .. } | Finding::OwnsNothing { .. } | Finding::Staged { .. } => Severity::Notice,
    }
}
