//! The facts about a cluster that the rules can read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_coordination::registry::BackupPlaces;
use kv_core::id::NodeId;
use kv_core::impairment::ImpairedNodes;
use kv_core::recovery::{BrokenLinks, PendingStep};
use kv_wire::group::{GroupReport, ShardReport};
use kv_wire::report::{ClusterReport, RingReport, StatsReport, StatusReport};
use kv_wire::resharding::ReshardReport;

/// What the caller has not asked for, or could not get, is empty.
#[derive(Default)]
pub struct Facts {
    /// The connection options to repeat in suggested commands, with a leading space.
    pub options: String,
    pub ring: Option<Arc<RingReport>>,
    /// The view of one node.
    pub cluster: Option<ClusterReport>,
    /// According to the same node.
    pub recovery: Option<Vec<PendingStep>>,
    /// Of the nodes that answer.
    pub statuses: Vec<StatusReport>,
    /// Likewise.
    pub stats: Vec<StatsReport>,
    /// The nodes that are up, but were not asked for those two.
    pub unasked: BTreeSet<NodeId>,
    /// The seconds until each node's certificate expires. Negative if it has, or if it is invalid.
    pub certificates: BTreeMap<NodeId, i64>,
    pub impaired: ImpairedNodes,
    pub links: BrokenLinks,
    /// One for each transactional bucket.
    pub groups: Vec<GroupReport>,
    pub shards: Vec<ShardReport>,
    pub reshardings: Vec<ReshardReport>,
    pub backups: BackupPlaces,
    /// Unix time by a node's clock, which also dates the backups.
    pub now_ms: u64,
}

impl Facts {
    pub(crate) fn answering_nodes(&self) -> BTreeSet<NodeId> {
        self.statuses.iter().map(|status| status.node).chain(self.unasked.iter().copied()).collect()
    }

    /// A node behind a bad link counts, although it does not answer.
    pub(crate) fn are_all_running(&self) -> bool {
        let mut running = self.answering_nodes();
        running.extend(self.impaired.values().flat_map(|impairment| &impairment.bad_links));
        let mut nodes = self.ring.iter().flat_map(|report| report.ring.members()).map(|member| member.node);
        nodes.all(|node| node == NodeId::NONE || running.contains(&node) || self.links.is_running(node))
    }
}
