//! A copy of the committed state, for reading all of it once.
//!
//! Unlike a [pin](super::pins), it never locks the layers again, and needs no sorted index of them.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};

use super::{Checkpointed, Layers};
use crate::state::entry::{Entry, EntryTable, HashedKey};
use crate::state::{Header, StoredRecord, keys};

const PAGE_ENTRIES: usize = 1024;

pub struct CommittedState {
    header: Header,
    committed: Vec<Entry>,
    frozen: Arc<EntryTable>,
    checkpointed: Box<dyn Checkpointed>,
}

/// A [`CommittedState`] that can be read.
pub struct StateReader {
    header: Header,
    /// What hides the entries of `checkpointed`.
    recent: EntryTable,
    checkpointed: Box<dyn Checkpointed>,
}

impl Layers {
    /// Takes time in proportion to the entries of the committed layer, whose bytes it shares.
    pub fn committed_state(&mut self) -> PageResult<CommittedState> {
        Ok(CommittedState {
            header: self.header,
            committed: self.committed.entries.iter().cloned().collect(),
            frozen: self.frozen.entries.share(),
            checkpointed: self.checkpointed.snapshot()?,
        })
    }
}

impl CommittedState {
    /// Does the work that need not delay requests.
    pub fn into_reader(self) -> StateReader {
        let mut recent = Arc::unwrap_or_clone(self.frozen);
        recent.reserve(self.committed.len());
        for entry in self.committed {
            recent.insert(entry);
        }
        StateReader { header: self.header, recent, checkpointed: self.checkpointed }
    }
}

impl StateReader {
    pub fn page(&self, tree: u64, slot: u64) -> PageResult<Option<Bytes>> {
        let key = keys::page(&keys::tree(self.header.namespace, tree), slot);
        match self.recent.get(HashedKey::new(&key)) {
            Some(entry) => Ok(Some(entry.shared_value()).filter(|value| !value.is_empty())),
            None => self.checkpointed.get(&key),
        }
    }

    /// Each key with its record, also if it has expired, in no particular order. Ends with an error if any is missing.
    pub fn records(&self) -> impl Iterator<Item = PageResult<(Bytes, StoredRecord)>> {
        let section = keys::section(self.header.namespace, keys::RECORD);
        let recent = self.recent.iter().filter(move |entry| entry.key().starts_with(&section));
        let recent = recent.filter(|entry| !entry.value().is_empty());
        let mut recent = recent.map(|entry| (Bytes::copy_from_slice(entry.key()), entry.shared_value()));
        let mut stored = Vec::new().into_iter();
        let mut next = Some(Bytes::new());
        let mut missing = self.header.totals.keys;
        let mut read = move || loop {
            let is_current = |(key, _): &(Bytes, Bytes)| self.recent.get(HashedKey::new(key)).is_none();
            if let Some((key, value)) = stored.find(is_current).or_else(|| recent.next()) {
                missing = missing.wrapping_sub(1);
                let (_, name) = keys::parse_record(&key);
                return StoredRecord::decode(&name, value).map(|record| Some((name, record)));
            }
            let Some(after) = next.take() else {
                return if std::mem::take(&mut missing) == 0 { Ok(None) } else { Err(PageError::Missing) };
            };
            let (pairs, end) = self.checkpointed.scan(&section, &after, PAGE_ENTRIES)?;
            stored = pairs.into_iter();
            next = end;
        };
        std::iter::from_fn(move || read().transpose())
    }
}
