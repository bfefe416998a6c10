//! Tracks the requests in flight on one connection, and its liveness.
//!
//! A busy node still answers pings, so total silence while a response is due means that the node is stopped or the
//! network drops packets.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use kv_core::sync::lock;
use kv_wire::message::ToNode;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{LinkError, LinkResponse, Queued};

/// Shared by a connection's reader, writer and liveness check. The lock is never held across an await.
pub(super) struct InFlight {
    state: Mutex<State>,
    /// Wakes the writer: there is room, a ping is due, or the node said goodbye.
    pub changed: Notify,
}

struct State {
    calls: BTreeMap<u64, Reply>,
    room_for: usize,
    next_id: u64,
    silent_since: Instant,
    ping: Ping,
    goodbye: Option<String>,
}

type Reply = tokio::sync::oneshot::Sender<Result<LinkResponse, LinkError>>;

#[derive(PartialEq)]
enum Ping {
    None,
    Wanted,
    Sent,
}

impl InFlight {
    /// No request is admitted until [`InFlight::open`].
    pub fn new() -> InFlight {
        let state = State {
            calls: BTreeMap::new(),
            room_for: 0,
            next_id: 0,
            silent_since: Instant::now(),
            ping: Ping::None,
            goodbye: None,
        };
        InFlight { state: Mutex::new(state), changed: Notify::new() }
    }

    /// Sets the node's limit on concurrent requests.
    pub fn open(&self, in_flight_max: u32) {
        lock(&self.state).room_for = in_flight_max.max(1) as usize;
    }

    pub fn has_room(&self) -> bool {
        let state = lock(&self.state);
        state.calls.len() < state.room_for && state.goodbye.is_none()
    }

    /// Marks a request as sent and returns its message; `None` if it has expired or was cancelled.
    pub fn admit(&self, queued: Queued) -> Option<ToNode> {
        let left = queued.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || queued.reply.is_closed() || !queued.claim.take() {
            return None;
        }
        let mut state = lock(&self.state);
        let id = state.next_id();
        if state.calls.is_empty() && state.ping != Ping::Sent {
            state.silent_since = Instant::now();
        }
        state.calls.insert(id, queued.reply);
        Some(queued.ask.message(id, left))
    }

    pub fn complete(&self, id: u64, response: LinkResponse) {
        let mut state = lock(&self.state);
        let was_full = state.calls.len() >= state.room_for;
        if let Some(reply) = state.calls.remove(&id) {
            // The caller may have given up.
            let _ = reply.send(Ok(response));
        }
        if was_full {
            self.changed.notify_one();
        }
    }

    /// The node will close the connection after the pending responses, so nothing more may be sent.
    pub fn say_goodbye(&self, reason: String) {
        lock(&self.state).goodbye = Some(reason);
        self.changed.notify_one();
    }

    pub fn goodbye(&self) -> Option<String> {
        lock(&self.state).goodbye.clone()
    }

    pub fn heard(&self) {
        lock(&self.state).silent_since = Instant::now();
    }

    pub fn pong(&self) {
        lock(&self.state).ping = Ping::None;
    }

    /// Time since the last bytes arrived; zero if no response is due.
    pub fn silence(&self) -> Duration {
        let state = lock(&self.state);
        if state.calls.is_empty() && state.ping != Ping::Sent { Duration::ZERO } else { state.silent_since.elapsed() }
    }

    /// Schedules a ping if requests are in flight or the connection has been silent for `idle`.
    pub fn want_ping(&self, idle: Duration) {
        let mut state = lock(&self.state);
        if state.ping == Ping::None && (!state.calls.is_empty() || state.silent_since.elapsed() >= idle) {
            state.ping = Ping::Wanted;
            self.changed.notify_one();
        }
    }

    pub fn take_ping(&self) -> Option<ToNode> {
        let mut state = lock(&self.state);
        if state.ping != Ping::Wanted {
            return None;
        }
        if state.calls.is_empty() {
            state.silent_since = Instant::now();
        }
        state.ping = Ping::Sent;
        Some(ToNode::Ping(state.next_id()))
    }

    /// Fails every request in flight as [`LinkError::Lost`].
    pub fn lose_all(&self, reason: &str) {
        for (_, reply) in std::mem::take(&mut lock(&self.state).calls) {
            let _ = reply.send(Err(LinkError::Lost(reason.into())));
        }
    }
}

impl State {
    fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}
