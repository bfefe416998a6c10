//! How the nodes' clocks differ, and the time by which this node goes.
//!
//! Lifetimes, and which of two writes is the newer, are told by the wall clocks of the nodes that took them. So each answer to a heartbeat
//! tells its node's clock. What most of them show, this one's included, is taken for right ([`crate::core::skew`]); who is off is named in
//! the log and in reports, and goes by the others' time until its own clock is back in sync.
//!
//! Clocks are compared by when this machine's boot clock began according to each: setting a wall clock does not move that one.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::env::BootTime;
use crate::core::id::{NodeId, StoreId};
use crate::core::ring::Member;
use crate::core::skew::{APART_MS_MAX, agreed};
use crate::wire::heartbeat::Told;

/// An answer that took more milliseconds than this says too little of the moment at which it was given.
const ROUND_TRIP_MS_MAX: u64 = APART_MS_MAX / 2;
/// Answers of a node after which it is believed to differ although no majority says so: at a start the others are still to be heard.
const ANSWERS_WITHOUT_MAJORITY: u32 = 20;
/// What helps.
const ADVICE: &str = "; synchronize the clocks, for example with NTP";
/// No time has been agreed on yet.
const UNKNOWN: i64 = i64::MIN;

/// What the nodes' clocks say. One for all arbiters of a node.
#[derive(Debug)]
pub struct Clocks {
    state: Mutex<ClockState>,
    /// When the boot clock began by what most clocks say.
    agreed: AtomicI64,
}

#[derive(Debug, Default)]
struct ClockState {
    others: BTreeMap<StoreId, Clock>,
    own: Clock,
    /// Whether the others are judged by a majority, or only by this node.
    by_majority: bool,
}

/// One node's clock.
#[derive(Debug, Default)]
struct Clock {
    node: NodeId,
    /// When the boot clock began by this clock, in milliseconds since 1970.
    began: i64,
    /// How often it was told.
    answers: u32,
    /// How far it is ahead of what is right.
    ahead_ms: i64,
    is_off: bool,
}

impl Default for Clocks {
    fn default() -> Self {
        Clocks { state: Mutex::default(), agreed: AtomicI64::new(UNKNOWN) }
    }
}

impl Clocks {
    /// The time to go by: that of this node's own clock, `own_ms`, unless most others contradict it.
    pub fn right_ms(&self, own_ms: u64, at: impl FnOnce() -> BootTime) -> u64 {
        let agreed = self.agreed.load(Ordering::Relaxed);
        if agreed == UNKNOWN {
            return own_ms;
        }
        let right_ms = agreed.saturating_add(millis(at())).max(0) as u64;
        if right_ms.abs_diff(own_ms) > APART_MS_MAX { right_ms } else { own_ms }
    }

    /// Another node has told its time, while this one's clock shows `own_ms`.
    pub fn tell(&self, by: &Member, told: Told, own_ms: u64, at: BootTime) {
        if told.round_trip_ms > ROUND_TRIP_MS_MAX {
            return;
        }
        let began = |ms: u64| (ms as i64).saturating_sub(millis(at));
        let mut state = self.lock();
        let clock = state.others.entry(by.store).or_default();
        (clock.node, clock.began) = (by.node, began(told.wall_ms + told.round_trip_ms / 2));
        clock.answers = clock.answers.saturating_add(1);
        state.own.began = began(own_ms);
        state.compare().inspect(|agreed| self.agreed.store(*agreed, Ordering::Relaxed));
    }

    /// A store is no member any more.
    pub fn forget(&self, store: StoreId) {
        self.lock().others.remove(&store);
    }

    /// What is wrong with another node's clock, if anything is.
    pub fn trouble(&self, store: StoreId) -> Option<String> {
        let state = self.lock();
        state.others.get(&store)?.trouble(state.by_majority)
    }

    /// What is wrong with this node's.
    pub fn own_trouble(&self) -> Option<String> {
        let state = self.lock();
        state.own.trouble(state.by_majority)
    }

    /// By how many milliseconds each clock that is state is ahead of what is right; `own` is this node.
    pub fn ahead_ms(&self, own: NodeId) -> Vec<(NodeId, i64)> {
        let state = self.lock();
        let others = state.others.values().map(|clock| (clock.node, clock.ahead_ms));
        others.chain([(own, state.own.ahead_ms)]).collect()
    }

    fn lock(&self) -> MutexGuard<'_, ClockState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClockState {
    /// Compares all clocks and logs who went wrong, or right. What a majority says, if there is one.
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
    /// Compares it with what is right; whether it went wrong by that, or right again. Between the two it stays what it was, so
    /// that a clock at the limit is not told of again and again.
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

fn millis(at: BootTime) -> i64 {
    (at.nanos() / 1_000_000) as i64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::core::ring::StandIn;

    const HOUR: u64 = 3_600_000;
    const NOON: u64 = 1_800_000_000_000;

    fn member(node: u32) -> Member {
        Member {
            store: StoreId(node.into()),
            node: NodeId(node),
            address: String::new(),
            zone: String::new(),
            weight: 100,
            stands_in: StandIn::default(),
        }
    }

    fn quick(wall_ms: u64) -> Told {
        Told { wall_ms, round_trip_ms: 0 }
    }

    fn at(ms: u64) -> BootTime {
        BootTime::after_boot(Duration::from_millis(ms))
    }

    #[test]
    fn a_node_whose_clock_is_off_goes_by_the_others_and_says_so() {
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

        // It is set: at once its own time counts again.
        assert_eq!(right_ms(NOON + 903, 1000), NOON + 903);
        clocks.tell(&member(3), quick(NOON + 1000), NOON + 1000, at(1000));
        assert_eq!(clocks.own_trouble(), None);
    }

    #[test]
    fn the_one_that_is_off_is_named() {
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
    fn an_answer_that_was_long_on_its_way_accuses_nobody() {
        let clocks = Clocks::default();
        clocks.tell(&member(2), Told { wall_ms: NOON, round_trip_ms: 400 }, NOON + 200, at(0));
        clocks.tell(&member(2), Told { wall_ms: NOON, round_trip_ms: 5000 }, NOON + 5000, at(4800));
        assert_eq!(clocks.ahead_ms(NodeId(1)), [(NodeId(2), 0), (NodeId(1), 0)]);
    }

    #[test]
    fn a_clock_at_the_limit_turns_once() {
        let mut clock = Clock::default();
        let update_skew = [900, 1001, 999, 1001, 501, 500, 999].map(|ms| {
            clock.began = ms;
            clock.update_skew(0)
        });
        assert_eq!(update_skew, [false, true, false, false, false, true, false]);
    }
}
