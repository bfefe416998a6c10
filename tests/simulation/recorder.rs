//! Records the events of clients, stores and the nemesis in one history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kv_checkers::history::collections::{Command, Event};
use kv_checkers::history::{
    Call, ClientId, ClockOffset, Fault, History, Micros, OperationId, Outcome, Quorums, What, WriteId, merging,
    transactions,
};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::ring::Ring;
use kv_core::version::{Dot, Object, Payload};
use kv_node::runtime::env::Observer;

use crate::expiring;
use crate::explore::{durability, lasting};
use crate::redis_workload::KEY_PREFIX;
use crate::run::EPOCH;

/// How often each fault and each recovery step has occurred.
pub type Counts = BTreeMap<String, u64>;

impl State {
    fn record(&mut self, what: What) {
        if self.is_closed {
            return;
        }
        match &what {
            What::Faulted { store, fault: Fault::BadBlock } => drop(self.with_bad_blocks.insert(*store)),
            What::Inconsistent { store, .. } | What::Collections(Event::BadPages { store, .. })
                if self.with_bad_blocks.contains(store) =>
            {
                return;
            }
            _ => {}
        }
        self.history.record(now(&self.history), what);
    }

    fn tell(&mut self, store: StoreId, key: &Key, dot: Dot) {
        if self.told.insert((store, key.clone(), dot)) {
            self.record(What::Durable { store, key: key.clone(), dot: dot.to_string() });
        }
    }
}

pub struct Recorder {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    history: History,
    is_closed: bool,
    /// The newest ring that any node has used.
    ring: Option<Arc<Ring>>,
    writes: u64,
    /// The first store that has marked a record with each incarnation.
    incarnations: BTreeMap<u64, StoreId>,
    /// The dots that each store has already reported as durable.
    told: BTreeSet<(StoreId, Key, Dot)>,
    /// A tombstone carries no write ID, so each key may have only one delete that can still be minted.
    deletes: BTreeMap<Key, WriteId>,
    /// The audits of these stores do not count, because they see records that the node cannot read.
    with_bad_blocks: BTreeSet<StoreId>,
    counts: Counts,
    /// By group and number. There are several only after a shard has lost batches.
    batches: BTreeMap<(u64, u64), Vec<AppliedBatch>>,
}

#[derive(Clone, Copy)]
pub struct AppliedBatch {
    pub term: u64,
    pub digest: u64,
    /// By its leader's clock.
    pub time_ms: u64,
    /// The true time at which the first replica applied it.
    pub applied_ms: u64,
}

impl Recorder {
    pub fn new(lww_bucket: &'static str, clock_skew_max: Micros, grace: Micros) -> Arc<Recorder> {
        let mut history = History::default();
        (history.clock_skew_max, history.grace) = (clock_skew_max, grace);
        history.declare_lww(lww_bucket);
        Arc::new(Recorder { state: Mutex::new(State { history, ..State::default() }) })
    }

    /// The newest ring that any node has used. One exists by the time clients start.
    pub fn ring(&self) -> Arc<Ring> {
        self.state().ring.clone().expect("the cluster has formed")
    }

    /// Returns whether no other store has used the incarnation.
    pub fn claim_incarnation(&self, incarnation: u64, store: StoreId) -> bool {
        *self.state().incarnations.entry(incarnation).or_insert(store) == store
    }

    pub fn next_write(&self) -> WriteId {
        let mut state = self.state();
        state.writes += 1;
        WriteId(state.writes)
    }

    /// Reserves the key for a delete. Returns false while another delete may still be minted.
    pub fn claim_delete(&self, key: &Key, write: WriteId) -> bool {
        let mut state = self.state();
        let free = !state.deletes.contains_key(key);
        if free {
            state.deletes.insert(key.clone(), write);
        }
        free
    }

    /// Call once the delete is acknowledged or has definitely failed.
    pub fn release_delete(&self, key: &Key) {
        self.state().deletes.remove(key);
    }

    pub fn invoke(&self, client: ClientId, key: &Key, quorums: Quorums, call: Call) -> OperationId {
        let mut state = self.state();
        let at = now(&state.history);
        state.history.invoke(at, client, key, quorums, call)
    }

    pub fn answer(&self, operation: OperationId, outcome: Outcome) {
        let mut state = self.state();
        let at = now(&state.history);
        state.history.answer(at, operation, outcome);
    }

    pub fn fault(&self, store: StoreId, fault: Fault) {
        let mut state = self.state();
        if fault.loses_durable() {
            state.told.retain(|(of, ..)| *of != store);
        }
        state.record(What::Faulted { store, fault });
    }

    pub fn record(&self, what: What) {
        self.state().record(what);
    }

    /// Ends the history, before writes and steps of the clocks that its invariants do not allow for.
    pub fn close(&self) {
        self.state().is_closed = true;
    }

    pub fn set_clock(&self, at: Duration, node: u32, offset_ms: i64) {
        let offset = ClockOffset { at: at.as_micros() as Micros, node, offset_us: offset_ms * 1000 };
        self.state().history.clock_offsets.push(offset);
    }

    pub fn count(&self, name: impl Into<String>) {
        *self.state().counts.entry(name.into()).or_default() += 1;
    }

    pub fn applied_batches(&self, group: u64, number: u64) -> Vec<AppliedBatch> {
        self.state().batches.get(&(group, number)).cloned().unwrap_or_default()
    }

    pub fn last_batch_ms(&self) -> u64 {
        self.state().batches.values().flatten().map(|batch| batch.time_ms).max().unwrap_or(0)
    }

    pub fn clock_skew_ms_max(&self) -> u64 {
        self.state().history.clock_skew_max / 1000
    }

    pub fn counts(&self) -> Counts {
        self.state().counts.clone()
    }

    /// Records that this object is durable on a store.
    pub fn durable(&self, store: StoreId, key: &Key, object: &Object) {
        if is_edited(key) {
            return;
        }
        let mut state = self.state();
        for (actor, counter) in object.context.vector.iter() {
            for counter in 1..=counter {
                state.tell(store, key, Dot { actor, counter });
            }
        }
        for dot in &object.context.dots {
            state.tell(store, key, *dot);
        }
    }

    /// All keys that any client has put or deleted.
    pub fn written_keys(&self) -> BTreeSet<Key> {
        self.keys(|what| match what {
            What::Invoked { key, call, .. } if call.write().is_some() => Some(key.clone()),
            _ => None,
        })
    }

    /// All keys that any client has incremented.
    pub fn counted_keys(&self) -> BTreeSet<Key> {
        self.keys(|what| match what {
            What::Invoked { key, call: Call::Count, .. } => Some(key.clone()),
            _ => None,
        })
    }

    /// All keys that the workload of Redis strings has used.
    pub fn redis_string_keys(&self) -> BTreeSet<Key> {
        self.keys(|what| match what {
            What::RedisInvoked { key, .. } => Some(key.clone()),
            _ => None,
        })
    }

    /// All keys that the Redis workloads have used.
    pub fn redis_keys(&self) -> BTreeSet<Key> {
        self.keys(|what| match what {
            What::RedisInvoked { key, .. } => Some(key.clone()),
            What::Collections(Event::Invoked { command: Command::Publish(_), .. }) => None,
            What::Merging(merging::Event::Invoked { key, .. }) => Some(key.clone()),
            What::Collections(Event::Invoked { key, .. }) => Some(key.clone()),
            _ => None,
        })
    }

    /// The keys whose write with a TTL was acknowledged, in that order.
    pub fn expiring_keys(&self) -> Vec<Key> {
        self.keys(|what| match what {
            What::ExpiringWritten { key, .. } => Some(key.clone()),
            _ => None,
        })
    }

    fn keys<Keys: FromIterator<Key>>(&self, key_of: fn(&What) -> Option<Key>) -> Keys {
        self.state().history.events().iter().filter_map(|event| key_of(&event.what)).collect()
    }

    pub fn now(&self) -> Micros {
        now(&self.state().history)
    }

    pub fn history(&self) -> History {
        self.state().history.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl Observer for Recorder {
    fn minted(&self, store: StoreId, key: &Key, dot: Dot, object: &Object) {
        if is_edited(key) {
            return;
        }
        let mut state = self.state();
        let payload = object.siblings.iter().find(|sibling| sibling.dot == dot).map(|sibling| &sibling.payload);
        let write = match payload {
            Some(Payload::Value(value)) => WriteId::of_value(value),
            // A tombstone beside a live sibling is dropped at once.
            Some(Payload::Tombstone) | None => state.deletes.get(key).copied().unwrap_or(WriteId::GARBAGE),
        };
        state.record(What::Minted { store, key: key.clone(), dot: dot.to_string(), write });
    }

    fn strict_counted(&self, store: StoreId) {
        self.record(What::StrictCounted { store });
    }

    fn read_lease(&self, group: u64, term: u64, followers: &[StoreId], duration: std::time::Duration) {
        let duration = duration.as_micros() as u64;
        self.record(What::Transactions(transactions::Event::Leased {
            group,
            term,
            followers: followers.to_vec(),
            duration,
        }));
    }

    fn voted(&self, group: u64, store: StoreId, term: u64) {
        self.record(What::Transactions(transactions::Event::Voted { group, store, term }));
    }

    fn applied_batch(&self, group: u64, (number, term, digest): (u64, u64, u64), time_ms: u64) {
        let mut state = self.state();
        let applied_ms = EPOCH.as_millis() as u64 + now(&state.history) / 1000;
        let known = state.batches.entry((group, number)).or_default();
        if known.iter().all(|batch| (batch.term, batch.digest) != (term, digest)) {
            known.push(AppliedBatch { term, digest, time_ms, applied_ms });
        }
    }

    fn found_damaged_replica(&self) {
        self.count(crate::explore::large_values::DAMAGED_REPLICAS);
    }

    fn reaped(&self, store: StoreId, key: &Key) {
        self.record(What::Reaped { store, key: key.clone() });
    }

    fn stripped(&self, store: StoreId, key: &Key, expired_ms: u64) {
        if key.name.starts_with(expiring::KEY_PREFIX.as_bytes()) {
            let expires = expired_ms.saturating_sub(EPOCH.as_millis() as u64) * 1000;
            self.record(What::Stripped { store, key: key.clone(), expires });
        }
    }

    fn published(&self, store: StoreId, ring: &Ring) {
        let mut state = self.state();
        let is_newer = state.ring.as_ref().is_none_or(|newest| newest.epoch < ring.epoch);
        // Equal rings share one allocation. A ring that differs is kept as evidence.
        let same = state.ring.as_ref().filter(|newest| ***newest == *ring);
        let ring = same.cloned().unwrap_or_else(|| Arc::new(ring.clone()));
        if is_newer {
            state.ring = Some(ring.clone());
        }
        state.record(What::Published { store, ring });
    }
}

/// Whether the key's writes are not recorded as operations, so that its dots cannot be traced to them.
fn is_edited(key: &Key) -> bool {
    let prefixes = ["counter", "lock", KEY_PREFIX, expiring::KEY_PREFIX, durability::KEY_PREFIX, lasting::KEY_PREFIX];
    // A pop with an unknown outcome makes the next command write a tombstone.
    key.name == crate::collection_workload::requests::ABSENT_KEY
        || prefixes.iter().any(|prefix| key.name.starts_with(prefix.as_bytes()))
}

/// The current virtual time. Outside a simulated host, the time of the last event.
fn now(history: &History) -> Micros {
    let last = || history.events().last().map_or(0, |event| event.at);
    turmoil::sim_elapsed().map_or_else(last, |elapsed| elapsed.as_micros() as Micros)
}
