//! Keeps a transaction within its shard, and within one hash slot.
//!
//! The rule is about slots so that it does not depend on the number of shards. A bucket with one shard only counts the
//! transactions that break it. The count is in the header, so the check before a resharding sees it on every replica
//! and after every restart.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kv_core::mutant;
use kv_core::shard::{Shard, hash_slot};

use super::abort::Abort;
use super::entry::Entry;
use super::keys;
use super::transaction::Transaction;

/// What this node has executed for a group.
#[derive(Default)]
pub struct Counters {
    pub steps: AtomicU64,
    /// Also has the steps that the header lacks, such as the reads of a follower.
    pub cross_slot: AtomicU64,
    /// These three are described by [`kv_node::groups::SearchUsage`].
    pub searches: AtomicU64,
    pub long_searches: AtomicU64,
    pub searches_at_limit: AtomicU64,
}

/// The slots that the running step has used.
pub(super) enum SlotUse {
    /// It may use all of the shard's.
    Unrestricted,
    None,
    /// With the first key.
    One(u16, Bytes),
    Several,
}

impl Transaction {
    /// Holds until the step ends.
    pub fn restrict_to_one_slot(&mut self) {
        self.slot_use = SlotUse::None;
    }

    pub(super) fn end_step(&mut self, has_succeeded: bool) {
        let slot_use = std::mem::replace(&mut self.slot_use, SlotUse::Unrestricted);
        if has_succeeded {
            self.settings.counters.steps.fetch_add(1, Ordering::Relaxed);
            if matches!(slot_use, SlotUse::Several) {
                self.settings.counters.cross_slot.fetch_add(1, Ordering::Relaxed);
                self.is_cross_slot = self.input.records_cross_slot;
            }
        }
    }

    pub(super) fn is_first_cross_slot(&self) -> bool {
        self.is_cross_slot && self.header.cross_slot == 0
    }

    /// Later steps without an effect are counted with whichever batch comes next.
    #[cold]
    pub(super) fn count_cross_slot(&mut self) {
        if self.is_first_cross_slot() {
            // Any change makes a batch, and the reply waits for it. Only the child of a resharding uses this key.
            self.layers.lock().put(Entry::new(&keys::copy_position(), b""));
        }
        self.header.cross_slot += 1;
    }

    /// Loading a key does this too.
    #[inline]
    pub fn use_slot_of(&mut self, name: &Bytes) -> Result<(), Abort> {
        match &self.slot_use {
            SlotUse::Unrestricted | SlotUse::Several if self.settings.shard == Shard::ONLY => Ok(()),
            SlotUse::One(_, first) if first == name => Ok(()),
            _ => self.use_slot(hash_slot(name), name),
        }
    }

    fn use_slot(&mut self, slot: u16, name: &Bytes) -> Result<(), Abort> {
        match &self.slot_use {
            SlotUse::None => self.slot_use = SlotUse::One(slot, name.clone()),
            SlotUse::One(used, first) if *used != slot => {
                return self.use_several(Abort::CrossSlot([first.clone(), name.clone()].into()));
            }
            _ => {}
        }
        let is_own = self.settings.slots.contains(slot) || mutant!(ServeForeignSlot);
        if is_own { Ok(()) } else { Err(Abort::OtherShard(slot)) }
    }

    pub(super) fn use_all_slots(&mut self) -> Result<(), Abort> {
        if matches!(self.slot_use, SlotUse::Unrestricted) { Ok(()) } else { self.use_several(Abort::AllSlots) }
    }

    fn use_several(&mut self, abort: Abort) -> Result<(), Abort> {
        if self.settings.shard != Shard::ONLY {
            return Err(abort);
        }
        self.slot_use = SlotUse::Several;
        Ok(())
    }
}
