//! Tombstones are reaped eventually, but never early.
//!
//! No store reaps a key within the grace period of an acknowledged write, because a replica that accepted the write has
//! a more recent version and can be queried. A write that arrives after that query protects only the stores that it has
//! reached. At the end, when no faults remain, every node must have reaped all its tombstones.

use super::Finding;
use super::timeline::Timeline;
use crate::history::{History, Micros, What};

/// How long a write can be on its way to a store over a slow link.
const IN_FLIGHT_MAX: Micros = 500_000;

/// Checks every reaped key, and each node's final tombstone count.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    [early(timeline), left(timeline)].concat()
}

fn early(timeline: &Timeline) -> Vec<Finding> {
    let (events, History { grace, clock_skew_max, .. }) = (timeline.history.events(), timeline.history);
    let mut findings = vec![];
    for (place, event) in events.iter().enumerate() {
        let What::Reaped { store, key } = &event.what else { continue };
        let acknowledged = timeline.writes(key).filter(|(_, o)| o.acknowledged().is_some_and(|at| at < place));
        let young = |invoked: usize| events[invoked].at + grace > event.at + clock_skew_max;
        let is_in_flight = |write, invoked: usize| {
            let arrival = timeline.durable(write).iter().find(|trace| trace.store == *store);
            arrival.is_some_and(|trace| trace.place > place) && event.at < events[invoked].at + IN_FLIGHT_MAX
        };
        let protecting = acknowledged.filter(|(write, o)| young(o.invoked) && !is_in_flight(*write, o.invoked));
        if let Some((write, operation)) = protecting.last() {
            let age = (event.at - events[operation.invoked].at) / 1000;
            let what = format!("{store:?} forgets it {age} ms after {write}, which was acknowledged");
            findings.push(Finding {
                about: key.to_string(),
                what,
                events: operation.places().chain([place]).collect(),
            });
        }
    }
    findings
}

fn left(timeline: &Timeline) -> Vec<Finding> {
    let left = timeline.history.events().iter().enumerate().filter_map(|(place, event)| match &event.what {
        What::Deleted { node, keys, why } if *keys > 0 => Some(Finding {
            about: format!("node {node}"),
            what: format!("{keys} deleted keys are not forgotten: {why}"),
            events: vec![place],
        }),
        _ => None,
    });
    left.collect()
}

#[cfg(test)]
mod tests {
    use kv_core::id::NodeId;

    use super::super::sketch::{Sketch, store};
    use crate::history::Covering::WhatIsHeld;
    use crate::history::What;

    #[test]
    fn what_is_forgotten_was_deleted_long_ago() {
        let findings = |grace| {
            let mut sketch = Sketch::new();
            sketch.history.grace = grace;
            sketch.delete(1, WhatIsHeld);
            let unsure = sketch.begin_delete(2, WhatIsHeld);
            sketch.unknown(unsure);
            sketch.now += 5000;
            let (store, key) = (store(1), sketch.key.clone());
            sketch.record(What::Reaped { store, key });
            sketch.findings("reaped")
        };
        assert!(findings(5000).is_empty());
        assert_eq!(findings(6000), ["s00000001 forgets it 5 ms after w1, which was acknowledged"]);
    }

    #[test]
    fn a_write_in_flight_protects_only_the_stores_that_have_it() {
        let findings = |reaping, delay| {
            let mut sketch = Sketch::new();
            sketch.history.grace = 2_000_000;
            let put = sketch.begin_put(1, WhatIsHeld);
            sketch.minted(1, "a:1", 1);
            sketch.durable(1, "a:1");
            sketch.written(put);
            sketch.now += delay;
            let key = sketch.key.clone();
            sketch.record(What::Reaped { store: store(reaping), key });
            sketch.durable(2, "a:1");
            sketch.findings("reaped").len()
        };
        assert_eq!(findings(2, 70_000), 0);
        assert_eq!(findings(1, 70_000), 1);
        assert_eq!(findings(2, 600_000), 1, "the query must have found the write");
        assert_eq!(findings(3, 70_000), 1, "the write never arrives");
    }

    #[test]
    fn what_is_left_is_found() {
        let findings = |keys| {
            let mut sketch = Sketch::new();
            sketch.record(What::Deleted { node: NodeId(1), keys, why: "nobody knows".into() });
            sketch.findings("reaped")
        };
        assert!(findings(0).is_empty());
        assert_eq!(findings(2), ["2 deleted keys are not forgotten: nobody knows"]);
    }
}
