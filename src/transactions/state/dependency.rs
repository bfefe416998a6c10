//! What the reply to a request must wait for.
//!
//! The layers note each access to an uncommitted entry, including one that removes its key. A write, a scan and a count
//! always depend on the open batch. So does a read of something that has expired, because that batch records the time.
//! A scan of a search index depends only on the layers that have entries in its range.

use super::transaction::Transaction;

/// The newest part of the state that a request has seen or changed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Dependency {
    #[default]
    Committed,
    Proposed,
    Open,
}

impl Transaction {
    /// The dependency of everything that has run since the last call.
    pub(super) fn take_dependency(&mut self) -> Dependency {
        let mut layers = self.layers.lock();
        let of_entries = std::mem::take(&mut layers.speculation.dependency);
        let committed = layers.header();
        // These parts of the header affect a reply without an access to an entry.
        let is_header_committed = self.header.namespace == committed.namespace
            && self.header.events == committed.events
            && self.header.totals.indexes == committed.totals.indexes
            && self.header.closing == committed.closing
            && self.evictor.is_full(&self.header.totals) == self.evictor.is_full(&committed.totals);
        if is_header_committed { of_entries } else { Dependency::Open }
    }

    pub(super) fn depend_on_open_batch(&self) {
        self.layers.lock().speculation.dependency = Dependency::Open;
    }
}
