//! Tombstone reaping requests.

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::reap::{Grace, ReapAnswer, ReapQuestion, Removal, Standing, Stray, Vouched, queue};
use kv_core::ring::{Member, Ring};
use kv_core::version::{Actor, Clock, Dot, Object, Payload, Sibling};
use kv_storage::memory::MemoryDisk;
use kv_storage::{Engine, Space};
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};

use crate::actors::replica::messages::{Envelope, OwnQuestion, ReplicaBatch};
use crate::actors::replica::{ReapTimes, Replica};
use crate::cluster::view::SharedRing;
use crate::fixture::{member, replica_parts, shared};
use crate::peers::stores::ChannelSink;
use crate::runtime::env::{Env, now};
use crate::stats::{Gauge, Stats};

const OWNER: u128 = 1;
const NON_OWNER: u128 = 2;
pub(super) const EPOCH: Epoch = Epoch { generation: 0, counter: 0 };

/// The non-owner has zero weight, so it owns no partition.
fn ring(stores: &[u128]) -> SharedRing {
    let members = stores.iter().map(|&store| Member { weight: u32::from(store == OWNER), ..member(store) });
    shared(Ring::new(EPOCH, 1, 1, members.collect()).expect("a valid ring"))
}

/// A store whose grace period is zero.
pub(super) struct Machine {
    replica: Addr<Replica>,
    engine: Arc<dyn Engine>,
    stats: Arc<Stats>,
}

impl Machine {
    fn start(store: u128) -> Machine {
        Machine::new(store, &[OWNER, NON_OWNER], Arc::new(MemoryDisk::new().open()))
    }

    /// The only member of its cluster.
    pub fn alone(engine: Arc<dyn Engine>) -> Machine {
        Machine::new(OWNER, &[OWNER], engine)
    }

    fn new(store: u128, members: &[u128], engine: Arc<dyn Engine>) -> Machine {
        let env = Env::real(1);
        let mut parts = replica_parts(&env, StoreId(store), engine.clone(), ring(members));
        parts.reap = ReapTimes { grace: Grace(Duration::ZERO), version_lasts: Duration::from_secs(1) };
        let stats = parts.stats.clone();
        Machine { replica: env.start(0, move |_| Replica::new(parts, 0)), engine, stats }
    }

    pub async fn call(&self, question: ToReplica) -> ToCoordinator {
        let (sink, mut answers) = ChannelSink::open(StoreId(OWNER));
        let questions = vec![Envelope::new(Partition(0), now(), question)];
        self.replica.do_send(ReplicaBatch { questions, sink });
        answers.recv().await.expect("every call is answered")
    }

    async fn store(&self, object: &Object, hint: Option<u128>) {
        let (key, object, hint) = (key(), object.encode(), hint.map(StoreId));
        let question = ToReplica::Store { id: 1, epoch: EPOCH, deadline_ms: 60_000, key, object, hint };
        let stored = self.call(question).await;
        assert!(matches!(stored, ToCoordinator::Stored { result: Ok(()), .. }), "{stored:?}");
    }

    async fn ask(&self, epoch: Epoch, question: ReapQuestion) -> Result<ReapAnswer, ReplicaError> {
        match self.call(ToReplica::Reap { id: 1, epoch, partition: Partition(0), question }).await {
            ToCoordinator::Reap { result, .. } => result,
            ToCoordinator::Failed { error, .. } => Err(error),
            other => panic!("{other:?}"),
        }
    }

    async fn vouched(&self) -> Vouched {
        match self.ask(EPOCH, ReapQuestion::Look).await {
            Ok(ReapAnswer::Looked(vouched)) => vouched,
            other => panic!("{other:?}"),
        }
    }

    async fn remove(&self, clock: Clock) -> bool {
        let removal = Removal { stored: key().stored(Partition(0)), clock, prunes: false };
        match self.ask(EPOCH, ReapQuestion::Remove(vec![removal])).await {
            Ok(ReapAnswer::Removed(removed)) => removed[0],
            other => panic!("{other:?}"),
        }
    }

    /// The number of keys, the number of reap queue entries, and the gauge.
    fn held(&self) -> (usize, usize, u64) {
        let count = |space, prefix: &[u8]| self.engine.scan(space, prefix, None, 10).expect("it reads").len();
        let gauges = self.stats.gauges();
        let counted = gauges.iter().find(|(name, _)| name == Gauge::Tombstones.name()).expect("a gauge").1;
        (count(Space::Objects, &[]), count(Space::Queues, queue::all()), counted)
    }
}

fn key() -> kv_core::key::Key {
    kv_core::key::Key::bare("key")
}

/// The object after the given number of writes, with this as the last payload.
pub(super) fn object(counter: u64, payload: Payload) -> Object {
    let dot = Dot { actor: Actor { incarnation: 7, birth: 1 }, counter };
    let mut object = Object::default();
    (1..=counter).for_each(|counter| object.context.add(Dot { counter, ..dot }, counter));
    object.siblings.push(Sibling { dot, time: counter, payload, metadata: None, expires_ms: None });
    object
}

pub(super) fn value() -> Payload {
    Payload::Value(Bytes::from_static(b"value"))
}

#[actix_rt::test]
async fn a_tombstone_is_queued_and_purged_only_at_its_version() {
    let machine = Machine::start(OWNER);
    machine.store(&object(1, value()), None).await;
    assert_eq!(machine.held(), (1, 0, 0));
    let deleted = object(2, Payload::Tombstone);
    machine.store(&deleted, None).await;
    assert_eq!(machine.held(), (1, 1, 1));

    let held = vec![(key().stored(Partition(0)), deleted.clock()), (key().stored(Partition(0)), Clock(1))];
    let standings = machine.ask(EPOCH, ReapQuestion::Held(held)).await;
    assert!(
        matches!(&standings, Ok(ReapAnswer::Held(held)) if matches!(held[..], [Standing::Held(_), Standing::Other])),
        "{standings:?}"
    );
    assert!(!machine.remove(object(1, value()).clock()).await, "it is of another version");
    assert_eq!(machine.held(), (1, 1, 1));
    assert!(machine.remove(deleted.clock()).await);
    assert_eq!(machine.held(), (0, 0, 0));
    assert!(machine.remove(deleted.clock()).await, "once more changes nothing");
}

#[actix_rt::test]
async fn a_value_is_not_dropped_and_takes_the_tombstone_out_of_the_queue() {
    let machine = Machine::start(OWNER);
    machine.store(&object(1, Payload::Tombstone), None).await;
    let again = object(2, value());
    machine.store(&again, None).await;
    assert_eq!(machine.held(), (1, 0, 0));
    assert!(!machine.remove(again.clock()).await);
    assert_eq!(machine.held(), (1, 0, 0));
}

#[actix_rt::test]
async fn a_fallback_reports_its_copies_and_hinted_writes() {
    let machine = Machine::start(NON_OWNER);
    let before = machine.vouched().await;
    assert_eq!((before.stray, before.taken), (None, 0));
    let copy = object(1, value());
    machine.store(&copy, Some(OWNER)).await;
    assert_eq!(machine.vouched().await.stray, Some(Stray::Hint(StoreId(OWNER))));
    let (target, clock) = (StoreId(OWNER), copy.clock());
    machine.replica.do_send(ReplicaBatch {
        questions: vec![Envelope::own(Partition(0), OwnQuestion::HandedOff { key: key(), target, clock })],
        sink: ChannelSink::open(StoreId(OWNER)).0,
    });
    let after = loop {
        let vouched = machine.vouched().await;
        if vouched.stray.is_none() {
            break vouched;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    assert_eq!((after.life, after.taken), (before.life, 1));
    assert_eq!(machine.held().0, 0);
}

#[actix_rt::test]
async fn reaping_is_rejected_on_another_ring_or_by_a_non_primary() {
    let owner = Machine::start(OWNER);
    let newer = Epoch { counter: 1, ..EPOCH };
    assert_eq!(owner.ask(newer, ReapQuestion::Look).await, Err(ReplicaError::Moved(EPOCH)));
    let non_owner = Machine::start(NON_OWNER);
    assert_eq!(non_owner.ask(EPOCH, ReapQuestion::Held(vec![])).await, Err(ReplicaError::Moved(EPOCH)));
    assert_eq!(non_owner.ask(EPOCH, ReapQuestion::Remove(vec![])).await, Err(ReplicaError::Moved(EPOCH)));
}
