//! Opens the store and starts the Replicas, on which all other actors build.

use std::sync::Arc;

use actix::prelude::*;
use kv_config::Config;
use kv_core::hint::Budget;
use kv_core::id::{ClusterId, Start};
use kv_storage::{Engine, StorageError};

use crate::actors::connection_pool::Probes;
use crate::actors::replica::needs_sync::NeedsSync;
use crate::actors::replica::{HintGauge, Missed, ReapTimes, Replica, ReplicaParts, SavedTrees, reaping};
use crate::actors::ring_manager::{Follow, Follower};
use crate::clients::admission::{Admission, EXTRA_TIME_MAX};
use crate::cluster::bootstrap::{ClusterMember, SharedHome, lock};
use crate::cluster::cluster_connection::ClusterConnection;
use crate::cluster::view::{RingView, SharedHealth, no_health};
use crate::impairment::SharedImpairments;
use crate::recovery::journal_cut;
use crate::redis::RedisState;
use crate::runtime::env::Env;
use crate::runtime::tasks;
use crate::stats::Stats;
use crate::store::disk::{Disk, FreeSpace};
use crate::store::format::FormatGuard;

/// What a node's actors are built from.
pub(crate) struct NodeContext {
    pub config: Arc<Config>,
    pub cluster: ClusterId,
    pub start: Start,
    /// The store, the ring, the lease, the metrics and the environment.
    pub shared: ReplicaParts,
    /// Whether the previous shutdown was clean.
    pub was_clean: bool,
    /// One per arbiter, like `health`.
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub health: Vec<SharedHealth>,
    pub impairments: Arc<SharedImpairments>,
    pub probes: Arc<Probes>,
    pub admission: Arc<Admission>,
    pub redis: Arc<RedisState>,
}

impl NodeContext {
    /// Also returns the task that counts the reap queue.
    pub async fn open(
        ClusterMember { config, cluster, start, .. }: ClusterMember,
        connection: &ClusterConnection,
        home: SharedHome,
        stats: Arc<Stats>,
        env: Env,
    ) -> Result<(NodeContext, impl Future<Output = ()> + use<>), StorageError> {
        let budget =
            Budget { target_bytes_max: config.node.hints.target_bytes_max, bytes_max: config.node.hints.bytes_max };
        let OpenStorage { engine, free_space, was_clean, saved_trees, hints } =
            open(&env, home.clone(), connection.ring.load_full(), budget).await?;
        stats.storage.attach(&engine, config.node.storage.budget().total_bytes);
        let missed = Arc::new(Missed::open(&*engine)?);
        let needs_sync = Arc::new(match NeedsSync::open(&*engine) {
            Err(StorageError::Corrupt { .. }) => NeedsSync::all(connection.ring.load().ring.partitions()),
            opened => opened?,
        });
        let counting = reaping::begin_counting(&*engine, stats.clone(), env.workers().clone())?;
        let redis = Arc::new(RedisState::open(engine.clone())?);
        let format = Some(FormatGuard::new(redis.gate.clone(), &home));
        let (disk, gate) = Disk::start(&env, engine.clone(), &config.node.storage, free_space, format, stats.clone());
        // A simulated node saves it with its next write, because another disk operation would change the recorded runs.
        if env.has_threads() {
            tasks::spawn(redis.gate.save_eagerly(disk.clone()));
        }

        let parts = ReplicaParts {
            store: start.store,
            engine,
            disk,
            gate,
            ring: connection.ring.clone(),
            limits: config.node.limits.clone(),
            request_timeout: config.node.timing.request_timeout(),
            recent_bytes_max: config.node.storage.records_bytes() as usize / env.arbiters(),
            hints,
            missed,
            reap: ReapTimes::of(&config.node),
            needs_sync,
            kept_trees: Arc::new(saved_trees),
            lease: connection.lease.clone(),
            stats,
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

        let health = (0..env.arbiters()).map(|_| no_health()).collect();
        let admission = Admission::of_calls(&config.node.limits);
        env.watchdog().watch("requests", &admission.progress, config.node.timing.request_timeout() + EXTRA_TIME_MAX);
        Ok((
            NodeContext {
                config,
                cluster,
                start,
                shared: parts,
                was_clean,
                replicas,
                health,
                impairments: Arc::default(),
                probes: Arc::default(),
                admission,
                redis,
            },
            counting,
        ))
    }
}

struct OpenStorage {
    engine: Arc<dyn Engine>,
    free_space: FreeSpace,
    was_clean: bool,
    saved_trees: SavedTrees,
    hints: Arc<HintGauge>,
}

/// Opens the storage engine off the event loop. Recovery can be slow, and peer heartbeats must continue meanwhile.
async fn open(
    env: &Env,
    home: SharedHome,
    view: Arc<RingView>,
    hint_budget: Budget,
) -> Result<OpenStorage, StorageError> {
    let open = move || {
        let mut home = lock(&home);
        let engine = journal_cut::open_engine(&mut **home, &view)?;
        let was_clean = home.was_clean();
        let saved_trees = SavedTrees::take(&*engine, home.identity().start)?;
        let hints = Arc::new(HintGauge::count(&*engine, hint_budget)?);
        Ok(OpenStorage { engine, free_space: home.free_space(), was_clean, saved_trees, hints })
    };
    if !env.has_threads() {
        return open();
    }
    tasks::spawn_blocking(open).await.expect("opening an engine does not panic")
}
