//! The rules that find a cluster's problems in its facts.

use kv_core::sort::ColdSort;

use crate::{Facts, Problem, advice, archives, groups, impairments, nodes, redundancy, resharding};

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
    use kv_coordination::registry::{ArchiveWindow, BackupPlace, BackupPlaces};
    use kv_core::id::NodeId;
    use kv_core::recovery::{PendingStep, Step};
    use kv_wire::report::StatsReport;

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
        let places = [("/a".into(), BackupPlace { archive, ..BackupPlace::new(0) })].into();
        let facts = Facts {
            recovery: Some(vec![step("First.", Step::Wait), step("Second.", Step::AcceptLoss)]),
            stats: vec![StatsReport { non_atomic: [("db1".into(), 2)].into(), ..StatsReport::default() }],
            certificates: [(NodeId(2), -1)].into(),
            backups: Some(BackupPlaces { places }),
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
