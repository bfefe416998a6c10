//! The timed events of the operations in flight.
//!
//! Nearly every operation ends long before its alarms, so those must cost next to nothing. A deadline is recorded only
//! once it is near, and hedges, which mostly come in ascending order, wait in a queue.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::runtime::env::Moment;

/// How far ahead deadlines are recorded, and so the interval at which all operations are visited.
const HORIZON: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Alarm {
    /// A replica is slower than usual.
    Hedge,
    /// Links that were down may be up by now.
    Retry,
    Deadline,
}

/// Some alarms belong to operations that have ended.
#[derive(Default)]
pub struct Alarms {
    /// Deadlines from this time on are not recorded yet.
    horizon: Option<Moment>,
    /// The hedges that were set in ascending order.
    hedges: VecDeque<(Moment, u64)>,
    others: BTreeSet<(Moment, u64, Alarm)>,
}

impl Alarms {
    #[inline]
    pub fn set(&mut self, at: Moment, id: u64, alarm: Alarm) {
        match alarm {
            Alarm::Deadline if self.horizon.is_some_and(|horizon| at >= horizon) => {}
            Alarm::Hedge if self.hedges.back().is_none_or(|(last, _)| *last <= at) => self.hedges.push_back((at, id)),
            _ => _ = self.others.insert((at, id, alarm)),
        }
    }

    /// Drops the hedges of the operations before `id`, which would wake the event loop for nothing.
    pub fn drop_hedges_before(&mut self, id: u64) {
        while self.hedges.pop_front_if(|(_, hedged)| *hedged < id).is_some() {}
    }

    /// When [`Alarms::pop_due`] must be called next.
    pub fn next(&self, has_operations: bool) -> Option<Moment> {
        let (hedge, other) = (self.hedges.front().map(|(at, _)| *at), self.others.first().map(|(at, ..)| *at));
        [self.horizon.filter(|_| has_operations), hedge, other].into_iter().flatten().min()
    }

    /// `deadlines` are those of all operations in flight.
    pub fn pop_due(&mut self, now: Moment, deadlines: impl Iterator<Item = (Moment, u64)>) -> Option<(u64, Alarm)> {
        if self.horizon.is_none_or(|horizon| horizon <= now) {
            let old = self.horizon.replace(now + HORIZON);
            for (at, id) in deadlines.filter(|(at, _)| old.is_some_and(|old| *at >= old)) {
                self.set(at, id, Alarm::Deadline);
            }
        }
        if self.others.first().is_some_and(|(at, ..)| *at <= now) {
            return self.others.pop_first().map(|(_, id, alarm)| (id, alarm));
        }
        self.hedges.pop_front_if(|(at, _)| *at <= now).map(|(_, id)| (id, Alarm::Hedge))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The caller wakes only when an operation starts and when `next` says so.
        #[test]
        fn each_alarm_rings_once_at_its_time(plans in prop::collection::vec((0..900u64, 0..3000u64, 0..40u64), 1..30)) {
            let (mut alarms, mut now, ms) = (Alarms::default(), Moment::now(), Duration::from_millis);
            let (mut pending, mut plans) = (BTreeSet::<(Moment, u64, Alarm)>::new(), (0..).zip(plans).peekable());
            let mut next_start = now;
            while plans.peek().is_some() || !pending.is_empty() {
                let wakes = [plans.peek().map(|_| next_start), alarms.next(!pending.is_empty())];
                now = wakes.into_iter().flatten().min().expect("a pending alarm wakes the caller");
                while let Some((id, alarm)) = {
                    let deadlines = pending.iter().filter(|(.., alarm)| *alarm == Alarm::Deadline);
                    alarms.pop_due(now, deadlines.map(|(at, id, _)| (*at, *id)))
                } {
                    prop_assert!(pending.remove(&(now, id, alarm)), "{alarm:?} of {id} is early, late or repeated");
                }
                if let Some((id, (pause, timeout, hedge))) = plans.next_if(|_| now == next_start) {
                    for (at, alarm) in [(now + ms(timeout), Alarm::Deadline), (now + ms(hedge), Alarm::Hedge)] {
                        alarms.set(at, id, alarm);
                        pending.insert((at, id, alarm));
                    }
                    next_start = now + ms(pause);
                }
            }
        }
    }
}
