//! Decides whether to create a cluster, join one or wait.
//!
//! Only the voter with the lowest ID creates the cluster, and only when a majority of voters, including itself, report
//! that their stores belong to no cluster. Each founding member takes part under the store ID that it reported while
//! fresh, so no store can be committed to two clusters. If any response shows an existing cluster, the node joins that
//! instead. A single voter also waits for one other node, because it may have lost the disk of an existing cluster.

use std::collections::BTreeMap;

use kv_core::id::{ClusterId, NodeId, StoreId};
use kv_core::sort::ColdSort;

/// The result of probing a configured node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Probe {
    /// The node's store belongs to no cluster.
    Fresh(StoreId),
    Member(ClusterId),
    /// There was no usable response, for this reason.
    Silent(String),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Create the cluster: every configured node responded.
    Found,
    /// A majority of voters responded, but other nodes may still be starting.
    Soon,
    /// Join the existing cluster.
    Join,
    /// Wait for this node to create the cluster.
    Await(NodeId),
    /// Fewer than a majority of voters responded.
    Wait { silent: Vec<NodeId> },
    /// This node is the only voter, and none of the other nodes responded.
    Alone,
}

/// Decides from the probes of all configured nodes, including this node, `own`.
///
/// If only this node's store belongs to a cluster, it may have been interrupted while creating it. Any other member
/// proves that creation finished, because that member was admitted by the cluster's coordination service.
pub fn decide(own: NodeId, voters: &[NodeId], seen: &BTreeMap<NodeId, Probe>) -> Decision {
    if seen.iter().any(|(node, seen)| *node != own && matches!(seen, Probe::Member(_))) {
        return Decision::Join;
    }
    match voters.iter().min() {
        Some(founder) if *founder != own => return Decision::Await(*founder),
        Some(_) => {}
        None => return Decision::Join,
    }
    let is_silent = |node: &NodeId| !matches!(seen.get(node), Some(Probe::Fresh(_) | Probe::Member(_)));
    let mut silent: Vec<NodeId> = voters.iter().copied().filter(is_silent).collect();
    silent.cold_sort();
    if 2 * (voters.len() - silent.len()) <= voters.len() {
        return Decision::Wait { silent };
    }
    if seen.len() > 1 && seen.keys().filter(|node| **node != own).all(is_silent) {
        return Decision::Alone;
    }
    if seen.keys().any(is_silent) { Decision::Soon } else { Decision::Found }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Nodes 1 to 4 are configured. Those not in `seen` do not respond.
    fn decide_at(own: u32, seen: &[(u32, Probe)]) -> Decision {
        let silent = (1..=4).map(|node| (NodeId(node), Probe::Silent("it is off".into())));
        let seen = silent.chain(seen.iter().map(|(node, seen)| (NodeId(*node), seen.clone()))).collect();
        let decided = decide(NodeId(own), &VOTERS, &seen);
        // The order in the configuration must not matter.
        assert_eq!(decide(NodeId(own), &[VOTERS[2], VOTERS[0], VOTERS[1]], &seen), decided);
        decided
    }

    fn fresh(node: u32) -> (u32, Probe) {
        (node, Probe::Fresh(StoreId(node.into())))
    }

    fn member(node: u32, cluster: u128) -> (u32, Probe) {
        (node, Probe::Member(ClusterId(cluster)))
    }

    #[test]
    fn a_majority_of_fresh_voters_is_needed() {
        let silent = vec![NodeId(2), NodeId(3)];
        assert_eq!(decide_at(1, &[fresh(1)]), Decision::Wait { silent: silent.clone() });
        assert_eq!(decide_at(1, &[fresh(1), fresh(4)]), Decision::Wait { silent });
        assert_eq!(decide_at(1, &[fresh(1), fresh(3)]), Decision::Soon);
        assert_eq!(decide_at(1, &[fresh(1), fresh(2), fresh(3), fresh(4)]), Decision::Found);
    }

    #[test]
    fn only_the_lowest_voter_creates_the_cluster() {
        for own in 2..=4 {
            assert_eq!(decide_at(own, &[fresh(1), fresh(2), fresh(3), fresh(4)]), Decision::Await(NodeId(1)));
            assert_eq!(decide_at(own, &[fresh(2), fresh(3), fresh(4)]), Decision::Await(NodeId(1)), "it is waited for");
            assert_eq!(decide_at(own, &[member(1, 7)]), Decision::Join);
        }
    }

    #[test]
    fn an_existing_cluster_is_joined() {
        assert_eq!(decide_at(1, &[fresh(1), fresh(2), member(3, 7)]), Decision::Join);
        assert_eq!(decide_at(1, &[member(1, 8), fresh(2), member(3, 7)]), Decision::Join);
        // This node was wiped and readmitted, and the Raft group has not contacted it yet.
        assert_eq!(decide_at(1, &[member(1, 8), member(2, 8), member(3, 8)]), Decision::Join);
    }

    #[test]
    fn a_single_voter_needs_one_other_node() {
        let decide_with = |others: &[(u32, Probe)]| {
            let seen = others.iter().cloned().chain([fresh(1)]).map(|(node, probe)| (NodeId(node), probe));
            decide(NodeId(1), &[NodeId(1)], &seen.collect())
        };
        let silent = |node| (node, Probe::Silent("it is off".into()));
        assert_eq!(decide_with(&[]), Decision::Found);
        assert_eq!(decide_with(&[silent(2), silent(3)]), Decision::Alone);
        assert_eq!(decide_with(&[fresh(2), silent(3)]), Decision::Soon);
    }

    #[test]
    fn an_interrupted_founder_resumes() {
        assert_eq!(decide_at(1, &[member(1, 8), fresh(2)]), Decision::Soon);
        assert_eq!(decide_at(1, &[member(1, 8), fresh(2), fresh(3), fresh(4)]), Decision::Found);
    }
}
