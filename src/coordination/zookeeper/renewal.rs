//! Determines when a ZooKeeper session is known to have been renewed.
//!
//! # ZooKeeper's behaviour
//!
//! Only the leader expires sessions, at the last *touch* that it has seen plus the timeout, rounded up to a tick. A new
//! leader restarts all timeouts. Any request touches its session, but only on the client's server. A follower reports
//! touches when the leader pings it, twice per tick. No reply confirms this, and a forwarded request, even a write,
//! does not count as a touch (`LearnerSessionTracker`, `Learner.ping`, `LearnerHandler`; 3.8 and later).
//!
//! The reply to a write thus proves that the session was alive while a leader with a majority handled it, but not that
//! the timeout restarted. After a long gap, the session may expire immediately afterwards.
//!
//! # The renewal protocol
//!
//! We assume that a follower that answers a client reports the touch within a third of the session timeout
//! ([`Touch::delivered_by`]). With the default `minSessionTimeout` of two ticks, that is at least two thirds of a tick,
//! and the leader pings every half tick.
//!
//! The session is known to live for one timeout from `since`, initially the time of the call that opened it. A renewal
//! called at `t` sends a write that is answered at `a`, so its touch reaches the leader by `a` plus the assumed delay.
//!
//! - If that is before `since` plus the timeout, the touch counts and the session lives until `t` plus the timeout.
//!   This is the case for a client that renews every third of the timeout.
//! - Otherwise the touch is *unproven*. The renewal waits until the touch must have arrived and writes again. If that
//!   write succeeds, the session was alive after the touch arrived, so the touch counted.
//!
//! The caller may cancel a renewal during that wait, so the unproven touch is remembered. The next renewal proves it
//! first, and then need not wait for its own.
//!
//! A leader change is safe: a leader without a majority commits no write, so its successor restarted the timeout after
//! `t`. So is a server change: the new server revalidates the session with the leader, which touches it.
//!
//! All times come from a clock that includes suspend ([`clock`](super::super::clock)).

use std::sync::Mutex;
use std::time::Duration;

use kv_core::sync::lock;

/// Time since boot, including suspend.
pub(super) type Moment = Duration;

/// An answered write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Touch {
    pub(super) called: Moment,
    pub(super) answered: Moment,
}

impl Touch {
    /// The latest time at which the leader learns of this touch.
    pub(super) fn delivered_by(&self, timeout: Duration) -> Moment {
        self.answered + timeout / 3
    }
}

/// Tracks how long a session is known to be alive.
pub(super) struct Liveness {
    timeout: Duration,
    known: Mutex<LivenessState>,
}

struct LivenessState {
    since: Moment,
    /// The oldest touch that may have arrived too late.
    unproven: Option<Touch>,
}

impl Liveness {
    pub(super) fn new(timeout: Duration, opened: Moment) -> Liveness {
        Liveness { timeout, known: Mutex::new(LivenessState { since: opened, unproven: None }) }
    }

    /// Returns `None` if `touch` is known to count. Otherwise returns the touch to prove next, by a write sent after
    /// its [delivery time](Touch::delivered_by).
    pub(super) fn to_prove(&self, touch: Touch) -> Option<Touch> {
        let mut known = lock(&self.known);
        if touch.delivered_by(self.timeout) < known.since + self.timeout {
            known.lives_from(touch.called);
        }
        (known.since < touch.called).then(|| *known.unproven.get_or_insert(touch))
    }

    /// Records that a write sent after the delivery time of `touch` succeeded.
    pub(super) fn proven(&self, touch: Touch) {
        lock(&self.known).lives_from(touch.called);
    }
}

impl LivenessState {
    fn lives_from(&mut self, called: Moment) {
        self.since = self.since.max(called);
        self.unproven = self.unproven.filter(|touch| touch.called > self.since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Moment {
        Duration::from_secs(1_000 + seconds)
    }

    fn touch(called: u64, answered: u64) -> Touch {
        Touch { called: at(called), answered: at(answered) }
    }

    #[test]
    fn renewals_in_time_need_no_second_write_and_late_ones_do() {
        let late = touch(10, 20);
        assert_eq!(Liveness::new(TIMEOUT, at(0)).to_prove(touch(10, 19)), None);
        assert_eq!(
            Liveness::new(TIMEOUT, at(0)).to_prove(late),
            Some(late),
            "it may come when the session has just ended"
        );
        let liveness = Liveness::new(TIMEOUT, at(0));
        assert_eq!(
            (liveness.to_prove(touch(10, 10)), liveness.to_prove(touch(20, 29))),
            (None, None),
            "counted from the last"
        );
    }

    #[test]
    fn a_renewal_that_was_overtaken_takes_nothing_back() {
        let liveness = Liveness::new(TIMEOUT, at(0));
        assert_eq!((liveness.to_prove(touch(10, 10)), liveness.to_prove(touch(5, 28))), (None, None));
        assert_eq!(liveness.to_prove(touch(29, 29)), None);
    }

    /// The caller cancels each renewal after a quarter of the timeout, which is less than the delivery delay.
    #[test]
    fn a_late_renewal_that_was_given_up_is_proven_by_the_next_one() {
        let liveness = Liveness::new(TIMEOUT, at(0));
        let (first, second) = (touch(25, 26), touch(34, 35));
        assert_eq!(liveness.to_prove(first), Some(first));
        assert_eq!(liveness.to_prove(second), Some(first), "which has come at 36");
        liveness.proven(first);
        assert_eq!(liveness.to_prove(second), None, "it came while the session lived from 25");
    }

    #[test]
    fn outdated_proof_does_not_cover_a_later_touch() {
        let liveness = Liveness::new(TIMEOUT, at(0));
        let (first, second) = (touch(25, 26), touch(90, 91));
        assert_eq!(liveness.to_prove(first), Some(first));
        assert_eq!(liveness.to_prove(second), Some(first));
        liveness.proven(first);
        assert_eq!(liveness.to_prove(second), Some(second), "from 25 it may have ended at 55");
        liveness.proven(second);
        assert_eq!(liveness.to_prove(second), None);
    }
}
