//! The dependencies and settings that a node gives its replicas.

use std::sync::Arc;
use std::time::Duration;

use kv_config::{NodeConfig, NodeLimits};
use kv_core::id::StoreId;
use kv_core::reap::Grace;
use kv_storage::Engine;

use super::hints::HintGauge;
use super::merkle::SavedTrees;
use super::missed::Missed;
use super::needs_sync::NeedsSync;
use crate::cluster::lease::Lease;
use crate::cluster::view::SharedRing;
use crate::runtime::env::Env;
use crate::stats::Stats;
use crate::store::disk::{Disk, Gate};

/// What all replicas of a node share.
#[derive(Clone)]
pub struct ReplicaParts {
    pub store: StoreId,
    /// For reads only. Writes go through `disk`.
    pub engine: Arc<dyn Engine>,
    pub disk: Disk,
    pub gate: Arc<Gate>,
    pub ring: SharedRing,
    pub limits: NodeLimits,
    pub request_timeout: Duration,
    /// The size of each replica's record cache.
    pub recent_bytes_max: usize,
    pub hints: Arc<HintGauge>,
    pub missed: Arc<Missed>,
    pub reap: ReapTimes,
    pub needs_sync: Arc<NeedsSync>,
    pub kept_trees: Arc<SavedTrees>,
    /// The store counts towards PR and PW only while it holds this lease.
    pub lease: Lease,
    pub stats: Arc<Stats>,
    pub env: Env,
}

/// The time limits that make reaping a tombstone safe.
#[derive(Clone, Copy, Debug)]
pub struct ReapTimes {
    /// The minimum time for which a tombstone is kept.
    pub grace: Grace,
    /// How long a version that was read here may remain in transit.
    pub version_lasts: Duration,
}

impl ReapTimes {
    pub fn of(config: &NodeConfig) -> ReapTimes {
        ReapTimes { grace: config.reap.grace(), version_lasts: config.reap.version_lasts(&config.timing) }
    }
}
