//! Checks and repairs the journals before they are [replayed](super::replay).
//!
//! A power loss leaves an arbitrary subset of the last journal's unsynced sectors. This module truncates a torn tail,
//! and fails on damage to synced data, which needs a [salvage](super::salvage):
//!
//! - No batch that the [ledger](super::ledger) records as synced may be missing, or follow unreadable data.
//! - Earlier journals were synced when the next one was started, so they have no torn tail.
//! - Without a ledger, no table may be ahead of the journals, and only unwritten sectors may precede a complete batch.
//!
//! The ledger may be outdated, so a tail with complete batches is copied and [reported](super::cut).
//!
//! The remainder is rewritten, because it may exist only in the page cache ([`disk::write_again`]).
//!
//! Every batch ends in a nonzero byte and unwritten space is zero, so the last nonzero byte marks the end of the data.

use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use kv_core::sort::ColdSort;

use super::super::{StorageError, disk};
use super::batches::{self, Batches};
use super::ledger::{JournalCheck, LedgerState, StoredLedgers};
use super::numbered::number;
use super::origin::KnownBatch;
use super::sequence::Sequence;
use super::{cut, is_journal, manifest};
use crate::home::JournalCut;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// A sector that ends with this many zeros may be an earlier version of itself.
const UNWRITTEN_BYTES_MIN: usize = 16;

/// The journals of a database that is about to be opened, oldest first.
pub(super) struct Journals(pub Vec<Journal>);

pub(super) struct Journal {
    pub number: u64,
    pub path: PathBuf,
    file: File,
    /// The offset after the last nonzero byte.
    pub end: u64,
}

/// What a pass over the journals has found so far.
struct Scan {
    sequence: Sequence,
    check: JournalCheck,
    known: KnownBatch,
    /// The journal that contradicts it.
    foreign: Option<u64>,
    last_seqno: Option<u64>,
}

impl Journals {
    /// Finds the end of the data in each journal in `directory`, which need not exist.
    pub fn open(directory: &Path) -> Result<Journals, StorageError> {
        let paths = match disk::list(directory) {
            Ok(paths) => paths,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Journals(Vec::new())),
            Err(error) => return Err(StorageError::io(directory, error)),
        };
        let mut journals = Vec::new();
        for path in paths.into_iter().filter(|path| is_journal(path)) {
            let at_path = |error| StorageError::io(&path, error);
            let file = File::options().read(true).write(true).open(&path).map_err(at_path)?;
            let end = data_end(&file).map_err(at_path)?;
            journals.push(Journal { number: number(&path).unwrap_or(0), path, file, end });
        }
        journals.cold_sort_by_key(|journal| journal.number);
        Ok(Journals(journals))
    }

    /// Truncates a torn tail and makes the rest durable. Fails if the journals are missing or corrupt, or have a
    /// corrupt sequence number. Returns the bytes that it has truncated. The database must not be open.
    pub fn repair(&self, directory: &Path, was_clean: bool) -> Result<u64, StorageError> {
        if let Some(path) = cut::resized_journals(directory)?.first() {
            return Err(StorageError::corrupt(path, "it has been removed or resized since the last clean shutdown"));
        }
        let Some((last, sealed)) = self.0.split_last() else {
            return Err(incomplete(directory, "the journal is missing"));
        };
        let ledgers = StoredLedgers::read(directory)?;
        let known = ledgers.versions().synced_batch;
        let mut scan = Scan {
            sequence: Sequence::default(),
            check: ledgers.journal_check(),
            known,
            foreign: None,
            last_seqno: None,
        };
        for journal in sealed {
            let whole = journal.whole_bytes(&mut scan)?;
            if whole < journal.end {
                return Err(journal.damaged(whole));
            }
        }
        let whole = last.whole_bytes(&mut scan)?;
        self.check_complete(directory, &scan)?;
        let is_torn = whole < last.end;
        if is_torn {
            last.check_tail(directory, whole, &scan)?;
        }
        if scan.check.ledger == LedgerState::Lost && (is_torn || !was_clean) {
            let detail = "the ledger was missing or corrupt, so the journal may lack its latest writes";
            cut::record(directory, &JournalCut { detail: detail.into(), lacks_synced_writes: was_clean })?;
        }
        cut::clear_lengths(directory)?;
        let at_path = |error| StorageError::io(&last.path, error);
        if is_torn {
            last.file.set_len(whole).map_err(at_path)?;
            let path = last.path.display();
            log::error!("recovery dropped {} unreadable bytes at the end of {path} (kept: {whole})", last.end - whole);
        }
        disk::write_again(&last.file, whole).map(|()| last.end.saturating_sub(whole)).map_err(at_path)
    }

    fn check_complete(&self, directory: &Path, scan: &Scan) -> Result<(), StorageError> {
        if let Some(number) = scan.foreign {
            // The error names the directory, because a salvage of the journal would keep the wrong batches.
            return Err(StorageError::corrupt(directory, format!("{number}.jnl belongs to another store")));
        }
        let missing = scan.check.missing_batches(directory)?;
        if missing > 0 {
            let detail =
                format!("a journal is missing, truncated or corrupt, and {missing} fsynced batches of writes are lost");
            return Err(incomplete(directory, &detail));
        }
        if scan.check.ledger == LedgerState::Intact {
            return Ok(());
        }
        if self.0.windows(2).any(|pair| pair[0].number + 1 != pair[1].number) {
            return Err(incomplete(directory, "a journal is missing"));
        }
        if scan.last_seqno.is_some() && manifest::highest_flushed(directory)? > scan.last_seqno {
            return Err(incomplete(directory, "the journal ends before writes that were flushed"));
        }
        Ok(())
    }
}

impl Journal {
    /// The length of the prefix that consists of complete batches.
    fn whole_bytes(&self, scan: &mut Scan) -> Result<u64, StorageError> {
        let mut batches = Batches::new(BufReader::with_capacity(1 << 16, &self.file));
        while let Some(number) = batches.next_number().map_err(|error| StorageError::io(&self.path, error))? {
            scan.sequence.take(number).map_err(|damage| StorageError::corrupt(&self.path, damage))?;
            if scan.known.contradicts(number, batches.fingerprint()) {
                scan.foreign = Some(self.number);
            }
            scan.check.on_batch(number);
            scan.last_seqno = Some(number);
        }
        Ok(batches.end())
    }

    pub fn read_from(&self, at: u64) -> Result<Vec<u8>, StorageError> {
        let mut content = vec![0; (self.end - at) as usize];
        self.file.read_exact_at(&mut content, at).map_err(|error| StorageError::io(&self.path, error))?;
        Ok(content)
    }

    /// Fails unless the unreadable data from `at` on may be truncated. Records a cut if that drops complete batches.
    fn check_tail(&self, directory: &Path, at: u64, scan: &Scan) -> Result<(), StorageError> {
        let tail = self.read_from(at)?;
        let Some((next, seqno)) = batches::find_all(&tail).next() else { return Ok(()) };
        let is_corrupt = !has_unwritten_sector(&tail[..next.start], at);
        if seqno < scan.check.synced_below() || is_corrupt && scan.check.ledger != LedgerState::Intact {
            return Err(self.damaged(at));
        }
        let cause = if is_corrupt { "corrupt" } else { "incomplete" };
        let detail = format!(
            "the last {} bytes of the journal were {cause} and not known to be fsynced, and were cut",
            tail.len()
        );
        // A power loss corrupts nothing, so corruption suggests that the data had reached the disk.
        cut::record(directory, &JournalCut { detail, lacks_synced_writes: is_corrupt })?;
        cut::keep_copy(directory, &self.path, &tail)
    }

    fn damaged(&self, at: u64) -> StorageError {
        StorageError::corrupt(&self.path, format!("the batch at byte {at} cannot be read, and later batches follow it"))
    }
}

fn incomplete(directory: &Path, detail: &str) -> StorageError {
    StorageError::corrupt(&directory.join("*.jnl"), detail)
}

/// Whether a sector of `data`, which starts at `offset` in its file, ends with zeros.
fn has_unwritten_sector(data: &[u8], offset: u64) -> bool {
    let first_end = SECTOR_BYTES - offset as usize % SECTOR_BYTES;
    let mut ends = (first_end..=data.len()).step_by(SECTOR_BYTES);
    ends.any(|end| data[end.saturating_sub(UNWRITTEN_BYTES_MIN)..end].iter().all(|byte| *byte == 0))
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
    use std::fs;
    use std::io::Write;

    use super::super::{Batch, Engine, FjallEngine, Settings, Space};
    use super::*;

    const BATCHES: usize = 5;
    const PAGE_BYTES: usize = 4096;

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
        journals.repair(directory, false)?;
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
    fn damage_that_whole_batches_follow_is_reported_as_a_loss_and_refused_without_a_ledger() {
        let dir = tempfile::tempdir().unwrap();
        let (whole, begins) = make(dir.path());
        let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        for at in (0..begins[BATCHES - 1]).step_by(997) {
            let mut damaged = whole[..end].to_vec();
            damaged[at] ^= 0x81;
            super::super::ledger::reset(dir.path()).unwrap();
            repair(dir.path(), &dir.path().join("0.jnl"), &damaged).unwrap();
            assert!(cut::load(dir.path()).unwrap().unwrap().lacks_synced_writes, "at {at}");
            cut::clear(dir.path()).unwrap();
            fs::remove_file(dir.path().join(super::super::ledger::FILE)).unwrap();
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
