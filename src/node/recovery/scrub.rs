//! Reads a whole store. Damage shows only when it is read, so this precedes the rebuild of another store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::sync::lock;
use kv_core::version::Record;
use kv_storage::{Engine, Space};
use tokio::time::sleep_until;

use crate::NodeHandle;
use crate::repair::transfer::transfer_rate;
use crate::runtime::env::{Moment, now};
use crate::runtime::tasks;
use crate::store::pages::{PageStore, page_error, whole_object};

const STEP_KEYS: usize = 1024;
const STEP_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Scrub {
    is_running: bool,
    /// When the last complete scrub began.
    began: Option<Moment>,
    pub unreadable: BTreeSet<Partition>,
}

impl NodeHandle {
    /// Whether a scrub that began at most `age` ago is complete. Starts one otherwise.
    pub(super) fn ensure_scrubbed(&self, age: Duration) -> bool {
        let mut scrub = lock(&self.inner.store.scrub);
        let is_recent = scrub.began.is_some_and(|began| began.elapsed() <= age);
        if !is_recent && !std::mem::replace(&mut scrub.is_running, true) {
            let node = self.clone();
            tasks::spawn(async move {
                let finished = node.scrub().await;
                let mut scrub = lock(&node.inner.store.scrub);
                match finished {
                    Some(finished) => *scrub = finished,
                    None => scrub.is_running = false,
                }
            });
        }
        is_recent
    }

    /// `None` after an error that shows no damage.
    async fn scrub(&self) -> Option<Scrub> {
        let mut scrub = Scrub { began: Some(now()), ..Scrub::default() };
        let view = self.ring.load_full();
        let partitions = (0..view.ring.partitions()).map(|number| Partition(number as u16));
        for partition in partitions.filter(|partition| view.ring.owns(self.start.store, *partition, u8::MAX)) {
            match self.read_partition(partition).await {
                Ok(()) => {}
                Err(PageError::Unreadable(_)) if self.inner.store.engine.upgrade()?.damage().is_none() => return None,
                Err(_) => _ = scrub.unreadable.insert(partition),
            }
        }
        // The shards take long, and a read-only store cannot verify them.
        lock(&self.inner.store.scrub).unreadable.extend(&scrub.unreadable);
        let verification = self.redis.groups.get().ok()?.verify();
        verification.await.then_some(scrub)
    }

    async fn read_partition(&self, partition: Partition) -> PageResult<()> {
        let store = &self.inner.store;
        let mut after = None;
        loop {
            let began = now();
            let engine = store.engine.upgrade().ok_or_else(|| PageError::Unreadable("the node is stopping".into()))?;
            let (next, bytes) = self.env.workers().read(move || read_step(engine, partition, after)).await?;
            let rate = transfer_rate(&store.presence, &self.config).max(1);
            sleep_until(began + Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
            after = next;
            if after.is_none() {
                return Ok(());
            }
        }
    }
}

/// Returns the key to continue after, and the number of bytes that it has read.
fn read_step(
    engine: Arc<dyn Engine>,
    partition: Partition,
    after: Option<Bytes>,
) -> PageResult<(Option<Bytes>, usize)> {
    let prefix = partition.0.to_be_bytes();
    let page = engine.scan_bytes(Space::Objects, &prefix, after.as_deref(), (STEP_KEYS, STEP_BYTES));
    let page = page.map_err(page_error)?;
    let pages = PageStore::new(engine);
    let mut bytes = 0;
    for (stored, record) in page.entries {
        let (_, key) = Key::from_stored(&stored).ok_or(PageError::Corrupt)?;
        let record = Record::decode(&record).map_err(|_| PageError::Corrupt)?;
        match whole_object(&pages, &key, &record.object.encode()) {
            Ok(object) => bytes += object.len(),
            // A write has replaced the collection's pages meanwhile.
            Err(PageError::Missing) => {}
            Err(error) => return Err(error),
        }
        if bytes >= 2 * STEP_BYTES {
            return Ok((Some(stored), bytes));
        }
    }
    Ok((page.next, bytes))
}
