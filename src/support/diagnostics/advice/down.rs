//! Advice for a node that is down, including whether and when it is removed automatically.

use std::collections::BTreeSet;

use kv_core::id::NodeId;
use kv_core::ring::change::{Hold, Refusal};
use kv_wire::change::DownReport;
use kv_wire::report::ClusterReport;

use super::format::{count, millis};
use super::{primaries_per_partition, remedies};
use crate::{Problem, Severity};

/// `down` is `None` if the coordination service was not queried or has not detected the failure yet.
pub fn advise(
    node: NodeId,
    partitions: u32,
    down: Option<&DownReport>,
    obstacle: Option<Refusal>,
    cluster: &str,
) -> Problem {
    let summary = match partitions {
        0 => format!("Node {node} is down; it has no partitions."),
        _ => format!("Node {node} is down; it is a primary for {}.", count(partitions, "partition")),
    };
    let problem = Problem::new(Severity::Warning, summary, "Start it. It then receives the writes that it missed.");
    match down.map(|down| removal(down, obstacle, cluster)) {
        Some((removal, command)) => problem.with_detail(&removal).with_command(command),
        None => problem.with_command(format!("kv-cli{cluster} status")),
    }
}

/// Why a plan that only removes `node` would be rejected, however long the node stays down.
pub fn obstacle(node: NodeId, report: &ClusterReport) -> Option<Refusal> {
    let owners = || report.members.iter().filter(|member| member.partitions > 0);
    let others = || owners().filter(|member| member.node != node);
    let replicas = primaries_per_partition(report) as usize;
    if others().count() < replicas {
        let (before, after) = (replicas as u8, others().count() as u8);
        return Some(Refusal::FewerOwners { before, after, replication: report.replication });
    }
    let before = BTreeSet::from_iter(owners().map(|member| &member.zone)).len().min(replicas);
    let after = BTreeSet::from_iter(others().map(|member| &member.zone)).len();
    (after < before).then_some(Refusal::FewerZones { before: before as u8, after: after as u8 })
}

/// Describes the state of automatic removal and returns a command to suggest.
fn removal(down: &DownReport, obstacle: Option<Refusal>, cluster: &str) -> (String, String) {
    let node = down.node;
    if let Some(obstacle) = obstacle.filter(|_| !matches!(down.hold, Some(Hold::ChangeRuns { .. }))) {
        let shown =
            format!("It is not removed automatically: {obstacle}. If it is permanently lost, start a new node and:");
        return (shown, remedies::replace(node, cluster));
    }
    match &down.hold {
        _ if !down.is_automatic => {
            let never = "It is not removed automatically (auto_remove_after is never). If it is permanently lost:";
            (never.into(), remedies::remove(node, cluster))
        }
        None => {
            let now = "It has been down too long and is about to be removed; other nodes will copy its partitions.";
            (now.into(), format!("kv-cli{cluster} cluster watch"))
        }
        Some(hold) => {
            let (remedy, command) = remedies::for_hold(hold, node, cluster);
            let shown = match hold {
                Hold::NotYet { left_ms } => {
                    format!("It will be removed if it stays down for another {}.", millis(*left_ms))
                }
                hold => format!("It is not removed automatically: {hold}."),
            };
            (format!("{shown} {remedy}"), command)
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::StoreId;

    use super::*;

    const NODE: NodeId = NodeId(3);

    fn shown(hold: Option<Hold>, is_automatic: bool) -> (String, String) {
        let down = DownReport { node: NODE, store: StoreId(3), since_ms: 0, hold, is_automatic };
        let Problem { summary, details, commands, .. } = advise(NODE, 64, Some(&down), None, " -x");
        assert_eq!(summary, "Node 3 is down; it is a primary for 64 partitions.");
        assert_eq!((details.len(), commands.len()), (2, 1));
        (details[1].clone(), commands[0].clone())
    }

    #[test]
    fn explains_when_a_node_is_removed_or_why_not() {
        let (then, next) = shown(Some(Hold::NotYet { left_ms: 1_205_000 }), true);
        assert!(then.starts_with("It will be removed if it stays down for another 20m 5s."), "{then}");
        assert_eq!(next, "kv-cli -x cluster remove 3");
        let hold = Hold::OthersDown { nodes: vec![NodeId(2)] };
        let (then, next) = shown(Some(hold.clone()), true);
        assert!(then.starts_with(&format!("It is not removed automatically: {hold}.")), "{then}");
        assert_eq!(next, "kv-cli -x cluster remove 3");
        assert!(shown(None, true).0.contains("about to be removed"));
        assert!(shown(None, false).0.contains("auto_remove_after is never"));
    }

    #[test]
    fn a_node_without_partitions_is_reported_as_such() {
        let advice = advise(NODE, 0, None, None, "");
        assert_eq!((advice.summary.as_str(), advice.details.len()), ("Node 3 is down; it has no partitions.", 1));
    }
}
