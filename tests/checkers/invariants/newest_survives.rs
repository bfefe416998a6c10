//! Last write wins. For a key in an `lww` bucket, or one written only without contexts, a final read returns at most
//! one value, and no acknowledged write is surely newer than that value.
//!
//! A write is surely newer if it surely covered the survivor (its timestamp exceeds all that its context covers), or if
//! it started after the survivor was acknowledged. In an `lww` bucket, or if the two writes may have had disjoint
//! quorums, the wall clocks decide: the slowest one at its start must have passed all that the fastest one has shown
//! since the key's first write, because a key's timestamps never fall. A skew that has ended, and the drift of the
//! monotonic clocks, excuse nothing. If the read returns nothing, the survivor must be a delete.

use std::collections::BTreeSet;

use kv_core::key::Key;

use super::Finding;
use super::timeline::{Operation, Place, Timeline};
use crate::history::{Covering, History, Micros};

/// How long the nodes may go by a clock's former offset: the lifetime of a heartbeat's sample, and its time in transit.
const SETTLING: Micros = 4_000_000;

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
    let began_later = older.acknowledged().is_some_and(|answered| match follows_clocks {
        true => lead_of_timestamp(timeline, newer, answered) > 0,
        false => at(newer.invoked) > at(answered),
    });
    let covered = match (newer.write(), older.write()) {
        (Some(newer), Some(older)) => timeline.causality.surely_covered_by(newer).contains(&older),
        _ => false,
    };
    newer.id != older.id && (began_later || covered)
}

/// Whether `older` may win by its timestamp although it was acknowledged first. Both must be plain writes, no replica
/// need have had both, and the clocks must have disagreed.
pub(super) fn may_outrank(timeline: &Timeline, older: &Operation, newer: &Operation) -> bool {
    let is_plain = |write: &Operation| write.call.covering() == Some(Covering::WhatIsHeld);
    is_plain(older)
        && is_plain(newer)
        && older.acknowledged().is_some_and(|answered| {
            answered < newer.invoked
                && (newer.acknowledged().is_none() || may_have_disjoint_quorums(timeline, [newer, older]))
                && lead_of_timestamp(timeline, newer, answered) < 0
        })
}

/// The least by which the timestamp of `write` exceeds those that its key has had up to the event at `place`.
fn lead_of_timestamp(timeline: &Timeline, write: &Operation, place: Place) -> i64 {
    let at = |place: Place| timeline.history.events()[place].at;
    let first_write = timeline.writes(write.key).map(|(_, write)| at(write.invoked)).min().unwrap_or(0);
    let lowest = lowest_timestamp(timeline.history, at(write.invoked), write.acknowledged().map_or(Micros::MAX, at));
    lowest - highest_timestamp(timeline.history, first_write, at(place))
}

/// The offsets that a node may go by between `from` and `to`, each with the last moment at which it may.
fn offsets_between(history: &History, from: Micros, to: Micros) -> impl Iterator<Item = (Micros, i64)> {
    let offsets = &history.clock_offsets;
    offsets.iter().enumerate().filter_map(move |(index, offset)| {
        let next = offsets[index + 1..].iter().find(|next| next.node == offset.node);
        let end = next.map_or(Micros::MAX, |next| next.at + SETTLING);
        (offset.at <= to && end >= from).then_some((end.min(to), offset.offset_us))
    })
}

fn highest_timestamp(history: &History, from: Micros, to: Micros) -> i64 {
    offsets_between(history, from, to).map(|(end, offset)| end as i64 + offset).max().unwrap_or(to as i64)
}

fn lowest_timestamp(history: &History, from: Micros, to: Micros) -> i64 {
    from as i64 + offsets_between(history, from, to).map(|(_, offset)| offset).min().unwrap_or(0)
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
    use super::{SETTLING, highest_timestamp, lowest_timestamp};
    use crate::history::Covering::{Answer, Nothing, WhatIsHeld};
    use crate::history::{ClockOffset, History};

    const NAME: &str = "newest survives";

    /// Two clocks that are `skew` apart.
    fn offsets(skew: u64) -> Vec<ClockOffset> {
        vec![ClockOffset { at: 0, node: 1, offset_us: 0 }, ClockOffset { at: 0, node: 2, offset_us: skew as i64 }]
    }

    fn sketch(skew: u64) -> Sketch {
        let mut sketch = Sketch::new();
        sketch.history.declare_lww("default");
        sketch.history.clock_offsets = offsets(skew);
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
            sketch.history.clock_offsets = offsets(10);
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
            sketch.history.clock_offsets = offsets(skew);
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
            for invariant in [NAME, "lost writes"] {
                assert_eq!(sketch.findings(invariant).len(), findings, "{first_holders:?} with a skew of {skew}");
            }
        }
    }

    #[test]
    fn a_skew_that_has_ended_excuses_only_the_timestamps_that_it_has_left() {
        const SECOND: u64 = 1_000_000;
        let mut history = History::default();
        history.clock_offsets = offsets(50 * SECOND);
        history.clock_offsets.push(ClockOffset { at: SECOND, node: 2, offset_us: 0 });
        let highest = |from_s, to_s| highest_timestamp(&history, from_s * SECOND, to_s * SECOND) as u64;
        assert_eq!(highest(0, 20), 51 * SECOND + SETTLING);
        assert_eq!(highest(0, 60), 60 * SECOND);
        assert_eq!(highest(10, 20), 20 * SECOND, "the key was first written after the correction");
        assert_eq!(lowest_timestamp(&history, 0, SECOND), 0);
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
