//! The result of probing the configured nodes before a cluster exists, and the messages about missing nodes.

use std::collections::BTreeMap;

use kv_config::NodeEntry;
use kv_core::id::{NodeId, StoreId};
use kv_wire::dial::DialError;
use kv_wire::handshake::Keeper;

use super::decision::{Decision, Probe};

pub struct Discovery {
    pub decision: Decision,
    pub seen: BTreeMap<NodeId, Probe>,
    pub nodes: Vec<NodeEntry>,
    pub own: Keeper,
}

impl Probe {
    /// Classifies the response from the address of `node`, which may have come from another node.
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
    /// The stores that a new cluster would be created with.
    pub fn founders(&self) -> BTreeMap<NodeId, StoreId> {
        let fresh = self.seen.iter().filter_map(|(node, seen)| match seen {
            Probe::Fresh(store) => Some((*node, *store)),
            Probe::Member(_) | Probe::Silent(_) => None,
        });
        fresh.chain(self.own.node.map(|node| (node, self.own.start.store))).collect()
    }

    pub fn waits_for_voters(&self, silent: &[NodeId]) -> String {
        let silent: Vec<String> = silent.iter().map(|node| self.describe(*node)).collect();
        format!("waiting for a majority of voters to create the cluster; missing: {}", silent.join(", "))
    }

    pub fn waits_for_another_node(&self) -> String {
        let others = self.seen.keys().filter(|node| Some(**node) != self.own.node);
        let others = Vec::from_iter(others.map(|node| self.describe(*node))).join(", ");
        format!("waiting for another node to confirm that the cluster does not exist yet; missing: {others}")
    }

    pub fn waits_for_founder(&self, founder: NodeId) -> String {
        let waits = format!("waiting for {} to create the cluster", self.describe(founder));
        match self.seen.get(&founder) {
            Some(Probe::Silent(_)) => format!(
                "{waits}, because it is the voter with the lowest ID. If it will not be started, remove it from \
                 [[nodes]] on all nodes"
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
