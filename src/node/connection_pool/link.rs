//! One link: dial, greet, carry, notice when it is dead, dial again.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::Recipient;
use bytes::Bytes;
use rand::Rng;
use rand::rngs::StdRng;
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::messages::LinkEvent;
use super::{PoolParts, Routes};
use crate::core::reap::ReapQuestion;
use crate::core::ring::Member;
use crate::node::env::Moment;
use crate::node::outbox::{Outbox, Weigh};
use crate::node::stores::{Origin, StoreEvent};
use crate::wire::dial::dial;
use crate::wire::frame::{self, FrameLimits, FrameReader};
use crate::wire::handshake::{Hello, Role, Welcome};
use crate::wire::heartbeat;
use crate::wire::message::{ToCoordinator, ToReplica};
use crate::wire::net::Stream;

/// Looks at a peer that owes an answer, in the time between two pings.
const LOOKS: u32 = 5;
/// With each word a peer's longest silence is forgotten by this part: after some ten seconds half of it is left.
const FORGETTING: u32 = 64;

/// When the other side was last heard, in microseconds since the pool began plus one; zero for never.
#[derive(Debug, Default)]
pub(super) struct Heard(AtomicU64);

impl Heard {
    fn touch(&self, since: Moment) {
        self.0.store(since.elapsed().as_micros() as u64 + 1, Ordering::Relaxed);
    }

    /// How long ago; `None` if never.
    pub(super) fn ago(&self, since: Moment) -> Option<Duration> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            at => Some(since.elapsed().saturating_sub(Duration::from_micros(at - 1))),
        }
    }
}

/// Keeps one link.
pub(super) struct Dialer {
    pub callee: Member,
    pub parts: PoolParts,
    pub routes: Arc<Routes>,
    pub pool: Recipient<LinkEvent>,
    pub heard: Arc<Heard>,
    /// The callee has dialled this node: it is there.
    pub called: Arc<Notify>,
    pub started: Moment,
    pub rng: StdRng,
}

struct Wire {
    reader: FrameReader<ReadHalf<Stream>>,
    write: WriteHalf<Stream>,
    version: u16,
    frame_bytes_max: u32,
}

impl Dialer {
    pub(super) async fn run(mut self) {
        let timing = self.parts.config.node.timing.clone();
        let mut pause_ms = timing.reconnect_min_ms;
        loop {
            let error = match self.dial().await {
                Ok(wire) => {
                    pause_ms = timing.reconnect_min_ms;
                    self.carry(wire).await
                }
                Err(error) => error,
            };
            self.pool.do_send(LinkEvent::Down { store: self.callee.store, reason: error.to_string() });
            let jittered = self.rng.random_range(pause_ms / 2..=pause_ms);
            let is_called = timeout(Duration::from_millis(jittered), self.called.notified()).await.is_ok();
            // Its door may open a moment after it calls.
            pause_ms = if is_called { timing.reconnect_min_ms } else { (pause_ms * 2).min(timing.reconnect_max_ms) };
        }
    }

    /// Where the ring says that it is, else where the configuration does: it may have moved while nobody could be told.
    async fn dial(&self) -> io::Result<Wire> {
        let callee = &self.callee;
        let listed = self.parts.config.cluster.node(callee.node).map(|listed| &listed.address);
        match (self.dial_at(&callee.address).await, listed.filter(|listed| **listed != callee.address)) {
            (Err(error), Some(listed)) => self.dial_at(listed).await.map_err(|_| error),
            (dialled, _) => dialled,
        }
    }

    async fn dial_at(&self, address: &str) -> io::Result<Wire> {
        let patience = Duration::from_millis(self.parts.config.node.timing.connect_timeout_ms);
        let role = Role::Peer {
            node: self.parts.config.node.id,
            cluster: self.parts.cluster,
            start: self.parts.start,
            callee: self.callee.store,
            arbiter: self.parts.arbiter as u16,
        };
        let hello = Hello::new(Some(self.parts.config.cluster.name.clone()), role);
        let (Welcome::Accepted { version, frame_bytes_max, .. }, stream) =
            dial(address, &hello, patience, &self.parts.config.node.transport()).await?
        else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "it answers as to a coordination link"));
        };
        let (read, write) = split(stream);
        Ok(Wire { reader: FrameReader::new(read, self.limits()), write, version, frame_bytes_max })
    }

    fn limits(&self) -> FrameLimits {
        let limits = &self.parts.config.node.limits;
        FrameLimits { frame_bytes_max: limits.frame_bytes_max, message_bytes_max: limits.message_bytes_max }
    }

    /// Carries calls and replies until something breaks; returns what.
    async fn carry(&self, wire: Wire) -> io::Error {
        let Wire { mut reader, mut write, version, frame_bytes_max } = wire;
        let (attach, attached) = oneshot::channel();
        self.heard.touch(self.started);
        self.pool.do_send(LinkEvent::Up { store: self.callee.store, version, attach });
        let Ok(outbox) = attached.await else { return io::ErrorKind::ConnectionAborted.into() };
        let stall = Duration::from_millis(self.parts.config.node.timing.peer_timeout_ms);
        let result = tokio::select! {
            biased;
            result = self.receive(&mut reader) => result,
            result = outbox.write_to(&mut write, frame_bytes_max, stall) => result,
            error = self.heartbeat(&outbox) => Err(error),
        };
        outbox.close();
        result.err().unwrap_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the other node"))
    }

    async fn receive(&self, reader: &mut FrameReader<ReadHalf<Stream>>) -> io::Result<()> {
        let mut messages: Vec<Bytes> = vec![];
        while reader.read(&mut messages).await? {
            self.heard.touch(self.started);
            let mut answers: Vec<ToCoordinator> = vec![];
            for message in messages.drain(..) {
                answers.append(&mut frame::decode(&message)?);
            }
            answers.retain(|answer| match answer {
                ToCoordinator::Pong(pong) => {
                    let told = heartbeat::told(*pong, self.beat());
                    told.inspect(|told| self.parts.env.tell_clock(&self.callee, *told));
                    false
                }
                _ => true,
            });
            let from = self.callee.store;
            route(&self.routes, answers, ToCoordinator::id, |answers| StoreEvent::Answers { from, answers });
        }
        Ok(())
    }

    /// Pings, tells when the other node falls silent and when it is heard again, and returns once it was silent for too long.
    async fn heartbeat(&self, outbox: &Outbox<ToReplica>) -> io::Error {
        let timing = &self.parts.config.node.timing;
        let (interval, patience) =
            (Duration::from_millis(timing.ping_interval_ms), Duration::from_millis(timing.peer_timeout_ms));
        let (mut silence, mut is_silent) = (Silence::default(), false);
        loop {
            // A full outbox needs no heartbeat: there is enough to answer.
            let _ = outbox.push(ToReplica::Ping(self.beat()));
            // Who owes an answer to a whole interval is looked at more often.
            let pause = if silence.is_overdue { interval / LOOKS } else { interval };
            sleep(pause).await;
            let silent = silence.look(self.heard.0.load(Ordering::Relaxed), self.heard.ago(self.started), pause);
            if silent >= patience {
                let message = format!("silent for {} ms", timing.peer_timeout_ms);
                return io::Error::new(io::ErrorKind::TimedOut, message);
            }
            if is_silent != silence.is_strange(silent, timing.silence()) {
                is_silent = !is_silent;
                self.pool.do_send(LinkEvent::Silent { store: self.callee.store, is_silent });
            }
        }
    }

    /// The number of a heartbeat sent now: milliseconds, so that its answer tells how long it took.
    fn beat(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

/// How long a peer has been silent while this node was awake: one that was stopped for a while must not blame the others for it.
#[derive(Default)]
struct Silence {
    /// When it was last heard, as [`Heard`] counts.
    heard: u64,
    /// The pauses since, with the one in which it was heard.
    awake: Duration,
    /// Whether a whole pause has passed without a word.
    is_overdue: bool,
    /// The longest silence of late that ended: on a busy machine words come late.
    usual: Duration,
}

impl Silence {
    /// Looks after a pause of this length; zero if a word came in it.
    fn look(&mut self, heard: u64, ago: Option<Duration>, pause: Duration) -> Duration {
        self.is_overdue = heard == self.heard;
        if self.is_overdue {
            self.awake += pause;
            return ago.unwrap_or_default().min(self.awake);
        }
        let ended = Duration::from_micros(heard - self.heard).min(self.awake + pause);
        self.usual = ended.max(self.usual - self.usual / FORGETTING);
        (self.heard, self.awake) = (heard, pause);
        Duration::ZERO
    }

    /// Whether a silence is longer than can be expected, and than `least`.
    fn is_strange(&self, silent: Duration, least: Duration) -> bool {
        silent > least.max(2 * self.usual)
    }
}

/// Sends what came back to whoever asked, in one message each.
pub(super) fn route<T>(routes: &Routes, items: Vec<T>, id: impl Fn(&T) -> u64, event: impl Fn(Vec<T>) -> StoreEvent) {
    let mut by_origin: BTreeMap<Origin, Vec<T>> = BTreeMap::new();
    let first = items.first().and_then(|item| Origin::of(id(item)));
    if let Some(only) = first.filter(|first| items.iter().all(|item| Origin::of(id(item)) == Some(*first))) {
        by_origin.insert(only, items);
    } else {
        for item in items {
            if let Some(origin) = Origin::of(id(&item)) {
                by_origin.entry(origin).or_default().push(item);
            }
        }
    }
    for (origin, items) in by_origin {
        if let Some(route) = routes.get(&origin) {
            route.do_send(event(items));
        }
    }
}

impl Weigh for ToReplica {
    fn weight(&self) -> usize {
        const OVERHEAD: usize = 64;
        OVERHEAD
            + match self {
                ToReplica::Store { key, object, .. } | ToReplica::Propose { key, object, .. } => {
                    key.name.len() + object.len()
                }
                ToReplica::Fetch { key, .. }
                | ToReplica::Examine { key, .. }
                | ToReplica::Claim { key, .. }
                | ToReplica::Release { key, .. } => key.name.len(),
                ToReplica::Forward { request, .. } | ToReplica::ForwardOrdered { request, .. } => request.weight(),
                ToReplica::Count { bucket, .. } => bucket.len(),
                ToReplica::Scan { scan, .. } => scan.prefix.len() + scan.after.as_ref().map_or(0, Bytes::len),
                ToReplica::Clocks { leaves, after, .. } => 4 * leaves.len() + after.as_ref().map_or(0, Bytes::len),
                ToReplica::Sums { nodes, .. } => size_of_val(&nodes[..]),
                ToReplica::Pull { after, .. } => after.as_ref().map_or(0, Bytes::len),
                ToReplica::Objects { keys, .. } => keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum(),
                ToReplica::Reap { question, .. } => reap_weight(question),
                ToReplica::Leaves { .. }
                | ToReplica::Missed { .. }
                | ToReplica::Script { .. }
                | ToReplica::Ping(_)
                | ToReplica::DrainedAck => 0,
            }
    }

    /// Its receiver counts from the arrival. A version must not become older than it may by waiting here.
    fn waited(&mut self, waited: Duration) {
        let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        if let ToReplica::Store { deadline_ms, .. }
        | ToReplica::Fetch { deadline_ms, .. }
        | ToReplica::Forward { deadline_ms, .. }
        | ToReplica::ForwardOrdered { deadline_ms, .. }
        | ToReplica::Claim { deadline_ms, .. }
        | ToReplica::Propose { deadline_ms, .. }
        | ToReplica::Scan { deadline_ms, .. } = self
        {
            *deadline_ms = deadline_ms.saturating_sub(waited_ms);
        }
    }
}

fn reap_weight(question: &ReapQuestion) -> usize {
    match question {
        ReapQuestion::Look => 0,
        ReapQuestion::Held(keys) => keys.iter().map(|key| size_of_val(key) + key.0.len()).sum(),
        ReapQuestion::Remove(removals) => {
            removals.iter().map(|removal| size_of_val(removal) + removal.stored.len()).sum()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const LEAST: Duration = Duration::from_millis(500);

    /// A peer, and how long ago it spoke.
    #[derive(Default)]
    struct Peer {
        silence: Silence,
        now: Duration,
        spoke: Duration,
    }

    impl Peer {
        /// Looks after a pause that should take `planned` milliseconds and takes `took`; a word comes right before it ends, or none.
        fn look(&mut self, planned: u32, took: u32, speaks: bool) -> (u128, bool) {
            self.now += took * MS;
            if speaks {
                self.spoke = self.now;
            }
            let heard = self.spoke.as_micros() as u64 + 1;
            let silent = self.silence.look(heard, Some(self.now - self.spoke), planned * MS);
            (silent.as_millis(), self.silence.is_strange(silent, LEAST))
        }
    }

    #[test]
    fn silence_is_counted_from_the_last_word() {
        let mut peer = Peer::default();
        (0..9).for_each(|_| assert_eq!(peer.look(250, 250, true), (0, false)));
        assert_eq!(peer.look(250, 251, false), (251, false));
        assert_eq!([(); 5].map(|()| peer.look(50, 50, false).1), [false, false, false, false, true]);
        assert_eq!(peer.look(50, 50, true), (0, false));
    }

    #[test]
    fn who_was_stopped_blames_nobody() {
        let mut peer = Peer::default();
        peer.look(250, 250, true);
        assert_eq!(peer.look(250, 9000, false), (500, false));
    }

    #[test]
    fn who_is_often_late_is_not_suspected_so_soon() {
        let mut peer = Peer::default();
        peer.look(250, 250, true);
        (0..8).for_each(|_| _ = peer.look(100, 100, false));
        assert_eq!(peer.look(100, 100, true), (0, false));
        assert!((0..15).all(|_| !peer.look(100, 100, false).1), "it was silent for 0.9 s before");
        assert!((0..5).any(|_| peer.look(100, 100, false).1));
    }
}
