//! The interface of a running node to its listeners.

use std::sync::Arc;

use actix::Addr;
use kv_config::Config;
use kv_core::id::{ClusterId, Partition, Start};
use kv_core::request::{Interpret, Operation};

use crate::actors::connection_pool::ConnectionPool;
use crate::actors::coordinator::Coordinator;
use crate::actors::coordinator::messages::{Call, Calls, OrderedCall, OrderedCalls};
use crate::actors::replica::Replica;
use crate::admin::gateway::Gateway;
use crate::admin::inspector::Inspector;
use crate::backup::archivist::Archivist;
use crate::clients::access::Guard;
use crate::clients::admission::Admission;
use crate::clients::lister::Lister;
use crate::clients::lister::sizes::KnownSizes;
use crate::cluster::lease::Lease;
use crate::cluster::view::{SharedHealth, SharedRing};
use crate::impairment::SharedImpairments;
use crate::peers::peer_calls::{PeerCaller, PeerCalls};
use crate::peers::stores::arbiter_of;
use crate::recovery::LocalStore;
use crate::redis::RedisState;
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::reap::Reaper;
use crate::repair::transfer::Mover;
use crate::runtime::env::Env;
use crate::stats::Stats;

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
    pub redis: Arc<RedisState>,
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
    pub(crate) inner: Arc<Internals>,
}

/// The parts that listeners reach only through methods.
pub(crate) struct Internals {
    /// The peers that the first arbiter reaches.
    pub health: SharedHealth,
    pub impairments: Arc<SharedImpairments>,
    pub inspector: Addr<Inspector>,
    pub archivist: Addr<Archivist>,
    pub lister: Addr<Lister>,
    /// Set when a stopping node has answered its last request. Each inbound link holds a receiver until its peer knows.
    pub drained: tokio::sync::watch::Sender<bool>,
    pub sizes: KnownSizes,
    pub store: LocalStore,
    pub interpret: Interpret,
    /// One per arbiter.
    pub peer_calls: Vec<Addr<PeerCalls>>,
    pub peer_callers: Vec<PeerCaller>,
}

impl NodeHandle {
    /// Submits calls that arrived together on `arbiter`.
    pub fn hand_over(&self, arbiter: usize, calls: Vec<Call>) {
        let queue_of = |call: &Call| match &call.request.operation {
            Operation::Edit { key, .. } => Some(self.ring.load().ring.partition_of(key)),
            _ => None,
        };
        let arbiter = if let [call] = &calls[..] { self.arbiter_for(call).unwrap_or(arbiter) } else { arbiter };
        self.distribute(arbiter, calls, queue_of, |coordinator, calls| coordinator.do_send(Calls(calls)));
    }

    /// Submits calls that are linearizable per key. Calls in flight at the same time may take effect in any order.
    ///
    /// A `Get` is answered with `Read`, and an `Edit` or a `Delete` without a context with `Edited`.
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
        let arbiter = if let [one] = &calls[..] { self.arbiter_for(&one.call).unwrap_or(arbiter) } else { arbiter };
        self.distribute(arbiter, calls, queue_of, |coordinator, calls| coordinator.do_send(OrderedCalls(calls)));
    }

    /// The arbiter for a read that has no batch to share. Its partition's arbiter reaches the Replica on every node
    /// without waking another thread.
    fn arbiter_for(&self, call: &Call) -> Option<usize> {
        let Operation::Get { key, .. } = &call.request.operation else { return None };
        let view = (self.coordinators.len() > 1).then(|| self.ring.load())?;
        let is_ordinary = !view.buckets.is_transactional(&key.bucket);
        is_ordinary.then(|| arbiter_of(view.ring.partition_of(key), self.coordinators.len()))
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
