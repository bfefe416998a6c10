//! Lets fjall delete the journals that an idle keyspace holds back.
//!
//! Fjall deletes a journal when each keyspace has a table with a later sequence number. A compaction that drops a
//! keyspace's newest tombstones lowers that number again. If the keyspace is then not written, as when the last hint
//! has been delivered, that journal and all later ones stay, and the disk fills.

use bytes::Bytes;

use super::store::Store;
use super::table_reader::ReadMode;
use super::throttle::YOUNG_RUNS_MAX;
use crate::Space;
use crate::StorageError;

/// More journals than this exist only if one is held back.
pub(super) const JOURNALS_MAX: usize = 6;
const UNUSED_KEY: &[u8] = b"\0";

/// Gives each idle keyspace a table with a new sequence number, by flushing the tombstone of a key that it lacks.
pub(super) fn release_journals(store: &Store) -> Result<(), StorageError> {
    let writer = store.writer();
    let view = store.view.load_full();
    for space in Space::ALL {
        let is_idle = view.tree(space).memory_bytes() == 0 && view.tree(space).tables.young_runs < YOUNG_RUNS_MAX;
        if is_idle && matches!(view.newest().get(space, UNUSED_KEY, ReadMode::Blocking), Ok(None)) {
            writer.commit(std::iter::once((space, Bytes::from_static(UNUSED_KEY), None)))?;
            writer.flush(space)?;
        }
    }
    Ok(())
}
