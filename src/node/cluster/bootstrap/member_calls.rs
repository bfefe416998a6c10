//! Tells a first start from the start of a member that has lost its disk.
//!
//! The configuration lists only the nodes that created the cluster, and a cluster can grow from one. A node with an
//! empty data directory then knows nobody to ask. But the members keep connecting to its address, so a node listens for
//! them before it creates a cluster alone, and joins through those that have called.
//!
//! Members that are all down or cut off cannot be heard. Only a configuration that names them protects against that.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, OnceLock};

use kv_config::ClusterConfig;
use kv_core::id::NodeId;
use kv_core::sync::lock;

/// Further callers are not recorded. It exceeds the number of nodes that a configuration usually lists.
const CALLERS_MAX: usize = 256;

/// The calls since this node started. They are never forgotten, because a member that falls silent still has its data.
#[derive(Default)]
pub struct MemberCalls {
    /// Only a coordination link names its caller's address. A node with a password records it only if the caller knows
    /// that password, because it would send it there.
    members: Mutex<BTreeMap<NodeId, Option<String>>>,
    distrusting: OnceLock<IpAddr>,
}

impl MemberCalls {
    /// Records a handshake of a node that belongs to a cluster.
    pub fn note_member(&self, node: NodeId, address: Option<&str>) {
        let mut members = lock(&self.members);
        if members.len() >= CALLERS_MAX && !members.contains_key(&node) {
            return;
        }
        let known = members.entry(node).or_default();
        if let Some(address) = address {
            *known = Some(address.into());
        }
    }

    /// Records a caller that expects a certificate from another CA. `kv-server redis` loses its CA with its disk, so
    /// the members then get no further than this.
    pub fn note_distrust(&self, from: IpAddr) {
        self.distrusting.get_or_init(|| from);
    }

    /// The addresses of the callers that `cluster` does not list.
    pub(super) fn seeds(&self, cluster: &ClusterConfig) -> Vec<String> {
        let members = lock(&self.members);
        let unlisted = members.iter().filter(|(node, _)| cluster.node(**node).is_none());
        unlisted.filter_map(|(_, address)| address.clone()).collect()
    }

    /// Why this node must not create a cluster. The listed nodes do not count, because it asks those itself.
    pub(super) fn objection(&self, cluster: &ClusterConfig) -> Option<String> {
        if let Some(node) = lock(&self.members).keys().find(|node| cluster.node(**node).is_none()) {
            return Some(format!(
                "this node creates no cluster, because node {node} expects a member at its address. If this node does \
                 not rejoin, restart it with --join. To create a cluster, stop the old one and restart this node"
            ));
        }
        let from = self.distrusting.get().filter(|_| cluster.nodes.len() == 1)?;
        Some(format!(
            "this node creates no cluster, because {from} expects a node with other certificates at its address. If \
             it has lost its disk, give it the certificates of its cluster, and restart it with --join or --kv-join. \
             To create a cluster, stop the programs that call from {from}, and restart this node"
        ))
    }
}
