//! The `ledger` file, which shows whether the journals have lost batches that were fsynced.
//!
//! Fjall cannot tell a lost journal from one that it has deleted, nor a truncated journal from a torn write. This file
//! has an entry for each memtable that is not flushed yet: the sequence number of its first batch, and the number of
//! batches that were fsynced from there on. Fjall deletes its journals in order, so all those batches must exist until
//! the memtable is flushed. A flush writes a new manifest, so an entry also names the manifest that it holds for.
//!
//! An outdated copy of the file therefore demands less, but nothing wrong. That is why the file can be written after
//! each fsync of the journal without an fsync of its own. After a process crash it covers every fsynced batch, and
//! after a power loss those up to its last writeback.
//!
//! A second sector has the [versions](super::versions) of the keyspaces. The data directory's
//! [`progress`](crate::progress) file has a copy of both sectors, which reveals an older version of the whole database.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;

use ::fjall::{AbstractTree, Keyspace, SeqNo};
use bytes::{Buf, BufMut};
use kv_core::sync::lock;

use super::journal::JournalExtent;
use super::origin::{DatabaseId, KnownBatch};
use super::store::Keyspaces;
use super::tree_view::{TreeView, memtables_of};
use super::versions::Versions;
use super::{cut, manifest};
use crate::identity::Identity;
use crate::progress::{Progress, Recorded, SECTOR_BYTES, seal, unseal};
use crate::{StorageError, directory, disk};

pub(super) const FILE: &str = "ledger";
/// An empty file that tells a lost ledger from a database of a release up to 0.1.4, which has none.
pub(super) const MARKER: &str = "has-ledger";

const FORMAT: u8 = 1;
/// The directory of the keyspace in which fjall lists the others.
const FJALL_KEYSPACE: u16 = 0;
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
    /// Whether the memtable may begin later than `start`. Such an entry demands no batch.
    is_lower_bound: bool,
}

#[derive(Default)]
struct State {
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
    state: Mutex<State>,
}

impl Ledger {
    /// Starts with the memtables that fjall has recovered from `journals`, which must be durable.
    pub fn open(database: &Path, spaces: &Keyspaces, journals: &[JournalExtent]) -> Result<Ledger, StorageError> {
        let stored = StoredLedgers::read(database)?;
        Ledger::write_initial(database, &stored, State::recovered(spaces, journals), spaces)
            .map_err(|error| StorageError::io(database, error))
    }

    fn write_initial(
        database: &Path,
        stored: &StoredLedgers,
        mut state: State,
        spaces: &Keyspaces,
    ) -> io::Result<Ledger> {
        let joined = stored.identity.as_ref().filter(|identity| identity.joined.is_some());
        state.versions.store = joined.map(|identity| identity.store);
        let id = stored.versions().database.unwrap_or_else(DatabaseId::random);
        state.versions.database = Some(id);
        for keyspace in spaces.iter().map(directory_number).chain([FJALL_KEYSPACE]) {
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

    fn write(&self, state: &State) -> io::Result<()> {
        let sectors = [state.encode(), state.versions.encode()];
        self.file.write_all_at(sectors.as_flattened(), 0)?;
        self.copy.as_ref().map_or(Ok(()), |copy| copy.record_ledger(sectors.as_flattened()))
    }

    /// Records a batch. The views of the `changed` keyspaces must precede it.
    pub fn on_commit<'a>(&self, changed: impl Iterator<Item = (&'a Keyspace, &'a TreeView)>, batch: KnownBatch) {
        let state = &mut *lock(&self.state);
        let seqnos = &batch.seqnos;
        let start = Position { batches: state.committed.batches, seqno: seqnos.start };
        for (space, view) in changed {
            let keyspace = directory_number(space);
            let memtable = view.memtables[0].id();
            if !state.entries.iter().any(|known| known.keyspace == keyspace && known.memtable == memtable) {
                state.entries.push(Entry {
                    keyspace,
                    memtable,
                    manifest: view.tables.version,
                    start,
                    is_lower_bound: false,
                });
            }
            // Fjall does not journal an empty batch, so only one that changes a keyspace counts.
            state.committed = Position { batches: start.batches + 1, seqno: seqnos.end };
            state.last_batch = batch.clone();
        }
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
    pub fn on_tables_changed(&self, space: &Keyspace) {
        // In this order, so that the manifest lacks every memtable that is found unflushed.
        let manifest = space.tree.current_version().id();
        let (active, sealed) = memtables_of(space);
        let oldest = active.id().saturating_sub(sealed as u64);
        let keyspace = directory_number(space);
        let mut state = lock(&self.state);
        let before = state.encode();
        state.entries.retain(|entry| entry.keyspace != keyspace || entry.memtable >= oldest);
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
    let sectors = [State::default().encode(), versions.encode()];
    cut::write(database, FILE, sectors.as_flattened())?;
    let at_path = |error| StorageError::io(database, error);
    if let Some(copy) = stored.open_copy(database).map_err(at_path)? {
        copy.record_ledger(sectors.as_flattened()).and_then(|()| copy.sync()).map_err(at_path)?;
    }
    Ok(())
}

fn directory_number(space: &Keyspace) -> u16 {
    space.id() as u16
}

fn log_failure(written: io::Result<()>) {
    if let Err(error) = written {
        log::debug!("cannot update the ledger of the journals: {error}");
    }
}

impl State {
    fn recovered(spaces: &Keyspaces, journals: &[JournalExtent]) -> State {
        let mut state = State::default();
        let mut starts = vec![];
        for journal in journals {
            starts.push(Position { batches: state.synced.batches, seqno: journal.first });
            state.synced = Position { batches: state.synced.batches + journal.batches, seqno: journal.last + 1 };
        }
        state.committed = state.synced;
        for space in spaces {
            let keyspace = directory_number(space);
            let manifest = space.tree.current_version().id();
            let (active, sealed) = memtables_of(space);
            let recovered = active.id().saturating_sub(sealed as u64)..active.id() + u64::from(!active.is_empty());
            // Recovery makes at most one memtable of each journal, so a memtable is from this journal or an older one.
            for (memtable, &start) in recovered.clone().rev().zip(starts.iter().rev()) {
                state.entries.push(Entry { keyspace, memtable, manifest, start, is_lower_bound: false });
            }
            if let Some(memtable) = recovered.clone().next_back().filter(|_| recovered.count() < starts.len()) {
                state.entries.push(Entry { keyspace, memtable, manifest, start: starts[0], is_lower_bound: true });
            }
        }
        state.entries.sort_by_key(|entry| entry.start);
        state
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
            rest.put_u64(if entry.is_lower_bound { 0 } else { self.synced.batches - entry.start.batches });
        }
    }
}

/// The ledger of a closed database, and what the data directory around it records.
pub(super) struct StoredLedgers {
    own: Option<Vec<u8>>,
    has_marker: bool,
    copy: Option<Vec<u8>>,
    /// `None` outside a data directory, or if `store.toml` is unreadable.
    pub identity: Option<Identity>,
}

impl StoredLedgers {
    pub fn read(database: &Path) -> Result<StoredLedgers, StorageError> {
        let path = database.join(FILE);
        let own = match fs::read(&path) {
            Ok(content) => Some(content),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(StorageError::io(&path, error)),
        };
        let has_marker = !matches!(database.join(MARKER).try_exists(), Ok(false));
        let mut stored = StoredLedgers { own, has_marker, copy: None, identity: None };
        if let Some(directory) = directory::containing(database) {
            stored.identity = directory::read_identity(directory).ok().flatten();
            stored.copy = Recorded::read(directory, stored.identity.as_ref())?.map(|recorded| recorded.ledger);
        }
        Ok(stored)
    }

    fn open_copy(&self, database: &Path) -> io::Result<Option<Progress>> {
        directory::containing(database).filter(|_| self.copy.is_some()).map(Progress::open).transpose()
    }

    /// The highest that either ledger names. One of release 0.1.5 or 0.1.6 names only those of its entries.
    pub fn versions(&self) -> Versions {
        let mut versions = self.own.as_deref().map(Versions::decode).unwrap_or_default();
        let copy = self.copy.as_deref().map(Versions::decode).unwrap_or_default();
        // Only the copy is known to belong to the store.
        if copy.database.is_some() {
            versions.database = copy.database;
            versions.synced_batch = copy.synced_batch;
        }
        for (keyspace, manifest) in copy.manifests {
            versions.raise(keyspace, manifest);
        }
        for demand in self.journal_check().demands {
            versions.raise(demand.keyspace, demand.manifest);
        }
        versions
    }

    /// Uses the newer of the two ledgers. After a power loss, that can be either.
    pub fn journal_check(&self) -> JournalCheck {
        let ledger = if self.own.is_some() || self.has_marker { LedgerState::Lost } else { LedgerState::NeverWritten };
        let own = self.own.as_deref().and_then(JournalCheck::decode);
        let own = own.unwrap_or(JournalCheck { ledger, synced_below: 0, demands: vec![] });
        match self.copy.as_deref().and_then(JournalCheck::decode) {
            Some(copy) if copy.synced_below > own.synced_below => JournalCheck { ledger: own.ledger, ..copy },
            _ => own,
        }
    }
}

/// What a stored entry demands of the journals.
struct Demand {
    keyspace: u16,
    manifest: u64,
    seqnos: Range<SeqNo>,
    missing_batches: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerState {
    Intact,
    /// Missing or corrupt.
    Lost,
    NeverWritten,
}

/// Compares the journals of a closed database with its ledger.
pub(super) struct JournalCheck {
    pub ledger: LedgerState,
    synced_below: SeqNo,
    demands: Vec<Demand>,
}

impl JournalCheck {
    pub fn load(database: &Path) -> Result<JournalCheck, StorageError> {
        StoredLedgers::read(database).map(|stored| stored.journal_check())
    }

    fn decode(content: &[u8]) -> Option<JournalCheck> {
        let mut rest = unseal(content, 0)?;
        if rest.get_u8() != FORMAT {
            return None;
        }
        let end = rest.get_u64();
        let demands = rest.chunks_exact(ENTRY_BYTES).map(|mut stored| Demand {
            keyspace: stored.get_u16(),
            manifest: stored.get_u64(),
            seqnos: stored.get_u64()..end,
            missing_batches: stored.get_u64(),
        });
        // The rest of the file is zero, which is the number of fjall's own keyspace.
        let demands = demands.filter(|demand| demand.keyspace != FJALL_KEYSPACE).collect();
        Some(JournalCheck { ledger: LedgerState::Intact, synced_below: end, demands })
    }

    /// All batches with lower sequence numbers were fsynced.
    pub fn synced_below(&self) -> SeqNo {
        self.synced_below
    }

    /// The journals need no batch with a lower sequence number.
    pub fn flushed_below(&self) -> SeqNo {
        self.demands.iter().map(|demand| demand.seqnos.start).min().unwrap_or(self.synced_below)
    }

    /// Like [`JournalCheck::missing_batches`], without opening a tree, which writes to it. `highest_flushed` returns
    /// the highest sequence number in the tables of a keyspace. One with an unreadable manifest counts as not flushed.
    pub fn missing_batches_read_only(&self, database: &Path, highest_flushed: impl Fn(u64) -> Option<SeqNo>) -> u64 {
        let may_be_flushed = |demand: &Demand| {
            let current = manifest::verify_tree(&manifest::tree_path(database, demand.keyspace));
            match current.unwrap_or(0).checked_sub(demand.manifest) {
                None | Some(0) => false,
                Some(1) => highest_flushed(demand.keyspace.into()) >= Some(demand.seqnos.start),
                _ => true,
            }
        };
        let unmet = self.demands.iter().find(|demand| demand.missing_batches > 0 && !may_be_flushed(demand));
        unmet.map_or(0, |demand| demand.missing_batches)
    }

    pub fn on_batch(&mut self, seqno: SeqNo) {
        for demand in self.demands.iter_mut().filter(|demand| demand.seqnos.contains(&seqno)) {
            demand.missing_batches = demand.missing_batches.saturating_sub(1);
        }
    }

    /// Counts the missing batches that no table can have. Call it before fjall's recovery, which writes new manifests.
    pub fn missing_batches(&self, database: &Path) -> Result<u64, StorageError> {
        for demand in self.demands.iter().filter(|demand| demand.missing_batches > 0) {
            if !demand.may_be_flushed(database)? {
                return Ok(demand.missing_batches);
            }
        }
        Ok(0)
    }
}

impl Demand {
    fn may_be_flushed(&self, database: &Path) -> Result<bool, StorageError> {
        let tree = manifest::tree_path(database, self.keyspace);
        match manifest::verify_tree(&tree)?.checked_sub(self.manifest) {
            None | Some(0) => Ok(false),
            Some(1) => Ok(manifest::highest_flushed_in(&tree)? >= Some(self.seqnos.start)),
            // After a flush, a compaction may have dropped the tombstones that had the highest sequence numbers.
            _ => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests;
