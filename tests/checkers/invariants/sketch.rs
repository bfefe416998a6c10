//! Builds small histories for unit tests. By default there is one key, whose primaries are stores 1, 2 and 3 of nine,
//! quorums are strict, and each event takes one microsecond.

use std::sync::Arc;

use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::key::Key;
use kv_core::ring::{Member, Ring, Slice};

use super::INVARIANTS;
use super::timeline::Timeline;
use crate::history::{Call, ClientId, Covering, Fault, History, Micros, OperationId, Outcome, Quorums, What, WriteId};
use crate::reply::Reply;
use crate::{linearizability, redis_model};

/// N = 3, with majorities of primaries.
pub const STRICT: Quorums = Quorums { n: 3, r: 2, w: 2, pr: 2, pw: 2, sloppy: false, local: false };
/// N = 3, with majorities that may include fallbacks.
pub const SLOPPY: Quorums = Quorums { pr: 0, pw: 0, sloppy: true, ..STRICT };

pub fn store(number: u128) -> StoreId {
    StoreId(number << 96)
}

/// A ring with one partition. `slice` identifies stores by number.
pub fn ring(counter: u64, slice: Slice<u16>) -> Arc<Ring> {
    let member = |number: u128| Member {
        store: store(number),
        node: NodeId(number as u32),
        address: format!("n{number}:8000"),
        zone: "default".into(),
        weight: 100,
        stands_in: Default::default(),
    };
    let epoch = Epoch { generation: 0, counter };
    let members = (0..10).map(member).collect();
    Arc::new(Ring::of(epoch, 3, members, &[slice]).expect("a ring"))
}

pub struct Sketch {
    pub history: History,
    /// The client, key and quorums apply to subsequent operations.
    pub client: u32,
    pub key: Key,
    pub quorums: Quorums,
    pub now: Micros,
}

impl Sketch {
    pub fn new() -> Sketch {
        let key = Key::bare("k");
        let mut sketch = Sketch { history: History::default(), client: 1, key, quorums: STRICT, now: 0 };
        sketch.history.record(0, What::Published { store: store(1), ring: ring(0, Slice::at_rest(vec![1, 2, 3])) });
        sketch
    }

    /// Records that a store's node starts to use this ring.
    pub fn published(&mut self, of: u128, counter: u64, slice: Slice<u16>) {
        self.record(What::Published { store: store(of), ring: ring(counter, slice) });
    }

    fn tick(&mut self) -> Micros {
        self.now += 1;
        self.now
    }

    fn begin(&mut self, call: Call) -> OperationId {
        let now = self.tick();
        self.history.invoke(now, ClientId(self.client), &self.key, self.quorums, call)
    }

    fn end(&mut self, operation: OperationId, outcome: Outcome) -> OperationId {
        let now = self.tick();
        self.history.answer(now, operation, outcome);
        operation
    }

    pub fn begin_put(&mut self, write: u64, covering: Covering) -> OperationId {
        self.begin(Call::Put { write: WriteId(write), covering })
    }

    pub fn begin_delete(&mut self, write: u64, covering: Covering) -> OperationId {
        self.begin(Call::Delete { write: WriteId(write), covering })
    }

    pub fn begin_get(&mut self) -> OperationId {
        self.begin(Call::Get)
    }

    pub fn begin_count(&mut self) -> OperationId {
        self.begin(Call::Count)
    }

    pub fn begin_lock(&mut self) -> OperationId {
        self.begin(Call::Lock)
    }

    pub fn begin_unlock(&mut self) -> OperationId {
        self.begin(Call::Unlock)
    }

    pub fn counted(&mut self, operation: OperationId, sum: i64) {
        self.end(operation, Outcome::Sum(sum));
    }

    pub fn read(&mut self, operation: OperationId, values: &[u64]) -> OperationId {
        self.end(operation, Outcome::Read(values.iter().copied().map(WriteId).collect()))
    }

    pub fn written(&mut self, operation: OperationId) -> OperationId {
        self.end(operation, Outcome::Written)
    }

    pub fn unknown(&mut self, operation: OperationId) {
        self.end(operation, Outcome::Unknown("timed out".into()));
    }

    pub fn failed(&mut self, operation: OperationId) {
        self.end(operation, Outcome::Failed("overloaded".into()));
    }

    /// Records an acknowledged put.
    pub fn put(&mut self, write: u64, covering: Covering) -> OperationId {
        let put = self.begin_put(write, covering);
        self.written(put)
    }

    /// Records an acknowledged delete.
    pub fn delete(&mut self, write: u64, covering: Covering) -> OperationId {
        let delete = self.begin_delete(write, covering);
        self.written(delete)
    }

    /// Records a successful read.
    pub fn get(&mut self, values: &[u64]) -> OperationId {
        let get = self.begin_get();
        self.read(get, values)
    }

    /// Sends a Redis command, given without its key.
    pub fn begin_redis(&mut self, command: &str) {
        let operation = redis_model::Operation::parse(command);
        self.record(What::RedisInvoked { client: ClientId(self.client), node: 1, key: self.key.clone(), operation });
    }

    pub fn end_redis(&mut self, reply: Reply) {
        let outcome = linearizability::Outcome::of(Some(reply));
        self.record(What::RedisCompleted { client: ClientId(self.client), key: self.key.clone(), outcome });
    }

    pub fn redis(&mut self, command: &str, reply: Reply) {
        self.begin_redis(command);
        self.end_redis(reply);
    }

    pub fn settle(&mut self) {
        self.record(What::Settled);
    }

    pub fn minted(&mut self, store: u128, dot: &str, write: u64) {
        let (store, key, dot) = (StoreId(store << 96), self.key.clone(), dot.into());
        self.record(What::Minted { store, key, dot, write: WriteId(write) });
    }

    pub fn durable(&mut self, store: u128, dot: &str) {
        let (store, key, dot) = (StoreId(store << 96), self.key.clone(), dot.into());
        self.record(What::Durable { store, key, dot });
    }

    pub fn fault(&mut self, store: u128, fault: Fault) {
        self.record(What::Faulted { store: StoreId(store << 96), fault });
    }

    pub fn holds(&mut self, store: u128, owner: bool, object: Option<&str>) {
        let (store, key, object) = (StoreId(store << 96), self.key.clone(), object.map(String::from));
        self.record(What::Holds { store, key, owner, object });
    }

    pub fn record(&mut self, what: What) {
        let now = self.tick();
        self.history.record(now, what);
    }

    /// Runs one invariant and returns its messages.
    pub fn findings(&self, invariant: &str) -> Vec<String> {
        let (_, check) = INVARIANTS.iter().find(|(name, _)| *name == invariant).expect("an invariant of that name");
        check(&Timeline::new(&self.history)).into_iter().map(|finding| finding.what).collect()
    }
}
