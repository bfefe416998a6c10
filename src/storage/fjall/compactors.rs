//! Compacts a keyspace whenever its tables have changed and call for it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use lsm_tree::AbstractTree;
use lsm_tree::compaction::Leveled;

use super::pacing::{self, CompactionPacer};
use super::pool::{Pool, Requests};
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
    let watermark = store.visible_seqno();
    let result = pacing::abortable(|| store.keyspace(space).tree.compact(Arc::new(strategy), watermark));
    store.compactions.fetch_sub(1, Relaxed);
    let Err(error) = result else { return true };
    if !pacer.is_closing() && !integrity::on_compaction_failed(store, space, &error) {
        store.write_failed(error);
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
    // `lsm-tree` selects nothing if its preferred step has far larger tables than the target, however full level 0 is.
    let is_stuck = lsm.current_version().id() == version && lsm.l0_run_count() >= 2 * usize::from(width);
    if has_succeeded && is_stuck && table_bytes < TABLE_BYTES {
        compact(store, pacer, space, strategy.with_table_target_size(TABLE_BYTES));
    }
}

pub(super) fn start(store: &Arc<Store>, pacer: &CompactionPacer) -> io::Result<Pool> {
    let store = store.clone();
    let pacer = pacer.clone();
    Pool::start("kv-compaction", THREADS, Requests::new(), move |space| {
        if !store.is_poisoned() {
            compact_if_due(&store, &pacer, space);
        }
    })
}
