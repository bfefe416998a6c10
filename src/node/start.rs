//! Starts, connects and stops a node's actors.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::LocalBoxFuture;
use kv_coordination::nookeeper::Nookeeper;
use kv_core::mutant;
use kv_core::request::Interpret;
use kv_storage::StorageError;
use kv_storage::home::Home;
use kv_wire::boxed;

use crate::actors::connection_pool::ConnectionPool;
use crate::actors::coordinator::Coordinator;
use crate::actors::coordinator::messages::Drain;
use crate::actors::membership_watcher::MembershipWatcher;
use crate::actors::replica::messages::Halt;
use crate::actors::replica::{HintGauge, ReplicaParts};
use crate::actors::ring_manager::RingManager;
use crate::admin::inspector::{Inspector, ShowThrough};
use crate::backup::archivist::Archivist;
use crate::clients::access::Guard;
use crate::clients::lister::Lister;
use crate::cluster::bootstrap::{ClusterMember, Ending, Reception, SharedHome, lock};
use crate::cluster::cluster_connection::ClusterConnection;
use crate::context::NodeContext;
use crate::groups::Services;
use crate::handle::Internals;
use crate::impairment::{Monitor, measure_pauses};
use crate::peers::peer_calls::{CallTable, PeerCaller, PeerCalls};
use crate::peers::stores::{AskThrough, Origin};
use crate::recovery::rebuild::Rebuild;
use crate::recovery::{LocalStore, journal_cut};
use crate::repair::Repair;
use crate::repair::anti_entropy::AntiEntropy;
use crate::repair::handoff::Handoff;
use crate::repair::reap::Reaper;
use crate::repair::transfer::Mover;
use crate::runtime::env::{Env, now};
use crate::runtime::tasks;
use crate::stats::{Gauge, Stats};
use crate::{NodeHandle, actors, admin, backup, clients};

const DAMAGE_POLL: Duration = Duration::from_secs(1);

/// Why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the node was stopped before it received the ring from the coordination service")]
    NoRing,
    #[error(transparent)]
    Ended(#[from] Ending),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A running node.
pub struct Node {
    pub handle: NodeHandle,
    repair: Repair,
    rebuild: Rebuild,
    hints: Arc<HintGauge>,
    connection: ClusterConnection,
    services: Arc<Services>,
    tasks: Vec<actix_rt::task::JoinHandle<()>>,
}

/// Stops an actor that has no state to persist.
pub(crate) struct Stop;

impl Message for Stop {
    type Result = ();
}

macro_rules! stops {
    ($($actor:ty),*) => {$(
        impl Handler<Stop> for $actor {
            type Result = ();

            fn handle(&mut self, _: Stop, ctx: &mut Context<Self>) {
                ctx.stop();
            }
        }
    )*};
}

stops!(
    Archivist,
    Handoff,
    MembershipWatcher,
    RingManager,
    ConnectionPool,
    Coordinator,
    Inspector,
    Lister,
    Mover,
    Reaper,
    PeerCalls,
    AntiEntropy
);

impl Node {
    /// Waits for the first ring, then starts all actors.
    #[boxed]
    pub async fn start(
        member: ClusterMember,
        home: SharedHome,
        reception: Arc<Reception>,
        guard: Arc<Guard>,
        interpret: Interpret,
        stats: Arc<Stats>,
        env: Env,
    ) -> Result<Node, StartError> {
        let connection = ClusterConnection::begin(&member, home.clone(), reception, &guard, &env).await?;
        let rebuild = Rebuild::new(&member, &connection);
        let opened = NodeContext::open(member, &connection, home.clone(), stats, env).await;
        let started = opened.and_then(|opened| Ok((Repair::start(&opened.0, &connection)?, opened)));
        let (repair, (context, counting)) = match started {
            Ok(started) => started,
            Err(error) => {
                let may_replace = tokio::select! {
                    biased;
                    ending = connection.ended() => {
                        connection.end().await;
                        return Err(ending.into());
                    }
                    may_replace = rebuild.may_replace_unopened(&home, &error) => may_replace,
                };
                if may_replace {
                    lock(&home).request_quarantine();
                    connection.end().await;
                }
                return Err(error.into());
            }
        };
        let archivist = backup::start(&context);
        let (gateway, inspector) = admin::start(&context, &connection, guard.clone());
        let lister = clients::start_lister(&context);

        let (mut pools, mut coordinators, mut peer_calls) = (vec![], vec![], vec![]);
        let mut peer_callers = vec![];
        for (arbiter, health) in context.health.iter().cloned().enumerate() {
            let table = Arc::<CallTable>::default();
            let answered = table.clone();
            peer_calls.push(context.shared.env.start(arbiter, move |_| PeerCalls::new(answered)));
            let mut routes = repair.routes();
            routes.insert(Origin::Inspector, inspector.clone().recipient());
            routes.insert(Origin::Lister, lister.clone().recipient());
            routes.insert(Origin::Scripts, peer_calls[arbiter].clone().recipient());
            let (pool, coordinator) =
                actors::start_pair(&context, &connection.ring_manager, arbiter, interpret, routes).await;
            peer_callers.push(PeerCaller { table, health, pool: pool.clone().recipient() });
            pools.push(pool);
            coordinators.push(coordinator);
        }
        repair.connect(&pools[0]);
        lister.do_send(AskThrough(pools[0].clone().recipient()));
        inspector.do_send(ShowThrough {
            pools: pools.clone(),
            coordinators: coordinators.clone(),
            mover: repair.mover.clone(),
            handoff: repair.handoff.clone(),
            reaper: repair.reaper.clone(),
            anti_entropy: repair.anti_entropy.clone(),
        });

        let NodeContext { config, cluster, start, shared, replicas, health, impairments, admission, redis, .. } =
            context;
        let cut = lock(&home).journal_cut();
        let store = LocalStore::new(&shared, connection.presence.clone(), cut.is_some());
        let ReplicaParts { engine, disk, gate, ring, lease, hints, stats, env, .. } = shared;
        let (sizes, drained) = Default::default();
        let inner = Internals {
            health: health[0].clone(),
            impairments,
            inspector,
            archivist,
            lister,
            drained,
            sizes,
            store,
            interpret,
            peer_calls,
            peer_callers,
        };
        let handle = NodeHandle {
            config,
            cluster,
            start,
            ring,
            coordinators: Arc::new(coordinators),
            replicas,
            pools: Arc::new(pools),
            redis,
            mover: repair.mover.clone(),
            reaper: repair.reaper.clone(),
            anti_entropy: repair.anti_entropy.clone(),
            gateway,
            lease,
            guard,
            admission,
            stats,
            env,
            inner: Arc::new(inner),
        };
        for (arbiter, replica) in handle.replicas.iter().enumerate() {
            replica.do_send(handle.peer_caller(arbiter).clone());
        }
        let (node, presence) = (handle.clone(), connection.presence.clone());
        let services = Arc::new(Services { node, engine, disk, gate, presence, health });
        let mut tasks = vec![
            tasks::spawn(handle.clone().watch_size_limits()),
            tasks::spawn(counting),
            tasks::spawn(journal_cut::confirm_marks(handle.clone())),
            tasks::spawn(measure_pauses(handle.env.clone(), handle.stats.clone(), handle.ring.clone())),
            tasks::spawn(Monitor::new(services.clone(), connection.nookeeper.clone()).run()),
        ];
        if let Some(cut) = cut {
            tasks.push(tasks::spawn(journal_cut::report(handle.clone(), cut, Arc::downgrade(&home))));
        }
        if handle.env.has_threads() {
            tasks.push(tasks::spawn(report_quarantine(handle.stats.clone(), Arc::downgrade(&home))));
        }
        Ok(Node { handle, repair, rebuild, hints, connection, services, tasks })
    }

    pub fn services(&self) -> Arc<Services> {
        self.services.clone()
    }

    /// This node's Raft replica, if the cluster uses the embedded coordination service.
    pub fn nookeeper(&self) -> Option<&Nookeeper> {
        self.connection.nookeeper.as_ref()
    }

    /// Resolves when the node must stop or restart.
    pub fn ended(&self) -> impl Future<Output = Ending> + use<> {
        let (ended, gate) = (self.connection.ended(), self.services.gate.clone());
        async move {
            tokio::select! {
                ending = ended => ending,
                () = gate.can_be_reopened() => Ending::RoomAgain,
            }
        }
    }

    /// Resolves with a description once the store is known to be permanently damaged.
    pub async fn damaged(&self) -> String {
        loop {
            if let Some(damage) = self.services.engine.damage() {
                return damage;
            }
            tokio::time::sleep(DAMAGE_POLL).await;
        }
    }

    /// Resolves once other nodes have all readable data of the store, and requests its quarantine from `home`. The
    /// caller must then stop the node.
    pub fn prepare_rebuild<'a>(&'a self, home: &'a SharedHome, damage: String) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move {
            self.rebuild.prepare(&self.services, &self.hints, home, damage).await;
            lock(home).request_quarantine();
        })
    }

    /// Shuts down gracefully: finishes operations in flight, or abandons them after `drain_timeout_ms`, then flushes
    /// all writes to disk.
    pub async fn stop(self) {
        let patience = Duration::from_millis(self.handle.config.node.timing.drain_timeout_ms);
        self.handle.release_filters();
        // Drain concurrently, so that more arbiters do not lengthen the shutdown.
        let draining = self.handle.coordinators.iter().map(|coordinator| actix_rt::spawn(coordinator.send(Drain)));
        let deadline = now() + patience;
        let mut is_drained = true;
        for drained in Vec::from_iter(draining) {
            is_drained &= tokio::time::timeout_at(deadline, drained).await.is_ok();
        }
        if !is_drained {
            log::warn!("abandoning operations that are still in flight after {} ms", patience.as_millis());
        } else if !mutant!(StopWithoutHandover) {
            self.handle.inner.drained.send_replace(true);
            // A peer that does not confirm in time sees the link break instead.
            let _ = tokio::time::timeout(self.handle.config.node.timing.silence(), self.handle.inner.drained.closed())
                .await;
        }
        self.tasks.iter().for_each(|task| task.abort());
        self.handle.redis.publishers.stop();
        self.connection.end().await;
        self.repair.stop();
        self.handle.inner.inspector.do_send(Stop);
        self.handle.inner.archivist.do_send(Stop);
        self.handle.inner.lister.do_send(Stop);
        self.handle.inner.peer_calls.iter().for_each(|calls| calls.do_send(Stop));
        self.handle.pools.iter().for_each(|pool| pool.do_send(Stop));
        self.handle.coordinators.iter().for_each(|coordinator| coordinator.do_send(Stop));
        for replica in self.handle.replicas.iter() {
            // An error means that the replica has already stopped.
            let _ = replica.send(Halt).await;
        }
        self.services.disk.finish();
    }
}

/// A rebuild resets all other metrics of the damage. This one stays until an operator removes the old store.
async fn report_quarantine(stats: Arc<Stats>, home: Weak<Mutex<Box<dyn Home>>>) {
    let exists = move || home.upgrade().is_some_and(|home| lock(&home).has_set_aside());
    while tasks::spawn_blocking(exists.clone()).await.unwrap_or(false) {
        stats.set(Gauge::StoreQuarantined, 1);
        tokio::time::sleep(DAMAGE_POLL).await;
    }
    stats.set(Gauge::StoreQuarantined, 0);
}
