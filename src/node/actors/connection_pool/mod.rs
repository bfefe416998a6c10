//! The ConnectionPool actor: one multiplexed link to each other node, per arbiter.
//!
//! Each `link` is a task that connects, writes its outbox, passes on batches of replies and sends heartbeats. It
//! reconnects with jittered exponential backoff, or immediately when the peer connects to this node. The pool owns the
//! outboxes, follows ring membership and publishes which peers are reachable. A message that cannot be sent is refused
//! immediately, so that the coordinator can try another replica.
//!
//! A process can hang while its sockets stay open, so failure detection has two stages. After half of `peer_timeout_ms`
//! the peer is *silent*: new requests avoid it, and operations that depend on it alone give up. That is cheap if the
//! peer was only busy. After the full timeout the link is closed, which fails all requests on it. Any bytes from
//! the peer end its silence, and so does evidence that it reads a long message.

mod heartbeat;
mod link;
pub mod messages;
mod mtu_probe;
mod reader;

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::prelude::*;
use kv_config::Config;
use kv_core::database::DatabaseZero;
use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use kv_core::ring::Member;
use kv_wire::message::{ReplicaError, ToReplica};
use kv_wire::peer::PeerMessage;
use kv_wire::report::PeerReport;
use tokio::sync::Notify;

use self::heartbeat::LastSeen;
pub(crate) use self::heartbeat::{Probes, idle_period};
use self::messages::{Called, LinkEvent, PeerConnected, ReportPeers};
pub(crate) use self::reader::LinkReader;
use crate::actors::ring_manager::RingChanged;
use crate::cluster::view::{SharedHealth, SharedRing};
use crate::peers::outbox::{NotTaken, Outbox, OutboxLimits};
use crate::peers::stores::{Origin, PeerSend, StoreEvent};
use crate::redis::{Feature, RedisState};
use crate::runtime::env::{Env, Moment, Purpose, now};
use crate::runtime::tasks;
use crate::stats::{Counter, Stats};

/// The recipient of replies for each request origin.
pub type Routes = BTreeMap<Origin, Recipient<StoreEvent>>;

#[derive(Clone)]
pub struct PoolParts {
    pub cluster: ClusterId,
    pub start: Start,
    pub config: Arc<Config>,
    pub ring: SharedRing,
    /// Where the pool publishes the reachable peers.
    pub health: SharedHealth,
    pub stats: Arc<Stats>,
    pub env: Env,
    pub arbiter: usize,
    pub redis: Arc<RedisState>,
    pub(crate) probes: Arc<Probes>,
}

struct Peer {
    outbox: Option<Arc<Outbox<ToReplica>>>,
    /// The protocol version of the latest link, or zero.
    version: u16,
    /// Whether the link is open but the peer is not responding.
    is_silent: bool,
    called: Arc<Notify>,
    link: tokio::task::JoinHandle<()>,
    address: String,
    last_seen: Arc<LastSeen>,
    /// Whether a link has ever been up. Until then the peer may simply not have started.
    was_connected: bool,
    last_error: Option<String>,
}

pub struct ConnectionPool {
    parts: PoolParts,
    routes: Arc<Routes>,
    peers: BTreeMap<StoreId, Peer>,
    started: Moment,
    subscriber: Recipient<PeerConnected>,
}

impl ConnectionPool {
    /// The links start when the actor does. `subscriber` is notified of each one that comes up.
    pub(crate) fn new(parts: PoolParts, routes: Routes, subscriber: Recipient<PeerConnected>) -> ConnectionPool {
        ConnectionPool { parts, routes: Arc::new(routes), peers: BTreeMap::new(), started: now(), subscriber }
    }

    /// Enables what every peer is known to support. Tells all peers if that is news, and else `connected`.
    fn update_feature_gate(&self, connected: Option<StoreId>) {
        let gate = &self.parts.redis.gate;
        if connected.is_some() {
            gate.record_link();
        }
        let oldest = self.peers.values().map(|peer| peer.version).min().unwrap_or(u16::MAX);
        let is_news = Feature::of(oldest).is_some_and(|feature| gate.enable(feature));
        for store in self.peers.keys().filter(|store| is_news || connected == Some(**store)) {
            self.send(*store, vec![PeerMessage { id: 0, request: gate.announcement() }]);
        }
    }

    /// Opens links to new ring members and closes those to former ones.
    fn follow_ring(&mut self, ctx: &mut Context<Self>) {
        let view = self.parts.ring.load_full();
        // An older node would serve another bucket as database 0, so it is refused before all members have started.
        if view.buckets.database_zero() == DatabaseZero::Db0 {
            self.parts.redis.gate.enable(Feature::Version10);
        }
        // A replaced store has no node. Another store answers at its address.
        let served = |member: &&Member| member.node != NodeId::NONE;
        let is_member = |store: StoreId, peer: &Peer| {
            view.ring.member(store).filter(served).is_some_and(|m| m.address == peer.address)
        };
        let gone: Vec<StoreId> =
            self.peers.iter().filter(|(store, peer)| !is_member(**store, peer)).map(|(store, _)| *store).collect();
        for store in gone {
            if let Some(peer) = self.peers.remove(&store) {
                peer.link.abort();
                self.parts.env.clocks().forget(store);
                self.lost(store);
            }
        }
        for member in view.ring.members().iter().filter(served) {
            if member.store == self.parts.start.store || self.peers.contains_key(&member.store) {
                continue;
            }
            let (last_seen, called) = (Arc::new(LastSeen::default()), Arc::new(Notify::new()));
            let dialer = link::Dialer {
                callee: member.clone(),
                parts: self.parts.clone(),
                routes: self.routes.clone(),
                pool: ctx.address().recipient(),
                last_seen: last_seen.clone(),
                called: called.clone(),
                probe: self.parts.probes.of(member.store),
                started: self.started,
                rng: self.parts.env.rng(member.store.0 as u64 ^ self.parts.arbiter as u64, Purpose::Reconnect),
            };
            let link = tasks::spawn(dialer.run());
            let (address, outbox, last_error) = (member.address.clone(), None, None);
            let peer = Peer {
                outbox,
                version: 0,
                is_silent: false,
                called,
                link,
                address,
                last_seen,
                was_connected: false,
                last_error,
            };
            self.peers.insert(member.store, peer);
        }
        self.update_feature_gate(None);
    }

    fn publish_health(&self) {
        let is_reachable = |peer: &Peer| peer.outbox.is_some() && !peer.is_silent;
        let reachable = self.peers.iter().filter(|(_, peer)| is_reachable(peer)).map(|(store, _)| *store);
        self.parts.health.store(Arc::new(reachable.collect()));
        // A primary may have failed between a write and its wake-up.
        self.parts.redis.waiters.wake_all();
    }

    fn limits(&self) -> OutboxLimits {
        let limits = &self.parts.config.node.limits;
        OutboxLimits { messages: limits.link_queue_max as usize, bytes: limits.link_queue_bytes_max as usize }
    }

    /// Notifies all actors that this store will not answer their outstanding requests.
    fn lost(&self, store: StoreId) {
        self.publish_health();
        self.routes.values().for_each(|route| route.do_send(StoreEvent::Lost { from: store }));
    }

    fn send(&self, to: StoreId, messages: Vec<ToReplica>) {
        let link = self.peers.get(&to).and_then(|peer| Some((peer.outbox.as_deref()?, peer)));
        // The feature gate may have opened since the handshake. The link then ends with the peer's next message.
        let link = link.filter(|(_, peer)| self.parts.redis.gate.check_peer(peer.version).is_ok());
        let refuse = |messages: Vec<ToReplica>, error: ReplicaError| {
            messages.into_iter().map(|message| (message.id(), error.clone())).collect::<Vec<_>>()
        };
        let refused = match link {
            None => refuse(messages, ReplicaError::Unreachable),
            Some((outbox, Peer { last_seen, .. })) => {
                self.parts.stats.add(Counter::PeerRequests, messages.len() as u64);
                if messages.iter().any(|message| message.id() != 0) {
                    last_seen.on_request();
                }
                match outbox.push_batch(messages) {
                    Ok(()) => vec![],
                    Err((left, NotTaken::Closed)) => refuse(left, ReplicaError::Unreachable),
                    Err((left, NotTaken::Full)) => {
                        refuse(left, ReplicaError::Overloaded("limits.link_queue_max".into()))
                    }
                }
            }
        };
        link::route(&self.routes, refused, |(id, _)| *id, |refused| StoreEvent::Refused { from: to, refused });
    }

    fn report(&self) -> Vec<PeerReport> {
        let view = self.parts.ring.load();
        let report = |(store, peer): (&StoreId, &Peer)| PeerReport {
            node: view.ring.node_of(*store),
            address: peer.address.clone(),
            up: peer.outbox.is_some(),
            last_heard_ms: peer.last_seen.ago(self.started).map(|ago| ago.as_millis() as u64),
            latency_us: None,
            in_flight: peer.outbox.as_ref().map_or(0, |outbox| outbox.len() as u64),
            trouble: peer.last_error.clone().or_else(|| self.parts.env.clocks().trouble(*store)),
        };
        self.peers.iter().map(report).collect()
    }
}

impl Actor for ConnectionPool {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.follow_ring(ctx);
    }
}

/// The link tasks would otherwise outlive the actor.
impl Drop for ConnectionPool {
    fn drop(&mut self) {
        self.peers.values().for_each(|peer| peer.link.abort());
    }
}

impl Handler<RingChanged> for ConnectionPool {
    type Result = ();

    fn handle(&mut self, _: RingChanged, ctx: &mut Context<Self>) {
        self.follow_ring(ctx);
        // New primaries do not know this node's blocked clients.
        if self.parts.arbiter == 0 {
            self.parts.redis.waiters.wake_all();
        }
    }
}

impl Handler<PeerSend> for ConnectionPool {
    type Result = ();

    fn handle(&mut self, send: PeerSend, _: &mut Context<Self>) {
        self.send(send.to, send.messages);
    }
}

impl Handler<LinkEvent> for ConnectionPool {
    type Result = ();

    fn handle(&mut self, event: LinkEvent, _: &mut Context<Self>) {
        let (limits, node) = (self.limits(), self.parts.config.node.id);
        match event {
            LinkEvent::Up { store, version, attach } => {
                let Some(peer) = self.peers.get_mut(&store) else { return };
                let outbox = Arc::new(Outbox::for_peer(limits, link::request_order));
                log::info!("connected to peer {}", peer.address);
                (peer.outbox, peer.is_silent, peer.last_error) = (Some(outbox.clone()), false, None);
                (peer.was_connected, peer.version) = (true, version);
                self.subscriber.do_send(PeerConnected { store });
                self.publish_health();
                // If the link's task has already ended, the outbox is dropped.
                drop(attach.send(outbox));
                self.update_feature_gate(Some(store));
            }
            LinkEvent::Silent { store, is_silent } => {
                let Some(peer) = self.peers.get_mut(&store) else { return };
                peer.is_silent = is_silent;
                self.publish_health();
                if is_silent {
                    if self.parts.arbiter == 0 {
                        self.parts.stats.links.on_silence(store);
                    }
                    self.routes.values().for_each(|route| route.do_send(StoreEvent::Silent { from: store }));
                }
            }
            LinkEvent::Down { store, reason } => {
                let Some(peer) = self.peers.get_mut(&store) else { return };
                if peer.last_error.as_ref() != Some(&reason) {
                    let level = if peer.was_connected { log::Level::Warn } else { log::Level::Info };
                    log::log!(level, "node {node}: no connection to peer {}: {reason}; reconnecting", peer.address);
                }
                peer.last_error = Some(reason);
                if peer.outbox.take().is_some() {
                    self.parts.stats.count(Counter::LinksLost);
                    if self.parts.arbiter == 0 {
                        self.parts.stats.links.on_break(store);
                    }
                    self.lost(store);
                }
            }
        }
    }
}

impl Handler<Called> for ConnectionPool {
    type Result = ();

    fn handle(&mut self, Called(by): Called, _: &mut Context<Self>) {
        match self.peers.get(&by) {
            Some(peer) if peer.outbox.is_none() => peer.called.notify_one(),
            // The peer may have restarted without closing the link.
            Some(peer) => peer.last_seen.on_request(),
            None => {}
        }
    }
}

impl Handler<ReportPeers> for ConnectionPool {
    type Result = MessageResult<ReportPeers>;

    fn handle(&mut self, _: ReportPeers, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.report())
    }
}
