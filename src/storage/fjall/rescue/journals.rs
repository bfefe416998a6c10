//! The readable batches of the journals. Only their keys are kept in memory, and the size of the journals is limited.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv_core::sort::ColdSort;
use lsm_tree::SeqNo;

use super::super::batches::{self, Batches, HEAD, HEAD_BYTES, ITEM, decompress};
use super::super::ledger::{LedgerState, StoredLedgers};
use super::super::numbered::number;
use super::super::origin::KnownBatch;
use super::super::{cut, is_journal};
use super::blocks::LenientFile;
use super::tables::Tables;
use super::{Removals, directory_of, is_placeholder, space_of};
use crate::{Space, StorageError, disk};

struct Journal {
    path: PathBuf,
    file: LenientFile,
    batches: Vec<(Range<usize>, SeqNo)>,
}

/// The journals, oldest first.
pub(super) struct Survey(Vec<Journal>);

/// The last change of a key.
pub(super) struct Change {
    pub seqno: SeqNo,
    is_removal: bool,
    /// After a removal, the value that the key had before.
    value: Option<StoredValue>,
}

struct StoredValue {
    journal: usize,
    at: Range<u64>,
    /// Set if the value is compressed.
    length: Option<u32>,
}

pub(super) struct JournalIndex {
    journals: Vec<Journal>,
    keyspaces: BTreeMap<u64, BTreeMap<Bytes, Change>>,
}

/// Finds the intact batches, and adds to `damage` unless they are known to be all that the tables lack.
pub(super) fn survey(
    database: &Path,
    keyspaces: &BTreeMap<u64, Tables>,
    was_clean: bool,
    damage: &mut Vec<String>,
) -> Result<Survey, StorageError> {
    let mut paths = disk::list(database).map_err(|error| StorageError::io(database, error))?;
    paths.retain(|path| is_journal(path) && number(path).is_some() && path.is_file());
    paths.cold_sort_by_key(|path| number(path));

    let ledgers = StoredLedgers::read(database)?;
    let known = ledgers.versions().synced_batch;
    let mut check = ledgers.journal_check();
    let mut journals = vec![];
    let mut previous = None;
    for path in paths {
        let at_path = |error| StorageError::io(&path, error);
        let file = LenientFile::open(&path).map_err(at_path)?;
        let content = file.read(0..file.length).map_err(at_path)?;
        let (mut batches, unreadable) = find_batches(&content);
        // It is read all the same, because one flipped bit of a sequence number can look like this.
        if batches.iter().any(|(at, seqno)| is_foreign(&content[at.clone()], *seqno, &known)) {
            damage.push(format!("{} seems to belong to another store", path.display()));
        }
        if let Some(first) = unreadable {
            damage.push(format!("{} is unreadable at byte {first}", path.display()));
        }
        for (_, seqno) in &batches {
            check.on_batch(*seqno);
        }
        correct_numbers(&mut batches, &mut previous);
        journals.push(Journal { path, file, batches });
    }

    for path in cut::resized_journals(database)? {
        damage.push(format!("{} has been removed or resized since the last clean shutdown", path.display()));
    }
    let missing = check.missing_batches_read_only(database, |keyspace| keyspaces.get(&keyspace)?.highest);
    if missing > 0 {
        damage.push(format!("the journals lack {missing} fsynced batches of writes"));
    } else if journals.is_empty() {
        damage.push(format!("{} has no journal", database.display()));
    } else if check.ledger != LedgerState::Intact && check.synced_below() == 0 && !was_clean {
        damage.push("without a ledger, it is unknown whether the journals have the latest writes".into());
    }
    Ok(Survey(journals))
}

fn is_foreign(batch: &[u8], seqno: SeqNo, known: &KnownBatch) -> bool {
    let mut parsed = Batches::new(batch);
    known.seqnos.contains(&seqno) && parsed.next_number().is_ok() && known.contradicts(seqno, parsed.fingerprint())
}

/// Also returns the offset of the first unreadable byte. The search resumes at any offset, because the damage may be in
/// the trailer that precedes an intact batch.
fn find_batches(content: &[u8]) -> (Vec<(Range<usize>, SeqNo)>, Option<usize>) {
    const ZEROS: [u8; 4096] = [0; _];
    // Unwritten space is zero, and a batch does not end with a zero.
    let chunks = content.chunks(ZEROS.len()).rposition(|chunk| *chunk != ZEROS[..chunk.len()]).map_or(0, |at| at + 1);
    let used = &content[..content.len().min(chunks * ZEROS.len())];
    let used = &used[..used.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
    let mut found = vec![];
    let mut unreadable = None;
    let mut at = 0;
    while at < used.len() {
        if used[at] == HEAD && used.get(at + HEAD_BYTES) == Some(&ITEM) {
            let mut batches = Batches::new(&used[at..]);
            if let Ok(Some(seqno)) = batches.next_number() {
                let end = at + batches.end() as usize;
                found.push((at..end, seqno));
                at = end;
                continue;
            }
        }
        unreadable.get_or_insert(at);
        at += 1;
    }
    (found, unreadable)
}

/// No checksum covers a sequence number. One that is too low would let an older version in a table win. One that is too
/// high is harmless, because the later batches are raised above it.
fn correct_numbers(batches: &mut [(Range<usize>, SeqNo)], previous: &mut Option<SeqNo>) {
    if let ([(first, seqno), (second, next), ..], None) = (&mut *batches, &previous)
        && first.end == second.start
    {
        *seqno = next.saturating_sub(1).max(*seqno);
    }
    for (_, seqno) in batches {
        *seqno = previous.map_or(0, |previous| previous.saturating_add(1)).max(*seqno);
        *previous = Some(*seqno);
    }
}

impl Survey {
    /// `flushed` returns the sequence number up to which a keyspace needs no batch.
    pub fn index(self, flushed: impl Fn(u64) -> Option<SeqNo>) -> Result<JournalIndex, StorageError> {
        let mut keyspaces = BTreeMap::<u64, BTreeMap<Bytes, Change>>::new();
        for (number, journal) in self.0.iter().enumerate() {
            for (at, seqno) in &journal.batches {
                let content = journal.file.read_exact(at.start as u64..at.end as u64);
                let content = content.map_err(|error| StorageError::io(&journal.path, error))?;
                for item in batches::items(&content) {
                    let keyspace = item.keyspace;
                    let key = Bytes::copy_from_slice(item.key);
                    let start = (at.start + item.offset) as u64;
                    let is_removal = item.is_removal || is_placeholder(&key, item.stored);

                    // A flush drops the removed entries of a Raft log, which can replace damaged records.
                    let is_needed = keyspace == directory_of(Space::Queues) || flushed(keyspace) < Some(*seqno);
                    if space_of(keyspace).is_none() || !is_needed {
                        continue;
                    }
                    let new = Change { seqno: *seqno, is_removal, value: None };
                    let change = keyspaces.entry(keyspace).or_default().entry(key).or_insert(new);
                    change.seqno = *seqno;
                    change.is_removal = is_removal;
                    if !is_removal {
                        let at = start..start + item.stored.len() as u64;
                        change.value = Some(StoredValue { journal: number, at, length: item.original_bytes });
                    }
                }
            }
        }
        Ok(JournalIndex { journals: self.0, keyspaces })
    }
}

impl JournalIndex {
    pub fn keyspaces(&self) -> impl Iterator<Item = u64> {
        self.keyspaces.keys().copied()
    }

    /// The first key from `start` on, if that has the prefix.
    pub fn first(
        &self,
        keyspace: u64,
        start: Bound<&[u8]>,
        prefix: &[u8],
        removals: Removals,
    ) -> Option<(&Bytes, &Change)> {
        let changes = self.keyspaces.get(&keyspace)?.range::<[u8], _>((start, Bound::Unbounded));
        let mut changes = changes.take_while(|(key, _)| key.starts_with(prefix));
        changes.find(|(_, change)| removals == Removals::Honored || change.value.is_some())
    }

    pub fn value(&self, change: &Change, removals: Removals) -> Result<Option<Bytes>, StorageError> {
        let is_visible = !change.is_removal || removals == Removals::Ignored;
        let Some(value) = change.value.as_ref().filter(|_| is_visible) else { return Ok(None) };
        let Journal { path, file, .. } = &self.journals[value.journal];
        let stored = file.read_exact(value.at.clone()).map_err(|error| StorageError::io(path, error))?;
        let decoded = match value.length {
            Some(length) => decompress(&stored, length as usize),
            None => Some(stored),
        };
        decoded.map(|value| Some(value.into())).ok_or_else(|| StorageError::corrupt(path, "a value is malformed"))
    }
}
