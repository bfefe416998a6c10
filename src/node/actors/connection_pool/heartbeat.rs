//! A link's failure detector.
//!
//! A link sends a ping every `ping_interval_ms` only while it awaits a sign of life. Otherwise replies serve as
//! heartbeats, and its pings follow the [`idle_period`].

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_config::Timing;
use kv_core::id::StoreId;
use kv_core::sync::lock;
use kv_wire::heartbeat;
use kv_wire::message::ToReplica;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until};

use super::link::Dialer;
use super::messages::LinkEvent;
use super::mtu_probe::{self, PINGS_PER_PROBE};
use crate::peers::outbox::Outbox;
use crate::runtime::env::{Moment, now};
use crate::stats::Counter;

/// Checks per ping interval while a reply is overdue.
const OVERDUE_CHECKS: u32 = 5;
/// A peer's longest recent silence decays by one part in this many per reply, which halves it in about ten seconds.
const SILENCE_DECAY: u32 = 64;
/// The peers that an idle node pings per ping interval.
const PINGS_PER_INTERVAL: usize = 4;
/// With the default settings, a peer closes a link after three seconds of silence.
const IDLE_PERIOD_MAX: Duration = Duration::from_secs(2);

/// The longest time between the pings of a link. The first arbiter watches idle peers for all the others.
pub(crate) fn idle_period(timing: &Timing, members: usize, arbiter: usize) -> Duration {
    let interval = Duration::from_millis(timing.ping_interval_ms);
    let longest = IDLE_PERIOD_MAX.min(timing.link_silence() * 2 / 3);
    let shared = interval * members.saturating_sub(1).div_ceil(PINGS_PER_INTERVAL) as u32;
    if arbiter == 0 { shared.min(longest) } else { longest }.max(interval)
}

/// For each peer, the signal that makes all of a node's links to it send a ping.
#[derive(Default)]
pub(crate) struct Probes(Mutex<BTreeMap<StoreId, Arc<Notify>>>);

impl Probes {
    pub(super) fn of(&self, peer: StoreId) -> Arc<Notify> {
        lock(&self.0).entry(peer).or_default().clone()
    }
}

#[derive(Debug, Default)]
pub(super) struct LastSeen {
    /// The peer's last sign of life: microseconds since the pool started plus one, or zero for never.
    at: AtomicU64,
    /// Whether a request has been sent since then.
    is_awaited: AtomicBool,
    awaited: Notify,
}

impl LastSeen {
    pub fn touch(&self, since: Moment) {
        self.at.store(since.elapsed().as_micros() as u64 + 1, Ordering::Relaxed);
        self.is_awaited.store(false, Ordering::Relaxed);
    }

    pub fn on_request(&self) {
        if !self.is_awaited.swap(true, Ordering::Relaxed) {
            self.awaited.notify_one();
        }
    }

    /// `None` if no message has arrived yet.
    pub fn ago(&self, since: Moment) -> Option<Duration> {
        Some(since.elapsed().saturating_sub(Duration::from_micros(self.at().checked_sub(1)?)))
    }

    fn at(&self) -> u64 {
        self.at.load(Ordering::Relaxed)
    }

    /// Resolves when nothing has arrived for `patience` after a request.
    async fn unanswered(&self, patience: Duration) {
        loop {
            self.awaited.notified().await;
            if self.is_awaited.load(Ordering::Relaxed) {
                let before = self.at();
                sleep(patience).await;
                if self.at() == before {
                    return;
                }
            }
        }
    }
}

impl Dialer {
    /// Sends pings and reports when the peer falls silent or recovers. Returns after `peer_timeout_ms` of silence.
    pub(super) async fn heartbeat(&self, outbox: &Outbox<ToReplica>) -> io::Error {
        let timing = &self.parts.config.node.timing;
        let (interval, limit) =
            (Duration::from_millis(timing.ping_interval_ms), Duration::from_millis(timing.peer_timeout_ms));
        let (mut silence, mut is_silent) = (Silence::default(), false);
        let mut pings = 0;
        loop {
            let sent_ms = self.beat();
            // If the outbox is full, the replies to its messages serve as heartbeats.
            let _ = outbox.push(ToReplica::Ping(sent_ms));
            self.parts.stats.count(Counter::PeerRequests);
            self.parts.stats.count(Counter::PeerPings);
            pings += u32::from(!silence.is_overdue);
            if pings == PINGS_PER_PROBE {
                pings = 0;
                let _ = outbox.push_batch(Vec::from_iter(mtu_probe::message()));
            }
            let pause = if silence.is_overdue { interval / OVERDUE_CHECKS } else { interval };
            sleep(pause).await;
            let silent = silence.check(self.last_seen.at(), self.last_seen.ago(self.started), pause);
            if silent >= limit {
                let message = format!("no reply for {} ms (peer_timeout_ms)", timing.peer_timeout_ms);
                return io::Error::new(io::ErrorKind::TimedOut, message);
            }
            if is_silent != silence.is_suspicious(silent, timing.silence()) {
                is_silent = !is_silent;
                self.pool.do_send(LinkEvent::Silent { store: self.callee.store, is_silent });
            }
            if silence.is_overdue {
                if self.parts.arbiter == 0 {
                    self.probe.notify_waiters();
                }
            } else if let Some(next_ping) = self.next_idle_ping(sent_ms, interval) {
                tokio::select! {
                    biased;
                    () = sleep_until(next_ping) => {}
                    () = self.probe.notified() => {}
                    () = self.last_seen.unanswered(interval / OVERDUE_CHECKS) => {}
                }
                silence.restart(self.last_seen.at());
            }
        }
    }

    pub(super) fn on_pong(&self, pong: u64) {
        let Some(reading) = heartbeat::told(pong, self.beat()) else { return };
        let (env, round_trip) = (&self.parts.env, Duration::from_millis(reading.round_trip_ms));
        if self.parts.arbiter == 0 {
            self.parts.redis.peer_filters.on_pong(self.callee.store, round_trip, env.boot_time());
            self.parts.stats.delays.add_round_trip(self.callee.store, round_trip);
        }
        env.tell_clock(&self.callee, reading);
        self.parts.stats.zones.set_round_trip(self.callee.store, Some(round_trip));
    }

    /// `None` if it is due. A pool's links use the same times, so that its event loop wakes once for all of them.
    fn next_idle_ping(&self, sent_ms: u64, interval: Duration) -> Option<Moment> {
        let members = self.parts.ring.load().ring.members().len();
        let period = idle_period(&self.parts.config.node.timing, members, self.parts.arbiter);
        let next = self.started + Duration::from_millis((sent_ms + 1).next_multiple_of(period.as_millis() as u64));
        (period > interval && next > now()).then_some(next)
    }

    /// The ID of a ping is its send time in milliseconds, so that the reply gives the round-trip time.
    fn beat(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

/// Measures a peer's silence. Only time during which this node ran counts, so a paused node does not suspect its peers.
#[derive(Default)]
struct Silence {
    /// The last value of [`LastSeen`].
    last_seen: u64,
    /// The sum of the planned pauses since then, including the one in which the message arrived.
    awake: Duration,
    /// Whether a whole pause has passed without a message.
    is_overdue: bool,
    /// The longest recent silence that ended. Replies from a busy machine are often late.
    usual: Duration,
}

impl Silence {
    /// Returns the length of the silence after a pause; zero if a message arrived during it.
    fn check(&mut self, last_seen: u64, ago: Option<Duration>, pause: Duration) -> Duration {
        self.is_overdue = last_seen == self.last_seen;
        if self.is_overdue {
            self.awake += pause;
            return ago.unwrap_or_default().min(self.awake);
        }
        let ended = Duration::from_micros(last_seen - self.last_seen).min(self.awake + pause);
        self.usual = ended.max(self.usual - self.usual / SILENCE_DECAY);
        (self.last_seen, self.awake) = (last_seen, pause);
        Duration::ZERO
    }

    /// Counts from now, after a time without pings.
    fn restart(&mut self, last_seen: u64) {
        (self.last_seen, self.awake) = (last_seen, Duration::ZERO);
    }

    /// Whether a silence exceeds both `least` and twice the usual one.
    fn is_suspicious(&self, silent: Duration, least: Duration) -> bool {
        silent > least.max(2 * self.usual)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LEAST: Duration = Duration::from_millis(500);

    #[derive(Default)]
    struct Peer {
        silence: Silence,
        now: Duration,
        spoke: Duration,
    }

    impl Peer {
        /// Checks after a pause of `planned` ms that took `took` ms and ended with a message if the peer `speaks`.
        fn check(&mut self, planned: u32, took: u32, speaks: bool) -> (u128, bool) {
            self.now += took * MS;
            if speaks {
                self.spoke = self.now;
            }
            let last_seen = self.spoke.as_micros() as u64 + 1;
            let silent = self.silence.check(last_seen, Some(self.now - self.spoke), planned * MS);
            (silent.as_millis(), self.silence.is_suspicious(silent, LEAST))
        }
    }

    #[test]
    fn silence_is_counted_from_the_last_message() {
        let mut peer = Peer::default();
        (0..9).for_each(|_| assert_eq!(peer.check(250, 250, true), (0, false)));
        assert_eq!(peer.check(250, 251, false), (251, false));
        assert_eq!([(); 5].map(|()| peer.check(50, 50, false).1), [false, false, false, false, true]);
        assert_eq!(peer.check(50, 50, true), (0, false));
    }

    #[test]
    fn the_time_between_idle_pings_is_no_silence() {
        let mut peer = Peer::default();
        peer.check(250, 250, true);
        peer.silence.restart(peer.silence.last_seen);
        assert_eq!(peer.check(250, 2000, false), (250, false));
        let period = |members, arbiter| idle_period(&Timing::default(), members, arbiter).as_millis();
        assert_eq!(
            [period(1, 0), period(5, 0), period(6, 0), period(300, 0), period(3, 1)],
            [250, 250, 500, 2000, 2000]
        );
    }

    #[test]
    fn a_paused_node_does_not_suspect_its_peer() {
        let mut peer = Peer::default();
        peer.check(250, 250, true);
        assert_eq!(peer.check(250, 9000, false), (500, false));
    }

    #[test]
    fn a_peer_that_is_often_late_is_suspected_later() {
        let mut peer = Peer::default();
        peer.check(250, 250, true);
        (0..8).for_each(|_| _ = peer.check(100, 100, false));
        assert_eq!(peer.check(100, 100, true), (0, false));
        assert!((0..15).all(|_| !peer.check(100, 100, false).1), "it was silent for 0.9 s before");
        assert!((0..5).any(|_| peer.check(100, 100, false).1));
    }
}
