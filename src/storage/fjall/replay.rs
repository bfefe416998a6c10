//! Fills the memtables with the batches of the journals that the tables lack.

use std::fs::File;
use std::io::{self, BufReader, Read};

use bytes::Bytes;
use lsm_tree::{AbstractTree, SeqNo};

use super::batches::{self, Batches};
use super::journal::{Journal, Journals};
use super::keyspaces::Keyspaces;
use super::ledger::LedgerEntries;
use super::memtable::BatchId;
use super::origin::KnownBatch;
use super::view::View;
use crate::{Space, StorageError};

const BUFFER_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Replayed {
    /// The number and the used length of each journal.
    pub journals: Vec<(u64, u64)>,
    pub last_seqno: Option<SeqNo>,
    pub ledger: LedgerEntries,
}

/// The journals must have been [repaired](Journals::repair).
pub(super) fn run(journals: &Journals, spaces: &Keyspaces, view: &View) -> Result<Replayed, StorageError> {
    let mut replayed = Replayed::default();
    for journal in &journals.0 {
        replayed.add(journal, spaces, view).map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => StorageError::corrupt(&journal.path, error.to_string()),
            _ => StorageError::io(&journal.path, error),
        })?;
    }
    Ok(replayed)
}

impl Replayed {
    fn add(&mut self, journal: &Journal, spaces: &Keyspaces, view: &View) -> io::Result<()> {
        let flushed = spaces.all.each_ref().map(|space| space.tree.get_highest_persisted_seqno());
        let open = || File::open(&journal.path).map(|file| BufReader::with_capacity(BUFFER_BYTES, file));
        let mut batches = Batches::new(open()?);
        let mut contents = open()?;
        let first_position: u64 = self.journals.iter().map(|(_, length)| length).sum();
        let mut start = 0;
        let mut content = vec![];
        while let Some(seqno) = batches.next_number()? {
            content.resize((batches.end() - start) as usize, 0);
            contents.read_exact(&mut content)?;
            let batch = BatchId { seqno, journal_position: first_position + start };
            let mut is_changed = [false; Space::ALL.len()];
            for item in batches::items(&content) {
                let index = spaces.all.iter().position(|space| u64::from(space.id) == item.keyspace);
                let Some(index) = index.filter(|index| flushed[*index] < Some(seqno)) else { continue };
                let value: Option<Bytes> = item.value()?;
                view.trees[index].memtables[0].insert(batch, std::iter::once((item.key, value.as_ref())));
                is_changed[index] = true;
            }
            let known = KnownBatch { seqnos: seqno..seqno + 1, fingerprint: batches.fingerprint() };
            self.ledger.on_commit(spaces, view, is_changed, known);
            self.last_seqno = Some(seqno);
            start = batches.end();
        }
        self.journals.push((journal.number, start));
        Ok(())
    }
}
