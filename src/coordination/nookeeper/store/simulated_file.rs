//! An in-memory redb backend that simulates crashes and power failures.
//!
//! A process crash ([`SimulatedFile::crash`]) keeps every write. A power failure ([`SimulatedFile::power_loss`]) keeps,
//! drops or tears each write since the last fsync, by sector. A commit never yields, so
//! [`SimulatedFile::cut_power_after`] is needed to fail in the middle of one.
//!
//! Dropping a database flushes it and marks the file as cleanly closed. A crashed process does neither, so a failure
//! invalidates all existing handles.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use kv_core::sync::lock;
use rand::{Rng, RngExt};
use redb::{BackendError, Database, DatabaseError, StorageBackend};

use super::CACHE_BYTES;

/// The unit of atomic disk writes.
const SECTOR_BYTES: usize = 512;

/// A shared handle to a simulated file.
#[derive(Clone, Default, Debug)]
pub struct SimulatedFile(Arc<Mutex<Contents>>);

/// A copy of a file's bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileCopy(Vec<u8>);

#[derive(Default, Debug)]
struct Contents {
    /// The bytes that readers see.
    written: Vec<u8>,
    synced: Vec<u8>,
    /// Whether a database was completely created in the file.
    is_made: bool,
    /// The changes from `synced` to `written`.
    unsynced: Vec<UnsyncedChange>,
    /// Incremented by each failure, which invalidates older handles.
    boot: u64,
    /// The number of operations until the power is cut.
    power: Option<u64>,
}

#[derive(Debug)]
enum UnsyncedChange {
    Length(usize),
    Write { offset: usize, data: Vec<u8> },
}

impl SimulatedFile {
    pub fn new() -> SimulatedFile {
        SimulatedFile::default()
    }

    /// Opens or creates the database. A half-created one counts as empty, because a node adopts a file only after its
    /// database is created.
    ///
    /// # Errors
    /// redb's errors, including for a power cut during the call.
    pub fn open(&self) -> Result<Database, DatabaseError> {
        let (boot, is_new) = {
            let mut contents = lock(&self.0);
            let is_new = !contents.is_made;
            if is_new {
                contents.set(vec![]);
            }
            (contents.boot, is_new)
        };
        let handle = Handle { file: self.clone(), boot };
        let database = Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(handle)?;
        lock(&self.0).is_made |= is_new;
        Ok(database)
    }

    /// Simulates a process crash: all writes survive, fsynced or not.
    pub fn crash(&self) {
        let mut contents = lock(&self.0);
        (contents.boot, contents.power) = (contents.boot + 1, None);
    }

    /// Simulates a power failure: each write since the last fsync keeps all, none or some of its sectors. Overlapping
    /// writes that survive keep their order; every other reordering by a disk is covered.
    pub fn power_loss(&self, rng: &mut impl Rng) {
        self.crash();
        let mut contents = lock(&self.0);
        let mut disk = contents.synced.clone();
        for change in std::mem::take(&mut contents.unsynced) {
            let luck = rng.random_range(0..3);
            let mut survives = || luck == 0 || (luck == 1 && rng.random());
            match change {
                UnsyncedChange::Length(bytes) if survives() => disk.resize(bytes, 0),
                UnsyncedChange::Length(_) => {}
                UnsyncedChange::Write { offset, data } => {
                    for part in sectors(offset, data.len()).filter(|_| survives()) {
                        put(&mut disk, part.start, &data[part.start - offset..part.end - offset]);
                    }
                }
            }
        }
        contents.set(disk);
    }

    /// Allows `changes` more writes, fsyncs and resizes. Later ones fail until [`SimulatedFile::power_loss`] or
    /// [`SimulatedFile::crash`].
    pub fn cut_power_after(&self, changes: u64) {
        lock(&self.0).power = Some(changes);
    }

    /// Whether the budget from [`SimulatedFile::cut_power_after`] is used up.
    pub fn is_without_power(&self) -> bool {
        lock(&self.0).power == Some(0)
    }

    /// Simulates replacing the disk with an empty one.
    pub fn wipe(&self) {
        self.restore(&FileCopy(vec![]));
    }

    /// Copies the written bytes, as a backup would.
    pub fn snapshot(&self) -> FileCopy {
        FileCopy(lock(&self.0).written.clone())
    }

    /// Simulates a crash followed by restoring `copy`.
    pub fn restore(&self, copy: &FileCopy) {
        self.crash();
        let mut contents = lock(&self.0);
        contents.set(copy.0.clone());
        contents.is_made = !copy.0.is_empty();
    }
}

impl Contents {
    fn set(&mut self, bytes: Vec<u8>) {
        (self.written, self.synced) = (bytes.clone(), bytes);
        self.unsynced.clear();
    }
}

/// Splits a write at sector boundaries.
fn sectors(offset: usize, bytes: usize) -> impl Iterator<Item = Range<usize>> {
    let end = offset + bytes;
    let first = offset - offset % SECTOR_BYTES;
    (first..end).step_by(SECTOR_BYTES).map(move |sector| sector.max(offset)..(sector + SECTOR_BYTES).min(end))
}

/// Writes into `file`, growing it as needed.
fn put(file: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    if file.len() < end {
        file.resize(end, 0);
    }
    file[offset..end].copy_from_slice(data);
}

/// A handle that is valid until the file's next failure.
#[derive(Debug)]
struct Handle {
    file: SimulatedFile,
    boot: u64,
}

impl Handle {
    fn contents(&self) -> io::Result<MutexGuard<'_, Contents>> {
        let contents = lock(&self.file.0);
        if contents.boot == self.boot {
            Ok(contents)
        } else {
            Err(io::Error::other("the process that had it open died"))
        }
    }

    fn change(&self) -> io::Result<MutexGuard<'_, Contents>> {
        let mut contents = self.contents()?;
        match &mut contents.power {
            Some(0) => return Err(io::Error::other("the power failed")),
            Some(left) => *left -= 1,
            None => {}
        }
        Ok(contents)
    }
}

impl StorageBackend for Handle {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.contents()?.written.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let offset = position(offset)?;
        let contents = self.contents()?;
        let found = contents.written.get(offset..).and_then(|rest| rest.get(..out.len()));
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let bytes = position(len)?;
        let mut contents = self.change()?;
        contents.written.resize(bytes, 0);
        contents.unsynced.push(UnsyncedChange::Length(bytes));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut contents = self.change()?;
        let Contents { synced, unsynced, .. } = &mut *contents;
        for change in unsynced.drain(..) {
            match change {
                UnsyncedChange::Length(bytes) => synced.resize(bytes, 0),
                UnsyncedChange::Write { offset, data } => put(synced, offset, &data),
            }
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let offset = position(offset)?;
        let mut contents = self.change()?;
        put(&mut contents.written, offset, data);
        contents.unsynced.push(UnsyncedChange::Write { offset, data: data.to_vec() });
        Ok(())
    }
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    fn handle(file: &SimulatedFile) -> Handle {
        Handle { file: file.clone(), boot: lock(&file.0).boot }
    }

    /// A file with an fsynced write of `a`, overwritten by unsynced writes of `b` and `c`.
    fn half_synced() -> SimulatedFile {
        let file = SimulatedFile::new();
        let writer = handle(&file);
        writer.write(0, &[b'a'; 3 * SECTOR_BYTES]).unwrap();
        writer.sync_data().unwrap();
        writer.write(0, &[b'b'; 2 * SECTOR_BYTES]).unwrap();
        writer.write(SECTOR_BYTES as u64 + 1, &[b'c'; 3 * SECTOR_BYTES]).unwrap();
        file
    }

    /// The file's contents with runs collapsed.
    fn letters(file: &SimulatedFile) -> String {
        let mut letters = file.snapshot().0;
        letters.dedup();
        String::from_utf8(letters).unwrap()
    }

    #[test]
    fn power_loss_keeps_what_was_synced_and_any_sectors_of_the_rest() {
        let mut seen = BTreeSet::new();
        for seed in 0..1_000 {
            let file = half_synced();
            file.power_loss(&mut SmallRng::seed_from_u64(seed));
            let contents = lock(&file.0);
            assert!(contents.written == contents.synced && contents.unsynced.is_empty());
            drop(contents);
            seen.insert(letters(&file));
        }
        for whole_or_torn in ["a", "bc", "ba", "abac", "ac", "a\0c", "bac", "abc"] {
            assert!(seen.contains(whole_or_torn), "{whole_or_torn:?} is not among {seen:?}");
        }
        assert!(seen.iter().all(|letters| !letters.contains("cb")), "{seen:?}");
    }

    #[test]
    fn a_crash_keeps_what_was_written_for_the_next_power_loss_to_take() {
        let file = half_synced();
        file.crash();
        assert_eq!(letters(&file), "bc");
        let all: BTreeSet<String> = (0..100)
            .map(|seed| {
                let file = half_synced();
                file.crash();
                file.power_loss(&mut SmallRng::seed_from_u64(seed));
                letters(&file)
            })
            .collect();
        assert!(all.len() > 1);
    }

    #[test]
    fn old_handles_are_dead_and_a_copy_comes_back_whole() {
        let file = half_synced();
        let (old, copy) = (handle(&file), file.snapshot());
        file.wipe();
        assert!(old.write(0, b"x").is_err() && old.sync_data().is_err() && old.len().is_err());
        assert_eq!(file.snapshot(), FileCopy(vec![]));
        file.restore(&copy);
        file.power_loss(&mut SmallRng::seed_from_u64(0));
        assert_eq!(file.snapshot(), copy);
    }

    #[test]
    fn power_lasts_for_as_many_changes_as_told() {
        let file = half_synced();
        let writer = handle(&file);
        file.cut_power_after(2);
        assert!(writer.write(0, b"x").is_ok() && writer.sync_data().is_ok() && file.is_without_power());
        assert!(writer.sync_data().is_err() && writer.write(0, b"y").is_err() && writer.set_len(0).is_err());
        file.power_loss(&mut SmallRng::seed_from_u64(0));
        assert!(handle(&file).write(0, b"z").is_ok());
        assert_eq!(file.snapshot().0[0], b'z');
    }
}
