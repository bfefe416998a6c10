//! Suggested fixes for a rejected plan and for a blocked automatic removal.

use kv_core::id::NodeId;
use kv_core::ring::change::{Hold, Refusal};

/// `cluster` holds the connection options to repeat in suggested commands.
pub fn for_refusal(refusal: &Refusal, cluster: &str) -> String {
    let kv_cluster = format!("kv-cli{cluster} cluster");
    match refusal {
        Refusal::Nothing => {
            format!("Stage a change first with `{kv_cluster} join`, `leave`, `remove`, `replace` or `set`.")
        }
        Refusal::Unknown { .. } => {
            format!("`{kv_cluster} status` lists the members. Start a new node with `kv-server --join HOST:PORT`.")
        }
        Refusal::NotAGuest { .. } => {
            format!("Only a node without partitions can join or replace another node; see `{kv_cluster} status`.")
        }
        Refusal::NothingToReplace { .. } => format!("Stage `{kv_cluster} join` for the other node instead."),
        Refusal::Weightless { node } => format!("Stage `{kv_cluster} set {node} --weight 100` as well."),
        Refusal::Alive { node } => {
            format!("Stage `{kv_cluster} leave {node}` instead, or commit with --force.")
        }
        Refusal::Down { node } => {
            format!("Start node {node}, stage `{kv_cluster} remove {node}` if it is lost, or commit with --force.")
        }
        Refusal::FewerOwners { after, .. } => format!(
            "Add a node in the same plan (`{kv_cluster} join`), stage `{kv_cluster} replication {after}`, or commit \
             with --force."
        ),
        Refusal::FewerZones { .. } => {
            format!("Add a node from another zone in the same plan (`{kv_cluster} join`), or commit with --force.")
        }
        Refusal::NoSource { .. } => format!(
            "Start one of their primaries; `{kv_cluster} status` shows which nodes are down. If all are lost, \
             commit with --accept-loss."
        ),
        Refusal::NoOwners => {
            format!("Add a node in the same plan (`{kv_cluster} join`). This cannot be forced.")
        }
    }
}

/// Returns advice and a command for a node that is down but not yet removed.
pub fn for_hold(hold: &Hold, node: NodeId, cluster: &str) -> (&'static str, String) {
    let status = || format!("kv-cli{cluster} cluster status");
    match hold {
        Hold::NotYet { .. } => {
            ("Start it before then. If it is permanently lost, remove it now:", remove(node, cluster))
        }
        Hold::ChangeRuns { .. } => (
            "Removal is reconsidered after the rebalance; the timer keeps running.",
            format!("kv-cli{cluster} cluster watch"),
        ),
        Hold::OthersDown { .. } => (
            "Data that only those nodes have cannot be copied. Start them first. If only this node is lost:",
            remove(node, cluster),
        ),
        Hold::NotInSync { .. } => {
            ("Those nodes may lack data that only this node has. Start it, or wait until they are repaired:", status())
        }
        Hold::Refused(_) => ("Start it, or replace it with another node:", replace(node, cluster)),
        Hold::Idle => ("Start it. If it is permanently lost, remove it:", remove(node, cluster)),
    }
}

pub fn remove(node: NodeId, cluster: &str) -> String {
    format!("kv-cli{cluster} cluster remove {node}")
}

pub fn replace(node: NodeId, cluster: &str) -> String {
    format!("kv-cli{cluster} cluster replace {node} --by NODE")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(3);

    #[test]
    fn every_refusal_has_a_remedy_that_mentions_force_only_if_it_helps() {
        let refusals = [
            Refusal::Nothing,
            Refusal::Unknown { node: NODE },
            Refusal::NotAGuest { node: NODE },
            Refusal::NothingToReplace { node: NODE },
            Refusal::Weightless { node: NODE },
            Refusal::Alive { node: NODE },
            Refusal::Down { node: NODE },
            Refusal::FewerOwners { before: 3, after: 2, replication: 3 },
            Refusal::FewerZones { before: 3, after: 2 },
            Refusal::NoSource { partitions: 4 },
            Refusal::NoOwners,
        ];
        for refusal in refusals {
            let remedy = for_refusal(&refusal, " --config f");
            assert_eq!(remedy.contains("--force"), refusal.can_be_forced(), "{refusal}: {remedy}");
            assert!(remedy.contains("`kv-cli --config f cluster "), "{remedy}");
        }
    }

    #[test]
    fn every_hold_suggests_a_command() {
        let nodes = vec![NodeId(4)];
        let holds = [
            (Hold::NotYet { left_ms: 5 }, "remove 3"),
            (Hold::ChangeRuns { number: 2 }, "watch"),
            (Hold::OthersDown { nodes: nodes.clone() }, "remove 3"),
            (Hold::NotInSync { nodes }, "status"),
            (Hold::Refused(Refusal::NoOwners), "replace 3 --by NODE"),
            (Hold::Idle, "remove 3"),
        ];
        for (hold, expected) in holds {
            assert_eq!(for_hold(&hold, NODE, "").1, format!("kv-cli cluster {expected}"), "{hold}");
        }
    }
}
