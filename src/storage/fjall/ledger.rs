//! The `ledger` file, which shows whether the journals have lost batches that were fsynced.
//!
//! The journals alone cannot tell a lost journal from one that was deleted, nor a truncated journal from a torn write.
//! This file has an entry for each memtable that is not flushed yet: the sequence number of its first batch, and the
//! number of batches that were fsynced from there on. Journals are deleted in order, so all those batches must exist
//! until the memtable is flushed. A flush writes a new manifest, so an entry also names the manifest that it holds for.
//!
//! An outdated copy of the file therefore demands less, but nothing wrong. That is why the file can be written after
//! each fsync of the journal without an fsync of its own. After a process crash it covers every fsynced batch, and
//! after a power loss those up to its last writeback.
//!
//! A second sector has the [versions](super::versions) of the keyspaces. The data directory's
//! [`progress`](crate::progress) file has a copy of both sectors, which reveals an older version of the whole database.

mod check;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;

use bytes::BufMut;
use kv_core::sync::lock;
use lsm_tree::SeqNo;

pub(super) use self::check::{JournalCheck, LedgerState, StoredLedgers};
use super::keyspaces::{FJALL_KEYSPACE, Keyspace, Keyspaces};
use super::origin::{DatabaseId, KnownBatch};
use super::tree_view::Tables;
use super::versions::Versions;
use super::view::View;
use super::{cut, manifest};
use crate::progress::{Progress, SECTOR_BYTES, seal};
use crate::{Space, StorageError, disk};

pub(super) const FILE: &str = "ledger";
/// An empty file that tells a lost ledger from a database of a release up to 0.1.4, which has none.
pub(super) const MARKER: &str = "has-ledger";

const FORMAT: u8 = 1;
const ENTRY_BYTES: usize = size_of::<u16>() + 3 * size_of::<u64>();

/// A place in the journals.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The batches before it, counted from the oldest one that recovery found.
    batches: u64,
    /// Those have lower sequence numbers than this, and no later batch has.
    seqno: SeqNo,
}

struct Entry {
    /// The number of the keyspace's directory.
    keyspace: u16,
    memtable: u64,
    /// The number of a manifest whose tables lack the memtable.
    manifest: u64,
    start: Position,
}

#[derive(Default)]
pub(super) struct LedgerEntries {
    entries: Vec<Entry>,
    committed: Position,
    last_batch: KnownBatch,
    synced: Position,
    versions: Versions,
}

/// Keeps the file of an open database up to date.
pub(super) struct Ledger {
    file: File,
    copy: Option<Progress>,
    state: Mutex<LedgerEntries>,
}

impl Ledger {
    /// Starts with the batches that recovery has replayed, which must be durable.
    pub fn open(database: &Path, spaces: &Keyspaces, replayed: LedgerEntries) -> Result<Ledger, StorageError> {
        let stored = StoredLedgers::read(database)?;
        let state = LedgerEntries { synced: replayed.committed, ..replayed };
        Ledger::write_initial(database, &stored, state, spaces).map_err(|error| StorageError::io(database, error))
    }

    fn write_initial(
        database: &Path,
        stored: &StoredLedgers,
        mut state: LedgerEntries,
        spaces: &Keyspaces,
    ) -> io::Result<Ledger> {
        let joined = stored.identity.as_ref().filter(|identity| identity.joined.is_some());
        state.versions.store = joined.map(|identity| identity.store);
        let id = stored.versions().database.unwrap_or_else(DatabaseId::random);
        state.versions.database = Some(id);
        for keyspace in spaces.all.iter().map(|space| space.id).chain([FJALL_KEYSPACE]) {
            let tree = manifest::tree_path(database, keyspace);
            // A full disk must not prevent the start.
            if id.mark_keyspace(&tree).is_err() {
                state.versions.database = None;
            }
            if let Ok(manifest) = manifest::current_number(&tree) {
                // A crash may have left the last manifest visible, but not durable.
                disk::sync_directory(&tree)?;
                state.versions.raise(keyspace, manifest);
            }
        }
        if !database.join(MARKER).try_exists()? {
            // A crash must not leave an empty file, which would count as a damaged ledger.
            disk::replace_file(database, FILE, &state.encode())?;
            File::create(database.join(MARKER))?;
        }
        let file = File::options().write(true).create(true).truncate(false).open(database.join(FILE))?;
        let ledger = Ledger { file, copy: stored.open_copy(database)?, state: Mutex::default() };
        ledger.write(&state)?;
        ledger.file.sync_data()?;
        ledger.copy.as_ref().map_or(Ok(()), Progress::sync)?;
        disk::sync_directory(database)?;
        Ok(Ledger { state: Mutex::new(state), ..ledger })
    }

    fn write(&self, state: &LedgerEntries) -> io::Result<()> {
        let sectors = [state.encode(), state.versions.encode()];
        self.file.write_all_at(sectors.as_flattened(), 0)?;
        self.copy.as_ref().map_or(Ok(()), |copy| copy.record_ledger(sectors.as_flattened()))
    }

    /// See [`LedgerEntries::on_commit`].
    pub fn on_commit(&self, spaces: &Keyspaces, view: &View, is_changed: [bool; Space::ALL.len()], batch: KnownBatch) {
        lock(&self.state).on_commit(spaces, view, is_changed, batch);
    }

    pub fn is_synced(&self, seqno: SeqNo) -> bool {
        seqno < lock(&self.state).synced.seqno
    }

    /// Runs an fsync of the journals, and records the batches that it covers.
    pub fn sync<E>(&self, fsync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let state = lock(&self.state);
        let committed = state.committed;
        let last_batch = state.last_batch.clone();
        drop(state);
        fsync()?;
        let mut state = lock(&self.state);
        if state.synced < committed {
            state.synced = committed;
            state.versions.synced_batch = last_batch;
            log_failure(self.write(&state));
        }
        Ok(())
    }

    /// Renews the entries of a keyspace after a flush or a compaction.
    pub fn on_tables_changed(&self, space: &Keyspace, tables: &Tables) {
        let manifest = tables.version;
        let keyspace = space.id;
        let mut state = lock(&self.state);
        let before = state.encode();
        state.entries.retain(|entry| entry.keyspace != keyspace || entry.memtable >= tables.flushed_below);
        for entry in state.entries.iter_mut().filter(|entry| entry.keyspace == keyspace) {
            entry.manifest = entry.manifest.max(manifest);
        }
        let is_newer = state.versions.raise(keyspace, manifest);
        if is_newer || state.encode() != before {
            let written = self.write(&state);
            drop(state);
            log_failure(written.and_then(|()| self.file.sync_data()));
        }
    }
}

/// Replaces the ledger of a closed database with one that demands nothing of the journals.
pub(super) fn reset(database: &Path) -> Result<(), StorageError> {
    let stored = StoredLedgers::read(database)?;
    // The sequence numbers of lost batches will be used again.
    let versions = Versions { synced_batch: KnownBatch::default(), ..stored.versions() };
    let sectors = [LedgerEntries::default().encode(), versions.encode()];
    cut::write(database, FILE, sectors.as_flattened())?;
    let at_path = |error| StorageError::io(database, error);
    if let Some(copy) = stored.open_copy(database).map_err(at_path)? {
        copy.record_ledger(sectors.as_flattened()).and_then(|()| copy.sync()).map_err(at_path)?;
    }
    Ok(())
}

fn log_failure(written: io::Result<()>) {
    if let Err(error) = written {
        log::debug!("cannot update the ledger of the journals: {error}");
    }
}

impl LedgerEntries {
    /// Records a batch that has changed the active memtables of some keyspaces.
    pub fn on_commit(
        &mut self,
        spaces: &Keyspaces,
        view: &View,
        is_changed: [bool; Space::ALL.len()],
        batch: KnownBatch,
    ) {
        let start = Position { batches: self.committed.batches, seqno: batch.seqnos.start };
        for index in (0..Space::ALL.len()).filter(|index| is_changed[*index]) {
            let keyspace = spaces.all[index].id;
            let tree = &view.trees[index];
            let memtable = tree.memtables[0].id;
            if !self.entries.iter().any(|known| known.keyspace == keyspace && known.memtable == memtable) {
                self.entries.push(Entry { keyspace, memtable, manifest: tree.tables.version, start });
            }
        }
        self.committed = Position { batches: start.batches + 1, seqno: batch.seqnos.end };
        self.last_batch = batch;
    }

    fn encode(&self) -> [u8; SECTOR_BYTES] {
        seal(|body| self.encode_into(body))
    }

    fn encode_into(&self, mut rest: &mut [u8]) {
        rest.put_u8(FORMAT);
        rest.put_u64(self.synced.seqno);
        let synced = self.entries.iter().filter(|entry| entry.start.batches < self.synced.batches);
        // The oldest come first, and cover the batches of any that do not fit.
        for entry in synced.take(rest.len() / ENTRY_BYTES) {
            rest.put_u16(entry.keyspace);
            rest.put_u64(entry.manifest);
            rest.put_u64(entry.start.seqno);
            rest.put_u64(self.synced.batches - entry.start.batches);
        }
    }
}

#[cfg(test)]
mod tests;
