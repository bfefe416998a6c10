//! Last write wins. For a key in an `lww` bucket, or one written only without contexts, a final read returns at most
//! one value, and no acknowledged write is surely newer than that value.
//!
//! A write is surely newer if it surely covered the survivor (its timestamp exceeds all that its context covers), or if
//! it started after the survivor was acknowledged. In an `lww` bucket, or if the two writes may have had disjoint
//! quorums, that gap must exceed the maximum clock skew. If the read returns nothing, the survivor must be a delete.

use std::collections::BTreeSet;

use kv_core::key::Key;

use super::Finding;
use super::timeline::{Operation, Timeline};
use crate::history::transactions::CLOCK_DRIFT_MAX;
use crate::history::{Covering, History, Micros};

/// Checks every final read of such a key against every acknowledged write.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut findings = Vec::new();
    let final_reads =
        timeline.operations.iter().filter(|o| timeline.history.is_lww(o.key) || is_plain(timeline, o.key));
    for read in final_reads.filter(|o| o.read().is_some() && timeline.is_final(o)) {
        let Some((_, values)) = read.read() else { continue };
        if values.len() > 1 {
            let what = format!("{} has {} values, where the newest wins", read.id, values.len());
            findings.push(Finding { about: read.key.to_string(), what, events: read.places().collect() });
            continue;
        }
        let deletes = timeline.writes(read.key).map(|(_, o)| o).filter(|o| o.is_delete() && o.possible());
        let survivors: Vec<&Operation> = match values {
            [] => deletes.collect(),
            values => values.iter().filter_map(|value| timeline.write(*value)).collect(),
        };
        for (write, acknowledged) in timeline.writes(read.key).filter(|(_, o)| o.acknowledged().is_some()) {
            if survivors.iter().all(|survivor| surely_newer(timeline, acknowledged, survivor)) {
                let what = format!("{write} was acknowledged and is surely newer than what {} has", read.id);
                let events = acknowledged.places().chain(read.places());
                let events = events.chain(survivors.iter().flat_map(|survivor| survivor.places())).collect();
                findings.push(Finding { about: read.key.to_string(), what, events });
            }
        }
    }
    findings
}

/// Whether the key has writes, and all of them are overwrites without a context.
fn is_plain(timeline: &Timeline, key: &Key) -> bool {
    let mut writes = timeline.writes(key).peekable();
    writes.peek().is_some() && writes.all(|(_, write)| write.call.covering() == Some(Covering::WhatIsHeld))
}

fn surely_newer(timeline: &Timeline, newer: &Operation, older: &Operation) -> bool {
    let at = |place: usize| -> Micros { timeline.history.events()[place].at };
    let follows_clocks = timeline.history.is_lww(newer.key) || may_have_disjoint_quorums(timeline, [newer, older]);
    let skew = if follows_clocks { timestamp_skew_max(timeline.history, at(newer.invoked)) } else { 0 };
    let began_later =
        older.acknowledged().is_some_and(|answered| at(newer.invoked) > at(answered).saturating_add(skew));
    let covered = match (newer.write(), older.write()) {
        (Some(newer), Some(older)) => timeline.causality.surely_covered_by(newer).contains(&older),
        _ => false,
    };
    newer.id != older.id && (began_later || covered)
}

/// A node's timestamps advance with its monotonic clock, so a fast one takes them ever further ahead of the wall clock.
fn timestamp_skew_max(history: &History, now: Micros) -> Micros {
    let drift = if history.has_clock_drift { now as f64 * CLOCK_DRIFT_MAX } else { 0.0 };
    history.clock_skew_max + drift as Micros
}

/// Whether the stores that had a write before its acknowledgement are enough for two separate quorums. With majorities,
/// that takes a fallback or a ring change.
fn may_have_disjoint_quorums(timeline: &Timeline, writes: [&Operation; 2]) -> bool {
    let mut holders = BTreeSet::new();
    for operation in writes {
        let Some((write, acknowledged)) = operation.write().zip(operation.acknowledged()) else { return false };
        let before = timeline.durable(write).iter().filter(|trace| trace.place < acknowledged);
        holders.extend(before.map(|trace| trace.store));
    }
    holders.len() >= writes.iter().map(|operation| usize::from(operation.quorums.w)).sum()
}

#[cfg(test)]
mod tests {
    use super::super::sketch::Sketch;
    use crate::history::Covering::{Answer, Nothing, WhatIsHeld};

    const NAME: &str = "newest survives";

    fn sketch(skew: u64) -> Sketch {
        let mut sketch = Sketch::new();
        sketch.history.declare_lww("default");
        sketch.history.clock_skew_max = skew;
        sketch
    }

    fn two_puts_then_read(skew: u64, values: &[u64]) -> Vec<String> {
        let mut sketch = sketch(skew);
        sketch.put(1, Nothing);
        sketch.put(2, Nothing);
        sketch.settle();
        sketch.get(values);
        sketch.findings(NAME)
    }

    #[test]
    fn the_newest_passes() {
        assert!(two_puts_then_read(0, &[2]).is_empty());
        assert!(two_puts_then_read(10, &[1]).is_empty(), "clocks that differ may turn the order round");
    }

    #[test]
    fn an_older_one_must_not_win() {
        assert_eq!(two_puts_then_read(0, &[1]), ["w2 was acknowledged and is surely newer than what #2 has"]);
    }

    #[test]
    fn one_value_is_left() {
        assert_eq!(two_puts_then_read(10, &[1, 2]), ["#2 has 2 values, where the newest wins"]);
        assert_eq!(two_puts_then_read(10, &[]).len(), 2, "nothing was deleted, so nothing may be gone");
    }

    #[test]
    fn plain_writes_leave_one_value() {
        for (values, findings) in [(&[2][..], 0), (&[1], 1), (&[1, 2], 1)] {
            let mut sketch = Sketch::new();
            sketch.history.clock_skew_max = 10;
            sketch.put(1, WhatIsHeld);
            sketch.put(2, WhatIsHeld);
            sketch.settle();
            sketch.get(values);
            assert_eq!(sketch.findings(NAME).len(), findings, "{values:?}");
        }
    }

    #[test]
    fn clocks_order_plain_writes_only_if_their_quorums_may_be_disjoint() {
        for (first_holders, skew, findings) in [([1, 2], 100, 1), ([1, 4], 100, 0), ([1, 4], 0, 1)] {
            let mut sketch = Sketch::new();
            sketch.history.clock_skew_max = skew;
            for (write, dot, holders) in [(1, "a:1", first_holders), (2, "b:1", [2, 3])] {
                let put = sketch.begin_put(write, WhatIsHeld);
                sketch.minted(holders[0], dot, write);
                for holder in holders {
                    sketch.durable(holder, dot);
                }
                sketch.written(put);
            }
            sketch.settle();
            sketch.get(&[1]);
            assert_eq!(sketch.findings(NAME).len(), findings, "{first_holders:?} with a skew of {skew}");
        }
    }

    #[test]
    fn a_context_outweighs_the_clocks() {
        let mut sketch = sketch(10);
        sketch.put(1, Nothing);
        let seen = sketch.get(&[1]);
        sketch.put(2, Answer(seen));
        sketch.settle();
        sketch.get(&[1]);
        assert_eq!(sketch.findings(NAME), ["w2 was acknowledged and is surely newer than what #3 has"]);
    }

    #[test]
    fn a_delete_may_survive() {
        let mut sketch = sketch(0);
        sketch.put(1, Nothing);
        let delete = sketch.begin_delete(2, Nothing);
        sketch.unknown(delete);
        sketch.settle();
        sketch.get(&[]);
        assert!(sketch.findings(NAME).is_empty());
    }
}
