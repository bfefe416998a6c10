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

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Mutex;

use ::fjall::{AbstractTree, Keyspace, SeqNo};
use bytes::{Buf, BufMut};
use kv_core::sync::lock;
use xxhash_rust::xxh3::xxh3_64;

use super::journal::JournalExtent;
use super::store::Keyspaces;
use super::tree_view::{TreeView, memtables_of};
use super::{cut, manifest};
use crate::{StorageError, disk};

pub(super) const FILE: &str = "ledger";
/// An empty file that tells a lost ledger from a database of a release up to 0.1.4, which has none.
pub(super) const MARKER: &str = "has-ledger";

/// One sector, which a disk writes atomically.
const FILE_BYTES: usize = 512;
const FORMAT: u8 = 1;
const CHECKSUM_BYTES: usize = size_of::<u64>();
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
    synced: Position,
}

/// Keeps the file of an open database up to date.
pub(super) struct Ledger {
    file: File,
    state: Mutex<State>,
}

impl Ledger {
    /// Starts with the memtables that fjall has recovered from `journals`, which must be durable.
    pub fn open(database: &Path, spaces: &Keyspaces, journals: &[JournalExtent]) -> io::Result<Ledger> {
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
        if !database.join(MARKER).try_exists()? {
            // A crash must not leave an empty file, which would count as a damaged ledger.
            disk::replace_file(database, FILE, &state.encode())?;
            File::create(database.join(MARKER))?;
        }
        let file = File::options().write(true).create(true).truncate(false).open(database.join(FILE))?;
        file.write_all_at(&state.encode(), 0)?;
        file.sync_data()?;
        disk::sync_directory(database)?;
        Ok(Ledger { file, state: Mutex::new(state) })
    }

    /// Records a batch whose sequence number is in `seqnos`. The views of the `changed` keyspaces must precede it.
    pub fn on_commit<'a>(&self, changed: impl Iterator<Item = (&'a Keyspace, &'a TreeView)>, seqnos: Range<SeqNo>) {
        let state = &mut *lock(&self.state);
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
        }
    }

    /// Runs an fsync of the journals, and records the batches that it covers.
    pub fn sync<E>(&self, fsync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let committed = lock(&self.state).committed;
        fsync()?;
        let mut state = lock(&self.state);
        if state.synced < committed {
            state.synced = committed;
            log_failure(self.file.write_all_at(&state.encode(), 0));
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
        let content = state.encode();
        if content != before {
            let written = self.file.write_all_at(&content, 0);
            drop(state);
            log_failure(written.and_then(|()| self.file.sync_data()));
        }
    }
}

/// Replaces the ledger of a closed database with one that demands nothing.
pub(super) fn reset(database: &Path) -> Result<(), StorageError> {
    cut::write(database, FILE, &State::default().encode())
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
    fn encode(&self) -> [u8; FILE_BYTES] {
        let mut content = [0; FILE_BYTES];
        let (mut checksum, body) = content.split_at_mut(CHECKSUM_BYTES);
        let mut rest = &mut *body;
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
        checksum.put_u64(xxh3_64(body));
        content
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
        let path = database.join(FILE);
        let empty = |ledger| JournalCheck { ledger, synced_below: 0, demands: vec![] };
        match fs::read(&path) {
            Ok(content) => Ok(JournalCheck::decode(&content).unwrap_or(empty(LedgerState::Lost))),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StorageError::io(&path, error)),
            Err(_) if matches!(database.join(MARKER).try_exists(), Ok(false)) => Ok(empty(LedgerState::NeverWritten)),
            Err(_) => Ok(empty(LedgerState::Lost)),
        }
    }

    fn decode(content: &[u8]) -> Option<JournalCheck> {
        let mut rest = content.get(..FILE_BYTES)?;
        if rest.get_u64() != xxh3_64(rest) || rest.get_u8() != FORMAT {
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
        let demands = demands.filter(|demand| demand.keyspace > 0).collect();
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
        let tree = database.join(manifest::TREES).join(self.keyspace.to_string());
        match manifest::verify_tree(&tree)?.saturating_sub(self.manifest) {
            0 => Ok(false),
            1 => Ok(manifest::highest_flushed_in(&tree)? >= Some(self.seqnos.start)),
            // After a flush, a compaction may have dropped the tombstones that had the highest sequence numbers.
            _ => Ok(true),
        }
    }
}

#[cfg(test)]
mod tests;
