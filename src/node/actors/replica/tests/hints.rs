//! Hint accounting on a disk that fills up, in virtual time.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_config::{NodeConfig, NodeLimits, StorageConfig};
use kv_core::bucket::Buckets;
use kv_core::hint::Budget;
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::{Member, Ring, Slice};
use kv_core::version::{Dot, Object};
use kv_storage::memory::MemoryDisk;
use kv_wire::message::ToReplica;
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::actors::replica::messages::{Envelope, OwnQuestion, ReplicaBatch};
use crate::actors::replica::{HintGauge, ReapTimes, Replica, ReplicaParts};
use crate::cluster::lease::Lease;
use crate::cluster::view::RingView;
use crate::peers::stores::ChannelSink;
use crate::runtime::env::{Env, Observer, Simulated, now};
use crate::stats::Stats;
use crate::store::disk::Disk;

const OWN: StoreId = StoreId(3);
const TARGET: StoreId = StoreId(1);
const PATIENCE: Duration = Duration::from_secs(1);

struct Nobody;

impl Observer for Nobody {
    fn minted(&self, _: StoreId, _: &Key, _: Dot, _: &Object) {}
}

pub(super) struct Stage {
    replica: Addr<Replica>,
    pub disk: MemoryDisk,
    pub hints: Arc<HintGauge>,
}

impl Stage {
    /// Store 3 is a fallback for stores 1 and 2.
    pub fn set() -> Stage {
        let sync_us_max = Arc::new(AtomicU64::new(1000));
        let env =
            Env::simulated(1, Simulated { seed: 1, skew_ms: Arc::default(), sync_us_max, observer: Arc::new(Nobody) });
        let memory = MemoryDisk::new();
        let (engine, stats) = (Arc::new(memory.open()), Arc::new(Stats::default()));
        let (disk, gate) =
            Disk::start(&env, engine.clone(), &StorageConfig::default(), Box::new(|| None), stats.clone());
        let member = |i: u128| Member {
            store: StoreId(i),
            node: NodeId(i as u32),
            address: format!("node{i}:8000"),
            zone: "z".into(),
            weight: 1,
            stands_in: Default::default(),
        };
        let slice = Slice::at_rest(vec![0, 1]);
        let ring = Ring::of(Epoch::default(), 2, (1..=3).map(member).collect(), &[slice]).unwrap();
        let hints = Arc::new(HintGauge::count(&*engine, Budget::UNBOUNDED).unwrap());
        let parts = ReplicaParts {
            store: OWN,
            engine,
            disk,
            gate,
            ring: Arc::new(ArcSwap::from_pointee(RingView::new(ring, Buckets::default()))),
            limits: NodeLimits::default(),
            request_timeout: Duration::from_secs(5),
            recent_bytes_max: 1 << 20,
            hints: hints.clone(),
            missed: Arc::default(),
            kept_trees: Arc::default(),
            reap: ReapTimes::of(&NodeConfig::default()),
            needs_sync: Arc::default(),
            lease: Lease::none(),
            stats,
            env: env.clone(),
        };
        Stage { replica: env.start(0, move |_| Replica::new(parts, 0)), disk: memory, hints }
    }

    pub fn send(&self, question: Envelope) {
        let (sink, _) = ChannelSink::open(OWN);
        self.replica.do_send(ReplicaBatch { questions: vec![question], sink });
    }

    /// Sends a request and returns the hint count once its write has finished.
    pub async fn counted_after(&self, question: Envelope) -> u64 {
        self.send(question);
        sleep(PATIENCE / 2).await;
        self.hints.backlogs().targets().map(|(_, backlog)| backlog.keys).sum()
    }
}

fn keep(key: &'static str) -> Envelope {
    keep_object(key, Object::default().encode())
}

pub(super) fn keep_object(key: &'static str, object: Bytes) -> Envelope {
    let (epoch, key, hint) = (Epoch::default(), Key::bare(key), Some(TARGET));
    let question = ToReplica::Store { id: 1, epoch, deadline_ms: 1000, key, object, hint };
    Envelope::new(Partition(0), now(), question)
}

fn handed_off(key: &'static str) -> Envelope {
    let (key, clock) = (Key::bare(key), Object::default().clock());
    Envelope::own(Partition(0), OwnQuestion::HandedOff { key, target: TARGET, clock })
}

#[tokio::test(start_paused = true)]
async fn rejected_writes_leave_the_hint_count_unchanged() {
    let case = async {
        let stage = Stage::set();
        stage.disk.set_full(true);
        assert_eq!(stage.counted_after(keep("refused")).await, 0, "it is not there, and would wait for ever");
        stage.disk.set_full(false);
        assert_eq!(stage.counted_after(keep("kept")).await, 1);
        stage.disk.set_full(true);
        assert_eq!(stage.counted_after(handed_off("kept")).await, 1, "it is still there, and is to be looked for");
        stage.disk.set_full(false);
        assert_eq!(stage.counted_after(handed_off("kept")).await, 0);
    };
    LocalSet::new().run_until(case).await;
}
