//! What a transaction has replaced in the open layer.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry as TableEntry;

use crate::state::entry::Entry;

/// Clearing a hash table takes time in proportion to its capacity.
const CAPACITY_MAX: usize = 256;

pub(super) struct Change {
    /// The transaction's last write of the key.
    pub written: Entry,
    /// What the layer had before the first.
    pub replaced: Option<Entry>,
}

#[derive(Default)]
pub(super) struct UndoLog(HashTable<Change>);

impl UndoLog {
    /// Returns the transaction's previous write of the key, if any.
    #[inline]
    pub fn record(&mut self, written: Entry, replaced: Option<Entry>) -> Option<Entry> {
        let key = written.hashed_key();
        let hash_of = |change: &Change| change.written.hashed_key().hash.for_table();
        match self.0.entry(key.hash.for_table(), |change| change.written.has_key(key), hash_of) {
            TableEntry::Occupied(found) => Some(std::mem::replace(&mut found.into_mut().written, written)),
            TableEntry::Vacant(vacant) => {
                vacant.insert(Change { written, replaced });
                None
            }
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn drain(&mut self) -> impl Iterator<Item = Change> {
        self.0.drain()
    }

    #[inline]
    pub fn clear(&mut self) {
        if self.0.capacity() > CAPACITY_MAX {
            self.0 = HashTable::new();
        } else if !self.0.is_empty() {
            self.0.clear();
        }
    }
}
