//! Keeps the stored pages of a replica's collections in step with their records.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use kv_core::collection::patch::{self, Plan};
use kv_core::collection::{self, PageError, PageResult, PageSource};
use kv_core::key::Key;
use kv_core::version::Record;
use kv_storage::Space;
use kv_wire::message::ReplicaError;

use super::turn::Turn;
use crate::store::disk::{Chain, Ticket};
use crate::store::pages::{PageStore, prefix_of};

const LARGE_PATCH_BYTES: usize = 1 << 20;

/// The page writes that belong to a record write.
pub(super) struct PageChanges {
    key: Key,
    plan: Plan,
}

impl PageChanges {
    /// For a record that keeps its pages.
    pub fn none(key: Key) -> PageChanges {
        PageChanges { key, plan: Plan::default() }
    }

    pub fn replaced_bytes(&self) -> usize {
        self.plan.replaced_bytes
    }
}

pub(super) struct PageWriter {
    store: Arc<PageStore>,
    staged: VecDeque<(Ticket, Bytes)>,
    /// A paged record relies on the pages that earlier batches wrote, so it must not reach the disk if they did not.
    chain: Chain,
    /// The last batch that has a paged record, while it is in flight.
    last_dependent: Option<Ticket>,
}

impl PageWriter {
    pub fn new(store: Arc<PageStore>) -> PageWriter {
        PageWriter { store, staged: VecDeque::new(), chain: Chain::default(), last_dependent: None }
    }

    pub fn store(&self) -> &Arc<PageStore> {
        &self.store
    }

    /// Fails while writes are in flight that build on a rejected batch. They will be rejected too.
    pub fn check_chain(&self) -> Result<(), ReplicaError> {
        match self.last_dependent.is_some() && self.chain.is_broken() {
            true => Err(ReplicaError::ReadOnly("its disk has just rejected a write".into())),
            false => Ok(()),
        }
    }

    /// Plans to replace the collection in `old`, a stored record, with `new`. `is_corrupt` says that the key had a
    /// record which cannot be read.
    pub fn plan(
        &self,
        key: Key,
        old: Option<&Bytes>,
        is_corrupt: bool,
        new: Option<&Bytes>,
    ) -> PageResult<PageChanges> {
        let old = old.filter(|record| Record::is_paged(record)).and_then(|record| Record::decode(record).ok());
        let old = old.as_ref().and_then(|record| collection::paged_value(&record.object));
        let mut plan = patch::plan(old, new, &|slot| self.store.page(&key, slot))?;
        if is_corrupt || plan.is_incomplete {
            // Without the old tree, shared pages are indistinguishable from unused ones, so `new` must be whole.
            patch::plan(None, new, &|_| Ok(None))?;
            let is_unused = |slot: &u64| plan.puts.binary_search_by_key(slot, |(used, _)| *used).is_err();
            plan.removals = self.store.slots(&key).into_iter().filter(is_unused).collect();
        }
        Ok(PageChanges { key, plan })
    }

    pub fn write(&mut self, turn: &mut Turn, PageChanges { key, plan }: PageChanges) {
        debug_assert!(
            self.staged.back().is_none_or(|(last, _)| *last <= turn.ticket),
            "pages are staged in the order of their batches"
        );
        if self.last_dependent.replace(turn.ticket).is_none() && self.chain.is_broken() {
            self.chain = Chain::default();
        }
        // A slice keeps its whole message alive in the engine's memory. A large patch has a message of its own.
        let is_large = plan.puts.iter().map(|(_, page)| page.len()).sum::<usize>() >= LARGE_PATCH_BYTES;
        let keep = |page: Bytes| if is_large { page } else { Bytes::copy_from_slice(&page) };
        let puts = plan.puts.into_iter().map(|(slot, page)| (slot, Some(keep(page))));
        let mut pages = Vec::from_iter(plan.removals.into_iter().map(|slot| (slot, None)).chain(puts));
        pages.sort_by_key(|(slot, _)| *slot);
        let prefix = Bytes::from(prefix_of(&key));
        let mut keys = BytesMut::with_capacity(pages.len() * (prefix.len() + size_of::<u64>()));
        for (slot, page) in &pages {
            keys.put_slice(&prefix);
            keys.put_u64(*slot);
            turn.batch.changes.push((Space::Pages, keys.split().freeze(), page.clone()));
        }
        self.store.stage(turn.ticket, prefix.clone(), pages);
        self.staged.push_back((turn.ticket, prefix));
    }

    /// The chain that the next batch belongs to, if it may depend on pages in flight.
    pub fn chain(&self) -> Option<Chain> {
        self.last_dependent.map(|_| self.chain.clone())
    }

    /// All batches up to `ticket` are durable or have failed.
    pub fn on_settled(&mut self, ticket: Ticket) {
        self.last_dependent.take_if(|last| *last <= ticket);
        while let Some((_, prefix)) = self.staged.pop_front_if(|(staged, _)| *staged <= ticket) {
            self.store.unstage(ticket, &prefix);
        }
    }
}

pub(super) fn replica_error(error: PageError) -> ReplicaError {
    match error {
        PageError::Missing => ReplicaError::MissingPages,
        PageError::Corrupt => ReplicaError::Malformed(error.to_string()),
        PageError::Unreadable(reason) => ReplicaError::Unreadable(reason),
        PageError::ReadLimit | PageError::TimeLimit => ReplicaError::Unreadable(error.to_string()),
    }
}
