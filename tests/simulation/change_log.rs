//! Damages a store's change log between starts, and compares the trees that it yields with the store's records.

use kv_checkers::history::What;
use kv_core::id::StoreId;
use kv_core::merkle::{Leaves, UNREADABLE};
use kv_core::version::Record;
use kv_node::actors::replica::Recovered;
use kv_storage::{Batch, Engine, Space};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::recorder::Recorder;

/// The length of `changes/`, a start number and an event loop's index.
const KIND_AT: usize = 18;

/// At every other start, the log is missing, lacks its end or one entry, or has a torn entry.
pub fn damage(store: StoreId, start: u64, engine: &dyn Engine) {
    let mut entries = engine.scan(Space::Queues, b"changes/", None, usize::MAX).expect("an open engine");
    entries.retain(|(key, _)| matches!(key[KIND_AT], b'h' | b's'));
    if entries.is_empty() {
        return;
    }
    let (mut rng, mut batch) = (StdRng::seed_from_u64(store.0 as u64 ^ start), Batch::default());
    let at = rng.random_range(0..entries.len());
    let removed = match rng.random_range(0..8) {
        0 => &entries[..],
        1 => &entries[at..],
        2 => &entries[at..=at],
        3 => {
            let (key, value) = &entries[at];
            batch.put(Space::Queues, key.clone(), value.slice(..rng.random_range(0..=value.len())));
            &[]
        }
        _ => return,
    };
    removed.iter().for_each(|(key, _)| batch.remove(Space::Queues, key.clone()));
    // A full disk leaves the log intact.
    let _ = engine.apply(batch);
}

/// Records each wrong tree that the start after `start` would recover. The engine must pass after any batch.
pub fn audit(store: StoreId, start: u64, engine: &dyn Engine, recorder: &Recorder) {
    for (partition, tree) in Recovered::read(engine, start).expect("an open engine").trees {
        let records =
            engine.scan(Space::Objects, &partition.0.to_be_bytes(), None, usize::MAX).expect("an open engine");
        let (mut leaves, mut bytes) = (Leaves::new(tree.leaves.count()), 0);
        for (key, record) in &records {
            leaves.add(key, Record::decode(record).map_or(UNREADABLE, |record| record.object.clock()));
            bytes += (key.len() + record.len()) as u64;
        }
        if (leaves, records.len() as u64, bytes) != (tree.leaves, tree.keys, tree.bytes) {
            let problem = format!("the saved Merkle tree of partition {partition} differs from its records");
            recorder.record(What::Inconsistent { store, problem });
        }
    }
}
