//! Requests that were routed by an older or newer ring, in virtual time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use arc_swap::ArcSwap;
use kv_core::bucket::Buckets;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::quorum::age::Reading;
use kv_core::ring::{Motion, Ring, Slice};
use kv_core::version::Object;
use kv_storage::memory::MemoryDisk;
use kv_wire::message::{ToCoordinator, ToReplica};
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::actors::replica::Replica;
use crate::actors::replica::messages::{Envelope, ReplicaBatch, ReplicaSink, Settle};
use crate::actors::replica::needs_sync::{NeedsSync, Why};
use crate::actors::ring_manager::RingChanged;
use crate::cluster::view::{RingView, SharedRing};
use crate::fixture::{epoch, member, replica_parts, simulated_env};
use crate::peers::stores::millis;
use crate::runtime::env::now;

const OWN: StoreId = StoreId(3);
const SYNC: Duration = Duration::from_millis(5);
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Answers(Mutex<Vec<ToCoordinator>>);

impl ReplicaSink for Answers {
    fn answer(&self, answers: Vec<ToCoordinator>) {
        self.0.lock().unwrap().extend(answers);
    }

    fn asker(&self) -> StoreId {
        StoreId(1)
    }
}

impl Answers {
    /// Takes the replies, each as a short description.
    fn told(&self) -> Vec<(u64, String)> {
        let told = |answer: ToCoordinator| match answer {
            ToCoordinator::Stored { id, leased, result: Ok(()), .. } => (id, format!("stored, leased {leased}")),
            ToCoordinator::Fetched { id, leased, result: Ok(_) } => (id, format!("fetched, leased {leased}")),
            ToCoordinator::Failed { id, error } => (id, error.to_string()),
            other => (other.id(), format!("{other:?}")),
        };
        std::mem::take(&mut *self.0.lock().unwrap()).into_iter().map(told).collect()
    }
}

fn key() -> Key {
    Key::bare("key")
}

/// Stores 1 to 4, and all partitions alike.
fn view(counter: u64, owners: &[u16], motion: Option<Motion<u16>>) -> Arc<RingView> {
    let slice = Slice { owners: owners.to_vec(), motion, draining: vec![], since: epoch(counter) };
    let ring = Ring::of(epoch(counter), 2, (1..=4).map(member).collect(), &[slice.clone(), slice]);
    Arc::new(RingView::new(ring.unwrap(), Buckets::default()))
}

struct Stage {
    replica: Addr<Replica>,
    ring: SharedRing,
    answers: Arc<Answers>,
    needs_sync: Arc<NeedsSync>,
}

impl Stage {
    /// Store 3 holds a lease and is not a primary in the ring of epoch 5.
    fn set(calls_in_flight_max: u32) -> Stage {
        let env = simulated_env(1, SYNC);
        let ring: SharedRing = Arc::new(ArcSwap::new(view(5, &[0, 1], None)));
        let mut parts = replica_parts(&env, OWN, Arc::new(MemoryDisk::new().open()), ring.clone());
        parts.limits.calls_in_flight_max = calls_in_flight_max;
        parts.lease.extend(env.boot_time(), Duration::from_secs(3600));
        let needs_sync = parts.needs_sync.clone();
        let replica = env.start(0, move |_| Replica::new(parts, 0));
        Stage { replica, ring, answers: Arc::default(), needs_sync }
    }

    fn ask(&self, question: ToReplica) {
        let partition = self.ring.load().ring.partition_of(&key());
        let questions = vec![Envelope::new(partition, now(), question)];
        self.replica.do_send(ReplicaBatch { questions, sink: self.answers.clone() });
    }

    /// Requests with IDs from 100 on carry a hint.
    fn store(&self, id: u64, counter: u64) {
        let (epoch, key, object) = (epoch(counter), key(), Object::default().encode());
        let hint = (id >= 100).then_some(StoreId(1));
        self.ask(ToReplica::Store { id, epoch, deadline_ms: millis(PATIENCE), key, object, hint });
    }

    fn read(&self, id: u64, counter: u64, reading: Reading) {
        let (epoch, deadline_ms, key) = (epoch(counter), millis(PATIENCE), key());
        self.ask(ToReplica::Fetch { id, epoch, deadline_ms, key, reading });
    }

    fn publish(&self, view: Arc<RingView>) {
        self.ring.store(view);
        self.replica.do_send(RingChanged);
    }

    /// The replies so far, once all writes are durable.
    async fn told(&self) -> Vec<(u64, String)> {
        sleep(SYNC * 4).await;
        self.answers.told()
    }
}

fn said(id: u64, what: &str) -> (u64, String) {
    (id, what.into())
}

async fn on_stage<F: Future<Output = ()>>(calls_in_flight_max: u32, case: impl FnOnce(Stage) -> F) {
    LocalSet::new().run_until(async { case(Stage::set(calls_in_flight_max)).await }).await;
}

#[tokio::test(start_paused = true)]
async fn a_request_from_a_newer_ring_waits_for_that_ring() {
    on_stage(100, async |stage: Stage| {
        stage.store(1, 7);
        stage.read(2, 7, Reading::Strict);
        stage.read(3, 7, Reading::Sloppy);
        assert_eq!(stage.told().await, [said(3, "fetched, leased true")]);
        // Still older than the ring that they wait for.
        stage.publish(view(6, &[0, 1], None));
        assert_eq!(stage.told().await, []);
        stage.publish(view(7, &[0, 1], Some(Motion::Pending(vec![0, 2]))));
        let mut replies = stage.told().await;
        replies.sort();
        assert_eq!(replies, [said(1, "stored, leased true"), said(2, "fetched, leased true")]);
        sleep(PATIENCE * 2).await;
        assert_eq!(stage.told().await, []);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_parked_request_times_out() {
    on_stage(100, async |stage: Stage| {
        stage.store(1, 7);
        sleep(PATIENCE / 2).await;
        stage.store(2, 7);
        sleep(PATIENCE / 2).await;
        assert_eq!(stage.told().await, [said(1, "too late")]);
        sleep(PATIENCE / 2).await;
        assert_eq!(stage.told().await, [said(2, "too late")]);
        stage.publish(view(7, &[0, 2], None));
        assert_eq!(stage.told().await, []);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_parking_queue_is_bounded() {
    on_stage(2, async |stage: Stage| {
        (1..=3).for_each(|id| stage.store(id, 7));
        assert_eq!(stage.told().await, [said(3, "overloaded: limits.calls_in_flight_max")]);
        stage.publish(view(7, &[0, 2], None));
        assert_eq!(stage.told().await.len(), 2);
        stage.read(4, 8, Reading::Strict);
        assert_eq!(stage.told().await, [], "there is room again");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_request_from_an_older_ring_is_redirected() {
    on_stage(100, async |stage: Stage| {
        stage.store(1, 4);
        stage.read(2, 4, Reading::Sloppy);
        stage.store(100, 4);
        let moved = "moved: the partition changed at epoch 0.5";
        assert_eq!(stage.told().await, [said(1, moved), said(2, moved), said(100, "stored, leased true")]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn settle_waits_for_accepted_writes() {
    on_stage(100, async |stage: Stage| {
        stage.replica.send(Settle).await.unwrap();
        stage.store(1, 7);
        stage.store(100, 5);
        assert_eq!(stage.answers.told(), []);
        stage.replica.send(Settle).await.unwrap();
        assert_eq!(stage.answers.told(), [said(100, "stored, leased true")], "what is parked was not accepted");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_needs_repair_does_not_count_towards_pr_or_pw() {
    on_stage(100, async |stage: Stage| {
        let marked = stage.ring.load().ring.partition_of(&key());
        let _ = stage.needs_sync.mark(Partition(1 - marked.0), Why::Damage);
        stage.read(1, 5, Reading::StandIn);
        assert_eq!(stage.told().await, [said(1, "fetched, leased true")]);
        let _ = stage.needs_sync.mark(marked, Why::Damage);
        stage.read(2, 5, Reading::StandIn);
        stage.store(100, 5);
        assert_eq!(stage.told().await, [said(2, "fetched, leased false"), said(100, "stored, leased false")]);
    })
    .await;
}
