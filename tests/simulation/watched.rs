//! A storage engine that reports durable writes to the history.
//!
//! It wraps the memory engine and decodes the records that each sync covered. Its reports are independent of the node's
//! own state, so a replica that acknowledges too early is caught. With `sync = "interval"`, a batch counts as durable
//! once it is applied, and its fsync must follow in time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_checkers::history::{Micros, What};
use kv_config::{StorageConfig, SyncPolicy};
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::version::Record;
use kv_storage::{Batch, Engine, Ranges, Space, StorageError};

use crate::change_log;
use crate::collection_workload::pages;
use crate::recorder::Recorder;

const PHASE_CHECKS: u64 = 16;
/// The change log is audited after this many batches.
const AUDIT_INTERVAL: u64 = 64;
/// An fsync of a slow disk takes up to half a second.
const FSYNC_US_MAX: Micros = 520_000;

/// The engine of one start of one store.
pub struct WatchedEngine {
    store: StoreId,
    start: u64,
    batches: AtomicU64,
    /// After a rejected removal, a new record may replace one that it has not seen.
    has_rejected: AtomicBool,
    engine: Arc<dyn Engine>,
    recorder: Arc<Recorder>,
    /// Records applied since the last sync.
    unsynced: Mutex<Vec<(Bytes, Bytes)>>,
    /// Set with `sync = "interval"`.
    sync_interval: Option<Micros>,
    /// When the oldest batch since the last sync was applied.
    unsynced_since: Mutex<Option<Micros>>,
    /// If set, reads are slow, except in every fourth run of [`PHASE_CHECKS`] checks.
    checks: Option<AtomicU64>,
}

impl WatchedEngine {
    /// Wraps a newly opened engine and reports its existing contents as durable, after an audit.
    pub fn open(
        store: StoreId,
        start: u64,
        engine: Arc<dyn Engine>,
        recorder: Arc<Recorder>,
        config: &StorageConfig,
    ) -> WatchedEngine {
        pages::audit(store, &*engine, &recorder);
        change_log::damage(store, start, &*engine);
        change_log::audit(store, start.wrapping_sub(1), &*engine, &recorder);
        let held = engine.scan(Space::Objects, &[], None, usize::MAX).expect("an open engine");
        held.iter().for_each(|(key, record)| report(store, key, record, &recorder));
        WatchedEngine {
            store,
            start,
            batches: AtomicU64::default(),
            has_rejected: AtomicBool::default(),
            engine,
            recorder,
            unsynced: Mutex::default(),
            sync_interval: (config.sync == SyncPolicy::Interval).then_some(config.sync_interval_ms * 1000),
            unsynced_since: Mutex::default(),
            checks: (config.cache_bytes == Some(0)).then(AtomicU64::default),
        }
    }

    fn audit_sync_interval(&self) {
        let Some(interval) = self.sync_interval else { return };
        let is_overdue = |since: &mut Micros| self.recorder.now() > *since + interval + FSYNC_US_MAX;
        if let Some(since) = self.unsynced_since.lock().unwrap().take_if(is_overdue) {
            let problem = format!("the batch of {since} µs is not fsynced within storage.sync_interval_ms");
            self.recorder.record(What::Inconsistent { store: self.store, problem });
        }
    }

    /// Compares each record of a batch with the one that it replaces.
    fn audit_records(&self, batch: &Batch) {
        let report = |problem| self.recorder.record(What::Inconsistent { store: self.store, problem });
        let (decode, mut newest) = (|record: Option<Bytes>| Record::decode(&record?).ok(), BTreeMap::new());
        for (_, key, new) in batch.changes.iter().filter(|(space, ..)| *space == Space::Objects) {
            let old = newest.insert(key, new.clone()).unwrap_or_else(|| self.engine.get(Space::Objects, key).ok()?);
            let Some(new) = decode(new.clone()) else { continue };
            if new.mark.is_some_and(|mark| !self.recorder.claim_incarnation(mark.incarnation, self.store)) {
                report(format!("{key:?} has the actor mark of another store"));
            }
            let is_hidden = |old: Record| old.object.siblings.iter().any(|old| !new.object.context.covers(old.dot));
            if decode(old).is_some_and(is_hidden) && !self.has_rejected.load(Ordering::Relaxed) {
                report(format!("a record of {key:?} replaces a version that it has not seen"));
            }
        }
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
        self.audit_records(&batch);
        self.engine.apply(batch).inspect_err(|_| self.has_rejected.store(true, Ordering::Relaxed))?;
        if self.batches.fetch_add(1, Ordering::Relaxed).is_multiple_of(AUDIT_INTERVAL) {
            change_log::audit(self.store, self.start, &*self.engine, &self.recorder);
        }
        if self.sync_interval.is_some() {
            records.iter().for_each(|(key, record)| report(self.store, key, record, &self.recorder));
            self.audit_sync_interval();
            self.unsynced_since.lock().unwrap().get_or_insert_with(|| self.recorder.now());
        } else {
            self.unsynced.lock().unwrap().extend(records);
        }
        Ok(())
    }

    fn try_apply(&self, batch: &Batch) -> Option<Result<(), StorageError>> {
        Some(self.apply(batch.clone()))
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.audit_sync_interval();
        *self.unsynced_since.lock().unwrap() = None;
        let records = std::mem::take(&mut *self.unsynced.lock().unwrap());
        self.engine.sync()?;
        records.iter().for_each(|(key, record)| report(self.store, key, record, &self.recorder));
        Ok(())
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        self.engine.snapshot()
    }

    fn note_new_prefix(&self, space: Space, prefix: &[u8]) {
        self.engine.note_new_prefix(space, prefix);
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
