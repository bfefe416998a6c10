//! The facts about a cluster that the rules can read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_coordination::registry::{ArchiveReport, BackupPlace, BackupPlaces};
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
    /// Of the nodes that answer. A scrape of the metrics has only its own node, and `kv-cli cluster status` none.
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
    /// `None` if the record cannot be read.
    pub backups: Option<BackupPlaces>,
    /// Unix time by a node's clock, which also dates the backups.
    pub now_ms: u64,
}

impl Facts {
    /// `None` if it is unknown whether there are any.
    pub fn archives(&self) -> Option<Vec<ArchiveReport>> {
        Some(self.backups.as_ref()?.archives(self.now_ms))
    }

    pub fn known_backup_places(&self) -> impl Iterator<Item = (&String, &BackupPlace)> {
        self.backups.iter().flat_map(|backups| &backups.places)
    }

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
