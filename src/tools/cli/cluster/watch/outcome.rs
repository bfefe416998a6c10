//! The final message and exit code of a watched rebalance.

use kv_cli_runtime::Exit;
use kv_core::ring::change::Direction;
use kv_wire::change::ChangeReport;

use crate::rebalance::summary;
use crate::table::{list, millis};

pub struct Outcome {
    pub message: String,
    pub exit: Exit,
}

/// Returns `None` while the `watched` rebalance is still running.
pub fn outcome(watched: Option<u64>, change: &ChangeReport) -> Option<Outcome> {
    if let Some(watched) = watched.filter(|watched| *watched != change.number) {
        let message =
            format!("rebalance {watched} ended with an unknown result; the latest is {}", summary::describe(change));
        return Some(Outcome { message, exit: Exit::OutcomeUnknown });
    }
    let ended_ms = change.ended_ms?;
    let took = millis(ended_ms.saturating_sub(change.committed_ms));
    let (what, exit) = match change.direction {
        Direction::Forward => ("is done", Exit::Done),
        Direction::TurningBack => ("was rolled back", Exit::QuorumNotMet),
    };
    let number = change.number;
    let actions = list(&change.actions);
    let partitions = summary::total(&change.phases);
    let message = format!(
        "rebalance {number} ({actions}) {what}: {partitions} partitions in {took}, at ring epoch {}",
        change.epoch
    );
    Some(Outcome { message, exit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rebalance::summary::tests::joining;

    #[test]
    fn the_result_sets_the_message_and_exit_code() {
        let mut change = joining();
        assert!(outcome(Some(3), &change).is_none() && outcome(None, &change).is_none());
        change.ended_ms = Some(66_000);
        let done = outcome(Some(3), &change).unwrap();
        assert_eq!(done.message, "rebalance 3 (node 4 joins) is done: 16 partitions in 1m 5s, at ring epoch 0.9");
        assert_eq!(done.exit, Exit::Done);
        change.direction = Direction::TurningBack;
        let back = outcome(None, &change).unwrap();
        assert!(back.message.contains("was rolled back") && back.exit == Exit::QuorumNotMet, "{}", back.message);
    }

    #[test]
    fn a_missed_result_is_reported_as_unknown() {
        let unseen = outcome(Some(2), &joining()).unwrap();
        assert!(unseen.message.starts_with("rebalance 2 ended") && unseen.exit == Exit::OutcomeUnknown);
    }
}
