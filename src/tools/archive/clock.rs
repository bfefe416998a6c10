//! Notices when the cluster's clock steps, by comparing it with the archiver's monotonic clock.

use std::cell::Cell;
use std::ops::Range;

use kv_transactions::state::SKEW_MS_MAX;
use tokio::time::Instant;

use crate::format::SetBack;

/// The nodes' clock showed `ms` at some moment between the two instants.
#[derive(Clone, Copy)]
pub struct Reading {
    pub ms: u64,
    pub sent: Instant,
    pub received: Instant,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Step {
    None,
    /// With the times that the clock has certainly not shown.
    Forward(Range<u64>),
    Back(SetBack),
}

/// When a shard's clock was set back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SetBackAt {
    Unknown,
    After(Instant),
}

pub struct ClockWatch {
    last: Cell<Reading>,
    reported: Cell<Option<SetBackAt>>,
}

impl ClockWatch {
    pub fn new(first: Reading) -> ClockWatch {
        ClockWatch { last: first.into(), reported: Cell::new(None) }
    }

    pub fn last(&self) -> Reading {
        self.last.get()
    }

    /// For a step that a shard's log shows. It may have been undone between two readings.
    pub fn report(&self, at: SetBackAt) {
        self.reported.update(|earlier| Some(earlier.map_or(at, |earlier| earlier.min(at))));
    }

    pub fn observe(&self, next: Reading) -> Step {
        let last = self.last.replace(next);
        let ms_since = |instant: Instant| (next.received - instant).as_millis() as u64;
        let elapsed_ms_min = (next.sent - last.received).as_millis() as u64;
        let elapsed_ms_max = ms_since(last.sent);
        // Clocks also drift apart during a long outage.
        let tolerance_ms = SKEW_MS_MAX + elapsed_ms_max / 1000;
        let expected_ms_max = last.ms + elapsed_ms_max;

        let reported = self.reported.take();
        if reported.is_some() || next.ms + tolerance_ms < last.ms + elapsed_ms_min {
            let to_ms = match reported.unwrap_or(SetBackAt::After(last.sent)) {
                SetBackAt::Unknown => 0,
                SetBackAt::After(instant) => next.ms.saturating_sub(ms_since(instant.min(last.sent))),
            };
            Step::Back(SetBack { from_ms: expected_ms_max, to_ms })
        } else if next.ms > expected_ms_max + tolerance_ms {
            Step::Forward(expected_ms_max..next.ms - elapsed_ms_max)
        } else {
            Step::None
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_step_is_a_difference_from_the_monotonic_clock() {
        let start = Instant::now();
        let reading = |at_ms: u64, ms: u64| {
            let sent = start + Duration::from_millis(at_ms);
            Reading { ms, sent, received: sent + Duration::from_millis(100) }
        };
        let watch = ClockWatch::new(reading(0, 100_000));
        assert_eq!(watch.observe(reading(3000, 104_000)), Step::None);
        assert_eq!(watch.observe(reading(63_000, 163_000)), Step::None);
        assert_eq!(watch.observe(reading(66_000, 900_000)), Step::Forward(166_100..896_900));
        // The clock shows a later time than before, but has repeated some.
        let set_back = SetBack { from_ms: 930_100, to_ms: 889_900 };
        assert_eq!(watch.observe(reading(96_000, 920_000)), Step::Back(set_back));
        watch.report(SetBackAt::Unknown);
        assert_eq!(watch.observe(reading(99_000, 923_000)), Step::Back(SetBack { from_ms: 923_100, to_ms: 0 }));
    }
}
