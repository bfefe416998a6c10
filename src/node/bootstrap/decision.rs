//! Whether to make a cluster, to join one, or to wait.
//!
//! A cluster is made once. Only the voter with the lowest number makes it, and only when a majority of the voters, itself
//! included, answer that their stores belong to no cluster: whoever takes part was asked while fresh, under a store id of its
//! own, so nobody can have been promised to two clusters. What was made elsewhere shows in the answers, and then there is
//! nothing to make.

use std::collections::BTreeMap;

use crate::core::id::{ClusterId, NodeId, StoreId};

/// What a listed node says of itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Probe {
    /// Its store belongs to no cluster.
    Fresh(StoreId),
    /// It belongs to one.
    Member(ClusterId),
    /// It says nothing that could be used, and why.
    Silent(String),
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Make the cluster: enough voters answer, and all that may still come have been waited for.
    Found,
    /// Enough voters answer; others may be on their way.
    Soon,
    /// There is a cluster: join it.
    Join,
    /// Somebody else makes the cluster.
    Await(NodeId),
    /// Too few answer.
    Wait {
        /// Voters that do not answer.
        silent: Vec<NodeId>,
    },
}

/// What to make of the answers of all listed nodes, this one's included. `own` is this node.
///
/// If this node's store belongs to a cluster already, it may have begun to make that one and have been interrupted. Another
/// member, of that cluster too, says that it was made: whoever belongs to it was admitted by its service.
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
    silent.sort_unstable();
    if 2 * (voters.len() - silent.len()) <= voters.len() {
        return Decision::Wait { silent };
    }
    if seen.keys().any(is_silent) { Decision::Soon } else { Decision::Found }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// Of nodes 1 to 4, those not named are silent.
    fn decide_at(own: u32, seen: &[(u32, Probe)]) -> Decision {
        let silent = (1..=4).map(|node| (NodeId(node), Probe::Silent("it is off".into())));
        let seen = silent.chain(seen.iter().map(|(node, seen)| (NodeId(*node), seen.clone()))).collect();
        let decided = decide(NodeId(own), &VOTERS, &seen);
        // In whatever order a file lists them.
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
    fn only_the_lowest_voter_makes_it() {
        for own in 2..=4 {
            assert_eq!(decide_at(own, &[fresh(1), fresh(2), fresh(3), fresh(4)]), Decision::Await(NodeId(1)));
            assert_eq!(decide_at(own, &[fresh(2), fresh(3), fresh(4)]), Decision::Await(NodeId(1)), "it is waited for");
            assert_eq!(decide_at(own, &[member(1, 7)]), Decision::Join);
        }
    }

    #[test]
    fn nothing_is_made_where_something_is() {
        assert_eq!(decide_at(1, &[fresh(1), fresh(2), member(3, 7)]), Decision::Join);
        assert_eq!(decide_at(1, &[member(1, 8), fresh(2), member(3, 7)]), Decision::Join);
        // It was wiped and admitted again, and the service that it is to learn from has not reached it yet.
        assert_eq!(decide_at(1, &[member(1, 8), member(2, 8), member(3, 8)]), Decision::Join);
    }

    #[test]
    fn who_was_interrupted_goes_on() {
        assert_eq!(decide_at(1, &[member(1, 8), fresh(2)]), Decision::Soon);
        assert_eq!(decide_at(1, &[member(1, 8), fresh(2), fresh(3), fresh(4)]), Decision::Found);
    }
}
