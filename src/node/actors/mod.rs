//! The five actors that serve every request.
//!
//! Each arbiter (event-loop thread) has a [`coordinator`], a [`connection_pool`] with its own peer links, and a
//! [`replica`] for the partitions pinned to it. A request stays on its connection's arbiter, and only a key pinned to
//! another one costs a thread hop. The node's one [`membership_watcher`] follows the coordination service, and its
//! [`ring_manager`] publishes the ring.
//!
//! These actors know nothing of repair, backups or administration, which use them through their messages.

pub mod connection_pool;
pub mod coordinator;
pub mod membership_watcher;
pub mod replica;
pub mod ring_manager;

use actix::prelude::*;
use kv_core::request::Interpret;

use self::connection_pool::{ConnectionPool, PoolParts, Routes};
use self::coordinator::{Coordinator, CoordinatorParts};
use self::replica::ReplicaParts;
use self::ring_manager::{Follow, Follower, RingManager};
use crate::context::NodeContext;
use crate::peers::stores::Origin;

/// Starts an arbiter's pool and coordinator. Each needs the other's address, so the pool starts inside the
/// coordinator's constructor. `routes` has the other actors that send requests through the pool.
pub(crate) async fn start_pair(
    context: &NodeContext,
    ring_manager: &Addr<RingManager>,
    arbiter: usize,
    interpret: Interpret,
    mut routes: Routes,
) -> (Addr<ConnectionPool>, Addr<Coordinator>) {
    let ReplicaParts { store, gate, ring, lease, stats, env, .. } = context.shared.clone();
    let (config, health, admission) =
        (context.config.clone(), context.health[arbiter].clone(), context.admission.clone());
    let (cluster, start, replicas, redis) =
        (context.cluster, context.start, context.replicas.clone(), context.redis.clone());
    let pool = PoolParts {
        cluster,
        start,
        config: config.clone(),
        ring: ring.clone(),
        health: health.clone(),
        stats: stats.clone(),
        env: env.clone(),
        arbiter,
        redis: redis.clone(),
        probes: context.probes.clone(),
    };
    let parts = CoordinatorParts { store, config, ring, health, gate, lease, admission, interpret, stats, env };
    let (sender, started) = tokio::sync::oneshot::channel();
    let coordinator = context.shared.env.start(arbiter, move |ctx: &mut Context<Coordinator>| {
        let own = ctx.address();
        routes.insert(Origin::Coordinator, own.clone().recipient());
        let pool = ConnectionPool::new(pool, routes, own.clone().recipient()).start();
        // The receiver is awaited below.
        drop(sender.send(pool.clone()));
        Coordinator::new(parts, replicas, pool, own).sharing(redis)
    });
    let pool = started.await.expect("the coordinator's arbiter runs");
    ring_manager.do_send(Follow(Follower::Pool(pool.clone().recipient())));
    ring_manager.do_send(Follow(Follower::Coordinator(coordinator.clone().recipient())));
    (pool, coordinator)
}
