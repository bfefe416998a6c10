//! In a healthy cluster, a blocking pop does not wait for longer than [`DELAY_MAX`] while its key has an element.
//!
//! An element is known to be there from the acknowledgement of its push until some pop returns it. Only waiters that
//! got a reply count, because the connection of any other may have been broken all along.

use std::collections::BTreeMap;

use super::Finding;
use super::calls::{Call, DELAY_MAX, calls, healthy_periods};
use super::timeline::{Place, Timeline};
use crate::history::collections::Command;

/// At most one finding per waiter.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let (calls, periods) = (calls(timeline.history), healthy_periods(timeline.history));
    let time = |place: Place| timeline.history.events()[place].at;
    let pushes: BTreeMap<_, _> =
        calls.iter().flat_map(|call| call.added_to(call.key).iter().map(move |element| (element, call))).collect();
    let check_waiter = |waiter: &Call| {
        let mut popped = calls.iter().flat_map(|pop| pop.removed_from(waiter.key).iter().map(move |e| (e, pop)));
        popped.find_map(|(element, pop)| {
            let push = pushes.get(element)?;
            let (start, end) = (time(push.completed.max(waiter.invoked)), time(pop.completed.min(waiter.completed)));
            let overlaps = periods.iter().map(|period| end.min(period.end).saturating_sub(start.max(period.start)));
            let delay = overlaps.max().filter(|delay| *delay > DELAY_MAX)?;
            Some(Finding {
                about: waiter.key.to_string(),
                what: format!("a waiter is not woken for {} ms although {element:?} is there", delay / 1000),
                events: [waiter, push, pop].into_iter().flat_map(Call::places).collect(),
            })
        })
    };
    calls
        .iter()
        .filter(|call| *call.command == Command::BlockingPop && call.is_done())
        .filter_map(check_waiter)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::calls::{DELAY_MAX, RECOVERY};
    use super::super::sketch::Sketch;
    use crate::history::Micros;
    use crate::history::collections::{Command, Element, Event, Outcome};

    /// Whether a waiter may get an element `delay` after its push, which `health` follows.
    fn allows(health: &[bool], delay: Micros) -> bool {
        let mut sketch = Sketch::new();
        sketch.event(Event::Healthy(true));
        sketch.invoke("a", Command::BlockingPop);
        sketch.now += 2 * DELAY_MAX;
        sketch.client = 2;
        sketch.added("a", &[1]);
        sketch.client = 1;
        health.iter().for_each(|is_healthy| sketch.event(Event::Healthy(*is_healthy)));
        sketch.now += delay;
        sketch.complete(Outcome::Done(vec![Element(1)]));
        sketch.findings("woken waiters").is_empty()
    }

    #[test]
    fn only_healthy_time_after_the_push_counts() {
        assert!(allows(&[], DELAY_MAX / 2));
        assert!(!allows(&[], 2 * DELAY_MAX));
        assert!(allows(&[false], RECOVERY + 2 * DELAY_MAX));
        assert!(allows(&[false, true], RECOVERY + DELAY_MAX / 2));
        assert!(!allows(&[false, true], RECOVERY + 2 * DELAY_MAX));
    }
}
