//! Appends batches to the newest journal, starts the next one, and deletes those that no memtable needs.
//!
//! A *position* counts the bytes of all batches from the oldest journal that recovery has found.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use kv_core::sync::lock;
use rustix::fs::{Advice, fadvise};

use crate::disk;

/// The length of a new journal. It is sparse, and spares most fsyncs a change of the length.
const FILE_BYTES: u64 = 64 << 20;
/// A flush starts the next journal once the newest one has this much.
const FULL_BYTES: u64 = 64_000_000;

/// The fsync of a new block must also write the file system's metadata, and on a journaling file system wait for that
/// of all other files. So this many zeros are written ahead of the batches.
const ZEROED_BYTES: u64 = 256 << 10;
/// Zeros write each block once more, which is not worth it for fsyncs that are larger than this on average.
const ZEROED_SYNC_BYTES_MAX: u64 = 16 << 10;
/// The average is taken over at least this many fsyncs.
const SYNCS_MIN: u64 = 16;
/// A larger write would put the range into one large page of the page cache, which each fsync would process whole.
const PAGE_BYTES: usize = 4096;

pub(super) struct JournalWriter {
    folder: PathBuf,
    /// Held during an fsync, with the first failure. Linux reports one only once, and then takes the pages for written.
    syncing: Mutex<Option<String>>,
    newest: Mutex<OpenJournal>,
    /// The number of each earlier journal and the position of its end, oldest first.
    sealed: Mutex<VecDeque<(u64, u64)>>,
    position: AtomicU64,
}

struct OpenJournal {
    number: u64,
    file: Arc<File>,
    end: u64,
    zeroed_until: u64,
    /// The end when the average size of an fsync began, and the fsyncs since then.
    average_start: u64,
    syncs: u64,
}

impl JournalWriter {
    /// `journals` has the number and the used length of each, oldest first. Only zeros may follow in their files.
    pub fn open(folder: &Path, journals: &[(u64, u64)]) -> io::Result<JournalWriter> {
        let (&(number, end), earlier) = journals.split_last().ok_or(io::ErrorKind::NotFound)?;
        let mut position = 0;
        let mut sealed = VecDeque::new();
        for (number, length) in earlier {
            position += length;
            sealed.push_back((*number, position));
        }
        let file = File::options().write(true).open(path_of(folder, number))?;
        Ok(JournalWriter {
            folder: folder.into(),
            syncing: Mutex::default(),
            newest: Mutex::new(OpenJournal::new(number, file, end)?),
            sealed: Mutex::new(sealed),
            position: AtomicU64::new(position + end),
        })
    }

    /// That of the next batch.
    pub fn position(&self) -> u64 {
        self.position.load(Relaxed)
    }

    pub fn journal_count(&self) -> usize {
        1 + lock(&self.sealed).len()
    }

    pub fn is_full(&self) -> bool {
        lock(&self.newest).end >= FULL_BYTES
    }

    /// Passes an encoded batch to the operating system. After a failure, no other may follow.
    pub fn append(&self, batch: &[u8]) -> io::Result<()> {
        let mut newest = lock(&self.newest);
        newest.file.write_all_at(batch, newest.end)?;
        newest.end += batch.len() as u64;
        self.position.fetch_add(batch.len() as u64, Relaxed);
        Ok(())
    }

    /// Makes all appended batches durable, while further ones may be appended.
    pub fn sync(&self) -> io::Result<()> {
        let mut failure = lock(&self.syncing);
        if let Some(failure) = &*failure {
            return Err(io::Error::other(failure.clone()));
        }
        let mut newest = lock(&self.newest);
        if let Err(error) = newest.zero_ahead() {
            log::debug!("cannot allocate the journal's blocks in advance: {error}");
        }
        let file = newest.file.clone();
        drop(newest);
        file.sync_data().inspect_err(|error| *failure = Some(error.to_string()))
    }

    /// No batch may be appended meanwhile. Recovery relies on every earlier journal being complete.
    pub fn start_next(&self) -> io::Result<()> {
        self.sync()?;
        let number = lock(&self.newest).number;
        let next = OpenJournal::new(number + 1, File::create_new(path_of(&self.folder, number + 1))?, 0)?;
        next.file.sync_all()?;
        disk::sync_directory(&self.folder)?;
        *lock(&self.newest) = next;
        lock(&self.sealed).push_back((number, self.position()));
        Ok(())
    }

    /// Deletes the earlier journals that end before the position that `first_needed` returns, oldest first.
    pub fn delete_unneeded(&self, first_needed: impl FnOnce() -> u64) -> io::Result<()> {
        // The lock keeps a journal from being sealed whose batches `first_needed` has not seen.
        let mut sealed = lock(&self.sealed);
        let first_needed = first_needed();
        while let Some(&(number, _)) = sealed.front().filter(|(_, end)| *end <= first_needed) {
            match fs::remove_file(path_of(&self.folder, number)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => sealed.pop_front(),
            };
            // A power loss must not bring back a journal without its successors.
            disk::sync_directory(&self.folder)?;
        }
        Ok(())
    }
}

impl Drop for JournalWriter {
    fn drop(&mut self) {
        if let Err(error) = self.sync() {
            log::error!("cannot fsync the journal on closing it; its last writes may be lost: {error}");
        }
    }
}

fn path_of(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number}.jnl"))
}

impl OpenJournal {
    fn new(number: u64, file: File, end: u64) -> io::Result<OpenJournal> {
        if file.metadata()?.len() < FILE_BYTES {
            file.set_len(FILE_BYTES)?;
        }
        // This is only advice.
        _ = fadvise(&file, 0, None, Advice::Random);
        Ok(OpenJournal { number, file: file.into(), end, zeroed_until: 0, average_start: end, syncs: 0 })
    }

    /// Call it before each fsync.
    fn zero_ahead(&mut self) -> io::Result<()> {
        self.syncs += 1;
        if self.syncs < SYNCS_MIN || self.end <= self.zeroed_until {
            return Ok(());
        }
        let average_bytes = (self.end - self.average_start) / self.syncs;
        self.average_start = self.end;
        self.syncs = 0;
        if average_bytes > ZEROED_SYNC_BYTES_MAX {
            return Ok(());
        }
        self.zeroed_until = self.end + ZEROED_BYTES;
        let mut at = self.end;
        while at < self.zeroed_until {
            let rest_of_page = &[0; PAGE_BYTES][at as usize % PAGE_BYTES..];
            self.file.write_all_at(rest_of_page, at)?;
            at += rest_of_page.len() as u64;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use ::fjall::{Database, Guard};
    use bytes::Bytes;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rustix::fs::{SeekFrom, seek};

    use super::super::layout;
    use super::super::tests::{flush, open, until};
    use super::*;
    use crate::{Batch, Engine, Ranges, Space};

    /// Writes and fsyncs each key by itself. Returns how many zeros are allocated after the journal's data.
    fn write(directory: &Path, keys: std::ops::Range<u32>, value_bytes: usize) -> u64 {
        let engine = open(directory);
        for key in keys {
            let mut batch = Batch::default();
            (0..value_bytes / 500).for_each(|_| batch.put(Space::Objects, key.to_be_bytes().to_vec(), vec![1; 500]));
            engine.apply(batch).unwrap();
            engine.sync().unwrap();
        }
        let file = File::open(directory.join("0.jnl")).unwrap();
        seek(&file, SeekFrom::Hole(0)).unwrap() - engine.store.journal.position()
    }

    #[test]
    fn only_small_fsyncs_get_zeros_and_no_batch_is_lost() {
        let [small, large] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        assert!(write(small.path(), 0..200, 2000) > ZEROED_BYTES / 4);
        assert!(write(small.path(), 200..250, 2000) > ZEROED_BYTES / 4);
        assert!(write(large.path(), 0..50, 40_000) < ZEROED_BYTES / 4);
        assert_eq!(open(small.path()).scan(Space::Objects, b"", None, usize::MAX).unwrap().len(), 250);
    }

    #[test]
    fn a_journal_is_deleted_once_every_keyspace_has_flushed_its_batches() {
        let dir = tempfile::tempdir().unwrap();
        let write = |engine: &dyn Engine, space, key: &'static str| {
            engine.apply(Batch { changes: vec![(space, key.into(), Some("value".into()))] }).unwrap();
        };
        let engine = open(dir.path());
        write(&engine, Space::Objects, "old");
        write(&engine, Space::Hints, "old");
        engine.store.journal.start_next().unwrap();
        flush(&engine, Space::Objects);
        write(&engine, Space::Objects, "new");
        drop(engine);

        let engine = open(dir.path());
        assert_eq!(engine.store.journal.journal_count(), 2);
        flush(&engine, Space::Hints);
        until("the first journal is deleted", || !dir.path().join("0.jnl").exists());
        drop(engine);

        let engine = open(dir.path());
        let count = |space| engine.scan(space, b"", None, 9).unwrap().len();
        assert_eq!([Space::Objects, Space::Hints].map(count), [2, 1]);
    }

    /// The previous release lets fjall write and recover the journals.
    #[test]
    fn fjall_and_the_engine_continue_each_others_journals() {
        let dir = tempfile::tempdir().unwrap();
        let mut rng = StdRng::seed_from_u64(1);
        let mut model = BTreeMap::<Bytes, Bytes>::new();
        let mut change = |model: &mut BTreeMap<Bytes, Bytes>| {
            let key = Bytes::from(vec![rng.random_range(0..40)]);
            let modulus = rng.random_range(1..=u8::MAX);
            let length = rng.random_range(0..9000) * if rng.random_bool(0.1) { 20 } else { 1 };
            let value = Bytes::from_iter((0..length).map(|_| rng.random::<u8>() % modulus));
            let value = rng.random_bool(0.8).then_some(value);
            match &value {
                Some(value) => model.insert(key.clone(), value.clone()),
                None => model.remove(&key),
            };
            (key, value)
        };
        for _ in 0..3 {
            let engine = open(dir.path());
            assert_eq!(BTreeMap::from_iter(engine.scan(Space::Objects, b"", None, usize::MAX).unwrap()), model);
            for batch in 0..9 {
                let changes = (0..5).map(|_| change(&mut model)).map(|(key, value)| (Space::Objects, key, value));
                engine.apply(Batch { changes: changes.collect() }).unwrap();
                if batch == 4 {
                    engine.store.journal.start_next().unwrap();
                }
            }
            drop(engine);

            let database = Database::builder(dir.path()).worker_threads_unchecked(0).open().unwrap();
            let objects = database.keyspace(layout::name(Space::Objects), layout::fjall_options).unwrap();
            let pair = |guard: Guard| guard.into_inner().map(|(key, value)| (key.into(), value.into())).unwrap();
            let found = objects.range(..[u8::MAX]).map(pair);
            assert_eq!(BTreeMap::from_iter(found), model);
            for _ in 0..9 {
                match change(&mut model) {
                    (key, Some(value)) => objects.insert(key, value).unwrap(),
                    (key, None) => objects.remove(key).unwrap(),
                }
            }
        }
    }
}
