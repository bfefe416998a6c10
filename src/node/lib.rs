//! A KV node: the actors that serve requests and run background work.
//!
//! Actors send messages only along these arrows. There are no cycles, and replies return in batches that never wait for
//! mailbox space.
//!
//! ```text
//! api ─▶ Coordinator ─▶ stores ─▶ { Replica, ConnectionPool }   MembershipWatcher ─▶ RingManager ─▶ ring snapshot
//! inbound links ─▶ Replica (and, forwarded, Coordinator)        RingManager ─▶ { Coordinator, Replica, ConnectionPool
//! } Handoff, Mover, AntiEntropy, Reaper, Lister, Inspector ─▶ stores
//! ```
//!
//! The one exception is a Replica's background task that fetches the pages of a collection through the ConnectionPool.
//!
//! **Requests.** [`access`] authenticates and authorizes each request, which then stays on its connection's arbiter
//! (event-loop thread). Every arbiter has a [`coordinator`], a [`connection_pool`] with its own peer links, and a
//! [`replica`] for the partitions pinned to it. Only a key pinned to another arbiter costs a thread hop. [`stores`]
//! routes messages to local and remote replicas, and [`disk`] queues writes for the storage thread. [`view`] has the
//! snapshots that actors read without a message, and [`lease`] guards strict requests. [`mod@env`] abstracts time,
//! randomness and threads, `workers` runs long computations, and [`clocks`] detects clock skew.
//!
//! **Background work.** `driver` advances rebalances, and [`transfer`] and [`drain`] move the data. [`handoff`]
//! delivers hints, [`anti_entropy`] repairs replicas, and [`reap`] purges tombstones. [`work`] executes the steps of
//! transfers and repairs.
//!
//! **Transactional buckets** bypass the Replicas. A Coordinator passes their requests to [`groups`].
//!
//! **Administration.** [`lister`] lists keys, [`archivist`] serves backups, [`inspector`] produces status reports, and
//! [`gateway`] runs operators' requests against the coordination service.
//!
//! **Start-up order.** The listener opens for coordination links only. [`bootstrap`] joins the cluster and starts the
//! coordination service. The [`membership_watcher`] and [`ring_manager`] obtain the first ring. Then the disk,
//! replicas, background actors, pools and coordinators start, and the listener accepts all connections. Shutdown stops
//! the listener, operations in flight, the session and coordination service, peer links, replicas and the disk, in that
//! order.

pub mod access;
pub mod admission;
pub mod anti_entropy;
pub mod archivist;
pub mod bootstrap;
pub mod clocks;
mod cluster_connection;
pub mod connection_pool;
pub mod coordinator;
pub mod disk;
pub mod drain;
mod driver;
pub mod env;
pub mod gateway;
pub mod groups;
pub mod handoff;
mod hybrid;
pub mod inbound;
pub mod inspector;
pub mod lease;
pub mod lister;
pub mod membership_watcher;
pub mod outbox;
pub mod pages;
mod peer_calls;
mod peer_server;
mod periodic;
pub mod reap;
pub mod redis;
pub mod replica;
pub mod ring_manager;
pub mod script_cache;
mod start;
pub mod stats;
pub mod stores;
pub mod transfer;
pub mod view;
pub mod watchdog;
pub mod work;
pub mod workers;

use std::sync::Arc;

use actix::Addr;
use kv_config::Config;
use kv_core::id::{ClusterId, Partition, Start};
use kv_core::request::{Interpret, Operation};
pub use start::{Node, StartError};

use self::access::Guard;
use self::admission::Admission;
use self::anti_entropy::AntiEntropy;
use self::archivist::Archivist;
use self::connection_pool::ConnectionPool;
use self::coordinator::Coordinator;
use self::coordinator::messages::{Call, Calls, OrderedCall, OrderedCalls};
use self::env::Env;
use self::gateway::Gateway;
use self::inspector::Inspector;
use self::lease::Lease;
use self::lister::Lister;
use self::peer_calls::PeerCalls;
use self::reap::Reaper;
use self::redis::RedisState;
use self::replica::Replica;
use self::script_cache::ScriptCache;
use self::stats::Stats;
use self::stores::arbiter_of;
use self::transfer::Mover;
use self::view::{SharedHealth, SharedRing};

/// The parts of a node that client and peer connections use. Cheap to clone.
#[derive(Clone)]
pub struct NodeHandle {
    pub config: Arc<Config>,
    pub cluster: ClusterId,
    /// The store's ID and start number.
    pub start: Start,
    pub ring: SharedRing,
    /// One per arbiter.
    pub coordinators: Arc<Vec<Addr<Coordinator>>>,
    /// One per arbiter.
    pub replicas: Arc<Vec<Addr<Replica>>>,
    /// One per arbiter.
    pub pools: Arc<Vec<Addr<ConnectionPool>>>,
    /// The peers that the first arbiter reaches.
    health: SharedHealth,
    inspector: Addr<Inspector>,
    archivist: Addr<Archivist>,
    lister: Addr<Lister>,
    /// Set when a stopping node has answered its last request. Each inbound link holds a receiver until its peer knows.
    drained: tokio::sync::watch::Sender<bool>,
    #[doc(hidden)]
    pub scripts: Arc<ScriptCache>,
    sizes: Arc<lister::sizes::KnownSizes>,
    #[doc(hidden)]
    pub redis: Arc<RedisState>,
    interpret: Interpret,
    /// One per arbiter.
    peer_calls: Arc<Vec<Addr<PeerCalls>>>,
    pub mover: Addr<Mover>,
    pub reaper: Addr<Reaper>,
    pub anti_entropy: Addr<AntiEntropy>,
    pub gateway: Arc<Gateway>,
    pub lease: Lease,
    pub guard: Arc<Guard>,
    /// Limits the requests in flight.
    pub admission: Arc<Admission>,
    pub stats: Arc<Stats>,
    pub env: Env,
}

impl NodeHandle {
    /// Submits calls that arrived together on `arbiter`.
    pub fn hand_over(&self, arbiter: usize, calls: Vec<Call>) {
        let queue_of = |call: &Call| match &call.request.operation {
            Operation::Edit { key, .. } => Some(self.ring.load().ring.partition_of(key)),
            _ => None,
        };
        self.distribute(arbiter, calls, queue_of, |coordinator, calls| coordinator.do_send(Calls(calls)));
    }

    /// Submits calls that are linearizable per key. Calls in flight at the same time may take effect in any order.
    ///
    /// A `Get` is answered with `Read`, and an `Edit` or a `Delete` without a context with `Edited`.
    #[doc(hidden)]
    pub fn submit_ordered(&self, arbiter: usize, mut calls: Vec<OrderedCall>) {
        for OrderedCall { call, constraints, .. } in &mut calls {
            if call.forwarded.is_none() && constraints.hold_change().is_none() {
                constraints.after = self.redis.unresolved.limit(|| call.request.operation.key().token());
            }
        }
        let view = self.ring.load();
        let queue_of = |OrderedCall { call: Call { request, .. }, constraints, .. }: &OrderedCall| {
            let (key, options) = (request.operation.key(), &request.options);
            let primaries = || options.pr.unwrap_or(view.buckets.settings(&key.bucket).pr).of(view.ring.replication);
            let writes = request.operation.is_write() || constraints.after.is_some();
            (writes || options.strict || primaries() > 0).then(|| view.ring.partition_of(key))
        };
        self.distribute(arbiter, calls, queue_of, |coordinator, calls| coordinator.do_send(OrderedCalls(calls)));
    }

    /// A key has one queue per node, on its partition's arbiter. Calls that cannot queue stay on `arbiter`.
    fn distribute<C>(
        &self,
        arbiter: usize,
        calls: Vec<C>,
        queue_of: impl Fn(&C) -> Option<Partition>,
        send: impl Fn(&Addr<Coordinator>, Vec<C>),
    ) {
        let target =
            |call: &C| queue_of(call).map_or(arbiter, |partition| arbiter_of(partition, self.coordinators.len()));
        if self.coordinators.len() == 1 || calls.iter().all(|call| target(call) == arbiter) {
            return send(&self.coordinators[arbiter], calls);
        }
        let mut batches: Vec<Vec<C>> = self.coordinators.iter().map(|_| vec![]).collect();
        calls.into_iter().for_each(|call| batches[target(&call)].push(call));
        for (coordinator, batch) in self.coordinators.iter().zip(batches).filter(|(_, batch)| !batch.is_empty()) {
            send(coordinator, batch);
        }
    }
}
