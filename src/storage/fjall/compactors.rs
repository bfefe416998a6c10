//! The threads that compact the keyspaces.
//!
//! Fjall attempts four compactions after each flush and none after a compaction. A backlog that has stopped the writes,
//! and so the flushes, could stay for ever. These threads make an attempt whenever a keyspace's tables change.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use ::fjall::compaction::Leveled;
use ::fjall::{AbstractTree, Error};
use kv_core::sync::lock;

use super::pacing::{self, CompactionPacer};
use super::store::Store;
use super::{integrity, table_size};
use crate::Space;

const THREADS: usize = 3;
pub(super) const TABLE_BYTES: u64 = 64 << 20;

/// The number of level-0 tables that are merged at once. The first level holds as many tables. Eight write a third
/// fewer bytes than four, but keep more garbage, which matters more in a small keyspace and in a queue.
pub(super) fn merge_width(space: Space, bytes: u64) -> u8 {
    let is_queue = matches!(space, Space::Hints | Space::Queues);
    if is_queue || bytes < 6 * TABLE_BYTES { 4 } else { 8 }
}

/// Runs the compaction that `strategy` selects, if any. Returns whether it succeeded. A failure leaves its output on
/// the disk until the next start, so it stops all writes or, if a table is damaged, the keyspace's compactions.
pub(super) fn compact(store: &Store, pacer: &CompactionPacer, space: Space, strategy: Leveled) -> bool {
    if store.integrity.is_compaction_blocked(space) {
        return false;
    }
    store.compactions.fetch_add(1, Relaxed);
    // Readers never use fjall's history of versions, so every replaced entry can be dropped.
    let watermark = store.database.visible_seqno();
    let result = pacing::abortable(|| store.keyspace(space).tree.compact(Arc::new(strategy), watermark));
    store.compactions.fetch_sub(1, Relaxed);
    let Err(error) = result else { return true };
    if !pacer.is_closing() && !integrity::on_compaction_failed(store, space, &error) {
        store.write_failed(Error::Storage(error));
    }
    false
}

fn compact_if_due(store: &Store, pacer: &CompactionPacer, space: Space) {
    let tables = store.view.load().tree(space).tables.clone();
    let width = merge_width(space, tables.bytes());
    let table_bytes = table_size::target_bytes(&tables);
    // The reference would keep the input on the disk.
    drop(tables);
    let lsm = &store.keyspace(space).tree;
    let version = lsm.current_version().id();
    let strategy = Leveled::default().with_l0_threshold(width);
    let has_succeeded = compact(store, pacer, space, strategy.clone().with_table_target_size(table_bytes));
    // Fjall selects nothing if its preferred step has far larger tables than the target, however full level 0 is.
    let is_stuck = lsm.current_version().id() == version && lsm.l0_run_count() >= 2 * usize::from(width);
    if has_succeeded && is_stuck && table_bytes < TABLE_BYTES {
        compact(store, pacer, space, strategy.with_table_target_size(TABLE_BYTES));
    }
}

/// The keyspaces to examine. `None` once the threads must exit.
#[derive(Clone)]
pub(super) struct Requests(Arc<(Mutex<Option<VecDeque<Space>>>, Condvar)>);

impl Requests {
    pub fn add(&self, space: Space) {
        if let Some(queue) = lock(&self.0.0).as_mut().filter(|queue| !queue.contains(&space)) {
            queue.push_back(space);
            self.0.1.notify_one();
        }
    }

    fn next(&self) -> Option<Space> {
        let queue = self.0.1.wait_while(lock(&self.0.0), |queue| queue.as_ref().is_some_and(VecDeque::is_empty));
        queue.unwrap_or_else(PoisonError::into_inner).as_mut()?.pop_front()
    }
}

/// Dropping this waits for the running compactions.
pub(super) struct Compactors {
    pub requests: Requests,
    threads: Vec<JoinHandle<()>>,
}

impl Compactors {
    pub fn start(store: &Arc<Store>, pacer: &CompactionPacer) -> io::Result<Compactors> {
        let requests = Requests(Arc::new((Mutex::new(Some(VecDeque::new())), Condvar::new())));
        let mut compactors = Compactors { requests, threads: vec![] };
        for _ in 0..THREADS {
            let (store, pacer, requests) = (store.clone(), pacer.clone(), compactors.requests.clone());
            compactors.threads.push(thread::Builder::new().name("kv-compaction".into()).spawn(move || {
                while let Some(space) = requests.next().filter(|_| store.check().is_ok()) {
                    compact_if_due(&store, &pacer, space);
                }
            })?);
        }
        Ok(compactors)
    }
}

impl Drop for Compactors {
    fn drop(&mut self) {
        *lock(&self.requests.0.0) = None;
        self.requests.0.1.notify_all();
        // A panic has already been logged.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
