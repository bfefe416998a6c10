//! The event loop reads no record that is only on the disk.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use actix::System;
use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::quorum::age::Reading;
use kv_core::reap::{ReapQuestion, Removal, queue};
use kv_core::version::{Clock, Record};
use kv_storage::memory::{MemoryDisk, MemoryEngine};
use kv_storage::{Batch, Engine, Ranges, Space, StorageError};
use kv_wire::list::Scan;
use kv_wire::message::{ToCoordinator, ToReplica};

use super::reaping::{EPOCH, Machine, object, value};

const PARTITION: Partition = Partition(0);

/// Has each record in memory only after its first read.
struct ColdEngine {
    engine: MemoryEngine,
    unread: Mutex<BTreeSet<Bytes>>,
    /// The thread of each first read.
    readers: Mutex<Vec<ThreadId>>,
    scanned_records: AtomicUsize,
}

fn keys() -> impl Iterator<Item = Key> {
    (100..200).map(|number| Key::bare(number.to_string()))
}

fn stored_keys() -> impl Iterator<Item = Bytes> {
    keys().map(|key| key.stored(PARTITION))
}

impl ColdEngine {
    fn new(expires_ms: Option<u64>) -> Arc<ColdEngine> {
        let (engine, mut batch) = (MemoryDisk::new().open(), Batch::default());
        let mut record = Record { object: object(1, value()), ..Record::default() };
        record.object.siblings[0].expires_ms = expires_ms;
        record.renew(1);
        for stored in stored_keys() {
            if let Some((key, value)) = queue::Entry::of(&stored, &record.summary()).map(|entry| entry.encode()) {
                batch.put(Space::Queues, key, value);
            }
            batch.put(Space::Objects, stored, record.encode().0);
        }
        engine.apply(batch).unwrap();
        let (readers, scanned_records) = Default::default();
        Arc::new(ColdEngine { engine, unread: Mutex::new(stored_keys().collect()), readers, scanned_records })
    }

    fn on_read(&self, key: &[u8]) {
        if self.unread.lock().unwrap().remove(key) {
            self.readers.lock().unwrap().push(thread::current().id());
        }
    }

    fn was_read_only_by_other_threads(&self) -> bool {
        let readers = self.readers.lock().unwrap();
        !readers.is_empty() && !readers.contains(&thread::current().id())
    }
}

impl Ranges for ColdEngine {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let entries = self.engine.scan(space, prefix, after, limit)?;
        entries.iter().for_each(|(key, _)| self.on_read(key));
        self.scanned_records.fetch_add(if space == Space::Objects { entries.len() } else { 0 }, Ordering::Relaxed);
        Ok(entries)
    }
}

impl Engine for ColdEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.on_read(key);
        self.engine.get(space, key)
    }

    fn has_slow_reads(&self) -> bool {
        true
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        self.engine.apply(batch)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.engine.sync()
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        self.engine.snapshot()
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes()
    }
}

#[test]
fn requests_read_the_disk_on_other_threads() {
    let (id, epoch, partition, deadline_ms, key) = (1, EPOCH, PARTITION, 60_000, keys().next().unwrap());
    let scan =
        Scan { partition, bucket: key.bucket.clone(), prefix: Bytes::new(), after: None, keys_max: 50, values: true };
    let reap = |question| ToReplica::Reap { id, epoch, partition, question };
    let removal = |stored| Removal { stored, clock: Clock(1), prunes: false };
    for request in [
        ToReplica::Fetch { id, epoch, deadline_ms, key, reading: Reading::Sloppy },
        ToReplica::Scan { id, epoch, deadline_ms, scan: scan.clone() },
        ToReplica::ScanNames { id, deadline_ms, scan, names: keys().map(|key| key.name).collect() },
        ToReplica::Pull { id, epoch, partition, after: None, bytes_max: 1 << 20 },
        ToReplica::Objects { id, epoch, partition, keys: stored_keys().collect() },
        reap(ReapQuestion::Held(stored_keys().map(|stored| (stored, Clock(1))).collect())),
        reap(ReapQuestion::Remove(stored_keys().map(removal).collect())),
    ] {
        System::new().block_on(async {
            let engine = ColdEngine::new(None);
            let answer = Machine::alone(engine.clone()).call(request).await;
            assert!(!matches!(answer, ToCoordinator::Failed { .. }), "{answer:?}");
            assert!(engine.was_read_only_by_other_threads(), "{answer:?}");
        });
    }
}

#[actix_rt::test]
async fn a_transfer_scans_each_record_once() {
    let engine = ColdEngine::new(None);
    let (machine, mut found, mut next) = (Machine::alone(engine.clone()), vec![], Some(None));
    while let Some(after) = next {
        let pull = ToReplica::Pull { id: 1, epoch: EPOCH, partition: PARTITION, after, bytes_max: 1 << 20 };
        let ToCoordinator::Page { result: Ok(page), .. } = machine.call(pull).await else { panic!("no page") };
        found.extend(page.objects.into_iter().map(|(key, _)| key));
        next = page.next.map(Some);
    }
    assert_eq!(found, Vec::from_iter(keys()));
    assert_eq!(engine.scanned_records.load(Ordering::Relaxed), found.len());
}

#[actix_rt::test]
async fn expiry_reads_the_disk_on_other_threads() {
    let engine = ColdEngine::new(Some(1000));
    let _machine = Machine::alone(engine.clone());
    let has_value = |stored: Bytes| {
        Record::decode(&engine.engine.get(Space::Objects, &stored).unwrap().unwrap()).unwrap().object.has_value()
    };
    let stripped = async {
        while stored_keys().any(has_value) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), stripped).await.expect("every value is stripped");
    assert!(engine.was_read_only_by_other_threads());
}
