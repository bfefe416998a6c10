//! The facts about a cluster, and the rules that find its problems in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kv_coordination::registry::BackupPlaces;
use kv_core::id::NodeId;
use kv_core::impairment::ImpairedNodes;
use kv_core::recovery::{BrokenLinks, PendingStep};
use kv_core::sort::ColdSort;
use kv_wire::group::{GroupReport, ShardReport};
use kv_wire::report::{ClusterReport, RingReport, StatsReport, StatusReport};
use kv_wire::resharding::ReshardReport;

use crate::{Problem, advice, archives, groups, impairments, nodes, redundancy, resharding};

/// Each adds the problems of one subject.
const RULES: &[fn(&Facts, &mut Vec<Problem>)] = &[
    advice::find,
    nodes::find,
    impairments::find,
    groups::find,
    resharding::find,
    redundancy::find,
    archives::find,
    advice::steps::find,
];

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
        self.statuses.iter().map(|status| status.node).collect()
    }

    /// A node behind a bad link counts, although it does not answer.
    pub(crate) fn are_all_running(&self) -> bool {
        let mut running = self.answering_nodes();
        running.extend(self.impaired.values().flat_map(|impairment| &impairment.bad_links));
        let mut nodes = self.ring.iter().flat_map(|report| report.ring.members()).map(|member| member.node);
        nodes.all(|node| node == NodeId::NONE || running.contains(&node) || self.links.is_running(node))
    }
}

/// The most severe problem comes first. The recovery steps come last, in their own order.
pub fn problems(facts: &Facts) -> Vec<Problem> {
    let mut problems = vec![];
    for rule in RULES {
        rule(facts, &mut problems);
    }
    problems.cold_sort_by_key(|problem| match problem.is_recovery_step {
        false => (false, Some(problem.severity)),
        true => (true, None),
    });
    problems
}

#[cfg(test)]
mod tests {
    use kv_coordination::registry::{ArchiveWindow, BackupPlace};
    use kv_core::recovery::Step;

    use super::*;
    use crate::Severity::{Critical, Notice, Warning};

    #[test]
    fn missing_facts_are_no_problem() {
        assert!(problems(&Facts::default()).is_empty());
    }

    #[test]
    fn problems_are_sorted_by_severity_and_steps_keep_their_order() {
        let step = |summary: &str, step| PendingStep { summary: summary.into(), step, if_lost: None };
        let archive = Some(ArchiveWindow { from_ms: Some(0), until_ms: 1000 });
        let facts = Facts {
            recovery: Some(vec![step("First.", Step::Wait), step("Second.", Step::AcceptLoss)]),
            stats: vec![StatsReport { non_atomic: [("db1".into(), 2)].into(), ..StatsReport::default() }],
            certificates: [(NodeId(2), -1)].into(),
            backups: BackupPlaces { places: [("/a".into(), BackupPlace { archive, ..BackupPlace::new(0) })].into() },
            now_ms: 121_000,
            ..Facts::default()
        };
        let problems = problems(&facts);
        assert_eq!(
            Vec::from_iter(problems.iter().map(|problem| (problem.severity, problem.summary.as_str()))),
            [
                (Critical, "Node 2: its certificate has expired or is invalid."),
                (Warning, "The archive /a has recorded nothing for 2m 0s."),
                (Notice, "Bucket db1 ran 2 transactions over several keys, where MULTI is not atomic."),
                (Notice, "First."),
                (Critical, "Second."),
            ]
        );
    }
}
