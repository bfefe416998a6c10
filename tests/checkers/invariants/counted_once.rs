//! An acknowledged increment is applied exactly once: any increment that starts later returns a higher sum, and no two
//! return the same sum. No sum exceeds the number of increments that may have been applied by then, so no increment is
//! applied twice, partially, or despite failing.
//!
//! An increment of unknown outcome may have been applied, so the sums may have gaps. Whatever ran concurrently,
//! increments must succeed again once all faults have ended.

use std::collections::BTreeMap;

use super::Finding;
use super::timeline::{Operation, Timeline};
use crate::history::{Call, Outcome};

/// Checks each returned sum against the others for its key, in response order.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut findings = Vec::new();
    for count in timeline.operations.iter().filter(|o| *o.call == Call::Count && timeline.is_final(o)) {
        if sum(count).is_none() {
            let what = format!("all is well, and nobody can count: {} has no sum", count.id);
            findings.push(Finding { about: count.key.to_string(), what, events: count.places().collect() });
        }
    }
    for key in timeline.sibling_keys() {
        let mut counts: Vec<(usize, i64, &Operation)> = timeline.of(key).filter_map(sum).collect();
        counts.sort_by_key(|(answered, ..)| *answered);
        let possible: Vec<usize> =
            timeline.of(key).filter(|count| count.possible()).map(|count| count.invoked).collect();
        for (answered, sum, count) in &counts {
            let most = possible.partition_point(|invoked| invoked < answered) as i64;
            if *sum > most {
                let what = format!("{sum} was answered when at most {most} can have counted");
                findings.push(Finding { about: key.to_string(), what, events: count.places().collect() });
            }
        }
        // The highest sum returned so far. An increment that starts later must return more.
        let mut highest: Vec<(usize, i64, &Operation)> = Vec::new();
        let mut by_sum: BTreeMap<i64, &Operation> = BTreeMap::new();
        for (answered, sum, count) in counts {
            let before = highest.partition_point(|(answered, ..)| *answered < count.invoked);
            let known = before.checked_sub(1).map(|last| highest[last]).filter(|(_, known, _)| *known >= sum);
            let other = by_sum.insert(sum, count).or(known.map(|(.., other)| other));
            if let Some(other) = other {
                let what = format!("{sum} was answered although another had been told as much");
                let events = other.places().chain(count.places()).collect();
                findings.push(Finding { about: key.to_string(), what, events });
            }
            if highest.last().is_none_or(|(_, known, _)| *known < sum) {
                highest.push((answered, sum, count));
            }
        }
    }
    findings
}

fn sum<'t, 'h>(operation: &'t Operation<'h>) -> Option<(usize, i64, &'t Operation<'h>)> {
    match operation.answered {
        Some((place, Outcome::Sum(sum))) => Some((place, *sum, operation)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::sketch::Sketch;

    /// Runs sequential increments, then two concurrent ones.
    fn findings(in_turn: &[i64], together: [i64; 2]) -> usize {
        let mut sketch = Sketch::new();
        for sum in in_turn {
            let count = sketch.begin_count();
            sketch.counted(count, *sum);
        }
        let counts = together.map(|sum| (sketch.begin_count(), sum));
        counts.into_iter().for_each(|(count, sum)| sketch.counted(count, sum));
        sketch.findings("counted once").len()
    }

    #[test]
    fn sums_are_told_once_and_rise() {
        assert_eq!(findings(&[1, 2, 3], [5, 4]), 0, "of two at once either may be first");
        assert_eq!(findings(&[1], [2, 2]), 1, "told twice");
        assert_eq!(findings(&[1, 2, 1], [4, 5]), 1, "one is forgotten");
        assert_eq!(findings(&[1, 3], [4, 5]), 2, "one has counted twice, which shows as long as none is left out");
    }

    #[test]
    fn all_can_count_in_the_end() {
        let mut sketch = Sketch::new();
        let count = sketch.begin_count();
        sketch.failed(count);
        assert!(sketch.findings("counted once").is_empty());
        sketch.settle();
        let count = sketch.begin_count();
        sketch.failed(count);
        assert_eq!(sketch.findings("counted once"), ["all is well, and nobody can count: #1 has no sum"]);
    }
}
