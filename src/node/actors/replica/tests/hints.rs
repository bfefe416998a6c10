//! Hint accounting on a disk that fills up, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::ring::{Ring, Slice};
use kv_core::version::Object;
use kv_storage::memory::MemoryDisk;
use kv_wire::message::ToReplica;
use kv_wire::peer::{PageRequest, PeerMessage, PeerRequest};
use tokio::task::LocalSet;
use tokio::time::sleep;

use crate::actors::replica::messages::{Envelope, OwnQuestion, ReplicaBatch};
use crate::actors::replica::missed::Missed;
use crate::actors::replica::{HintGauge, Replica};
use crate::fixture::{member, replica_parts, shared, simulated_env};
use crate::peers::stores::ChannelSink;
use crate::runtime::env::now;

const OWN: StoreId = StoreId(3);
const TARGET: StoreId = StoreId(1);
const PATIENCE: Duration = Duration::from_secs(1);

pub(super) struct Stage {
    replica: Addr<Replica>,
    pub disk: MemoryDisk,
    pub hints: Arc<HintGauge>,
    missed: Arc<Missed>,
}

impl Stage {
    /// Store 3 is a fallback for stores 1 and 2.
    pub fn set() -> Stage {
        Stage::with_owners(vec![0, 1])
    }

    fn with_owners(owners: Vec<u16>) -> Stage {
        let env = simulated_env(1, Duration::from_millis(1));
        let memory = MemoryDisk::new();
        let slice = Slice::at_rest(owners);
        let ring = Ring::of(Epoch::default(), 2, (1..=3).map(member).collect(), &[slice]).unwrap();
        let parts = replica_parts(&env, OWN, Arc::new(memory.open()), shared(ring));
        let hints = parts.hints.clone();
        let missed = parts.missed.clone();
        Stage { replica: env.start(0, move |_| Replica::new(parts, 0)), disk: memory, hints, missed }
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

#[tokio::test(start_paused = true)]
async fn a_primary_that_lacks_a_write_does_not_report_it_as_missed() {
    let case = async {
        for (owners, expected_notes) in [(vec![0, 1], 1), (vec![0, 2], 0)] {
            let stage = Stage::with_owners(owners);
            let request = PeerRequest::Pages { key: Key::bare("key"), request: PageRequest::Hint { target: TARGET } };
            stage.counted_after(Envelope::new(Partition(0), now(), PeerMessage { id: 0, request })).await;
            assert_eq!(stage.missed.of(TARGET).len(), expected_notes);
        }
    };
    LocalSet::new().run_until(case).await;
}
