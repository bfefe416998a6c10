//! A test harness of replicas on in-memory disks, connected by a fake connection pool.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_config::{Config, TransferConfig};
use kv_core::bucket::Buckets;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::merkle::Leaves;
use kv_core::quorum::age::Reading;
use kv_core::ring::{Ring, Slice, StandIn};
use kv_core::transfer::{Holding, Objects};
use kv_storage::memory::MemoryDisk;
use kv_storage::{Batch, Engine, Space};
use kv_wire::exchange::LeavesAnswer;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::report::TransfersReport;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;

use super::super::agenda::Aged;
use super::super::messages::ReportTransfers;
use super::super::{Mover, MoverParts, Presence, Reports};
use super::damaged_engine::DamagedEngine;
use crate::actors::replica::messages::{Envelope, Halt, ReplicaBatch, ReplicaSink};
use crate::actors::replica::{Replica, ReplicaParts};
use crate::clients::admission::Admission;
use crate::cluster::view::{RingView, SharedHealth, SharedRing, no_health};
use crate::fixture::{self, PARTITION, PARTITIONS, member, replica_parts, shared};
use crate::peers::stores::{AskThrough, ChannelSink, PeerSend, StoreEvent, millis};
use crate::repair::anti_entropy::{AntiEntropy, AntiEntropyParts};
use crate::runtime::env::{Env, now};
use crate::stats::Counter;

pub const OLD: StoreId = StoreId(1);
pub const STAYS: StoreId = StoreId(2);
pub const THIRD: StoreId = StoreId(3);
pub const NEW: StoreId = StoreId(9);
pub const SINCE: Epoch = Epoch { generation: 0, counter: 5 };
pub const SWITCHED: Epoch = Epoch { generation: 0, counter: 6 };
const PATIENCE: Duration = Duration::from_secs(60);

/// A key's encoded object after `events` writes.
pub fn object(events: u64) -> Bytes {
    fixture::object(events, 100).encode()
}

/// A ring in which the test partition has this slice.
fn ring(slice: &Slice) -> Ring {
    let stores = [OLD, STAYS, THIRD, NEW];
    let members = stores.map(|store| member(store.0)).to_vec();
    let number = |store: &StoreId| stores.iter().position(|other| other == store).map(|i| i as u16);
    let of = |p: u16| if Partition(p) == PARTITION { slice.clone() } else { Slice::at_rest(vec![OLD, STAYS]) };
    let slices: Option<Vec<Slice<u16>>> = (0..PARTITIONS as u16).map(|p| of(p).rename(number)).collect();
    Ring::of(slice.since, 3, members, &slices.expect("known stores")).expect("a ring")
}

struct Machine {
    disk: MemoryDisk,
    engine: Arc<DamagedEngine>,
    parts: ReplicaParts,
    replica: Addr<Replica>,
}

impl Machine {
    fn start(store: StoreId, disk: MemoryDisk, ring: &SharedRing) -> Machine {
        let env = Env::real(1);
        let engine = Arc::new(DamagedEngine { inner: disk.open(), damaged_key: Default::default() });
        let parts = replica_parts(&env, store, engine.clone(), ring.clone());
        let own_parts = parts.clone();
        let replica = env.start(0, move |_| Replica::new(own_parts, 0));
        Machine { disk, engine, parts, replica }
    }
}

#[derive(Default)]
struct RecordedReports {
    arrived: Mutex<BTreeSet<Aged>>,
    drained: Mutex<BTreeSet<Aged>>,
    unsynced: Mutex<BTreeSet<Partition>>,
    emptied: Mutex<Option<u64>>,
}

impl Reports for RecordedReports {
    fn arrived(&self, partitions: Vec<Aged>) {
        self.arrived.lock().expect("unpoisoned").extend(partitions);
    }

    fn drained(&self, partitions: Vec<Aged>) {
        self.drained.lock().expect("unpoisoned").extend(partitions);
    }

    fn emptied(&self, change: u64) {
        *self.emptied.lock().expect("unpoisoned") = Some(change);
    }

    fn unsynced(&self, partitions: BTreeSet<Partition>) {
        *self.unsynced.lock().expect("unpoisoned") = partitions;
    }
}

/// Routes each request to its replica unless that link is cut.
struct FakePool {
    replicas: BTreeMap<StoreId, Addr<Replica>>,
    cut: Arc<Mutex<BTreeSet<StoreId>>>,
    asker: Recipient<StoreEvent>,
}

impl Actor for FakePool {
    type Context = Context<Self>;
}

impl Handler<PeerSend> for FakePool {
    type Result = ();

    fn handle(&mut self, send: PeerSend, _: &mut Context<Self>) {
        let PeerSend { to: from, messages } = send;
        if self.cut.lock().expect("unpoisoned").contains(&from) {
            let refused = messages.iter().map(|message| (message.id(), ReplicaError::Unreachable)).collect();
            return self.asker.do_send(StoreEvent::Refused { from, refused });
        }
        let questions = messages.into_iter().map(envelope).collect();
        let sink = Arc::new(ReplyRoute { from, asker: self.asker.clone() });
        self.replicas[&from].do_send(ReplicaBatch { questions, sink });
    }
}

/// Tasks concern only the test partition or empty ones.
fn envelope(question: ToReplica) -> Envelope {
    let partition = match &question {
        ToReplica::Leaves { partition, .. }
        | ToReplica::Sums { partition, .. }
        | ToReplica::Clocks { partition, .. }
        | ToReplica::Pull { partition, .. }
        | ToReplica::Objects { partition, .. } => *partition,
        _ => PARTITION,
    };
    Envelope::new(partition, now(), question)
}

struct ReplyRoute {
    from: StoreId,
    asker: Recipient<StoreEvent>,
}

impl ReplicaSink for ReplyRoute {
    fn answer(&self, answers: Vec<ToCoordinator>) {
        self.asker.do_send(StoreEvent::Answers { from: self.from, answers });
    }

    fn asker(&self) -> StoreId {
        self.from
    }
}

pub struct MoverHandle {
    mover: Addr<Mover>,
}

impl MoverHandle {
    pub async fn report(&self) -> TransfersReport {
        self.mover.send(ReportTransfers).await.expect("it runs")
    }
}

/// Four stores and one partition. All are its primaries until the first mover starts; then the configured slice
/// applies.
pub struct World {
    slice: Slice,
    ring: SharedRing,
    machines: BTreeMap<StoreId, Machine>,
    presence: watch::Sender<Option<Arc<Presence>>>,
    told: Arc<RecordedReports>,
    cut: Arc<Mutex<BTreeSet<StoreId>>>,
    health: SharedHealth,
    config: Config,
}

impl World {
    pub fn new(slice: Slice, configure: impl FnOnce(&mut TransferConfig)) -> World {
        let stores = [OLD, STAYS, THIRD, NEW];
        let ring = shared(ring(&Slice::at_rest(stores.to_vec())));
        let start = |store| (store, Machine::start(store, MemoryDisk::new(), &ring));
        let mut config = Config::default();
        configure(&mut config.node.transfer);
        World {
            machines: stores.map(start).into(),
            slice,
            ring,
            presence: watch::channel(None).0,
            told: Arc::default(),
            cut: Arc::default(),
            health: no_health(),
            config,
        }
    }

    /// Publishes a ring with this slice.
    pub fn publish(&self, slice: &Slice) {
        self.ring.store(Arc::new(RingView::new(ring(slice), Buckets::default())));
    }

    pub fn configure(&mut self, configure: impl FnOnce(&mut TransferConfig)) {
        configure(&mut self.config.node.transfer);
    }

    /// Publishes the configured slice and starts the store's mover.
    pub fn mover(&self, own: StoreId) -> MoverHandle {
        self.publish(&self.slice);
        let machine = &self.machines[&own];
        let parts = MoverParts {
            own,
            config: Arc::new(self.config.clone()),
            ring: self.ring.clone(),
            presence: self.presence.subscribe(),
            engine: machine.engine.clone(),
            disk: machine.parts.disk.clone(),
            gate: machine.parts.gate.clone(),
            hints: machine.parts.hints.clone(),
            missed: machine.parts.missed.clone(),
            replicas: Arc::new(vec![machine.replica.clone()]),
            reports: self.told.clone(),
            stats: machine.parts.stats.clone(),
        };
        let mover = Mover::new(parts).expect("the store is read").start();
        mover.do_send(AskThrough(self.post(mover.clone().recipient())));
        MoverHandle { mover }
    }

    fn post(&self, asker: Recipient<StoreEvent>) -> Recipient<PeerSend> {
        let replicas = self.machines.iter().map(|(store, machine)| (*store, machine.replica.clone())).collect();
        FakePool { replicas, cut: self.cut.clone(), asker }.start().recipient()
    }

    /// Publishes the configured slice and starts the store's anti-entropy actor.
    pub fn anti_entropy(
        &self,
        own: StoreId,
        is_unclean: bool,
        configure: impl FnOnce(&mut Config),
    ) -> Addr<AntiEntropy> {
        self.publish(&self.slice);
        let machine = &self.machines[&own];
        let mut config = self.config.clone();
        configure(&mut config);
        let parts = AntiEntropyParts {
            own,
            config: Arc::new(config),
            is_unclean,
            ring: self.ring.clone(),
            health: self.health.clone(),
            presence: self.presence.subscribe(),
            needs_sync: machine.parts.needs_sync.clone(),
            engine: machine.engine.clone(),
            disk: machine.parts.disk.clone(),
            hints: machine.parts.hints.clone(),
            replicas: Arc::new(vec![machine.replica.clone()]),
            admission: Admission::new(100),
            reports: self.told.clone(),
            stats: machine.parts.stats.clone(),
            env: Env::real(1),
        };
        let anti_entropy = AntiEntropy::new(parts).start();
        anti_entropy.do_send(AskThrough(self.post(anti_entropy.clone().recipient())));
        anti_entropy
    }

    /// Reads the partition as a transfer would. Pages have a time limit, so a busy machine may need several.
    pub async fn pull(&self, store: StoreId) {
        let mut after = None;
        loop {
            let question = ToReplica::Pull { id: 1, epoch: SINCE, partition: PARTITION, after, bytes_max: 1 << 20 };
            after = match self.ask(store, vec![question]).await.pop() {
                Some(ToCoordinator::Page { result: Ok(Objects { next: Some(next), .. }), .. }) => Some(next),
                Some(ToCoordinator::Page { result: Ok(_), .. }) => return,
                reply => panic!("{reply:?}"),
            };
        }
    }

    /// Sets the reachable stores.
    pub fn reach(&self, stores: &[StoreId]) {
        self.health.store(Arc::new(stores.to_vec()));
    }

    /// The partitions last reported as needing repair.
    pub fn unsynced(&self) -> Vec<Partition> {
        self.told.unsynced.lock().expect("unpoisoned").iter().copied().collect()
    }

    /// Whether the store has marked the partition as needing repair.
    pub fn is_marked(&self, store: StoreId) -> bool {
        self.machines[&store].parts.needs_sync.contains(PARTITION)
    }

    /// Corrupts a key's record on the store's disk.
    pub fn rot(&self, store: StoreId, key: &Key) {
        let mut batch = Batch::default();
        batch.put(Space::Objects, key.stored(PARTITION), &b"rotten"[..]);
        self.machines[&store].engine.apply(batch).expect("the engine writes");
    }

    /// Makes the range around a key unreadable, so that a scan cannot tell which keys it has missed.
    pub fn damage_range(&self, store: StoreId, key: &Key) {
        self.machines[&store].engine.damaged_key.set(key.stored(PARTITION)).expect("one range per store");
    }

    pub fn change_presence(&self, change: impl FnOnce(Presence) -> Presence) {
        let presence = self.presence.borrow().clone().unwrap_or_default();
        self.presence.send_replace(Some(Arc::new(change(Presence::clone(&presence)))));
    }

    /// Makes a rebalance wait for the store to report that it is empty.
    pub fn leave(&self, store: StoreId) {
        let before = ring(&self.slice);
        let mut members = before.members().to_vec();
        members.iter_mut().find(|member| member.store == store).expect("a member").stands_in = StandIn::Never;
        let after = Ring::of(before.epoch, 3, members, before.slices()).expect("a ring");
        self.ring.store(Arc::new(RingView::new(after, Buckets::default())));
        self.change_presence(|presence| presence.with_leaving(store));
    }

    pub fn is_emptied(&self) -> bool {
        self.told.emptied.lock().expect("unpoisoned").is_some()
    }

    pub fn on_disk(&self, store: StoreId, key: &Key) -> Option<Bytes> {
        self.machines[&store].engine.get(Space::Objects, &key.stored(PARTITION)).expect("the engine reads")
    }

    /// Sets the live stores, each with its acknowledged epoch counter.
    pub fn present(&self, live: &[(StoreId, u64)]) {
        let live = live.iter().map(|(store, counter)| (*store, Some(Epoch { counter: *counter, ..SINCE })));
        self.presence.send_replace(Some(Arc::new(live.collect())));
    }

    /// Marks these stores as live and as having acknowledged the ring.
    pub fn acknowledge(&self, live: &[StoreId]) {
        self.present(&live.iter().map(|store| (*store, SINCE.counter)).collect::<Vec<_>>());
    }

    pub fn cut(&self, store: StoreId, is_cut: bool) {
        let mut cut = self.cut.lock().expect("unpoisoned");
        if is_cut {
            cut.insert(store)
        } else {
            cut.remove(&store)
        };
    }

    /// Discards unsynced writes and restarts the store.
    pub async fn crash(&mut self, store: StoreId, moving: MoverHandle) {
        moving.mover.do_send(crate::start::Stop);
        let machine = self.machines.remove(&store).expect("a machine");
        machine.disk.power_loss(&mut SmallRng::seed_from_u64(7));
        machine.replica.send(Halt).await.expect("it ran");
        self.machines.insert(store, Machine::start(store, machine.disk, &self.ring));
    }

    pub fn arrived(&self) -> Vec<Aged> {
        self.told.arrived.lock().expect("unpoisoned").iter().copied().collect()
    }

    pub fn drained(&self) -> Vec<Aged> {
        self.told.drained.lock().expect("unpoisoned").iter().copied().collect()
    }

    pub fn counted(&self, store: StoreId, counter: Counter) -> u64 {
        let counters = self.machines[&store].parts.stats.counters();
        counters.into_iter().find(|(name, _)| name == counter.name()).map_or(0, |(_, value)| value)
    }

    pub fn kept(&self, store: StoreId, space: Space, key: &[u8]) -> bool {
        self.machines[&store].engine.get(space, key).expect("the engine reads").is_some()
    }

    pub async fn offers_root(&self, store: StoreId) -> bool {
        let replica = &self.machines[&store].replica;
        replica.send(crate::actors::replica::messages::ReadRoots).await.unwrap().contains_key(&PARTITION)
    }

    async fn ask(&self, store: StoreId, questions: Vec<ToReplica>) -> Vec<ToCoordinator> {
        let (sink, mut heard) = ChannelSink::open(OLD);
        let (count, mut answers) = (questions.len(), vec![]);
        let questions = questions.into_iter().map(envelope).collect();
        self.machines[&store].replica.do_send(ReplicaBatch { questions, sink });
        while answers.len() < count {
            answers.push(heard.recv().await.expect("every question is answered"));
        }
        answers
    }

    /// Stores these keys as they are after `events` writes.
    pub async fn store(&self, store: StoreId, keys: &[Key], events: u64) {
        self.store_hinted(store, keys, events, None).await;
    }

    /// Stores these keys as hints for `target`.
    pub async fn store_for(&self, store: StoreId, keys: &[Key], target: StoreId) {
        self.store_hinted(store, keys, 1, Some(target)).await;
    }

    async fn store_hinted(&self, store: StoreId, keys: &[Key], events: u64, hint: Option<StoreId>) {
        let one = |key: &Key| {
            let (key, object) = (key.clone(), object(events));
            let (epoch, deadline_ms) = (Epoch::default(), millis(PATIENCE));
            ToReplica::Store { id: 1, epoch, deadline_ms, key, object, hint }
        };
        for reply in self.ask(store, keys.iter().map(one).collect()).await {
            assert!(matches!(reply, ToCoordinator::Stored { result: Ok(()), .. }), "{reply:?}");
        }
    }

    /// The partition's Merkle leaves and key count on a store.
    pub async fn holding(&self, store: StoreId) -> (Leaves, u64) {
        loop {
            let question = ToReplica::Leaves { id: 1, epoch: SINCE, partition: PARTITION };
            match self.ask(store, vec![question]).await.pop() {
                Some(ToCoordinator::Leaves {
                    result: Ok(LeavesAnswer::Whole(Holding { leaves, keys, .. })), ..
                }) => {
                    return (leaves, keys);
                }
                Some(ToCoordinator::Leaves { result: Ok(LeavesAnswer::Building { .. }), .. }) => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                other => panic!("{other:?}"),
            }
        }
    }

    pub async fn object(&self, store: StoreId, key: &Key) -> Option<Bytes> {
        self.fetch(store, key).await.unwrap()
    }

    pub async fn fetch(&self, store: StoreId, key: &Key) -> Result<Option<Bytes>, ReplicaError> {
        let (key, deadline_ms, reading) = (key.clone(), millis(PATIENCE), Reading::Sloppy);
        let question = ToReplica::Fetch { id: 1, epoch: SINCE, deadline_ms, key, reading };
        match self.ask(store, vec![question]).await.pop() {
            Some(ToCoordinator::Fetched { result, .. }) => Ok(result?.map(|object| object.0)),
            Some(ToCoordinator::Failed { error, .. }) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    pub async fn until(&self, condition: impl Fn() -> bool) {
        self.until_async(async || condition()).await;
    }

    pub async fn until_async(&self, condition: impl AsyncFn() -> bool) {
        let waited = async {
            while !condition().await {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(PATIENCE, waited).await.expect("it comes about");
    }
}
