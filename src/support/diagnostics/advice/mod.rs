//! Explains each finding of a node's cluster report and suggests a command to run.

mod down;
pub mod format;
pub mod remedies;
pub(crate) mod steps;

use kv_coordination::registry::ALARMS;
use kv_core::id::StoreId;
use kv_core::ring::change::Standing;
use kv_wire::report::{ClusterReport, Finding, StoreFate};

use self::format::{count, millis};
use crate::Severity::{Critical, Notice, Warning};
use crate::{Facts, Problem};

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    let Some(report) = &facts.cluster else { return };
    for finding in &report.findings {
        // A recovery step names the links of a running node that only seems to be down.
        if facts.recovery.is_some() && mistakes_running_node(finding, report, facts) {
            continue;
        }
        let problem = advise(finding, report, &facts.options);
        problems.push(if follows_from_outage(finding, report) { problem.detail_of_outage() } else { problem });
    }
}

fn mistakes_running_node(finding: &Finding, report: &ClusterReport, facts: &Facts) -> bool {
    match finding {
        Finding::NodeDown { node, .. } | Finding::NodeUnreached { node, .. } => facts.links.is_running(*node),
        Finding::NoVoterToSpare { .. } => {
            let mut unreached = report.members.iter().filter(|member| !member.up).peekable();
            unreached.peek().is_some() && unreached.all(|member| facts.links.is_running(member.node))
        }
        _ => false,
    }
}

fn follows_from_outage(finding: &Finding, report: &ClusterReport) -> bool {
    match finding {
        Finding::NodeDown { .. } | Finding::NodeUnreached { .. } | Finding::NoVoterToSpare { .. } => true,
        Finding::LeaseEnds { .. } | Finding::LeaseOver | Finding::NoSession => !has_leader(report),
        _ => false,
    }
}

/// `cluster` holds the connection options to repeat in suggested commands.
fn advise(finding: &Finding, report: &ClusterReport, cluster: &str) -> Problem {
    let asked = report.asked;
    let status = format!("kv-cli{cluster} status");
    let service = format!("kv-cli{cluster} coord status --all");
    let severity = match finding {
        Finding::NoOwner { .. } | Finding::LeaseOver | Finding::NoLeader { .. } => Critical,
        Finding::NodeBehind { .. } | Finding::OwnsNothing { .. } | Finding::Staged { .. } => Notice,
        _ => Warning,
    };
    let advice = |summary, details: &str, command| Problem::new(severity, summary, details).with_command(command);
    match finding {
        Finding::NoOwner { partitions } => advice(
            format!("No primary is reachable for {}.", count(partitions, "partition")),
            "Strict requests for them fail; fallbacks serve sloppy requests. Start or reconnect their nodes.",
            status,
        ),
        Finding::LeaseOver => advice(
            format!("The lease of node {asked} has expired, so it rejects strict requests."),
            "It still serves sloppy requests. Strict requests resume when it reaches the coordination service.",
            service,
        ),
        Finding::LeaseEnds { in_ms } => advice(
            format!("Node {asked} cannot renew its lease, which expires in {}.", millis(*in_ms)),
            "After that it rejects strict requests but still serves sloppy requests.",
            service,
        ),
        Finding::NoSession => advice(
            format!("Node {asked} has no working session with the coordination service."),
            "It routes requests by its last known ring and reconnects automatically.",
            service,
        ),
        Finding::NoLeader { reached, needed } => advice(
            format!(
                "The coordination service has no leader: {} reachable, {needed} required.",
                count(reached, "voter")
            ),
            if reached < needed {
                "Cluster metadata cannot change, and strict requests fail. Start or reconnect the voters. \
                 If a majority is permanently lost, use `kv-server recover`: see docs/operations/recovery.md."
            } else {
                "Cluster metadata cannot change until an election ends; sloppy requests need only their quorums."
            },
            service,
        ),
        Finding::ServiceTrouble { reason } => {
            advice(format!("The coordination service reports: {reason}."), "Check every node:", service)
        }
        Finding::NodeDown { node, partitions } => {
            let standing = report.members.iter().find(|member| member.node == *node).map(|member| member.standing);
            match standing {
                Some(Standing::Removed) => advice(
                    format!("Node {node} is down and is being removed."),
                    "Other nodes are copying its partitions. If it returns, it hands off any data that only it has.",
                    format!("kv-cli{cluster} cluster watch"),
                ),
                _ => {
                    let down = report.down.iter().find(|down| down.node == *node && has_leader(report));
                    down::advise(*node, *partitions, down, down::obstacle(*node, report), cluster)
                }
            }
        }
        Finding::NodeUnreached { node, partitions, reason, session_ends_ms } => advice(
            format!(
                "Node {node} cannot be reached ({reason}); it is a primary for {}. Its session has not expired yet.",
                count(partitions, "partition")
            ),
            &match session_ends_ms {
                _ if !has_leader(report) => {
                    "Sessions do not expire while the coordination service has no leader.".into()
                }
                Some(0) => "The session has timed out and is about to expire.".to_string(),
                Some(ms) => format!(
                    "The session expires in {} unless a heartbeat arrives; the node is then marked as down.",
                    millis(*ms)
                ),
                None => "Without a heartbeat the session expires and the node is marked as down.".to_string(),
            },
            status,
        ),
        Finding::NodeWithoutSession { node } => advice(
            format!("Node {node} is reachable but has no session with the coordination service."),
            "It serves only sloppy requests. Check its view of the cluster:",
            format!("kv-cli{cluster} cluster status --node {node}"),
        ),
        Finding::NodeBehind { node, epoch } => advice(
            format!("Node {node} is using an outdated ring (epoch {epoch})."),
            "It should catch up shortly. If it does not, check its view of the cluster:",
            format!("kv-cli{cluster} cluster status --node {node}"),
        ),
        Finding::OwnsNothing { node } => advice(
            format!("Node {node} has no partitions and is used only as a fallback."),
            "To assign partitions to it:",
            format!("kv-cli{cluster} cluster join {node}"),
        ),
        Finding::Staged { actions } => advice(
            match actions {
                1 => "One action is staged and not committed.".into(),
                _ => format!("{actions} actions are staged and not committed."),
            },
            "Review the plan, then commit or clear it.",
            format!("kv-cli{cluster} cluster plan"),
        ),
        Finding::NoVoterToSpare { needed, .. } => advice(
            format!(
                "Only {needed} voters are reachable, the minimum for a majority. One more failure stops the \
                 coordination service."
            ),
            "Start the voters that are down.",
            service,
        ),
        Finding::Store { store, node, fate } => store_advice(*store, &node.to_string(), fate, cluster),
    }
}

pub fn has_leader(report: &ClusterReport) -> bool {
    !report.findings.iter().any(|finding| matches!(finding, Finding::NoLeader { .. }))
}

/// Below the replication factor if the ring has too few members.
pub fn primaries_per_partition(report: &ClusterReport) -> u32 {
    report.members.iter().map(|member| member.partitions).sum::<u32>() / report.partitions.max(1)
}

fn store_advice(store: StoreId, node: &str, fate: &StoreFate, cluster: &str) -> Problem {
    let alarm = |summary, advice: &str| {
        let dismiss = format!("kv-cli{cluster} coord delete {ALARMS}/{store} --force");
        Problem::new(Warning, summary, advice).with_detail("Then dismiss this alarm:").with_command(dismiss)
    };
    match fate {
        StoreFate::RolledBack { address, shown, registered } => alarm(
            format!(
                "Store {store:?} of node {node} at {address} was rejected: its start counter is {shown}, but the \
                 cluster has seen {registered}. The data directory was restored from an old copy."
            ),
            "The old data is not merged. The node quarantines it in set-aside-... in its data directory and starts as \
             a new store, unless a recovery step needs that data. Delete that directory once you are sure that no \
             data is missing.",
        ),
        StoreFate::Cloned { address } => alarm(
            format!("A copy of store {store:?} of node {node} is running at {address}. It was rejected."),
            "Stop the copy, then give it an empty data directory and its own node ID.",
        ),
        StoreFate::CameBack { address } => alarm(
            format!("Store {store:?} at {address} was rejected: node {node} has since replaced it."),
            "Move that data directory away and start the node with its most recent one.",
        ),
        StoreFate::Replaced { by } => {
            let summary = format!(
                "Store {store:?} of node {node} is lost: the node restarted with {}, which replaces it in the ring.",
                by.map_or("a new data directory".into(), |by| format!("store {by:?}"))
            );
            let advice =
                "The new store copies its partitions from the other primaries once no other rebalance is running.";
            Problem::new(Warning, summary, advice).with_command(format!("kv-cli{cluster} cluster watch"))
        }
    }
}
