//! The cost of a Merkle tree update.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::merkle::{Leaves, leaf_count};
use kv_core::ring::PARTITIONS_DEFAULT;
use kv_core::version::{Actor, Dot, Object, Payload, Record, Sibling};

const WRITES: u32 = 200_000;

/// Time to replace a key's version in the tree, which a replica does for every durable write.
pub fn update_time(value_bytes: usize) -> Duration {
    let (before, after) = (record(1, value_bytes), record(2, value_bytes));
    let mut leaves = Leaves::new(leaf_count(PARTITIONS_DEFAULT));
    let keys: Vec<Bytes> = (0..1000).map(|i| Key::bare(format!("key{i:08}")).stored(Partition(7))).collect();
    let version = |record: &Bytes| Record::decode(black_box(record)).map(|record| record.object.clock()).ok();
    let began = Instant::now();
    for key in keys.iter().cycle().take(WRITES as usize) {
        leaves.replace(key, version(&before), version(&after));
    }
    let took = began.elapsed();
    black_box(leaves.root());
    took / WRITES
}

/// Encodes a record that has seen `events` writes, the last of which is live.
fn record(events: u64, value_bytes: usize) -> Bytes {
    let dot = |counter| Dot { actor: Actor { incarnation: 7, birth: 1 }, counter };
    let mut object = Object::default();
    (1..=events).for_each(|counter| object.context.add(dot(counter), counter));
    let payload = Payload::Value(Bytes::from(vec![b'v'; value_bytes]));
    object.siblings.push(Sibling { dot: dot(events), time: events, payload, metadata: None, expires_ms: None });
    Record { mark: Some(dot(1).actor), since_ms: 0, object }.encode().0
}
