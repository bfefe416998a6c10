//! The methods of a [`RecordStore`] for records whose collection has separate pages.

use bytes::Bytes;
use kv_core::collection::{self, PageError, diff, merge, patch};
use kv_core::key::Key;
use kv_core::version::{Context, Object, Record};
use kv_wire::message::ReplicaError;

use super::{RecordStore, object_of};
use crate::actors::replica::cache::{CacheIndex, CachedRecord};
use crate::actors::replica::pages::{PageChanges, replica_error};
use crate::actors::replica::turn::{Turn, malformed};
use crate::store::pages::whole_object;

impl RecordStore {
    /// Attaches its pages to `ours`, the key's newest object, if a merge with `theirs` will join mergeable values.
    pub fn prepare_join(
        &mut self,
        turn: &mut Turn,
        slot: CacheIndex,
        key: &Key,
        ours: &mut Object,
        theirs: &Object,
    ) -> Result<(), ReplicaError> {
        // A patch cannot be joined, so the pages would be read for nothing.
        let is_joinable = || merge::find(theirs).is_none_or(|(_, value)| merge::is_whole(value));
        if has_mergeable_pages(ours) && merge::are_concurrent(ours, theirs) && is_joinable() {
            *ours = self.with_pages(turn, slot, key)?;
        }
        Ok(())
    }

    /// Likewise for a write, which removes only those elements that its context `seen` covers.
    pub fn prepare_partial_delete(
        &mut self,
        turn: &mut Turn,
        slot: CacheIndex,
        key: &Key,
        ours: &mut Object,
        seen: &Context,
    ) -> Result<(), ReplicaError> {
        if has_mergeable_pages(ours) && !seen.dominates(&ours.context) {
            *ours = self.with_pages(turn, slot, key)?;
        }
        Ok(())
    }

    fn with_pages(&mut self, turn: &mut Turn, slot: CacheIndex, key: &Key) -> Result<Object, ReplicaError> {
        Object::decode(&self.whole_newest(turn, slot, key)?.ok_or(ReplicaError::MissingPages)?).map_err(malformed)
    }

    /// Detaches the pages that `object` carries, and plans to store them with it. `None` if no pages are involved.
    pub fn plan_pages(
        &self,
        slot: CacheIndex,
        key: &Key,
        object: &mut Object,
        is_corrupt: bool,
    ) -> Result<Option<PageChanges>, ReplicaError> {
        let (old, new) = (self.cache.newest(slot).record.as_ref(), collection::paged_value(object));
        if new.is_none() && !is_corrupt && !old.is_some_and(|record| Record::is_paged(record)) {
            return Ok(None);
        }
        if merge::is_incomplete(object) {
            return Err(ReplicaError::MissingPages);
        }
        self.pages.check_chain()?;
        let changes = self.pages.plan(key.clone(), old, is_corrupt, new).map_err(replica_error)?;
        if let Some(root) = new.map(patch::root_of) {
            collection::replace_value(object, root);
        }
        Ok(Some(changes))
    }

    /// The newest object, which has no pages attached. Fails if its pages may never reach the disk.
    pub fn newest_root(&self, slot: CacheIndex) -> Result<Option<Bytes>, ReplicaError> {
        self.pages.check_chain()?;
        object_of(self.cache.newest(slot))
    }

    /// The newest object for another store: whole, unless it has a large collection whose pages that store can fetch.
    pub fn export_newest(
        &mut self,
        turn: &mut Turn,
        slot: CacheIndex,
        key: &Key,
    ) -> Result<Option<Bytes>, ReplicaError> {
        match self.newest_root(slot)?.filter(|root| self.shares_pages && diff::has_large_collection(root)) {
            Some(root) => Ok(Some(root)),
            None => self.whole_newest(turn, slot, key),
        }
    }

    /// The newest object with all pages of its collection; those of an older version may be overwritten.
    pub fn whole_newest(
        &mut self,
        turn: &mut Turn,
        slot: CacheIndex,
        key: &Key,
    ) -> Result<Option<Bytes>, ReplicaError> {
        let Some(object) = self.newest_root(slot)? else { return Ok(None) };
        let whole = whole_object(&**self.pages.store(), key, &object);
        whole.map(Some).map_err(|error| self.on_lost_pages(turn, slot, key, error))
    }

    /// The pages of the key's newest record could not be read. Makes the record corrupt, so that it is repaired.
    pub fn on_lost_pages(&mut self, turn: &mut Turn, slot: CacheIndex, key: &Key, error: PageError) -> ReplicaError {
        // After a failed write, the engine may have the pages of a record that it does not have.
        if matches!(error, PageError::Missing | PageError::Corrupt) && !self.cache.overrides_engine(slot) {
            let invalid = CachedRecord::found(self.cache.newest(slot).record.as_deref().map(Record::invalidated));
            self.write_with_pages(turn, slot, invalid, Some(PageChanges::none(key.clone())));
            let stored = self.key(slot).clone();
            self.report_corrupt(&stored);
        }
        ReplicaError::Unreadable(error.to_string())
    }
}

/// Whether a merge with `theirs` will join mergeable values of which one is large.
pub(crate) fn needs_long_join(ours: &Object, theirs: &Object) -> bool {
    let [our_value, their_value] = [ours, theirs].map(|object| merge::find(object).map(|(_, value)| value));
    [our_value, their_value].into_iter().flatten().any(|value| diff::is_large(value))
        && merge::are_concurrent(ours, theirs)
        && collection::paged_value(theirs).is_none_or(merge::is_whole)
}

fn has_mergeable_pages(object: &Object) -> bool {
    collection::paged_value(object).is_some_and(|value| merge::is_mergeable(value))
}

/// Roughly what the pages of a record's collection add to its size.
pub(crate) fn page_bytes(record: &Bytes) -> usize {
    let record = Some(record).filter(|record| Record::is_paged(record)).and_then(|record| Record::decode(record).ok());
    record
        .as_ref()
        .and_then(|record| collection::paged_value(&record.object))
        .map_or(0, |value| patch::whole_bytes(value))
}
