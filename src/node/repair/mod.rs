//! Background work that restores and moves the replicas of keys.
//!
//! [`handoff`] delivers hints, [`anti_entropy`] repairs replicas, and [`reap`] purges tombstones. [`transfer`] and
//! [`drain`] move the data of a rebalance. [`work`] executes the steps of transfers and repairs: one at a
//! time, each for one partition and one store. Handoff does not use it, because a page of hints spans partitions and
//! recipients, each hint succeeds alone, and another zone gets many pages at once.

pub mod anti_entropy;
pub mod drain;
pub mod handoff;
pub mod reap;
pub mod transfer;
pub mod work;

use std::sync::Arc;

use actix::prelude::*;
use kv_storage::StorageError;

use self::anti_entropy::{AntiEntropy, AntiEntropyParts};
use self::handoff::{Handoff, HandoffParts};
use self::reap::{Reaper, ReaperParts};
use self::transfer::{Mover, MoverParts, ToRegistry};
use crate::actors::connection_pool::{ConnectionPool, Routes};
use crate::actors::replica::ReplicaParts;
use crate::cluster::cluster_connection::ClusterConnection;
use crate::context::NodeContext;
use crate::groups::GatedReports;
use crate::peers::stores::{AskThrough, Origin};
use crate::start::Stop;

/// The running repair actors.
pub(crate) struct Repair {
    pub handoff: Addr<Handoff>,
    pub mover: Addr<Mover>,
    pub reaper: Addr<Reaper>,
    pub anti_entropy: Addr<AntiEntropy>,
}

impl Repair {
    pub fn start(context: &NodeContext, connection: &ClusterConnection) -> Result<Repair, StorageError> {
        let NodeContext { config, start, was_clean, replicas, health, admission, redis, .. } = context;
        let ReplicaParts { engine, disk, gate, ring, hints, missed, needs_sync, stats, env, .. } = &context.shared;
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
            missed: missed.clone(),
            replicas: replicas.clone(),
            reports: Arc::new(GatedReports {
                have_clients_moved: context.redis.discovery.slots.have_clients_moved(context.shared.env.clone()),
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
        let anti_entropy = AntiEntropyParts {
            own: start.store,
            config: config.clone(),
            is_unclean: !was_clean,
            ring: ring.clone(),
            health: health[0].clone(),
            presence: connection.presence.clone(),
            needs_sync: needs_sync.clone(),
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
        Ok(Repair { handoff, mover, reaper, anti_entropy })
    }

    /// Where the replies of other nodes go.
    pub fn routes(&self) -> Routes {
        Routes::from([
            (Origin::Handoff, self.handoff.clone().recipient()),
            (Origin::Transfer, self.mover.clone().recipient()),
            (Origin::Reaper, self.reaper.clone().recipient()),
            (Origin::AntiEntropy, self.anti_entropy.clone().recipient()),
        ])
    }

    pub fn connect(&self, pool: &Addr<ConnectionPool>) {
        let through = || AskThrough(pool.clone().recipient());
        self.handoff.do_send(through());
        self.mover.do_send(through());
        self.reaper.do_send(through());
        self.anti_entropy.do_send(through());
    }

    pub fn stop(&self) {
        self.handoff.do_send(Stop);
        self.mover.do_send(Stop);
        self.reaper.do_send(Stop);
        self.anti_entropy.do_send(Stop);
    }
}
