//! Writes sorted entries straight to tables, past the journal and the memtables.
//!
//! An ingested table has one sequence number, which is stored in the manifest. Its entries have the number zero, and
//! KV's own readers take that at face value. That is right only because no older version of their keys exists.

use bytes::Bytes;

use super::FjallEngine;
use crate::Space;
use crate::{Batch, SortedEntries, StorageError};

/// The free space is checked after this much.
const UNCHECKED_BYTES_MAX: u64 = 1 << 20;

impl FjallEngine {
    /// See [`crate::Engine::ingest`].
    pub(super) fn ingest_tables(&self, space: Space, entries: SortedEntries) -> Result<(), StorageError> {
        let store = &*self.store;
        store.check()?;
        let failed = |error| store.write_failed(error);
        let mut ingestion = store.keyspace(space).start_ingestion().map_err(failed)?;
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
        ingestion.finish().map_err(failed)?;
        drop(writer);
        store.refresh();
        // A start takes a table that is newer than the journal's last batch for a sign of lost batches.
        let marker = (Space::Meta, Bytes::from_static(super::watermark::KEY), Some(Bytes::new()));
        store.writer().commit(std::iter::once(marker))
    }
}
