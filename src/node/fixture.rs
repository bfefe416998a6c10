//! Fixtures for the unit tests.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_config::{NodeConfig, NodeEntry, NodeLimits, StorageConfig};
use kv_coordination::registry::{Founding, Joiner};
use kv_core::bucket::Buckets;
use kv_core::hint::Budget;
use kv_core::id::{ClusterId, Epoch, NodeId, Partition, Start, StoreId};
use kv_core::key::Key;
use kv_core::ring::{Member, Ring};
use kv_core::version::{Actor, Dot, Object, Payload, Sibling};
use kv_storage::Engine;

use crate::actors::replica::needs_sync::NeedsSync;
use crate::actors::replica::{HintGauge, Missed, ReapTimes, ReplicaParts};
use crate::cluster::lease::Lease;
use crate::cluster::view::{RingView, SharedRing};
use crate::runtime::env::{Env, Observer, Simulated};
use crate::stats::Stats;
use crate::store::disk::Disk;

pub const PARTITIONS: u32 = 16;
pub const PARTITION: Partition = Partition(3);

/// The first keys of [`PARTITION`].
pub fn keys(count: usize) -> Vec<Key> {
    let partition = |key: &Key| key.token().partition(PARTITIONS);
    (0..).map(|i: u32| Key::bare(i.to_string())).filter(|key| partition(key) == PARTITION).take(count).collect()
}

/// An object after the given number of writes, with a value of the given size.
pub fn object(events: u64, bytes: usize) -> Object {
    let dot = |counter| Dot { actor: Actor { incarnation: 1, birth: 1 }, counter };
    let mut object = Object::default();
    (1..=events).for_each(|counter| object.context.add(dot(counter), 0));
    let payload = Payload::Value(Bytes::from(vec![7; bytes]));
    object.siblings.push(Sibling { dot: dot(events), time: 0, payload, metadata: None, expires_ms: None });
    object
}

pub fn epoch(counter: u64) -> Epoch {
    Epoch { generation: 0, counter }
}

pub fn address(node: u32) -> String {
    format!("node{node}:8000")
}

/// A member whose node ID equals its store ID.
pub fn member(store: u128) -> Member {
    Member {
        store: StoreId(store),
        node: NodeId(store as u32),
        address: address(store as u32),
        zone: "default".into(),
        weight: 1,
        stands_in: Default::default(),
    }
}

pub fn shared(ring: Ring) -> SharedRing {
    Arc::new(ArcSwap::from_pointee(RingView::new(ring, Buckets::default())))
}

/// A cluster of nodes 1 to `nodes`, whose store IDs equal their node IDs.
pub fn founding(id: ClusterId, nodes: u32) -> Founding {
    let entry = |node| (NodeEntry::new(NodeId(node), address(node)), Some(StoreId(node.into())));
    Founding {
        id,
        name: "test".into(),
        partitions: PARTITIONS,
        replication: 3,
        nodes: (1..=nodes).map(entry).collect(),
        voters: vec![NodeId(1)],
        auto_remove_after_ms: None,
        buckets: Default::default(),
    }
}

/// A node at its first start.
pub fn joiner(node: u32) -> Joiner {
    let start = Start { store: StoreId(node.into()), number: 1, nonce: 1 };
    Joiner { cluster: None, node: Some(NodeId(node)), start, address: address(node), zone: None, weight: None }
}

struct NullObserver;

impl Observer for NullObserver {
    fn minted(&self, _: StoreId, _: &Key, _: Dot, _: &Object) {}
}

/// One event loop in virtual time, on which an fsync takes at most `sync_max`.
pub fn simulated_env(seed: u64, sync_max: Duration) -> Env {
    let sync_us_max = Arc::new(AtomicU64::new(sync_max.as_micros() as u64));
    Env::simulated(1, Simulated { seed, skew_ms: Arc::default(), sync_us_max, observer: Arc::new(NullObserver) })
}

/// Starts the disk of a store that has the default settings and no lease.
pub fn replica_parts(env: &Env, store: StoreId, engine: Arc<dyn Engine>, ring: SharedRing) -> ReplicaParts {
    let stats = Arc::new(Stats::default());
    let (disk, gate) =
        Disk::start(env, engine.clone(), &StorageConfig::default(), Box::new(|| None), None, stats.clone());
    ReplicaParts {
        store,
        hints: Arc::new(HintGauge::count(&*engine, Budget::UNBOUNDED).expect("the engine reads")),
        needs_sync: Arc::new(NeedsSync::open(&*engine).expect("the engine reads")),
        missed: Arc::new(Missed::open(&*engine).expect("the engine reads")),
        reap: ReapTimes::of(&NodeConfig::default()),
        kept_trees: Arc::default(),
        engine,
        disk,
        gate,
        ring,
        limits: NodeLimits::default(),
        request_timeout: Duration::from_secs(5),
        recent_bytes_max: 1 << 20,
        lease: Lease::none(),
        stats,
        env: env.clone(),
    }
}
