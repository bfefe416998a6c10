//! Writes sorted entries straight to tables, past the journal and the memtables.
//!
//! An ingested table has one sequence number, which is stored in the manifest. Its entries have the number zero, and
//! KV's own readers take that at face value. That is right only because no older version of their keys exists.

use super::{FjallEngine, flushers, watermark};
use crate::{Batch, SortedEntries, Space, StorageError};

/// The free space is checked after this much.
const UNCHECKED_BYTES_MAX: u64 = 1 << 20;

impl FjallEngine {
    /// See [`crate::Engine::ingest`].
    pub(super) fn ingest_tables(&self, space: Space, entries: SortedEntries) -> Result<(), StorageError> {
        let store = &*self.store;
        store.check()?;
        let failed = |error: lsm_tree::Error| store.write_failed(error);
        let mut ingestion = store.keyspace(space).tree.ingestion().map_err(failed)?;
        let mut unchecked_bytes = 0;
        for (key, value) in entries {
            Batch::check_sizes(&key, value.len())?;
            unchecked_bytes += (key.len() + value.len()) as u64;
            if unchecked_bytes >= UNCHECKED_BYTES_MAX {
                self.reserve.admit(&store.path, std::mem::take(&mut unchecked_bytes))?;
            }
            ingestion.write(key, value).map_err(failed)?;
        }
        let writer = store.writer();
        // Recovery skips the batches that are older than a table, so none may be left in a memtable.
        writer.flush(space);
        flushers::flush_sealed(store, None, space)?;
        ingestion.finish().map_err(failed)?;
        drop(writer);
        store.refresh();
        // A start takes a table that is newer than the journal's last batch for a sign of lost batches.
        store.writer().commit(watermark::batch(Space::Meta))
    }
}
