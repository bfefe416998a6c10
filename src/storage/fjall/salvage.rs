//! Makes a database open again whose journals lack fsynced batches.
//!
//! The journals are cut at the first gap that the tables do not cover, which returns the data to an earlier state. That
//! is impossible if a table has later batches, and would cost too much if later journals follow. Every readable batch
//! is kept then, and the database is marked as inconsistent.
//!
//! The cut is recorded first and the evidence of the loss is removed last, so an interrupted salvage can be repeated.

use std::ops::Range;
use std::path::Path;

use lsm_tree::SeqNo;

use super::journal::{Journal, Journals};
use super::ledger::{self, JournalCheck};
use super::numbered::number;
use super::opening::hold;
use super::sequence::SEQUENCE_NUMBER_MAX;
use super::{batches, cut, manifest};
use crate::StorageError;
use crate::home::JournalCut;

struct ReadableBatch {
    journal: u64,
    bytes: Range<usize>,
    seqno: SeqNo,
}

/// The database must be closed.
pub(crate) fn salvage(database: &Path) -> Result<(), StorageError> {
    let _held = hold(database)?;
    let Journals(journals) = Journals::open(database)?;
    let mut check = JournalCheck::load(database)?;
    let readable = readable_batches(&journals)?;
    let flushed_below = check.flushed_below();
    let resized = Vec::from_iter(cut::resized_journals(database)?.iter().filter_map(|path| number(path)));
    let gap = (0..readable.len()).find(|&index| {
        let batch = &readable[index];
        batch.seqno > flushed_below && follows_gap(batch, readable[..index].last(), &journals, &resized)
    });
    let (prefix, rest) = readable.split_at(gap.unwrap_or(readable.len()));

    for batch in prefix {
        check.on_batch(batch.seqno);
    }
    let complete_below = prefix.last().map_or(0, |batch| batch.seqno + 1).max(flushed_below);
    // Only the count reveals the loss of the oldest journal, or a truncation between two batches.
    let has_hidden_gap = check.missing_batches(database)? > check.synced_below().saturating_sub(complete_below);
    let has_later_journal = rest.iter().any(|batch| batch.bytes.start == 0);
    let has_later_table = manifest::highest_flushed(database)? >= Some(complete_below);
    let is_inconsistent = has_hidden_gap || has_later_journal || has_later_table;

    let detail = match is_inconsistent {
        true => "a journal has lost fsynced writes, and later writes were kept",
        false => "a damaged journal was cut, and the latest fsynced writes may be lost",
    };
    cut::record(database, &JournalCut { detail: detail.into(), lacks_synced_writes: true })?;
    if is_inconsistent {
        cut::mark_inconsistent(database)?;
    }
    // Newest first, so that a gap stays visible for as long as batches that must go follow it.
    for journal in journals.iter().rev() {
        rewrite(database, journal, if is_inconsistent { &readable } else { prefix })?;
    }
    if journals.is_empty() {
        // A database without a journal counts as damaged.
        cut::write(database, "0.jnl", &[])?;
    }
    ledger::reset(database)?;
    cut::clear_lengths(database)
}

/// The complete batches, without those whose sequence numbers may be corrupt.
fn readable_batches(journals: &[Journal]) -> Result<Vec<ReadableBatch>, StorageError> {
    let mut readable: Vec<ReadableBatch> = vec![];
    for journal in journals {
        let content = journal.read_from(0)?;
        for (bytes, seqno) in batches::find_all(&content).filter(|(_, seqno)| *seqno <= SEQUENCE_NUMBER_MAX) {
            match readable.iter().rev().take(2).filter(|earlier| earlier.seqno >= seqno).count() {
                0 => readable.push(ReadableBatch { journal: journal.number, bytes, seqno }),
                // Either this number or the previous one is wrong.
                1 => _ = readable.pop(),
                _ => {}
            }
        }
    }
    Ok(readable)
}

fn follows_gap(batch: &ReadableBatch, previous: Option<&ReadableBatch>, journals: &[Journal], resized: &[u64]) -> bool {
    let (journal, end) = previous.map_or((journals[0].number, 0), |previous| (previous.journal, previous.bytes.end));
    let passed = previous.map_or(0, |previous| previous.journal)..batch.journal;
    if resized.iter().any(|number| passed.contains(number)) {
        return true;
    }
    if journal == batch.journal {
        return end != batch.bytes.start;
    }
    let ends_journal = journals.iter().any(|known| known.number == journal && known.end == end as u64);
    !ends_journal || batch.journal != journal + 1 || batch.bytes.start != 0
}

fn rewrite(database: &Path, journal: &Journal, kept: &[ReadableBatch]) -> Result<(), StorageError> {
    let kept = kept.iter().filter(|batch| batch.journal == journal.number);
    if kept.clone().map(|batch| batch.bytes.len() as u64).sum::<u64>() == journal.end {
        return Ok(());
    }
    let mut content = journal.read_from(0)?;
    cut::keep_copy(database, &journal.path, &content)?;
    let mut length = 0;
    for batch in kept {
        content.copy_within(batch.bytes.clone(), length);
        length += batch.bytes.len();
    }
    cut::write(database, &format!("{}.jnl", journal.number), &content[..length])
}

#[cfg(test)]
mod tests;
