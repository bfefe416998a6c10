//! The ConnectionPool: one multiplexed link to each other node, per arbiter.
//!
//! A link is a task of its own (`link`): it dials, greets, writes what its outbox holds, passes replies on in the batches in which
//! they came, sends heartbeats, and dials again with growing, jittered pauses, or at once when the other node has dialled this one. The pool
//! keeps the outboxes, follows the ring, and publishes who is reachable. What cannot be sent is refused at once, so that a coordinator
//! turns to somebody else without waiting.
//!
//! Silence is told in two steps, since a node may be stopped while the system answers for its sockets. After half of `peer_timeout_ms` it is
//! *silent*: new requests pass it by, and what waits for its answer alone is given up. After all of it the link is closed. The first step
//! costs little if it errs, on a busy machine say; the second gives up all that is under way.

mod link;
pub mod messages;

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::prelude::*;
use tokio::sync::Notify;

use self::messages::{Called, LinkEvent, PeerConnected, PeersReported, ReportPeers};
use super::env::{Env, Moment, Purpose, now};
use super::outbox::{NotTaken, Outbox, OutboxLimits};
use super::ring_manager::RingChanged;
use super::stats::{Counter, Stats};
use super::stores::{Origin, PeerSend, StoreEvent};
use super::view::{SharedHealth, SharedRing};
use crate::config::Config;
use crate::core::id::{ClusterId, NodeId, Start, StoreId};
use crate::core::ring::Member;
use crate::wire::message::{ReplicaError, ToReplica};
use crate::wire::report::PeerReport;

/// Who is told what comes back, by the origin in a call's number.
pub type Routes = BTreeMap<Origin, Recipient<StoreEvent>>;

/// What a ConnectionPool is made of.
#[derive(Clone)]
pub struct PoolParts {
    /// The cluster.
    pub cluster: ClusterId,
    /// This store, and which start of it.
    pub start: Start,
    /// Limits and timing.
    pub config: Arc<Config>,
    /// The ring.
    pub ring: SharedRing,
    /// Where to publish who is reachable.
    pub health: SharedHealth,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
    pub env: Env,
    /// Which arbiter it serves.
    pub arbiter: usize,
}

struct Peer {
    outbox: Option<Arc<Outbox<ToReplica>>>,
    /// Of the frames, as agreed with it.
    version: u16,
    /// It owes answers and says nothing: others are asked, for now.
    is_silent: bool,
    called: Arc<Notify>,
    link: tokio::task::JoinHandle<()>,
    address: String,
    heard: Arc<link::Heard>,
    /// Whether there was a link to it. Until then it may only not have started yet.
    is_met: bool,
    trouble: Option<String>,
}

/// The actor.
pub struct ConnectionPool {
    parts: PoolParts,
    routes: Arc<Routes>,
    peers: BTreeMap<StoreId, Peer>,
    started: Moment,
    subscriber: Option<Recipient<PeerConnected>>,
}

impl ConnectionPool {
    /// A pool; its links start with it.
    pub fn new(parts: PoolParts, routes: Routes) -> ConnectionPool {
        ConnectionPool { parts, routes: Arc::new(routes), peers: BTreeMap::new(), started: now(), subscriber: None }
    }

    /// Notifies `subscriber` of each link that comes up.
    pub(crate) fn notifying(mut self, subscriber: Recipient<PeerConnected>) -> ConnectionPool {
        self.subscriber = Some(subscriber);
        self
    }

    /// Links to whoever is in the ring, and to nobody else.
    fn follow_ring(&mut self, ctx: &mut Context<Self>) {
        let view = self.parts.ring.load_full();
        // A store that was replaced is served by nobody: at its address another one answers.
        let served = |member: &&Member| member.node != NodeId(0);
        let is_there = |store: StoreId, peer: &Peer| {
            view.ring.member(store).filter(served).is_some_and(|m| m.address == peer.address)
        };
        let gone: Vec<StoreId> =
            self.peers.iter().filter(|(store, peer)| !is_there(**store, peer)).map(|(store, _)| *store).collect();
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
            let (heard, called) = (Arc::new(link::Heard::default()), Arc::new(Notify::new()));
            let dialer = link::Dialer {
                callee: member.clone(),
                parts: self.parts.clone(),
                routes: self.routes.clone(),
                pool: ctx.address().recipient(),
                heard: heard.clone(),
                called: called.clone(),
                started: self.started,
                rng: self.parts.env.rng(member.store.0 as u64 ^ self.parts.arbiter as u64, Purpose::Reconnect),
            };
            let link = actix_rt::spawn(dialer.run());
            let (address, outbox, trouble) = (member.address.clone(), None, None);
            let peer =
                Peer { outbox, version: 0, is_silent: false, called, link, address, heard, is_met: false, trouble };
            self.peers.insert(member.store, peer);
        }
    }

    fn publish_health(&self) {
        let is_reachable = |peer: &Peer| peer.outbox.is_some() && !peer.is_silent;
        let reachable = self.peers.iter().filter(|(_, peer)| is_reachable(peer)).map(|(store, _)| *store);
        self.parts.health.store(Arc::new(reachable.collect()));
    }

    fn limits(&self) -> OutboxLimits {
        let limits = &self.parts.config.node.limits;
        OutboxLimits { messages: limits.link_queue_max as usize, bytes: limits.link_queue_bytes_max as usize }
    }

    /// Tells everybody who waits for this store that it will not answer.
    fn lost(&self, store: StoreId) {
        self.publish_health();
        self.routes.values().for_each(|route| route.do_send(StoreEvent::Lost { from: store }));
    }

    fn send(&self, to: StoreId, mut messages: Vec<ToReplica>) {
        let link = self.peers.get(&to).and_then(|peer| Some((peer.outbox.as_deref()?, peer.version)));
        let refuse = |messages: Vec<ToReplica>, error: ReplicaError| {
            messages.into_iter().map(|message| (message.id(), error.clone())).collect::<Vec<_>>()
        };
        let refused = match link {
            None => refuse(messages, ReplicaError::Unreachable),
            Some((outbox, version)) => {
                let unknown = messages.extract_if(.., |message| message.version() > version).collect();
                let mut refused = refuse(unknown, ReplicaError::Older);
                if let Err((left, reason)) = outbox.push_all(messages) {
                    refused.extend(match reason {
                        NotTaken::Closed => refuse(left, ReplicaError::Unreachable),
                        NotTaken::Full => refuse(left, ReplicaError::Overloaded("limits.link_queue_max".into())),
                    });
                }
                refused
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
            last_heard_ms: peer.heard.ago(self.started).map(|ago| ago.as_millis() as u64),
            latency_us: None,
            in_flight: peer.outbox.as_ref().map_or(0, |outbox| outbox.len() as u64),
            trouble: peer.trouble.clone().or_else(|| self.parts.env.clocks().trouble(*store)),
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

/// An actor may be stopped while its links go on: they end with it.
impl Drop for ConnectionPool {
    fn drop(&mut self) {
        self.peers.values().for_each(|peer| peer.link.abort());
    }
}

impl Handler<RingChanged> for ConnectionPool {
    type Result = ();

    fn handle(&mut self, _: RingChanged, ctx: &mut Context<Self>) {
        self.follow_ring(ctx);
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
                let outbox = Arc::new(Outbox::new(limits));
                log::info!("link to {} is up", peer.address);
                (peer.outbox, peer.is_silent, peer.trouble) = (Some(outbox.clone()), false, None);
                (peer.is_met, peer.version) = (true, version);
                if let Some(subscriber) = &self.subscriber {
                    subscriber.do_send(PeerConnected { store, version });
                }
                self.publish_health();
                // The link's task may be gone already; then the outbox goes with it.
                drop(attach.send(outbox));
            }
            LinkEvent::Silent { store, is_silent } => {
                let Some(peer) = self.peers.get_mut(&store) else { return };
                peer.is_silent = is_silent;
                self.publish_health();
                if is_silent {
                    self.routes.values().for_each(|route| route.do_send(StoreEvent::Silent { from: store }));
                }
            }
            LinkEvent::Down { store, reason } => {
                let Some(peer) = self.peers.get_mut(&store) else { return };
                if peer.trouble.as_ref() != Some(&reason) {
                    let level = if peer.is_met { log::Level::Warn } else { log::Level::Info };
                    log::log!(level, "node {node}: no link to {}: {reason}", peer.address);
                }
                peer.trouble = Some(reason);
                if peer.outbox.take().is_some() {
                    self.parts.stats.count(Counter::LinksLost);
                    self.lost(store);
                }
            }
        }
    }
}

impl Handler<Called> for ConnectionPool {
    type Result = ();

    fn handle(&mut self, Called(by): Called, _: &mut Context<Self>) {
        if let Some(peer) = self.peers.get(&by).filter(|peer| peer.outbox.is_none()) {
            peer.called.notify_one();
        }
    }
}

impl Handler<ReportPeers> for ConnectionPool {
    type Result = MessageResult<ReportPeers>;

    fn handle(&mut self, _: ReportPeers, _: &mut Context<Self>) -> Self::Result {
        MessageResult(PeersReported(self.report()))
    }
}
