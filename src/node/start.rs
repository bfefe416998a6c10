//! Starts, connects and stops a node's actors.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use actix::prelude::*;
use kv_coordination::nookeeper::Nookeeper;
use kv_core::hint::Budget;
use kv_core::mutant;
use kv_core::request::Interpret;
use kv_storage::home::Home;
use kv_storage::{Engine, StorageError};

use crate::NodeHandle;
use crate::actors::connection_pool::{ConnectionPool, PoolParts, Routes};
use crate::actors::coordinator::messages::Drain;
use crate::actors::coordinator::{Coordinator, CoordinatorParts};
use crate::actors::membership_watcher::MembershipWatcher;
use crate::actors::replica::messages::Halt;
use crate::actors::replica::needs_sync::NeedsSync;
use crate::actors::replica::{HintGauge, Missed, ReapTimes, Replica, ReplicaParts, SavedTrees, reaping};
use crate::actors::ring_manager::{Follow, Follower, RingManager};
use crate::admin::gateway::Gateway;
use crate::admin::inspector::{Inspector, InspectorParts, ShowThrough};
use crate::backup::archivist::{Archivist, ArchivistParts};
use crate::clients::access::Guard;
use crate::clients::admission::{Admission, EXTRA_TIME_MAX};
use crate::clients::lister::{Lister, ListerParts};
use crate::cluster::bootstrap::{ClusterMember, Ending, Reception, SharedHome, lock};
use crate::cluster::cluster_connection::ClusterConnection;
use crate::cluster::view::no_health;
use crate::groups::{GatedReports, Services};
use crate::peers::peer_calls::PeerCalls;
use crate::peers::stores::{AskThrough, Origin, StoreEvent};
use crate::redis::{Feature, RedisState};
use crate::repair::anti_entropy::{AntiEntropy, AntiEntropyParts};
use crate::repair::handoff::{Handoff, HandoffParts};
use crate::repair::reap::{Reaper, ReaperParts};
use crate::repair::transfer::{Mover, MoverParts, ToRegistry};
use crate::runtime::env::{Env, now};
use crate::stats::Stats;
use crate::store::disk::{Disk, FreeSpace, Gate};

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
    disk: Disk,
    handoff: Addr<Handoff>,
    connection: ClusterConnection,
    gate: Arc<Gate>,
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
    pub async fn start(
        member: ClusterMember,
        home: SharedHome,
        reception: Arc<Reception>,
        guard: Arc<Guard>,
        interpret: Interpret,
        stats: Arc<Stats>,
        env: Env,
    ) -> Result<Node, StartError> {
        let connection = ClusterConnection::begin(&member, home.clone(), reception, guard.users.clone(), &env).await?;
        let ClusterMember { config, cluster, start, .. } = member;
        let (ring, lease) = (connection.ring.clone(), connection.lease.clone());
        let budget =
            Budget { target_bytes_max: config.node.hints.target_bytes_max, bytes_max: config.node.hints.bytes_max };
        let OpenStorage { engine, free_space, was_clean, saved_trees, hints } =
            open(&env, home.clone(), budget).await?;
        stats.storage.attach(&engine, env.settings().memory.budget(&config.node.storage).total_bytes);
        let missed = Arc::new(Missed::open(&*engine)?);
        let needs_sync = Arc::new(NeedsSync::open(&*engine)?);
        let counting = reaping::begin_counting(&*engine, stats.clone(), env.workers().clone())?;
        let redis = Arc::new(RedisState::open(engine.clone())?);
        let (disk, gate) = Disk::start(&env, engine.clone(), &config.node.storage, free_space, stats.clone());
        // A simulated node saves it with its next write, because another disk operation would change the recorded runs.
        if env.has_threads() {
            actix_rt::spawn(redis.gate.save_eagerly(disk.clone()));
        }

        let parts = ReplicaParts {
            store: start.store,
            engine: engine.clone(),
            disk: disk.clone(),
            gate: gate.clone(),
            ring: ring.clone(),
            limits: config.node.limits.clone(),
            request_timeout: config.node.timing.request_timeout(),
            recent_bytes_max: config.node.storage.records_bytes() as usize / env.arbiters(),
            hints: hints.clone(),
            missed: missed.clone(),
            reap: ReapTimes::of(&config.node),
            needs_sync: needs_sync.clone(),
            kept_trees: Arc::new(saved_trees),
            lease: lease.clone(),
            stats: stats.clone(),
            env: env.clone(),
        };
        let replica = |arbiter| {
            let (parts, redis) = (parts.clone(), redis.clone());
            env.start(arbiter, move |_| Replica::new(parts, arbiter).sharing(redis))
        };
        let replicas = Arc::new((0..env.arbiters()).map(replica).collect::<Vec<_>>());
        let follow = |replica: &Addr<Replica>| {
            Follow(Follower::Replica(replica.clone().recipient(), replica.clone().recipient()))
        };
        replicas.iter().for_each(|replica| connection.ring_manager.do_send(follow(replica)));

        let health: Vec<_> = (0..env.arbiters()).map(|_| no_health()).collect();
        let handoff = HandoffParts {
            own: start.store,
            config: config.clone(),
            ring: ring.clone(),
            health: health[0].clone(),
            presence: connection.presence.clone(),
            hints: hints.clone(),
            missed: missed.clone(),
            replicas: replicas.clone(),
            stats: stats.clone(),
            env: env.clone(),
        };
        let handoff = env.start(0, move |_| Handoff::new(handoff));
        let reports = Arc::new(ToRegistry::new(connection.session.clone(), start.store));
        let mover = MoverParts {
            own: start.store,
            config: config.clone(),
            ring: ring.clone(),
            presence: connection.presence.clone(),
            engine: engine.clone(),
            disk: disk.clone(),
            gate: gate.clone(),
            hints: hints.clone(),
            missed,
            replicas: replicas.clone(),
            reports: Arc::new(GatedReports {
                reports: reports.clone(),
                groups: redis.groups.clone(),
                ring: ring.clone(),
            }),
            stats: stats.clone(),
        };
        let mover = Mover::new(mover)?;
        let mover = env.start(0, move |_| mover);
        let reaper = ReaperParts {
            own: start.store,
            config: config.clone(),
            ring: ring.clone(),
            presence: connection.presence.clone(),
            engine: engine.clone(),
            disk: disk.clone(),
            replicas: replicas.clone(),
            stats: stats.clone(),
            env: env.clone(),
        };
        let reaper = env.start(0, move |_| Reaper::new(reaper));
        let admission = Admission::of_calls(&config.node.limits);
        env.watchdog().watch("requests", &admission.progress, config.node.timing.request_timeout() + EXTRA_TIME_MAX);
        let anti_entropy = AntiEntropyParts {
            own: start.store,
            config: config.clone(),
            is_unclean: !was_clean,
            ring: ring.clone(),
            health: health[0].clone(),
            presence: connection.presence.clone(),
            needs_sync,
            engine: engine.clone(),
            disk: disk.clone(),
            hints: hints.clone(),
            replicas: replicas.clone(),
            admission: admission.clone(),
            reports,
            stats: stats.clone(),
            env: env.clone(),
        };
        let anti_entropy = env.start(0, move |_| AntiEntropy::new(anti_entropy));
        let gateway = {
            let (session, status, env) = (connection.session.clone(), connection.status.clone(), env.clone());
            Gateway::new(config.node.id, session, status, move || env.wall_ms())
        };
        gateway.groups.get_or_init(|| redis.groups.clone());
        gateway.redis.get_or_init(|| Arc::downgrade(&redis));
        let archivist = ArchivistParts {
            node: config.node.id,
            cluster,
            start,
            ring: ring.clone(),
            engine: engine.clone(),
            env: env.clone(),
        };
        let archivist = Archivist::new(archivist).with_groups(redis.groups.clone());
        let archivist = env.start(0, move |_| archivist);
        let inspector = InspectorParts {
            store: start.store,
            start: start.number,
            config: config.clone(),
            ring: ring.clone(),
            engine: engine.clone(),
            gate: gate.clone(),
            hints,
            stats: stats.clone(),
            admission: admission.clone(),
            replicas: replicas.clone(),
            gateway: gateway.clone(),
            archivist: archivist.clone(),
            lease: lease.clone(),
            env: env.clone(),
            started: now(),
        };
        let inspector = env.start(0, move |_| Inspector::new(inspector));

        let lister = ListerParts {
            store: start.store,
            config: config.clone(),
            ring: ring.clone(),
            health: health[0].clone(),
            replicas: replicas.clone(),
            stats: stats.clone(),
            env: env.clone(),
        };
        let lister = env.start(0, move |_| Lister::new(lister));

        let (mut pools, mut coordinators, mut peer_calls) = (vec![], vec![], vec![]);
        for (arbiter, health) in health.iter().cloned().enumerate() {
            let calls = PeerCalls::new(health.clone());
            peer_calls.push(env.start(arbiter, move |_| calls));
            let pool = PoolParts {
                cluster,
                start,
                config: config.clone(),
                ring: ring.clone(),
                health: health.clone(),
                stats: stats.clone(),
                env: env.clone(),
                arbiter,
            };
            let coordinator = CoordinatorParts {
                store: start.store,
                config: config.clone(),
                ring: ring.clone(),
                health,
                gate: gate.clone(),
                lease: lease.clone(),
                admission: admission.clone(),
                interpret,
                stats: stats.clone(),
                env: env.clone(),
            };
            let others = [
                (Origin::Handoff, handoff.clone().recipient()),
                (Origin::Inspector, inspector.clone().recipient()),
                (Origin::Lister, lister.clone().recipient()),
                (Origin::Scripts, peer_calls[arbiter].clone().recipient()),
                (Origin::Transfer, mover.clone().recipient()),
                (Origin::Reaper, reaper.clone().recipient()),
                (Origin::AntiEntropy, anti_entropy.clone().recipient()),
            ];
            let (pool, coordinator) =
                pair(&env, arbiter, pool, coordinator, replicas.clone(), redis.clone(), others).await;
            connection.ring_manager.do_send(Follow(Follower::Pool(pool.clone().recipient())));
            connection.ring_manager.do_send(Follow(Follower::Coordinator(coordinator.clone().recipient())));
            pools.push(pool);
            coordinators.push(coordinator);
        }
        let through = || AskThrough(pools[0].clone().recipient());
        handoff.do_send(through());
        lister.do_send(through());
        mover.do_send(through());
        reaper.do_send(through());
        anti_entropy.do_send(through());
        inspector.do_send(ShowThrough {
            pools: pools.clone(),
            coordinators: coordinators.clone(),
            mover: mover.clone(),
            handoff: handoff.clone(),
            reaper: reaper.clone(),
            anti_entropy: anti_entropy.clone(),
        });

        let handle = NodeHandle {
            config,
            cluster,
            start,
            ring,
            coordinators: Arc::new(coordinators),
            replicas,
            pools: Arc::new(pools),
            health: health[0].clone(),
            inspector,
            archivist,
            lister,
            scripts: Arc::default(),
            sizes: Arc::default(),
            drained: tokio::sync::watch::Sender::new(false),
            redis,
            interpret,
            peer_calls: Arc::new(peer_calls),
            mover,
            reaper,
            anti_entropy,
            gateway,
            lease,
            guard,
            admission,
            stats,
            env,
        };
        for (arbiter, replica) in handle.replicas.iter().enumerate() {
            replica.do_send(handle.peer_caller(arbiter));
        }
        let (node, presence) = (handle.clone(), connection.presence.clone());
        let services = Arc::new(Services { node, engine, disk: disk.clone(), gate: gate.clone(), presence, health });
        let mut tasks = vec![actix_rt::spawn(handle.clone().watch_size_limits()), actix_rt::spawn(counting)];
        if handle.env.has_threads() {
            tasks.push(actix_rt::spawn(upgrade_format(
                handle.redis.gate.until(Feature::Version6),
                Arc::downgrade(&home),
            )));
        }
        Ok(Node { handle, disk, handoff, connection, gate, services, tasks })
    }

    #[doc(hidden)]
    pub fn services(&self) -> Arc<Services> {
        self.services.clone()
    }

    /// This node's Raft replica, if the cluster uses the embedded coordination service.
    pub fn nookeeper(&self) -> Option<&Nookeeper> {
        self.connection.nookeeper.as_ref()
    }

    /// Resolves when the node must stop or restart.
    pub fn ended(&self) -> impl Future<Output = Ending> + use<> {
        let (ended, gate) = (self.connection.ended(), self.gate.clone());
        async move {
            tokio::select! {
                ending = ended => ending,
                () = gate.can_be_reopened() => Ending::RoomAgain,
            }
        }
    }

    /// Shuts down gracefully: finishes operations in flight, or abandons them after `drain_timeout_ms`, then flushes
    /// all writes to disk.
    pub async fn stop(self) {
        let patience = Duration::from_millis(self.handle.config.node.timing.drain_timeout_ms);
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
            self.handle.drained.send_replace(true);
            // A peer that does not confirm in time sees the link break instead.
            let _ = tokio::time::timeout(self.handle.config.node.timing.silence(), self.handle.drained.closed()).await;
        }
        self.tasks.iter().for_each(|task| task.abort());
        self.handle.redis.publishers.stop();
        self.connection.end().await;
        self.handoff.do_send(Stop);
        self.handle.mover.do_send(Stop);
        self.handle.reaper.do_send(Stop);
        self.handle.anti_entropy.do_send(Stop);
        self.handle.inspector.do_send(Stop);
        self.handle.archivist.do_send(Stop);
        self.handle.lister.do_send(Stop);
        self.handle.peer_calls.iter().for_each(|calls| calls.do_send(Stop));
        self.handle.pools.iter().for_each(|pool| pool.do_send(Stop));
        self.handle.coordinators.iter().for_each(|coordinator| coordinator.do_send(Stop));
        for replica in self.handle.replicas.iter() {
            // An error means that the replica has already stopped.
            let _ = replica.send(Halt).await;
        }
        self.disk.finish();
    }
}

struct OpenStorage {
    engine: Arc<dyn Engine>,
    free_space: FreeSpace,
    was_clean: bool,
    saved_trees: SavedTrees,
    hints: Arc<HintGauge>,
}

/// Upgrades the data directory once no member runs an older release. Until then the node can be downgraded.
async fn upgrade_format(all_upgraded: impl Future<Output = ()>, home: Weak<Mutex<Box<dyn Home>>>) {
    all_upgraded.await;
    let upgrade = move || home.upgrade().map_or(Ok(()), |home| lock(&home).upgrade_format());
    if let Ok(Err(error)) = tokio::task::spawn_blocking(upgrade).await {
        log::warn!("cannot upgrade the data directory's format; the next start will try again: {error}");
    }
}

/// Opens the storage engine off the event loop. Recovery can be slow, and peer heartbeats must continue meanwhile.
async fn open(env: &Env, home: SharedHome, hint_budget: Budget) -> Result<OpenStorage, StorageError> {
    let open = move || {
        let mut home = lock(&home);
        let (engine, was_clean) = (home.open_engine()?, home.was_clean());
        let saved_trees = SavedTrees::take(&*engine, home.identity().start, was_clean)?;
        let hints = Arc::new(HintGauge::count(&*engine, hint_budget)?);
        Ok(OpenStorage { engine, free_space: home.free_space(), was_clean, saved_trees, hints })
    };
    if !env.has_threads() {
        return open();
    }
    tokio::task::spawn_blocking(open).await.expect("opening an engine does not panic")
}

/// Starts a coordinator and its pool. Each needs the other's address, so the pool starts inside the coordinator's
/// constructor.
async fn pair(
    env: &Env,
    arbiter: usize,
    pool: PoolParts,
    coordinator: CoordinatorParts,
    replicas: Arc<Vec<Addr<Replica>>>,
    redis: Arc<RedisState>,
    others: [(Origin, Recipient<StoreEvent>); 7],
) -> (Addr<ConnectionPool>, Addr<Coordinator>) {
    let (tell, told) = tokio::sync::oneshot::channel();
    let coordinator = env.start(arbiter, move |ctx: &mut Context<Coordinator>| {
        let own = ctx.address();
        let mut routes = Routes::from(others);
        routes.insert(Origin::Coordinator, own.clone().recipient());
        let pool = ConnectionPool::new(pool, routes).notifying(own.clone().recipient()).sharing(redis.clone()).start();
        // The receiver is awaited below.
        drop(tell.send(pool.clone()));
        Coordinator::new(coordinator, replicas, pool, own).sharing(redis)
    });
    (told.await.expect("the coordinator's arbiter runs"), coordinator)
}
