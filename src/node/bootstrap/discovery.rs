//! Who is there while there is no cluster yet, and what is said of who is not.

use std::collections::BTreeMap;

use super::decision::{Decision, Probe};
use crate::config::NodeEntry;
use crate::core::id::{NodeId, StoreId};
use crate::wire::dial::DialError;
use crate::wire::handshake::Keeper;

/// What one round of asking all listed nodes came to.
pub struct Discovery {
    /// What to do.
    pub decision: Decision,
    /// What each said.
    pub seen: BTreeMap<NodeId, Probe>,
    /// The nodes as they are listed.
    pub nodes: Vec<NodeEntry>,
    /// This node.
    pub own: Keeper,
}

impl Probe {
    /// What a listed node answered, or whoever is at its address.
    pub fn of(node: NodeId, answer: Result<Keeper, DialError>) -> Probe {
        match answer {
            Ok(keeper) if keeper.node == Some(node) => {
                keeper.cluster.map_or(Probe::Fresh(keeper.start.store), Probe::Member)
            }
            Ok(Keeper { node: Some(other), .. }) => Probe::Silent(format!("node {other} is at that address")),
            Ok(_) => Probe::Silent("a node without an ID is at that address".into()),
            Err(error) => Probe::Silent(error.to_string()),
        }
    }
}

impl Discovery {
    /// The stores that a cluster would be made with.
    pub fn founders(&self) -> BTreeMap<NodeId, StoreId> {
        let fresh = self.seen.iter().filter_map(|(node, seen)| match seen {
            Probe::Fresh(store) => Some((*node, *store)),
            Probe::Member(_) | Probe::Silent(_) => None,
        });
        fresh.chain(self.own.node.map(|node| (node, self.own.start.store))).collect()
    }

    /// What the node that makes the cluster waits for.
    pub fn waits_for_voters(&self, silent: &[NodeId]) -> String {
        let silent: Vec<String> = silent.iter().map(|node| self.describe(*node)).collect();
        format!("waiting for a majority of voters to create the cluster; missing: {}", silent.join(", "))
    }

    /// What the others wait for.
    pub fn waits_for_founder(&self, founder: NodeId) -> String {
        let waits = format!("waiting for {} to create the cluster", self.describe(founder));
        match self.seen.get(&founder) {
            Some(Probe::Silent(_)) => format!(
                "{waits}, because it is the voter with the lowest ID. If it will not be started, remove it from [[nodes]] on all nodes"
            ),
            _ => waits,
        }
    }

    fn describe(&self, node: NodeId) -> String {
        let address = self.nodes.iter().find(|listed| listed.id == node).map_or("?", |listed| &listed.address);
        match self.seen.get(&node) {
            Some(Probe::Silent(why)) => format!("node {node} at {address} ({why})"),
            _ => format!("node {node} at {address}"),
        }
    }
}
