//! The hybrid clock that timestamps this node's writes.
//!
//! Among writes without a causal context the last one wins, so a write must not get a lower timestamp than one that
//! another node has already acknowledged. Wall clocks differ by more than a request takes. Each node therefore follows
//! the clock that is furthest ahead, which it learns from heartbeat replies. The remaining error is the latency of a
//! recent heartbeat.
//!
//! A clock is followed only while its heartbeats show that it is ahead. Otherwise a running node would keep a corrected
//! error, and its writes would outrank the later ones of a node that has restarted. A clock that the majority
//! contradicts is not followed at all, and neither is one that is more than a minute ahead.
//!
//! **The hybrid clock can therefore fall, and nothing may rely on it to rise.** The timestamps of a key rise because
//! its replica mints above what it holds, and ballots rise because acceptors refuse lower ones.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::skew::APART_MS_MAX;
use kv_core::version::{Timestamp, from_wall_us};
use kv_wire::heartbeat::Told;

/// How far ahead of the local wall clock a followed clock may be.
pub(crate) const AHEAD_MAX: Duration = Duration::from_secs(60);
/// How long a heartbeat says anything about its sender's clock. An idle link has one at least every two seconds.
pub(crate) const SAMPLE_LIFETIME: Duration = Duration::from_secs(3);
/// A sample of this age gives way to its peer's next one even if that was slower, so that it does not expire.
const REFRESH_AGE: Duration = Duration::from_secs(1);
/// A heartbeat's time and its round trip are both rounded down to milliseconds.
const ROUNDING_MS: u64 = 2;

/// What this node knows about the time at one moment.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The uncorrected wall clock, in Unix microseconds.
    pub wall_us: u64,
    pub since_boot: Duration,
    /// See [`super::clocks::Clocks::majority_ms`].
    pub majority_ms: Option<u64>,
}

impl ClockReading {
    /// The wall clock, unless the majority contradicts it.
    fn corrected_us(&self) -> u64 {
        match self.majority_ms {
            Some(ms) if ms.abs_diff(self.wall_us / 1000) > APART_MS_MAX => ms * 1000 + self.wall_us % 1000,
            _ => self.wall_us,
        }
    }

    fn may_follow(&self, theirs_us: u64) -> bool {
        match self.majority_ms {
            Some(ms) if !mutant!(KeepClockOffset) => theirs_us / 1000 <= ms + APART_MS_MAX,
            _ => theirs_us <= self.wall_us + AHEAD_MAX.as_micros() as u64,
        }
    }
}

/// The later of this node's corrected wall clock and the peer's clock that is furthest ahead.
#[derive(Debug, Default)]
pub struct HybridClock {
    followed: ArcSwapOption<PeerSample>,
}

#[derive(Debug)]
struct PeerSample {
    peer: StoreId,
    theirs_us: u64,
    heard: ClockReading,
}

impl PeerSample {
    fn age(&self, now: ClockReading) -> Duration {
        now.since_boot.saturating_sub(self.heard.since_boot)
    }

    /// A lower bound on the peer's clock. `None` if it is not to be followed.
    fn time_us(&self, now: ClockReading) -> Option<u64> {
        let age = self.age(now);
        let by_boot_clock = self.theirs_us + age.as_micros() as u64;
        if mutant!(KeepClockOffset) {
            return Some(by_boot_clock);
        }
        // The wall clock may have been set since, and the boot clock may run fast. Neither must add to the lead.
        let by_wall_clock = (self.theirs_us + now.wall_us).saturating_sub(self.heard.wall_us);
        let time_us = by_boot_clock.min(by_wall_clock);
        (age < SAMPLE_LIFETIME && now.may_follow(time_us)).then_some(time_us)
    }

    /// Whether this sample says more about the clock that is furthest ahead than a reply that has just arrived.
    fn outlasts(&self, peer: StoreId, told: Told, now: ClockReading) -> bool {
        let Some(time_us) = self.time_us(now) else { return false };
        if peer == self.peer && !mutant!(KeepClockOffset) {
            let was_set_back = time_us / 1000 > told.wall_ms + told.round_trip_ms + ROUNDING_MS;
            if was_set_back || self.age(now) >= REFRESH_AGE {
                return false;
            }
        }
        time_us > told.wall_ms * 1000 || !now.may_follow(told.wall_ms * 1000)
    }
}

impl HybridClock {
    pub fn now(&self, now: ClockReading) -> Timestamp {
        let followed_us = self.followed.load().as_ref().and_then(|sample| sample.time_us(now));
        from_wall_us(now.corrected_us().max(followed_us.unwrap_or(0)))
    }

    /// Records a peer's wall clock. If two event loops race, the next heartbeat restores the sample that lost.
    pub fn hear(&self, peer: StoreId, told: Told, now: ClockReading) {
        if self.followed.load().as_ref().is_some_and(|sample| sample.outlasts(peer, told, now)) {
            return;
        }
        let sample = PeerSample { peer, theirs_us: told.wall_ms * 1000, heard: now };
        self.followed.store(now.may_follow(sample.theirs_us).then(|| Arc::new(sample)));
    }
}

#[cfg(test)]
mod tests {
    use kv_core::version::wall_ms;

    use super::*;

    const NOON: u64 = 1_800_000_000_000;

    /// The reading `ms` after noon of a wall clock that is `offset_ms` ahead.
    fn skewed(ms: u64, offset_ms: u64) -> ClockReading {
        let wall_us = (NOON + ms + offset_ms) * 1000;
        ClockReading { wall_us, since_boot: Duration::from_millis(ms), majority_ms: None }
    }

    fn at(ms: u64) -> ClockReading {
        skewed(ms, 0)
    }

    fn hear(clock: &HybridClock, peer: u128, theirs_ms: u64, now: ClockReading) {
        clock.hear(StoreId(peer), Told { wall_ms: NOON + theirs_ms, round_trip_ms: 10 }, now);
    }

    fn read(clock: &HybridClock, now: ClockReading) -> u64 {
        wall_ms(clock.now(now)) - NOON
    }

    #[test]
    fn follows_the_fastest_recent_heartbeat_of_the_clock_that_is_ahead() {
        let clock = HybridClock::default();
        hear(&clock, 2, 5000, at(0));
        hear(&clock, 3, 4000, at(100));
        hear(&clock, 2, 5242, at(250));
        assert_eq!(read(&clock, at(300)), 5300);
        hear(&clock, 2, 6992, at(2000));
        assert_eq!(read(&clock, at(4000)), 8992);
    }

    #[test]
    fn ignores_a_clock_that_is_far_ahead_or_outvoted() {
        let clock = HybridClock::default();
        hear(&clock, 2, 86_400_000, at(0));
        assert_eq!(read(&clock, at(0)), 0);
        hear(&clock, 2, 50_000, at(0));
        let with_majority = ClockReading { majority_ms: Some(NOON), ..at(0) };
        assert_eq!(read(&clock, with_majority), 0);
        hear(&clock, 3, 900, with_majority);
        hear(&clock, 2, 50_000, with_majority);
        assert_eq!(read(&clock, with_majority), 900);
    }

    #[test]
    fn falls_when_the_peer_is_corrected_or_silent() {
        let clock = HybridClock::default();
        hear(&clock, 2, 50_000, at(0));
        assert_eq!(read(&clock, at(2999)), 52_999);
        assert_eq!(read(&clock, at(3000)), 3000);
        hear(&clock, 2, 54_000, at(4000));
        hear(&clock, 2, 4245, at(4250));
        assert_eq!(read(&clock, at(4250)), 4250);
    }

    #[test]
    fn falls_with_its_own_wall_clock() {
        let clock = HybridClock::default();
        hear(&clock, 2, 50_000, skewed(0, 50_000));
        assert_eq!(read(&clock, skewed(0, 50_000)), 50_000);
        assert_eq!(read(&clock, at(100)), 100);
    }

    #[test]
    fn gains_nothing_from_a_step_forward_or_a_fast_boot_clock() {
        let clock = HybridClock::default();
        hear(&clock, 2, 50_000, at(0));
        assert_eq!(read(&clock, skewed(100, 50_000)), 50_100);
        assert_eq!(read(&clock, ClockReading { since_boot: Duration::from_millis(1040), ..at(1000) }), 51_000);
    }
}
