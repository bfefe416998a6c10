//! One node: its actors, started and stopped in order.
//!
//! The only sends between the actors (there is no cycle; answers come back in batches that never wait for mailbox space):
//!
//! ```text
//! api ─▶ Coordinator ─▶ stores ─▶ { Replica, ConnectionPool }   MembershipWatcher ─▶ RingManager ─▶ ring snapshot
//! inbound links ─▶ Replica (and, forwarded, Coordinator)        RingManager ─▶ { Coordinator, Replica, ConnectionPool }
//!                  Handoff, Mover, AntiEntropy, Reaper, Lister, Inspector ─▶ stores
//! ```
//!
//! Doors ask in the name of a caller, whom [`access`] judges.
//! A request stays on the arbiter of its connection: every arbiter has a [`coordinator`], a [`connection_pool`] with links of its own, and
//! a [`replica`] for the partitions pinned to it; only a key pinned elsewhere costs a hop. Who wants something of a store, whichever it is, asks
//! [`stores`]. [`disk`] is the queue before
//! the one thread that writes. What everybody looks at without asking is in [`view`], and what they look at before they promise owners
//! in [`lease`]. [`mod@env`] is the seam to the surroundings; [`clocks`] tells whose clock is off.
//!
//! In the background `driver` takes ring changes on; [`transfer`] and [`drain`] bring partitions to where a changed ring says that they
//! belong; [`handoff`] delivers hints, [`anti_entropy`] keeps owners equal, [`reap`] forgets what was deleted. [`work`] executes what several of
//! them want. For people, [`lister`] gathers pages of listings, [`archivist`] shows backups what the store holds, [`inspector`] shows how the
//! node is, and [`gateway`] carries operators' questions to the coordination service.
//!
//! Order of starting: the door, which lets in links of the coordination service alone; [`bootstrap`], which makes the node a member
//! of a cluster and starts that service; the membership watcher and the RingManager; with the first ring the disk, replicas, pools with their
//! coordinators, and those in the background; then the door is open to all. Stopping goes the other way round: door, operations in
//! flight, session and coordination service, links, replicas, disk.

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
pub mod handoff;
mod hybrid;
pub mod inbound;
pub mod inspector;
pub mod lease;
pub mod lister;
pub mod membership_watcher;
pub mod outbox;
mod periodic;
pub mod reap;
pub mod replica;
pub mod ring_manager;
pub(crate) mod script_cache;
mod start;
pub mod stats;
pub mod stores;
pub mod transfer;
pub mod view;
pub(crate) mod watchdog;
pub mod work;

use std::sync::Arc;

use actix::Addr;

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
use self::reap::Reaper;
use self::replica::Replica;
use self::script_cache::{ScriptBroadcaster, ScriptCache};
use self::stats::Stats;
use self::stores::arbiter_of;
use self::transfer::Mover;
use self::view::SharedRing;
use crate::config::Config;
use crate::core::id::{ClusterId, Partition, Start};
use crate::core::request::Operation;

pub use start::{Node, StartError};

/// What connections need of a node. Cheap to clone and to send.
#[derive(Clone)]
pub struct NodeHandle {
    /// Its configuration.
    pub config: Arc<Config>,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its store, and which start of it.
    pub start: Start,
    /// The ring.
    pub ring: SharedRing,
    /// One for each arbiter.
    pub coordinators: Arc<Vec<Addr<Coordinator>>>,
    /// One for each arbiter.
    pub replicas: Arc<Vec<Addr<Replica>>>,
    /// One for each arbiter.
    pub pools: Arc<Vec<Addr<ConnectionPool>>>,
    /// For operators.
    inspector: Addr<Inspector>,
    /// For backups.
    archivist: Addr<Archivist>,
    /// For listings.
    lister: Addr<Lister>,
    /// Set when a stopping node has answered its last request. Each inbound link holds a receiver until its peer knows.
    drained: tokio::sync::watch::Sender<bool>,
    pub(crate) scripts: Arc<ScriptCache>,
    script_broadcaster: Addr<ScriptBroadcaster>,
    /// Moves partitions to where they belong.
    pub mover: Addr<Mover>,
    /// Forgets what was deleted.
    pub reaper: Addr<Reaper>,
    /// Keeps owners equal.
    pub anti_entropy: Addr<AntiEntropy>,
    /// For operators' dealings with the coordination service.
    pub gateway: Arc<Gateway>,
    /// How long strict requests may be served.
    pub lease: Lease,
    /// Who comes in.
    pub guard: Arc<Guard>,
    /// Permits for calls.
    pub admission: Arc<Admission>,
    /// What it counts.
    pub stats: Arc<Stats>,
    /// Its surroundings.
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
    pub(crate) fn submit_ordered(&self, arbiter: usize, calls: Vec<OrderedCall>) {
        let view = self.ring.load();
        let queue_of = |OrderedCall { call: Call { request, .. }, .. }: &OrderedCall| {
            let (key, options) = (request.operation.key(), &request.options);
            let primaries = || options.pr.unwrap_or(view.buckets.get(&key.bucket).pr).of(view.ring.replication);
            (request.operation.is_write() || options.strict || primaries() > 0).then(|| view.ring.partition_of(key))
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
