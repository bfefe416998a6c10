//! Detects clock skew between nodes and corrects this node's time.
//!
//! TTLs and last-write-wins depend on wall clocks, so each heartbeat response carries its sender's time. The time that
//! a majority of nodes agrees on, this node included, is taken as correct ([`kv_core::skew`]). A node with a skewed
//! clock is named in logs and reports, and uses the majority's time until its own clock is fixed.
//!
//! Each clock is stored as the wall time it implies for this machine's boot. Setting a wall clock does not affect the
//! boot clock, so samples taken at different times stay comparable.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, Ordering};

use kv_core::id::{NodeId, StoreId};
use kv_core::reap::horizon::{Horizon, majority_offset};
use kv_core::ring::Member;
use kv_core::skew::{APART_MS_MAX, agreed};
use kv_core::sync::lock;
use kv_wire::heartbeat::Told;

use crate::runtime::env::BootTime;
use crate::runtime::hybrid::SAMPLE_LIFETIME;

/// A response with a longer round trip is too imprecise to use.
const ROUND_TRIP_MS_MAX: u64 = APART_MS_MAX / 2;
/// Without a majority, skew is reported only after this many samples, because other peers may not have responded yet.
const ANSWERS_WITHOUT_MAJORITY: u32 = 20;
/// An older sample says too little about a clock to destroy data by it.
const SAMPLE_AGE_MS_MAX: i64 = 60_000;
const CONFIRMATION_MS: i64 = SAMPLE_LIFETIME.as_millis() as i64;
const ADVICE: &str = "; synchronize the clocks, for example with NTP";
/// The value of `agreed` before a majority has agreed.
const UNKNOWN: i64 = i64::MIN;

/// The clock samples of all nodes, shared by this node's event loops.
#[derive(Debug)]
pub struct Clocks {
    state: Mutex<ClockState>,
    /// This machine's boot time in Unix milliseconds, according to the majority.
    agreed: AtomicI64,
    /// When a peer's clock last matched `agreed`, in milliseconds since boot.
    confirmed_ms: AtomicI64,
    /// The boot time according to this node's clock, if the majority has contradicted that for some time.
    outvoted: AtomicI64,
}

#[derive(Debug, Default)]
struct ClockState {
    others: BTreeMap<StoreId, Clock>,
    own: Clock,
    /// Whether skew is measured against a majority or only against this node.
    by_majority: bool,
    /// Since when the peers have contradicted this node's clock, in milliseconds since boot.
    contradicted_ms: Option<i64>,
}

#[derive(Debug, Default)]
struct Clock {
    node: NodeId,
    /// This machine's boot time in Unix milliseconds, according to this clock.
    began: i64,
    /// Samples received.
    answers: u32,
    /// When the last sample arrived, in milliseconds since boot.
    sampled_ms: i64,
    /// The offset from the reference time.
    ahead_ms: i64,
    is_off: bool,
}

impl Default for Clocks {
    fn default() -> Self {
        Clocks { state: Mutex::default(), agreed: UNKNOWN.into(), confirmed_ms: 0.into(), outvoted: UNKNOWN.into() }
    }
}

impl Clocks {
    /// The corrected time: this node's own `own_ms`, unless the majority contradicts it.
    pub fn right_ms(&self, own_ms: u64, at: impl FnOnce() -> BootTime) -> u64 {
        let agreed = self.agreed.load(Ordering::Relaxed);
        if agreed == UNKNOWN {
            return own_ms;
        }
        let right_ms = agreed.saturating_add(millis(at())).max(0) as u64;
        if right_ms.abs_diff(own_ms) > APART_MS_MAX { right_ms } else { own_ms }
    }

    /// The majority's time, as far as timestamps may rely on it.
    ///
    /// A node that hears no peer cannot tell whether all clocks have been corrected meanwhile, and its writes must not
    /// keep the old time if they have. So an unconfirmed time overrules only a clock that it was seen to contradict.
    pub(crate) fn majority_ms(&self, own_ms: u64, at: BootTime) -> Option<u64> {
        let agreed = self.agreed.load(Ordering::Relaxed);
        let at_ms = millis(at);
        let is_confirmed = at_ms - self.confirmed_ms.load(Ordering::Relaxed) < CONFIRMATION_MS;
        let is_outvoted = || is_near(own_ms as i64 - at_ms, self.outvoted.load(Ordering::Relaxed));
        (agreed != UNKNOWN && (is_confirmed || is_outvoted())).then(|| agreed.saturating_add(at_ms).max(0) as u64)
    }

    /// The peers' times that are far from this node's, for as long as no majority has told which is correct.
    pub fn disputing_ms(&self, at: impl Fn() -> BootTime) -> Vec<u64> {
        if self.agreed.load(Ordering::Relaxed) != UNKNOWN {
            return vec![];
        }
        let state = lock(&self.state);
        let far = state.others.values().filter(|clock| clock.began.abs_diff(state.own.began) > APART_MS_MAX);
        far.map(|clock| clock.began.saturating_add(millis(at())).max(0) as u64).collect()
    }

    /// Whether the majority contradicts the clock of a peer, or with `None` that of this node.
    pub fn is_skewed(&self, peer: Option<StoreId>) -> bool {
        let state = lock(&self.state);
        let clock = peer.map_or(Some(&state.own), |peer| state.others.get(&peer));
        state.by_majority && clock.is_some_and(|clock| clock.is_off)
    }

    /// Records a peer's time sample, received when this node's clock showed `own_ms`.
    pub fn tell(&self, by: &Member, told: Told, own_ms: u64, at: BootTime) {
        if told.round_trip_ms > ROUND_TRIP_MS_MAX {
            return;
        }
        let began = |ms: u64| (ms as i64).saturating_sub(millis(at));
        let mut state = lock(&self.state);
        let clock = state.others.entry(by.store).or_default();
        (clock.node, clock.began) = (by.node, began(told.wall_ms + told.round_trip_ms / 2));
        (clock.answers, clock.sampled_ms) = (clock.answers.saturating_add(1), millis(at));
        let theirs = clock.began;
        state.own.began = began(own_ms);
        state.compare().inspect(|agreed| self.agreed.store(*agreed, Ordering::Relaxed));
        self.confirm(&mut state, theirs, millis(at));
    }

    /// Updates what [`Clocks::majority_ms`] relies on, after a sample that implies the boot time `theirs`.
    fn confirm(&self, state: &mut ClockState, theirs: i64, at_ms: i64) {
        let agreed = self.agreed.load(Ordering::Relaxed);
        let own = state.own.began;
        let is_confirmed = is_near(theirs, agreed);
        if is_confirmed {
            self.confirmed_ms.store(at_ms, Ordering::Relaxed);
        }
        if is_near(own, theirs) || is_near(own, agreed) {
            state.contradicted_ms = None;
            self.outvoted.store(UNKNOWN, Ordering::Relaxed);
        } else if is_confirmed {
            let since_ms = *state.contradicted_ms.get_or_insert(at_ms);
            // When all clocks are corrected, the first one is contradicted for a moment.
            if at_ms - since_ms >= CONFIRMATION_MS {
                self.outvoted.store(own, Ordering::Relaxed);
            }
        }
    }

    /// The latest expiry whose value may be stripped; `None` without recent samples from a majority of `members`.
    /// `own_ms` is this node's corrected time.
    pub(crate) fn horizon_ms(&self, horizon: &mut Horizon, members: usize, own_ms: u64, at: BootTime) -> Option<u64> {
        let (at_ms, state) = (millis(at), lock(&self.state));
        let own = (own_ms as i64).saturating_sub(at_ms);
        let recent = state.others.values().filter(|clock| at_ms - clock.sampled_ms <= SAMPLE_AGE_MS_MAX);
        let offset = majority_offset(recent.map(|clock| clock.began).chain([own]).collect(), members)?;
        Some(horizon.advance(offset.min(own), at_ms))
    }

    /// Drops the samples of a store that is no longer a member.
    pub fn forget(&self, store: StoreId) {
        lock(&self.state).others.remove(&store);
    }

    /// Describes a peer's clock skew, if it is excessive.
    pub fn trouble(&self, store: StoreId) -> Option<String> {
        let state = lock(&self.state);
        state.others.get(&store)?.trouble(state.by_majority)
    }

    /// Describes this node's clock skew, if it is excessive.
    pub fn own_trouble(&self) -> Option<String> {
        let state = lock(&self.state);
        state.own.trouble(state.by_majority)
    }

    /// Each known clock's offset from the reference time. `own` is this node's ID.
    pub fn ahead_ms(&self, own: NodeId) -> Vec<(NodeId, i64)> {
        let state = lock(&self.state);
        let others = state.others.values().map(|clock| (clock.node, clock.ahead_ms));
        others.chain([(own, state.own.ahead_ms)]).collect()
    }
}

impl ClockState {
    /// Updates every clock's skew and logs changes. Returns the majority's value, if there is one.
    fn compare(&mut self) -> Option<i64> {
        let own = self.own.began;
        let agreed = agreed(self.others.values().map(|clock| clock.began).chain([own]));
        self.by_majority = agreed.is_some();
        let right = agreed.unwrap_or(own);
        for clock in self.others.values_mut() {
            let is_sure = self.by_majority || clock.answers >= ANSWERS_WITHOUT_MAJORITY;
            if is_sure && clock.update_skew(right) {
                match clock.is_off {
                    true => log::warn!("node {}'s clock is {}{ADVICE}", clock.node, clock.described(self.by_majority)),
                    false => log::info!("node {}'s clock is back in sync", clock.node),
                }
            }
        }
        if self.own.update_skew(right) {
            match self.own.is_off {
                true => {
                    log::error!("this node's clock is {}, so it is using their time{ADVICE}", self.own.described(true))
                }
                false => log::info!("this node's clock is back in sync"),
            }
        }
        agreed
    }
}

impl Clock {
    /// Returns whether `is_off` changed. Hysteresis keeps a clock near the limit from flooding the log.
    fn update_skew(&mut self, right: i64) -> bool {
        self.ahead_ms = self.began.saturating_sub(right);
        let limit = if self.is_off { APART_MS_MAX / 2 } else { APART_MS_MAX };
        let was_off = std::mem::replace(&mut self.is_off, self.ahead_ms.unsigned_abs() > limit);
        was_off != self.is_off
    }

    fn trouble(&self, by_majority: bool) -> Option<String> {
        self.is_off.then(|| format!("its clock is {}{ADVICE}", self.described(by_majority)))
    }

    fn described(&self, by_majority: bool) -> String {
        let (ms, unit) = match self.ahead_ms.unsigned_abs() / 1000 {
            0..120 => (1000, "s"),
            120..7200 => (60_000, "minutes"),
            7200..172_800 => (3_600_000, "hours"),
            _ => (86_400_000, "days"),
        };
        let apart = format!("{} {unit}", (self.ahead_ms.unsigned_abs() + ms / 2) / ms);
        let side = if self.ahead_ms > 0 { "ahead of" } else { "behind" };
        match by_majority {
            true => format!("{apart} {side} most other nodes'"),
            false => format!("{apart} {side} this node's, and there is no majority to tell which is correct"),
        }
    }
}

fn is_near(one_ms: i64, other_ms: i64) -> bool {
    one_ms.abs_diff(other_ms) <= APART_MS_MAX
}

fn millis(at: BootTime) -> i64 {
    (at.nanos() / 1_000_000) as i64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::fixture;

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 1_800_000_000_000;

    fn member(node: u32) -> Member {
        Member { weight: 100, ..fixture::member(node.into()) }
    }

    fn quick(wall_ms: u64) -> Told {
        Told { wall_ms, round_trip_ms: 0 }
    }

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    #[test]
    fn a_skewed_node_uses_the_majority_time_and_reports_it() {
        let clocks = Clocks::default();
        let right_ms = |own_ms, ms| clocks.right_ms(own_ms, || at(ms));
        assert_eq!(right_ms(NOON + HOUR, 0), NOON + HOUR, "nobody has said anything else yet");
        clocks.tell(&member(2), quick(NOON), NOON + 24 * HOUR, at(0));
        assert_eq!(clocks.trouble(StoreId(2)), None, "others may still say who is right");
        for _ in 1..ANSWERS_WITHOUT_MAJORITY {
            clocks.tell(&member(2), quick(NOON), NOON + 24 * HOUR, at(0));
        }
        assert_eq!(right_ms(NOON + 24 * HOUR, 0), NOON + 24 * HOUR, "of two nobody knows who is right");
        assert!(clocks.trouble(StoreId(2)).unwrap().contains("24 hours behind this node's"));
        clocks.tell(&member(3), quick(NOON + 1), NOON + 24 * HOUR, at(0));
        assert_eq!(right_ms(NOON + 24 * HOUR + 500, 500), NOON + 501, "by the clock between the others");
        assert_eq!((clocks.trouble(StoreId(2)), clocks.trouble(StoreId(3))), (None, None));
        assert!(clocks.own_trouble().unwrap().contains("24 hours ahead of most other nodes'"));

        // Once the clock is fixed, the node uses its own time immediately.
        assert_eq!(right_ms(NOON + 903, 1000), NOON + 903);
        clocks.tell(&member(3), quick(NOON + 1000), NOON + 1000, at(1000));
        assert_eq!(clocks.own_trouble(), None);
    }

    #[test]
    fn an_isolated_node_keeps_the_majority_time_only_for_a_clock_that_was_outvoted() {
        for (offset_ms, expected) in [(0, None), (HOUR, Some(NOON + 60_000))] {
            let clocks = Clocks::default();
            for (node, ms) in [(2, 0), (3, 0), (2, 4000)] {
                clocks.tell(&member(node), quick(NOON + ms), NOON + ms + offset_ms, at(ms));
            }
            assert_eq!(clocks.majority_ms(NOON - HOUR, at(5000)), Some(NOON + 5000));
            assert_eq!(clocks.majority_ms(NOON + 60_000 + offset_ms, at(60_000)), expected);
            assert_eq!(clocks.majority_ms(NOON - HOUR, at(60_000)), None, "all clocks may have been set");
        }
    }

    #[test]
    fn the_skewed_peer_is_reported() {
        let clocks = Clocks::default();
        for (node, told_ms) in [(2, NOON), (3, NOON - 3 * HOUR), (4, NOON + 20)] {
            clocks.tell(&member(node), quick(told_ms), NOON, at(0));
        }
        let troubled: Vec<u128> = (2..=4).filter(|store| clocks.trouble(StoreId(*store)).is_some()).collect();
        assert_eq!((troubled, clocks.own_trouble()), (vec![3], None));
        assert_eq!(clocks.ahead_ms(NodeId(1))[1], (NodeId(3), -3 * HOUR as i64));
        clocks.forget(StoreId(3));
        assert_eq!(clocks.trouble(StoreId(3)), None);
    }

    #[test]
    fn slow_samples_are_ignored() {
        let clocks = Clocks::default();
        clocks.tell(&member(2), Told { wall_ms: NOON, round_trip_ms: 400 }, NOON + 200, at(0));
        clocks.tell(&member(2), Told { wall_ms: NOON, round_trip_ms: 5000 }, NOON + 5000, at(4800));
        assert_eq!(clocks.ahead_ms(NodeId(1)), [(NodeId(2), 0), (NodeId(1), 0)]);
    }

    #[test]
    fn a_clock_at_the_limit_does_not_flap() {
        let mut clock = Clock::default();
        let update_skew = [900, 1001, 999, 1001, 501, 500, 999].map(|ms| {
            clock.began = ms;
            clock.update_skew(0)
        });
        assert_eq!(update_skew, [false, true, false, false, false, true, false]);
    }
}
