//! The problems in the reports that nodes make of themselves.

use std::collections::BTreeMap;

use kv_core::database::database_number;
use kv_core::id::NodeId;
use kv_core::recovery::Step;
use kv_wire::index::PausedIndex;
use kv_wire::report::{NO_PASSWORD_GAUGE, PANICS_COUNTER, StatsReport, StatusReport};

use crate::Severity::{Critical, Warning};
use crate::advice::format::{count, expiry, join, quoted};
use crate::{Facts, Problem};

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    problems.extend(missing_majorities(facts));
    problems.extend(missing_leases(facts));
    problems.extend(missing_password(facts));
    problems.extend(skewed_clocks(facts));
    for status in &facts.statuses {
        problems.extend(refused_writes(facts, status));
    }
    for (node, left_s) in &facts.certificates {
        problems.extend(expiring_certificate(&format!("Node {node}"), *left_s));
    }
    for stats in &facts.stats {
        let Some(node) = stats.node else { continue };
        problems.extend(damaged_store(node, stats));
        problems.extend(internal_errors(node, stats));
        problems.extend(stats.paused_indexes.iter().map(|index| paused_index(node, index)));
    }
}

/// Counts the partitions without a majority of their primaries, as the best connected node sees them.
pub fn partitions_without_majority(facts: &Facts) -> usize {
    let Some(report) = &facts.ring else { return 0 };
    let seen_by = |status: &StatusReport| {
        report.ring.partitions_without_majority(|node| !status.peers.iter().any(|peer| peer.node == node && !peer.up))
    };
    facts.statuses.iter().map(seen_by).min().unwrap_or(0)
}

fn missing_majorities(facts: &Facts) -> Option<Problem> {
    let lacking = partitions_without_majority(facts);
    if lacking == 0 {
        return None;
    }
    let all = facts.ring.as_ref()?.ring.partitions();
    let summary = format!("{lacking} of {all} partitions lack a majority of their primaries.");
    let advice = "Strict requests and atomic updates of their keys fail. Start or reconnect the nodes that are down.";
    Some(Problem::new(Critical, summary, advice).detail_of_outage())
}

fn missing_leases(facts: &Facts) -> Option<Problem> {
    let nodes = Vec::from_iter(facts.statuses.iter().filter(|status| !status.leased).map(|status| status.node));
    if nodes.is_empty() {
        return None;
    }
    let summary = format!("No lease from the coordination service: node {}.", join(&nodes, ", "));
    let problem = Problem::new(Critical, summary, "Strict requests and atomic updates need one. To see the cause:");
    Some(problem.with_command(format!("kv-cli{} cluster status --node {}", facts.options, nodes[0])).detail_of_outage())
}

fn missing_password(facts: &Facts) -> Option<Problem> {
    let reporting = |value| facts.stats.iter().filter(move |stats| stats.value(NO_PASSWORD_GAUGE) == Some(value));
    let nodes = Vec::from_iter(reporting(1).filter_map(|stats| stats.node));
    if nodes.is_empty() || reporting(0).next().is_none() {
        return None;
    }
    let summary = format!("The user default has a password on other nodes, but not on node {}.", join(&nodes, ", "));
    let advice =
        "Anonymous clients may reach all data there. Restart it with the password, or run CONFIG SET requirepass.";
    Some(Problem::new(Warning, summary, advice))
}

/// The trouble of a link that is up is a clock skew.
fn skewed_clocks(facts: &Facts) -> Vec<Problem> {
    let mut skews = BTreeMap::new();
    for peer in facts.statuses.iter().flat_map(|status| &status.peers).filter(|peer| peer.up) {
        skews.extend(peer.trouble.as_ref().map(|skew| (peer.node, skew)));
    }
    for member in facts.cluster.iter().flat_map(|report| &report.members).filter(|member| member.up) {
        skews.extend(member.trouble.as_ref().map(|skew| (member.node, skew)));
    }
    Vec::from_iter(skews.into_iter().map(|(node, skew)| {
        Problem::new(Warning, format!("Node {node}: {skew}"), "Enable time synchronization on its host:")
            .with_command("timedatectl set-ntp true".into())
    }))
}

fn refused_writes(facts: &Facts, status: &StatusReport) -> Option<Problem> {
    let node = status.node;
    let reason = status.read_only.as_ref()?;
    if facts.recovery.iter().flatten().any(|pending| pending.step == Step::RepairDisk { node }) {
        return None;
    }
    let advice = "Fallbacks take its writes. If its disk is full, free some space; if the disk has failed, restart the \
                  node after the repair.";
    Some(Problem::new(Critical, format!("Node {node} refuses writes: {reason}."), advice))
}

pub fn expiring_certificate(owner: &str, left_s: i64) -> Option<Problem> {
    let (severity, state) = match left_s {
        ..0 => (Critical, "has expired or is invalid".into()),
        _ => (Warning, expiry(left_s)?),
    };
    let advice = "Issue new certificates and copy them to the nodes, which reload them without a restart.";
    let problem = Problem::new(severity, format!("{owner}: its certificate {state}."), advice);
    Some(problem.with_command("kv-cli certs --config cluster.toml --renew".into()))
}

fn damaged_store(node: NodeId, stats: &StatsReport) -> Option<Problem> {
    if stats.value("store_damaged")? == 0 {
        return None;
    }
    let advice = "Check its disk. It rebuilds its store from the other replicas if they have the data; see its log.";
    Some(Problem::new(Critical, format!("Node {node} has a damaged store."), advice))
}

fn internal_errors(node: NodeId, stats: &StatsReport) -> Option<Problem> {
    let panics = stats.value(PANICS_COUNTER).filter(|panics| *panics > 0)?;
    let summary = format!("Node {node} has had {} since it started.", count(panics, "internal error"));
    let advice = "Each has failed one request, or left one document out of a search index. Please report the lines of \
                  kv::containment in the node's log as a bug.";
    Some(Problem::new(Warning, summary, advice))
}

fn paused_index(node: NodeId, PausedIndex { bucket, name }: &PausedIndex) -> Problem {
    let database = database_number(bucket.as_bytes()).filter(|database| *database > 0);
    let select = database.map(|number| format!(" -n {number}")).unwrap_or_default();
    let advice = "The node ended three times while it indexed the same document, so it neither builds nor searches \
                  that index. Please report the end of each run's log as a bug, and drop the index. Its documents \
                  remain.";
    Problem::new(Warning, format!("Node {node} has paused the index {name} of bucket {bucket}."), advice)
        .with_command(format!("redis-cli{select} FT.DROPINDEX {}", quoted(name)))
}
