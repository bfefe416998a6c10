//! Checks and repairs the journals before fjall recovers from them.
//!
//! A power loss leaves an arbitrary subset of the last journal's unsynced pages. Fjall truncates a journal after the
//! last readable batch if what follows is not a batch, but fails if it is a batch with a wrong checksum. This module
//! distinguishes a torn tail, which is truncated, from corruption of synced data, which is an error:
//!
//! - In the last journal, unreadable data that no complete batch follows is a torn tail.
//! - So is data that contains a zero page. Fjall never writes one, since it compresses such values, so that page never
//!   reached the disk and nothing after it was synced.
//! - Earlier journals were synced when the next one was started, so they have no torn tail.
//! - No batch that the [ledger](super::ledger) records as synced may be missing.
//!
//! The remainder is rewritten, because it may exist only in the page cache ([`disk::write_again`]).
//!
//! Fjall logs what it truncates only at its lowest levels, so this module compares lengths. Every batch ends in a
//! nonzero byte and unwritten space is zero, so the last nonzero byte marks the end of the data.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kv_core::sort::ColdSort;

use super::super::{StorageError, disk};
use super::batches::{Batches, TRAILER};
use super::ledger::JournalCheck;
use super::numbered::number;
use super::sequence::Sequence;

/// The unit in which the kernel writes back.
const PAGE_BYTES: usize = 4096;

/// The journals of a database that is about to be opened, oldest first.
pub(super) struct Journals(Vec<Journal>);

/// Kept open, because recovery may delete the file before its length is read again.
struct Journal {
    path: PathBuf,
    file: File,
    /// The offset after the last nonzero byte.
    end: u64,
}

/// The complete batches of a journal that has some.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournalExtent {
    /// Sequence numbers.
    pub first: u64,
    pub last: u64,
    pub batches: u64,
}

/// What a pass over the journals has found so far.
struct Scan {
    sequence: Sequence,
    check: JournalCheck,
    extents: Vec<JournalExtent>,
}

impl Journals {
    /// Finds the end of the data in each journal in `directory`, which need not exist.
    pub fn open(directory: &Path) -> Result<Journals, StorageError> {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Journals(Vec::new())),
            Err(error) => return Err(StorageError::io(directory, error)),
        };
        let mut journals = Vec::new();
        for entry in entries {
            let path = entry.map_err(|error| StorageError::io(directory, error))?.path();
            if path.extension().is_none_or(|extension| extension != "jnl") {
                continue;
            }
            let at_path = |error| StorageError::io(&path, error);
            let file = File::options().read(true).write(true).open(&path).map_err(at_path)?;
            let end = data_end(&file).map_err(at_path)?;
            journals.push(Journal { path, file, end });
        }
        journals.cold_sort_by_key(|journal| number(&journal.path));
        Ok(Journals(journals))
    }

    /// Truncates a torn tail and makes the rest durable. Fails if the journals are missing or corrupt, or have a
    /// corrupt sequence number. The database must not be open.
    pub fn repair(&self, directory: &Path) -> Result<Vec<JournalExtent>, StorageError> {
        let Some((last, sealed)) = self.0.split_last() else {
            return Err(StorageError::corrupt(directory, "its journal is missing"));
        };
        let mut scan = Scan { sequence: Sequence::default(), check: JournalCheck::load(directory)?, extents: vec![] };
        for journal in sealed {
            let whole = journal.whole_bytes(&mut scan)?;
            if whole < journal.end {
                return Err(journal.damaged(whole));
            }
        }
        let whole = last.whole_bytes(&mut scan)?;
        scan.check.finish(directory)?;
        let at_path = |error| StorageError::io(&last.path, error);
        if whole < last.end {
            if !last.is_torn_from(whole).map_err(at_path)? {
                return Err(last.damaged(whole));
            }
            last.file.set_len(whole).map_err(at_path)?;
        }
        disk::write_again(&last.file, whole).map(|()| scan.extents).map_err(at_path)
    }

    /// Bytes of data truncated since [`Journals::open`].
    pub fn discarded_bytes(&self) -> Result<u64, StorageError> {
        let mut discarded = 0;
        for Journal { path, file, end } in &self.0 {
            let left = file.metadata().map_err(|error| StorageError::io(path, error))?.len();
            if left < *end {
                log::error!(
                    "recovery dropped {} unreadable bytes at the end of {} (kept: {left})",
                    end - left,
                    path.display()
                );
                discarded += end - left;
            }
        }
        Ok(discarded)
    }
}

impl Journal {
    /// The length of the prefix that consists of complete batches.
    fn whole_bytes(&self, scan: &mut Scan) -> Result<u64, StorageError> {
        let mut batches = Batches::new(BufReader::with_capacity(1 << 16, &self.file));
        let mut extent = None;
        while let Some(number) = batches.next_number().map_err(|error| StorageError::io(&self.path, error))? {
            scan.sequence.take(number).map_err(|damage| StorageError::corrupt(&self.path, damage))?;
            scan.check.on_batch(number);
            let extent = extent.get_or_insert(JournalExtent { first: number, last: number, batches: 0 });
            extent.last = number;
            extent.batches += 1;
        }
        scan.extents.extend(extent);
        Ok(batches.end())
    }

    /// Whether the unreadable data at `at` was never synced.
    fn is_torn_from(&self, at: u64) -> io::Result<bool> {
        let mut rest = vec![0; (self.end - at) as usize];
        self.file.read_exact_at(&mut rest, at)?;
        let behind_trailers = rest.windows(TRAILER.len()).enumerate().filter(|(_, bytes)| *bytes == TRAILER);
        let is_batch = |from: &usize| matches!(Batches::new(&rest[*from..]).next_number(), Ok(Some(_)));
        let Some(next) = behind_trailers.map(|(at, _)| at + TRAILER.len()).find(is_batch) else { return Ok(true) };
        let first_page = at.next_multiple_of(PAGE_BYTES as u64) - at;
        let mut pages = rest[..next].get(first_page as usize..).unwrap_or_default().chunks_exact(PAGE_BYTES);
        Ok(pages.any(|page| page.iter().all(|byte| *byte == 0)))
    }

    fn damaged(&self, at: u64) -> StorageError {
        StorageError::corrupt(&self.path, format!("the batch at byte {at} cannot be read, and later batches follow it"))
    }
}

/// The offset after the last nonzero byte.
fn data_end(file: &File) -> io::Result<u64> {
    const CHUNK_BYTES: usize = 1 << 16;
    let zeros = vec![0; CHUNK_BYTES];
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut end = file.metadata()?.len();
    while end > 0 {
        let length = end.min(CHUNK_BYTES as u64) as usize;
        let start = end - length as u64;
        let chunk = &mut chunk[..length];
        file.read_exact_at(chunk, start)?;
        if *chunk != zeros[..length] {
            let zeros_behind = chunk.iter().rev().take_while(|byte| **byte == 0).count();
            return Ok(end - zeros_behind as u64);
        }
        end = start;
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::super::{Batch, Engine, FjallEngine, Settings, Space};
    use super::*;

    const BATCHES: usize = 5;

    /// Returns a journal of multi-page batches, and their offsets.
    fn make(directory: &Path) -> (Vec<u8>, Vec<usize>) {
        let engine = FjallEngine::open(directory, &Settings::default()).unwrap();
        let journal = directory.join("0.jnl");
        let mut begins = vec![];
        for number in 0..BATCHES {
            begins.push(data_end(&File::open(&journal).unwrap()).unwrap() as usize);
            let mut batch = Batch::default();
            // Incompressible data.
            let value: Vec<u8> = (0..5000u32).flat_map(|i| i.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
            batch.put(Space::Objects, number.to_be_bytes().to_vec(), value);
            engine.apply(batch).unwrap();
        }
        drop(engine);
        (fs::read(journal).unwrap(), begins)
    }

    /// Repairs the journals and returns the number of batches left in the last one.
    fn repair(directory: &Path, last: &Path, content: &[u8]) -> Result<usize, StorageError> {
        fs::write(last, content).unwrap();
        let journals = Journals::open(directory)?;
        journals.repair(directory)?;
        let left = fs::read(last).unwrap();
        let mut batches = Batches::new(&left[..]);
        let count = std::iter::from_fn(|| batches.next_number().unwrap()).count();
        assert_eq!(data_end(&journals.0.last().unwrap().file).unwrap(), batches.end(), "something is left of others");
        Ok(count)
    }

    #[test]
    fn a_torn_end_is_cut_wherever_a_page_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let (whole, begins) = make(dir.path());
        let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        for batch in 1..BATCHES {
            let until = begins.get(batch + 1).copied().unwrap_or(end);
            for page in (begins[batch].div_ceil(PAGE_BYTES)..until / PAGE_BYTES).map(|page| page * PAGE_BYTES) {
                let mut torn = whole[..end].to_vec();
                torn[page..page + PAGE_BYTES].fill(0);
                assert_eq!(
                    repair(dir.path(), &dir.path().join("0.jnl"), &torn).unwrap(),
                    batch,
                    "the page at {page} is missing"
                );
            }
        }
    }

    #[test]
    fn damage_that_whole_batches_follow_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (whole, begins) = make(dir.path());
        let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        for at in (0..begins[BATCHES - 1]).step_by(997) {
            let mut damaged = whole[..end].to_vec();
            damaged[at] ^= 0x81;
            let outcome = repair(dir.path(), &dir.path().join("0.jnl"), &damaged);
            assert!(matches!(outcome, Err(StorageError::Corrupt { .. })), "at {at}: {outcome:?}");
        }
    }

    #[test]
    fn a_journal_that_another_follows_has_no_torn_end() {
        let dir = tempfile::tempdir().unwrap();
        let (whole, begins) = make(dir.path());
        let next = dir.path().join("1.jnl");
        assert_eq!(repair(dir.path(), &next, &[]).unwrap(), 0);
        fs::write(dir.path().join("0.jnl"), &whole[..begins[BATCHES - 1] + 1]).unwrap();
        let outcome = repair(dir.path(), &next, &[]);
        assert!(matches!(outcome, Err(StorageError::Corrupt { .. })), "{outcome:?}");
    }

    #[test]
    fn finds_the_end_of_data_in_a_hole() {
        for (data, zeros) in [(0, 0), (0, 1 << 20), (1, 0), (7, (1 << 16) - 7), (1 << 16, 1 << 20), (100_000, 1)] {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&vec![3; data]).unwrap();
            file.set_len((data + zeros) as u64).unwrap();
            assert_eq!(data_end(&file).unwrap(), data as u64);
        }
    }
}
