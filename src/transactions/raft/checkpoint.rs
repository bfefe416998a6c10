//! Writes the committed changes to the storage engine, and removes what flushes and snapshots leave behind.
//!
//! A checkpoint is written in sorted bulk writes, no faster than the next layer fills, so that it takes little from
//! requests. It need not be atomic, because applying the log again gives the same result.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kv_core::sync::lock;
use kv_storage::{Batch, Space};
use tokio::time::timeout;

use super::incoming::abandon_stalled;
use super::machine::Machine;
use super::storage::{CHECKPOINT, CHECKPOINT_TARGET, DATA, numbered};
use super::types::Checkpoint;
use crate::budgets::Share;
use crate::state::{Entry, Layers, keys};

/// The usual time between a change and the checkpoint that has it.
const INTERVAL: Duration = Duration::from_secs(3);
/// While writes continue, a layer with [hot values](Layers::has_hot_values) of this size gets more time and memory.
const HOT_BYTES_MIN: usize = 2 << 20;
const HOT_BYTES_MAX: usize = 32 << 20;
const EXTENSION: Duration = Duration::from_millis(500);
const EXTENSIONS_MAX: usize = 54;
/// For all shards of a bucket.
const LAYER_BYTES_MIN: usize = 256 << 10;
/// Writing a larger layer would delay requests for too long after a burst of writes.
const LAYER_BYTES_MAX: usize = 16 << 20;
const BATCH_CHANGES_MAX: usize = 1024;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// A checkpoint that is ahead writes batches that are this many times smaller, and pauses after each.
const PACED_DIVISOR: usize = 8;
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// The sum of its pauses. Until it ends, scans pass the keys that it removes, and a restart replays its log.
const PAUSES_MAX: Duration = Duration::from_secs(6);

impl Machine {
    /// How full the committed layer is. A checkpoint begins at 1.
    pub fn fill(&self, layers: &Layers) -> f64 {
        let host = &self.storage.host;
        let for_all = host.node().config.node.storage.records_bytes() as usize / 2;
        // The checkpoints of many shards run at once, and each copies its whole layer into one write.
        let for_all = if host.shard.count > 1 { for_all / 3 } else { for_all };
        let share = for_all / host.shared.writers.load(Ordering::Relaxed).max(1);
        let bytes_max = if layers.has_hot_values() { HOT_BYTES_MAX } else { LAYER_BYTES_MAX };
        layers.committed_bytes() as f64 / share.clamp(host.shard.share_of(LAYER_BYTES_MIN), bytes_max) as f64
    }

    async fn await_checkpoint_due(&self) {
        let is_full = async || {
            while self.fill(&self.layers.lock()) < 1.0 {
                self.checkpoint_due.notified().await;
            }
        };
        let is_hot = |layers: &Layers| layers.has_hot_values() && layers.committed_bytes() >= HOT_BYTES_MIN;
        for wait in std::iter::once(INTERVAL).chain(std::iter::repeat_n(EXTENSION, EXTENSIONS_MAX)) {
            let applied = self.applied();
            if timeout(wait, is_full()).await.is_ok() || self.applied() == applied || !is_hot(&self.layers.lock()) {
                return;
            }
        }
    }

    /// Waits while the checkpoints are behind. Call it before the log grows.
    pub async fn make_room(&self) -> Result<(), String> {
        while self.fill(&self.layers.lock()) >= 2.0 {
            if self.storage.is_closed() {
                return Err("the replica has stopped".into());
            }
            self.checkpoint_due.notify_one();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    /// Runs until the replica stops.
    pub async fn maintain(self: Arc<Machine>) {
        let mut running = Share::new(&self.storage.host.shared, |all| &all.replicas);
        running.set_active(true);
        let checkpoints = async {
            let (mut current, mut share) =
                (self.current.subscribe(), Share::new(&self.storage.host.shared, |all| &all.writers));
            loop {
                let durable = lock(&self.durable).applied;
                share.set_active(self.applied() > durable);
                drop(current.wait_for(|current| current.applied > durable).await);
                share.set_active(true);
                self.await_checkpoint_due().await;
                if self.write_checkpoint(|_| ()).await.is_err() {
                    return;
                }
            }
        };
        let sweeps = async {
            while self.sweep().await.is_ok() {
                tokio::select! {
                    biased;
                    () = self.sweep_due.notified() => {}
                    () = abandon_stalled(&self) => {}
                }
            }
        };
        tokio::join!(checkpoints, sweeps);
    }

    /// Writes everything that has been applied, and calls `then` while the engine has exactly that state. It must be
    /// polled to its end, unless the replica stops.
    pub(super) async fn checkpoint<T>(&self, then: impl FnOnce(Checkpoint) -> T) -> Result<T, String> {
        let _hurry = self.hurry.subscribe();
        self.write_checkpoint(then).await
    }

    /// Writes the records that only a start reads again, if they have become unreadable. A checkpoint must have
    /// completed since the start.
    pub async fn repair_records(&self) -> Result<(), String> {
        self.log.repair_records().await?;
        let _checkpointing = self.checkpointing.lock().await;
        let checkpoint = lock(&self.durable).clone();
        if checkpoint.applied.is_none() || self.storage.are_readable(&[CHECKPOINT, CHECKPOINT_TARGET]) {
            return Ok(());
        }
        let mut batch = Batch::default();
        self.storage.put(&mut batch, CHECKPOINT_TARGET, &checkpoint.applied);
        self.storage.put(&mut batch, CHECKPOINT, &checkpoint);
        self.storage.write(batch).await
    }

    /// Whether a checkpoint that has written this fraction of its changes can pause.
    fn is_ahead(&self, progress: f64) -> bool {
        let filled = self.fill(&self.layers.lock());
        progress >= 2.0 * filled && self.hurry.receiver_count() == 0
    }

    async fn write_checkpoint<T>(&self, then: impl FnOnce(Checkpoint) -> T) -> Result<T, String> {
        let _checkpointing = self.checkpointing.lock().await;
        let previous = lock(&self.durable).clone();
        let (frozen, checkpoint) = {
            let mut layers = self.layers.lock();
            let checkpoint = self.current.borrow().clone();
            if self.storage.is_closed() {
                return Err("the replica has stopped".into());
            } else if checkpoint.applied == previous.applied {
                return Ok(then(checkpoint));
            }
            debug_assert!(checkpoint.applied > previous.applied, "the log before a checkpoint may be gone");
            debug_assert_eq!(checkpoint.area, previous.area, "the changes must go to the map that they apply to");
            debug_assert_eq!(checkpoint.header, layers.header(), "a checkpoint must describe the layer that it writes");
            (layers.freeze(), checkpoint)
        };
        let (host, namespace, area) =
            (&self.storage.host, checkpoint.header.namespace, self.storage.area(checkpoint.area));
        let unsorted = frozen.clone();
        let changes = host
            .background(move || sorted(unsorted.iter().filter(|entry| !keys::is_flushed(entry.key(), namespace))))
            .await;
        let mirror = lock(&self.mirror).as_mut().map(|mirror| {
            if let Some(written) = &mut mirror.written {
                written.extend(changes.iter().map(|entry| Bytes::copy_from_slice(entry.key())));
            }
            self.storage.area(mirror.area)
        });
        let (mut rest, mut batch, mut written) = (&changes[..], Batch::default(), 0);
        self.storage.put(&mut batch, CHECKPOINT_TARGET, &checkpoint.applied);
        while !rest.is_empty() {
            let progress = |left: usize| 1.0 - left as f64 / changes.len() as f64;
            let is_paced = self.is_ahead(progress(rest.len().saturating_sub(BATCH_CHANGES_MAX)));
            let divisor = if is_paced { PACED_DIVISOR } else { 1 };
            let (mut count, count_max, limit) = (0, BATCH_CHANGES_MAX / divisor, written + BATCH_BYTES_MAX / divisor);
            while let Some(entry) = rest.get(count).filter(|_| count < count_max && written < limit) {
                let key = entry.key();
                let stored = (!entry.value().is_empty()).then(|| entry.shared_value());
                if let Some(mirror) = &mirror {
                    batch.changes.push((Space::Records, mirror.key(key).into(), stored.clone()));
                }
                batch.changes.push((Space::Records, area.key(key).into(), stored));
                count += 1;
                written += entry.value().len();
            }
            self.layers.lock().refresh_cache(&rest[..count]);
            rest = &rest[count..];
            if !rest.is_empty() {
                self.storage.write_bulk(std::mem::take(&mut batch)).await?;
                if self.is_ahead(progress(rest.len())) {
                    tokio::time::sleep(PAUSE_MAX.min(PAUSES_MAX * count as u32 / changes.len() as u32)).await;
                }
            }
        }
        self.storage.put(&mut batch, CHECKPOINT, &checkpoint);
        self.storage.write_bulk(batch).await?;
        self.layers.lock().end_checkpoint();
        self.log.release(checkpoint.applied);
        *lock(&self.durable) = checkpoint.clone();
        host.background(move || drop((frozen, changes))).await;
        if namespace == previous.header.namespace {
            let bytes = previous.header.totals.bytes + written as u64;
            self.storage.note_garbage(bytes.saturating_sub(checkpoint.header.totals.bytes));
        } else {
            self.sweep_due.notify_one();
        }
        Ok(then(checkpoint))
    }

    /// Removes the flushed namespaces, and the areas that are no longer in use.
    async fn sweep(&self) -> Result<(), String> {
        let (storage, mut after) = (&self.storage, vec![]);
        loop {
            let (engine, prefix) = (storage.engine().clone(), storage.key(&[DATA]));
            let next_area = move || {
                let (key, _) = engine.scan(Space::Records, &prefix, Some(&after), 1).ok()?.pop()?;
                key[prefix.len()..].first_chunk().copied().map(u64::from_be_bytes)
            };
            let Some(area) = storage.host.background(next_area).await else { return Ok(()) };
            let (durable, stored) = (lock(&self.durable).clone(), storage.area(area));
            let is_mirror = lock(&self.mirror).as_ref().is_some_and(|mirror| mirror.area == area);
            if area == durable.area {
                let end = stored.key(&durable.header.namespace.to_be_bytes());
                storage.remove_range(stored.prefix, Some(end)).await?;
            } else if area != self.incoming_area.load(Ordering::Relaxed) && !is_mirror {
                debug_assert_ne!(area, self.area(), "the map in use must not be swept");
                storage.remove_range(stored.prefix, None).await?;
            }
            let Some(next) = area.checked_add(1) else { return Ok(()) };
            after = storage.key(&numbered(DATA, next));
        }
    }
}

fn sorted<'a>(changes: impl Iterator<Item = &'a Entry>) -> Vec<Entry> {
    // Most comparisons end within the first bytes, which saves reading the keys from all over the heap.
    let start_of = |key: &[u8]| {
        let mut start = [[0; size_of::<u128>()]; 2];
        let length = key.len().min(size_of_val(&start));
        start.as_flattened_mut()[..length].copy_from_slice(&key[..length]);
        start.map(u128::from_be_bytes)
    };
    let mut changes = Vec::from_iter(changes.map(|entry| (start_of(entry.key()), entry)));
    changes.sort_unstable_by(|left, right| left.0.cmp(&right.0).then_with(|| left.1.key().cmp(right.1.key())));
    changes.into_iter().map(|(_, entry)| entry.clone()).collect()
}
