//! RPC links between Nookeeper replicas.
//!
//! Each peer and direction has one TCP connection, separate from data traffic. The caller connects on demand ([`dial`])
//! and multiplexes numbered requests over it ([`carry`]); the peer responds in any order ([`serve`]). Payloads are
//! opaque here and defined in [`message`].
//!
//! A failed call reports whether the peer may have received it. Calls fail fast while a peer is unreachable or in
//! backoff. A connection that is silent while requests are in flight is replaced, because TCP may never report the
//! loss. Any bytes end the silence, and the peer sends some while it receives or works on a request. An idle link is
//! closed, and reopened by the next call. `keepalive` keeps the links to and from voters in use.
//!
//! A peer is identified by its store, not its address. No request is sent unless the handshake shows the intended store
//! and the store passes this replica's checks.

mod carry;
mod dial;
pub(super) mod message;
pub(super) mod serve;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::StoreId;
use kv_core::sync::lock;
use kv_wire::frame::FrameLimits;
use kv_wire::handshake::{Keeper, Refusal};
use kv_wire::tls::Transport;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::Judge;
use super::timing::Timing;
use super::types::{Endpoint, RaftId, Roster};

/// Large enough for a log entry and its envelope.
const LIMITS: FrameLimits = FrameLimits { frame_bytes_max: 1 << 20, message_bytes_max: 64 << 20 };
/// The limit on queued requests per peer. Further ones are refused.
const QUEUE_MAX: usize = 1024;
/// A link is closed after this long without traffic.
const IDLE: Duration = Duration::from_secs(60);

/// The limit on remembered caller addresses.
const MET_MAX: usize = 4096;

/// A request or response on the wire.
#[derive(serde::Serialize, serde::Deserialize)]
struct Envelope {
    /// The request number within the connection, from 1. A response with 0 is only a sign of life.
    call: u64,
    #[serde(with = "kv_core::blob")]
    body: Bytes,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The peer has not received the request and never will.
    #[error("{0}")]
    NotSent(String),
    /// The peer may have received the request.
    #[error("{0}")]
    Lost(String),
}

struct QueuedCall {
    body: Bytes,
    answer: oneshot::Sender<Result<Bytes, CallError>>,
}

/// The state that all of a replica's links share.
pub(super) struct LinkContext {
    pub own: RaftId,
    pub judge: Judge,
    pub timing: Timing,
    /// The configured addresses, by node ID.
    pub listed: BTreeMap<u32, String>,
    pub runtime: Handle,
    pub seed: u64,
    /// This replica's identity in handshakes.
    pub keeper: watch::Sender<Keeper>,
    /// The latest permanent refusal from a peer.
    pub refused: watch::Sender<Option<Refusal>>,
    pub transport: Transport,
    pub cluster: Option<String>,
    /// Becomes true at shutdown.
    pub stop: watch::Receiver<bool>,
}

pub(super) struct Links {
    common: Arc<LinkContext>,
    peers: Mutex<Peers>,
}

#[derive(Default)]
struct Peers {
    links: BTreeMap<RaftId, Link>,
    /// The addresses from the roster, which may be newer than Raft's.
    known: BTreeMap<StoreId, Endpoint>,
    /// The addresses that callers advertised. The registry may lack them, since updating it needs a majority.
    met: BTreeMap<StoreId, String>,
}

/// The local handle to a link's task.
#[derive(Clone)]
struct Link {
    queue: mpsc::Sender<QueuedCall>,
    places: watch::Sender<Vec<String>>,
    heard: watch::Receiver<Option<Instant>>,
    is_down: Arc<AtomicBool>,
}

impl Links {
    pub fn new(common: LinkContext) -> Links {
        Links { common: Arc::new(common), peers: Mutex::default() }
    }

    /// Sets the identity for future handshakes.
    pub fn set_keeper(&self, keeper: Keeper) {
        self.common.keeper.send_replace(keeper);
    }

    pub fn note_refusal(&self, refusal: Refusal) {
        self.common.refused.send_replace(Some(refusal));
    }

    /// Updates the peers' addresses.
    pub fn set_roster(&self, roster: &Roster) {
        let mut peers = lock(&self.peers);
        peers.known = roster.members.clone();
        for (id, link) in &peers.links {
            if let Some(endpoint) = peers.known.get(&id.store) {
                link.go_to(peers.places(id.store, endpoint, &self.common.listed));
            }
        }
    }

    /// Records the address that an incoming caller advertised.
    pub fn meet(&self, caller: &Keeper) {
        let mut peers = lock(&self.peers);
        if !caller.address.is_empty() && peers.met.len() < MET_MAX {
            peers.met.insert(caller.start.store, caller.address.clone());
        }
    }

    /// Sends a request and waits for the response. `endpoint` is the peer's address according to Raft. Cancel-safe.
    pub async fn call(&self, to: RaftId, endpoint: &Endpoint, body: Bytes) -> Result<Bytes, CallError> {
        if body.len() > LIMITS.message_bytes_max as usize {
            return Err(CallError::NotSent(format!("a message of {} bytes exceeds the size limit", body.len())));
        }
        let (answer, answered) = oneshot::channel();
        let link = self.link(to, endpoint);
        if link.queue.try_send(QueuedCall { body, answer }).is_err() {
            return Err(CallError::NotSent(format!("{QUEUE_MAX} requests are already queued, or the link is closing")));
        }
        answered.await.unwrap_or_else(|_| Err(CallError::Lost("the link is closed".into())))
    }

    /// Connects to a peer ahead of a call, unless the link is open.
    pub fn open(&self, to: RaftId, endpoint: &Endpoint) {
        // The link connects for a cancelled call, but does not send it.
        let _ = self.link(to, endpoint).queue.try_send(QueuedCall { body: Bytes::new(), answer: oneshot::channel().0 });
    }

    /// The time of the last response on the link to a peer.
    pub fn heard(&self, from: RaftId) -> Option<Instant> {
        lock(&self.peers).links.get(&from).and_then(|link| *link.heard.borrow())
    }

    /// Whether the link has broken or failed to connect, and has not connected since.
    pub fn is_down(&self, peer: RaftId) -> bool {
        lock(&self.peers).links.get(&peer).is_some_and(|link| link.is_down.load(Ordering::Relaxed))
    }

    /// Whether the peer has responded within the silence timeout.
    pub fn is_live(&self, peer: RaftId) -> bool {
        peer == self.common.own || self.heard(peer).is_some_and(|at| at.elapsed() < self.common.timing.silence())
    }

    fn link(&self, to: RaftId, endpoint: &Endpoint) -> Link {
        let mut peers = lock(&self.peers);
        let places = peers.places(to.store, endpoint, &self.common.listed);
        if let Some(link) = peers.links.get(&to).filter(|link| !link.queue.is_closed()) {
            link.go_to(places);
            return link.clone();
        }
        peers.links.retain(|_, link| !link.queue.is_closed());
        let link = self.begin(to, places);
        peers.links.insert(to, link.clone());
        link
    }

    fn begin(&self, to: RaftId, places: Vec<String>) -> Link {
        let (queue, calls) = mpsc::channel(QUEUE_MAX);
        let (places, dialled) = watch::channel(places);
        let (heard_at, heard) = watch::channel(None);
        let seed = self.common.seed ^ to.store.0 as u64;
        let rng = StdRng::seed_from_u64(seed);
        let is_down = Arc::<AtomicBool>::default();
        let far = dial::Dialer {
            to,
            places: dialled,
            last: None,
            common: self.common.clone(),
            heard: heard_at,
            is_down: is_down.clone(),
            rng,
        };
        self.common.runtime.spawn(far.run(calls));
        Link { queue, places, heard, is_down }
    }
}

impl Peers {
    /// A store's candidate addresses, most likely first. The handshake identifies the store, so a wrong address is
    /// harmless.
    fn places(&self, store: StoreId, endpoint: &Endpoint, listed: &BTreeMap<u32, String>) -> Vec<String> {
        let Endpoint { node, address } = self.known.get(&store).unwrap_or(endpoint);
        let mut places: Vec<String> = vec![];
        for place in [self.met.get(&store), Some(address), listed.get(node)].into_iter().flatten() {
            if !places.contains(place) {
                places.push(place.clone());
            }
        }
        places
    }
}

impl Link {
    fn go_to(&self, places: Vec<String>) {
        self.places.send_if_modified(|old| {
            let differs = *old != places;
            *old = places;
            differs
        });
    }
}
