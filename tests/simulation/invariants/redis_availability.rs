//! Enough Redis operations succeed: all of them in a healthy cluster, and a share of them under faults, since a cluster
//! that refuses everything is trivially linearizable.

use super::timeline::Timeline;
use super::{Finding, linearizable};
use crate::linearizability::Outcome;

const FAILURES_SHOWN: usize = 5;

/// Compares the share of answered operations with the minimum that the history requires.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let history = timeline.history;
    let mut records: Vec<_> = linearizable::records(history).into_values().flatten().collect();
    let (total, percent_min) = (records.len(), history.redis_success_percent_min);
    records.retain(|record| !matches!(record.outcome, Outcome::Answered(_)));
    let succeeded = total - records.len();
    if succeeded * 100 >= total * percent_min {
        return vec![];
    }
    records.sort_by_key(|record| record.invoked);
    let events = records.iter().take(FAILURES_SHOWN).flat_map(|record| [record.invoked, record.completed]);
    vec![Finding {
        about: "all keys".into(),
        what: format!("{succeeded} of {total} operations succeeded, but {percent_min}% must"),
        events: events.filter(|place| *place < history.events().len()).collect(),
    }]
}

#[cfg(test)]
mod tests {
    use super::super::sketch::Sketch;
    use crate::redis::Reply::{self, Error, Null};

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
