//! Reclaims a large keyspace's garbage in steps of ordinary compactions.
//!
//! Garbage is dropped when the newer entries reach the last level. Unlike a [major compaction](super::major), the steps
//! rewrite only the tables that those entries overlap, free their input one by one, and let other compactions run.

use lsm_tree::AbstractTree;
use lsm_tree::compaction::Leveled;

use super::compactors::compact;
use super::pacing::CompactionPacer;
use super::store::Store;
use crate::Space;

/// How many tables of the last level one step should rewrite.
const STEP_TABLES: u64 = 8;

/// Moves what is in the keyspace's tables now to the last level, as tables of `table_bytes`. Returns `false` if
/// `lsm-tree` selects no further step: another compaction is in the way, or the step would rewrite more than 50 tables.
pub(super) fn compact_in_steps(store: &Store, pacer: &CompactionPacer, space: Space, table_bytes: u64) -> bool {
    let lsm = &store.keyspace(space).tree;
    let first_new_table = lsm.next_table_id();
    // New writes keep refilling the upper levels.
    for _ in 0..2 * lsm.table_count() {
        let (version, strategy) = {
            let version = lsm.current_version();
            let levels = Vec::from_iter(version.iter_levels());
            let [young, upper @ .., last] = &levels[..] else { return false };
            let has_old = young.iter().flat_map(|run| run.iter()).any(|table| table.id() < first_new_table);
            // With a threshold of 0, `lsm-tree` finds every level too large, and prefers the deepest.
            let (threshold, table_bytes) = match (has_old, upper.iter().any(|level| !level.is_empty())) {
                (false, false) => return true,
                (false, true) => (0, table_bytes),
                (true, true) => (1, table_bytes),
                (true, false) => {
                    let for_one_step = young.size() * STEP_TABLES / (last.table_count() as u64).max(1);
                    (1, for_one_step.clamp(table_bytes / 256, table_bytes))
                }
            };
            (version.id(), Leveled::default().with_l0_threshold(threshold).with_table_target_size(table_bytes))
        };
        if pacer.is_closing() || !compact(store, pacer, space, strategy) || lsm.current_version().id() == version {
            return false;
        }
    }
    true
}
