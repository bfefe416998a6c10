//! A storage engine that reports durable writes to the history.
//!
//! It wraps the memory engine and decodes the records that each sync covered. Its reports are independent of the node's
//! own state, so a replica that acknowledges too early is caught.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv::core::id::StoreId;
use kv::core::key::Key;
use kv::core::version::Record;
use kv::storage::{Batch, Engine, Ranges, Space, StorageError};

use crate::collection_workload::pages;
use crate::recorder::Recorder;

const PHASE_CHECKS: u64 = 16;

/// The engine of one start of one store.
pub struct WatchedEngine {
    store: StoreId,
    engine: Arc<dyn Engine>,
    recorder: Arc<Recorder>,
    /// Records applied since the last sync.
    unsynced: Mutex<Vec<(Bytes, Bytes)>>,
    /// If set, reads are slow, except in every fourth run of [`PHASE_CHECKS`] checks.
    checks: Option<AtomicU64>,
}

impl WatchedEngine {
    /// Wraps a newly opened engine and reports its existing contents as durable, after an audit of its pages.
    pub fn open(store: StoreId, engine: Arc<dyn Engine>, recorder: Arc<Recorder>, is_slow: bool) -> WatchedEngine {
        pages::audit(store, &*engine, &recorder);
        let held = engine.scan(Space::Objects, &[], None, usize::MAX).expect("an open engine");
        held.iter().for_each(|(key, record)| report(store, key, record, &recorder));
        WatchedEngine { store, engine, recorder, unsynced: Mutex::default(), checks: is_slow.then(AtomicU64::default) }
    }
}

fn report(store: StoreId, stored: &Bytes, record: &Bytes, recorder: &Recorder) {
    let (_, key) = Key::from_stored(stored).expect("a stored key");
    match Record::decode(record) {
        Ok(record) => recorder.durable(store, &key, &record.object),
        Err(_) => pages::report_invalid(store, &key, recorder),
    }
}

impl Engine for WatchedEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.engine.get(space, key)
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        let objects = batch.changes.iter().filter(|(space, ..)| *space == Space::Objects);
        let records: Vec<_> = objects.filter_map(|(_, key, record)| Some((key.clone(), record.clone()?))).collect();
        self.engine.apply(batch)?;
        self.unsynced.lock().unwrap().extend(records);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        let records = std::mem::take(&mut *self.unsynced.lock().unwrap());
        self.engine.sync()?;
        records.iter().for_each(|(key, record)| report(self.store, key, record, &self.recorder));
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        self.engine.snapshot()
    }

    fn has_slow_reads(&self) -> bool {
        self.checks.as_ref().is_some_and(|checks| checks.fetch_add(1, Ordering::Relaxed) / PHASE_CHECKS % 4 != 3)
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes()
    }
}

impl Ranges for WatchedEngine {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        self.engine.scan(space, prefix, after, limit)
    }
}
