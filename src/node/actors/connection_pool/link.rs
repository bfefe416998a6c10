//! One outgoing link: connecting, sending, receiving and reconnecting.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use bytes::{Bytes, BytesMut};
use kv_core::backoff::Backoff;
use kv_core::key::Key;
use kv_core::reap::ReapQuestion;
use kv_core::ring::Member;
use kv_wire::batch::{self, Batch};
use kv_wire::dial::dial;
use kv_wire::handshake::{Hello, Role, Welcome};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::net::Stream;
use kv_wire::peer::{PeerMessage, PeerReply, PeerRequest, PeerResponse, RepairRequest};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::io::{ReadHalf, WriteHalf, split};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::heartbeat::LastSeen;
use super::messages::LinkEvent;
use super::{LinkReader, PoolParts, Routes, mtu_probe};
use crate::peers::outbox::{Order, Outbox, Weigh};
use crate::peers::stores::{Origin, StoreEvent};
use crate::runtime::env::Moment;
use crate::runtime::tasks;

/// Maintains the link to one peer.
pub(super) struct Dialer {
    pub callee: Member,
    pub parts: PoolParts,
    pub routes: Arc<Routes>,
    pub pool: Recipient<LinkEvent>,
    pub last_seen: Arc<LastSeen>,
    /// Notified when the peer connects to this node.
    pub called: Arc<Notify>,
    /// See [`Probes`](super::Probes).
    pub probe: Arc<Notify>,
    pub started: Moment,
    pub rng: StdRng,
}

pub(super) struct Wire {
    pub reader: LinkReader<ReadHalf<Stream>>,
    pub write: WriteHalf<Stream>,
    pub version: u16,
    pub frame_bytes_max: u32,
}

impl Dialer {
    pub(super) async fn run(mut self) {
        let timing = &self.parts.config.node.timing;
        let mut backoff = Backoff::new(
            Duration::from_millis(timing.reconnect_min_ms),
            Duration::from_millis(timing.reconnect_max_ms),
        );
        let mut needs_probe = false;
        loop {
            let error = match self.connect(needs_probe).await {
                Ok(wire) => {
                    backoff.reset();
                    let error = self.exchange(wire).await;
                    needs_probe = error.kind() == io::ErrorKind::TimedOut;
                    error
                }
                Err(error) => error,
            };
            self.parts.stats.zones.set_round_trip(self.callee.store, None);
            self.pool.do_send(LinkEvent::Down { store: self.callee.store, reason: error.to_string() });
            let pause_ms = backoff.next_delay().as_millis() as u64;
            let jittered = self.rng.random_range(pause_ms / 2..=pause_ms);
            if timeout(Duration::from_millis(jittered), self.called.notified()).await.is_ok() {
                // The peer's listener may open slightly after its outgoing connections.
                backoff.reset();
            }
        }
    }

    async fn connect(&self, needs_probe: bool) -> io::Result<Wire> {
        let mut wire = self.dial().await?;
        if needs_probe {
            mtu_probe::run(&mut wire, Duration::from_millis(self.parts.config.node.timing.peer_timeout_ms)).await?;
        }
        Ok(wire)
    }

    /// Tries the ring's address, then the configured one: the peer may have moved while the ring could not change.
    async fn dial(&self) -> io::Result<Wire> {
        let callee = &self.callee;
        let listed = self.parts.config.cluster.node(callee.node).map(|listed| &listed.address);
        match (self.dial_at(&callee.address).await, listed.filter(|listed| **listed != callee.address)) {
            (Err(error), Some(listed)) => self.dial_at(listed).await.map_err(|_| error),
            (dialled, _) => dialled,
        }
    }

    async fn dial_at(&self, address: &str) -> io::Result<Wire> {
        let limit = Duration::from_millis(self.parts.config.node.timing.connect_timeout_ms);
        let role = Role::Peer {
            node: self.parts.config.node.id,
            cluster: self.parts.cluster,
            start: self.parts.start,
            callee: self.callee.store,
            arbiter: self.parts.arbiter as u16,
        };
        let hello = Hello::new(Some(self.parts.config.cluster.name.clone()), role);
        let (Welcome::Accepted { version, frame_bytes_max, .. }, stream) =
            dial(address, &hello, limit, &self.parts.config.node.transport()).await?
        else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "unexpected handshake reply: meant for a coordination link",
            ));
        };
        self.parts.redis.gate.check_peer(version)?;
        let (read, write) = split(stream);
        Ok(Wire {
            reader: LinkReader::new(read, self.parts.config.node.limits.frames()),
            write,
            version,
            frame_bytes_max,
        })
    }

    /// Sends requests and receives replies until the link fails.
    async fn exchange(&self, wire: Wire) -> io::Error {
        let Wire { mut reader, mut write, version, frame_bytes_max } = wire;
        let (attach, attached) = oneshot::channel();
        self.parts.redis.peer_filters.drop_filter(self.callee.store);
        self.last_seen.touch(self.started);
        self.pool.do_send(LinkEvent::Up { store: self.callee.store, version, attach });
        let Ok(outbox) = attached.await else { return io::ErrorKind::ConnectionAborted.into() };
        // A peer that neither reads nor answers fails the heartbeat sooner.
        let stall = Duration::from_millis(self.parts.config.node.limits.idle_timeout_ms);
        let discard = |message: &ToReplica| self.refuse_if_expired(message);
        let result = tokio::select! {
            biased;
            result = self.receive(&mut reader, &outbox, version) => result,
            result = outbox.write_discarding(&mut write, frame_bytes_max, stall, discard) => result,
            error = tasks::with_own_waker(self.heartbeat(&outbox)) => Err(error),
        };
        outbox.close();
        result.err().unwrap_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the peer"))
    }

    /// An expired request would only delay the requests behind it until they expire too.
    fn refuse_if_expired(&self, message: &ToReplica) -> bool {
        let is_expired = message.deadline_ms() == Some(0);
        if is_expired {
            let (from, refused) = (self.callee.store, vec![(message.id(), ReplicaError::Late)]);
            route(&self.routes, refused, |(id, _)| *id, |refused| StoreEvent::Refused { from, refused });
        }
        is_expired
    }

    async fn receive(
        &self,
        reader: &mut LinkReader<ReadHalf<Stream>>,
        outbox: &Outbox<ToReplica>,
        version: u16,
    ) -> io::Result<()> {
        let mut messages = vec![];
        while reader.read(outbox, &mut messages).await? {
            self.parts.redis.gate.check_peer(version)?;
            self.last_seen.touch(self.started);
            let mut answers: Vec<ToCoordinator> = vec![];
            for (_, frame) in messages.drain(..) {
                let batch = Batch::new(&frame)?;
                answers.reserve(batch.capacity());
                for answer in batch {
                    match answer? {
                        ToCoordinator::Pong(pong) => self.on_pong(pong),
                        PeerReply { response: PeerResponse::Echo(_), .. } => {}
                        answer => answers.push(answer),
                    }
                }
            }
            let from = self.callee.store;
            route(&self.routes, answers, ToCoordinator::id, |answers| StoreEvent::Answers { from, answers });
        }
        Ok(())
    }
}

/// Delivers items to the actors that sent the requests, in one message each.
pub(super) fn route<T>(routes: &Routes, items: Vec<T>, id: impl Fn(&T) -> u64, event: impl Fn(Vec<T>) -> StoreEvent) {
    let deliver = |origin, items| {
        if let Some(route) = routes.get(&origin) {
            route.do_send(event(items));
        }
    };
    let first = items.first().and_then(|item| Origin::of(id(item)));
    if let Some(only) = first.filter(|first| items.iter().all(|item| Origin::of(id(item)) == Some(*first))) {
        return deliver(only, items);
    }
    let mut by_origin: BTreeMap<Origin, Vec<T>> = BTreeMap::new();
    for item in items {
        if let Some(origin) = Origin::of(id(&item)) {
            by_origin.entry(origin).or_default().push(item);
        }
    }
    for (origin, items) in by_origin {
        deliver(origin, items);
    }
}

/// The requests for one key stay in order. Other requests are independent, or are sent only after the replies that
/// they depend on.
pub(super) fn request_order(request: &ToReplica) -> Order {
    let of_key = |key: &Key| Order::Group(BuildHasherDefault::<DefaultHasher>::new().hash_one(key));
    match request {
        ToReplica::Store { key, .. }
        | ToReplica::Fetch { key, .. }
        | ToReplica::Examine { key, .. }
        | ToReplica::Claim { key, .. }
        | ToReplica::Propose { key, .. }
        | ToReplica::Release { key, .. }
        | PeerMessage {
            request: PeerRequest::Wake { key, .. } | PeerRequest::Query { key, .. } | PeerRequest::Pages { key, .. },
            ..
        } => of_key(key),
        ToReplica::Forward { request, .. } => of_key(request.operation.key()),
        PeerMessage { request: PeerRequest::Forward(command), .. } => of_key(command.request.operation.key()),
        // The receiver stops when it arrives.
        ToReplica::DrainedAck => Order::Last,
        _ => Order::Any,
    }
}

impl Weigh for ToReplica {
    fn write_directly(&self, out: &mut BytesMut) -> bool {
        batch::write_request(self, out)
    }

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
                ToReplica::Forward { request, .. } => request.weight(),
                PeerMessage { request, .. } => request.weight(),
                ToReplica::Count { bucket, .. } => bucket.len(),
                ToReplica::Scan { scan, .. } | ToReplica::ScanValues { scan, .. } => {
                    scan.prefix.len() + scan.after.as_ref().map_or(0, Bytes::len)
                }
                ToReplica::ScanNames { names, .. } => names.iter().map(|name| size_of::<Bytes>() + name.len()).sum(),
                ToReplica::Clocks { leaves, after, .. } => 4 * leaves.len() + after.as_ref().map_or(0, Bytes::len),
                ToReplica::Sums { nodes, .. } => size_of_val(&nodes[..]),
                ToReplica::Pull { after, .. } => after.as_ref().map_or(0, Bytes::len),
                ToReplica::Objects { keys, .. } => keys.iter().map(|key| size_of::<Bytes>() + key.len()).sum(),
                ToReplica::Reap { question, .. } => reap_weight(question),
                ToReplica::Leaves { .. }
                | ToReplica::CountBuckets { .. }
                | ToReplica::Missed { .. }
                | ToReplica::Script { .. }
                | ToReplica::Sample { .. }
                | ToReplica::Ping(_)
                | ToReplica::DrainedAck => 0,
            }
    }

    /// The receiver counts from the first byte. Queueing must not extend the timeout past a version's age limit.
    fn waited(&mut self, waited: Duration) {
        let waited_ms = u32::try_from(waited.as_millis()).unwrap_or(u32::MAX);
        if let ToReplica::Store { deadline_ms, .. }
        | ToReplica::Fetch { deadline_ms, .. }
        | ToReplica::Forward { deadline_ms, .. }
        | ToReplica::Claim { deadline_ms, .. }
        | ToReplica::Propose { deadline_ms, .. }
        | ToReplica::ScanValues { deadline_ms, .. }
        | ToReplica::ScanNames { deadline_ms, .. }
        | PeerMessage {
            request: PeerRequest::Repair { request: RepairRequest::Ingest { deadline_ms, .. }, .. },
            ..
        }
        | ToReplica::Scan { deadline_ms, .. } = self
        {
            *deadline_ms = deadline_ms.saturating_sub(waited_ms);
        } else if let PeerMessage { request: PeerRequest::Forward(command), .. } = self {
            command.deadline_ms = command.deadline_ms.saturating_sub(waited_ms);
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
