//! One-line descriptions of a rebalance.

use kv_core::ring::change::{Direction, Origin, Standing};
use kv_wire::change::{ChangeReport, Phases};

use crate::table::list;

/// For example, `rebalance 3 (node 4 joins): 12 of 64 partitions done, 4 pending`.
pub fn describe(change: &ChangeReport) -> String {
    let turning = match change.direction {
        Direction::Forward => "",
        Direction::TurningBack => " rolling back",
    };
    format!("rebalance {}{turning} ({}): {}", change.number, list(&change.actions), phases(&change.phases))
}

pub fn origin(change: &ChangeReport) -> String {
    match change.origin {
        Origin::Operator => format!("committed by an operator through node {}", change.through),
        Origin::Automatic => format!("started automatically by node {}", change.through),
    }
}

/// Counts the partitions in each phase, omitting empty phases.
pub fn phases(phases: &Phases) -> String {
    let Phases { to_do, pending, switched, draining, done } = *phases;
    let rest = [(pending, "pending"), (switched, "switched"), (draining, "draining"), (to_do, "to do")];
    let rest = rest.into_iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
    format!("{done} of {} partitions done{}", total(phases), rest.collect::<String>())
}

/// The number of partitions that the rebalance moves.
pub fn total(phases: &Phases) -> u32 {
    phases.to_do + phases.pending + phases.switched + phases.draining + phases.done
}

pub fn standing(standing: Standing) -> &'static str {
    match standing {
        Standing::Owner => "primary",
        Standing::Replaced => "replaced",
        Standing::Guest => "fallback",
        Standing::Leaving => "leaving",
        Standing::Removed => "removed",
    }
}

#[cfg(test)]
pub mod tests {
    use kv_core::id::{Epoch, NodeId, StoreId};
    use kv_wire::change::StoreProgress;

    use super::*;

    /// A half-finished rebalance in which node 4 joins and takes partitions from node 1.
    pub fn joining() -> ChangeReport {
        let store = |node: u32, arrived, drained| StoreProgress {
            store: StoreId(node.into()),
            node: NodeId(node),
            is_live: true,
            arrived,
            drained,
        };
        ChangeReport {
            number: 3,
            origin: Origin::Operator,
            through: NodeId(2),
            actions: vec![kv_core::ring::change::Action::Join { node: NodeId(4) }],
            direction: Direction::Forward,
            committed_ms: 1_000,
            ended_ms: None,
            epoch: Epoch { generation: 0, counter: 9 },
            phases: Phases { to_do: 2, pending: 4, switched: 0, draining: 2, done: 8 },
            waiting: vec![],
            waiting_left_off: 0,
            stores: vec![store(1, (0, 0), (8, 16)), store(4, (10, 16), (0, 0))],
            leaving: vec![],
        }
    }

    #[test]
    fn a_rebalance_is_summarized_in_one_line() {
        let mut change = joining();
        assert_eq!(
            describe(&change),
            "rebalance 3 (node 4 joins): 8 of 16 partitions done, 4 pending, 2 draining, 2 to do"
        );
        assert_eq!(origin(&change), "committed by an operator through node 2");
        change.direction = Direction::TurningBack;
        change.phases = Phases { done: 16, ..Phases::default() };
        assert_eq!(describe(&change), "rebalance 3 rolling back (node 4 joins): 16 of 16 partitions done");
    }
}
