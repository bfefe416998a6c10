//! Enough Redis operations succeed: all of them in a healthy cluster, and a share of them under faults, since a cluster
//! that refuses everything is trivially linearizable.

use super::calls::calls;
use super::timeline::Timeline;
use super::{Finding, linearizable};
use crate::linearizability::Outcome;

const FAILURES_SHOWN: usize = 5;

/// Compares the share of answered operations with the minimum that the history requires.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let history = timeline.history;
    let on_strings = linearizable::records(history).into_values().flatten();
    let on_strings =
        on_strings.map(|record| ([record.invoked, record.completed], matches!(record.outcome, Outcome::Answered(_))));
    let on_collections = calls(history).into_iter().map(|call| (call.places(), call.is_done()));
    let mut operations: Vec<_> = on_strings.chain(on_collections).collect();
    let (total, percent_min) = (operations.len(), history.redis_success_percent_min);
    operations.retain(|(_, is_answered)| !is_answered);
    let succeeded = total - operations.len();
    if succeeded * 100 >= total * percent_min {
        return vec![];
    }
    operations.sort_unstable();
    let events = operations.iter().take(FAILURES_SHOWN).flat_map(|(places, _)| *places);
    vec![Finding {
        about: "all keys".into(),
        what: format!("{succeeded} of {total} operations succeeded, but {percent_min}% must"),
        events: events.filter(|place| *place < history.events().len()).collect(),
    }]
}

#[cfg(test)]
mod tests {
    use super::super::sketch::Sketch;
    use crate::reply::Reply::{self, Error, Null};

    fn findings(percent_min: usize, replies: &[Reply]) -> Vec<String> {
        let mut sketch = Sketch::new();
        sketch.history.redis_success_percent_min = percent_min;
        replies.iter().for_each(|reply| sketch.redis("GET", reply.clone()));
        sketch.findings("redis availability")
    }

    #[test]
    fn refusals_and_unknown_outcomes_are_failures() {
        let replies = [Null, Null, Error("TRYAGAIN busy".into()), Error("UNKNOWN timeout".into())];
        assert!(findings(100, &replies[..2]).is_empty());
        assert!(findings(50, &replies).is_empty());
        assert_eq!(findings(51, &replies), ["2 of 4 operations succeeded, but 51% must"]);
    }
}
