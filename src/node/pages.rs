//! The stored pages of [collections](crate::core::collection).
//!
//! Only the replica of a key writes its pages, in the same batch as its record. Any thread may read them: a reader
//! verifies each page against the hash in its parent, so it can miss a version but never mix two.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{BufMut, Bytes};

use super::disk::Ticket;
use super::workers;
use crate::core::collection::{self, PageError, PageResult, PageSource, patch};
use crate::core::key::Key;
use crate::core::version::Object;
use crate::storage::{Engine, Ranges, Space, StorageError};

/// In [`Space::Meta`]. The length-prefixed bucket, the length-prefixed name and the slot follow.
const PREFIX: &[u8] = b"pages/";
/// Pages per engine scan.
const SCAN_STEP: usize = 64;
/// The work units of reading a page. Each of its bytes adds one, for what commands do with the elements.
const READ_COST: usize = 512;

pub(crate) struct PageStore {
    engine: Arc<dyn Engine>,
    /// Changes that are on their way to the engine. The disk queue's limit bounds them.
    in_flight: Mutex<BTreeMap<Bytes, (Ticket, Option<Bytes>)>>,
}

fn prefix_of(key: &Key) -> Vec<u8> {
    let mut prefix = Vec::with_capacity(PREFIX.len() + key.bucket.len() + key.name.len() + 2 * size_of::<u64>());
    prefix.put_slice(PREFIX);
    for part in [&key.bucket, &key.name] {
        prefix.put_u16(part.len() as u16);
        prefix.put_slice(part);
    }
    prefix
}

pub(crate) fn stored_key(key: &Key, slot: u64) -> Vec<u8> {
    let mut stored = prefix_of(key);
    stored.put_u64(slot);
    stored
}

fn page_error(error: StorageError) -> PageError {
    match error {
        StorageError::Corrupt { .. } => PageError::Corrupt,
        error => PageError::Unreadable(error.to_string()),
    }
}

impl PageStore {
    pub fn new(engine: Arc<dyn Engine>) -> PageStore {
        PageStore { engine, in_flight: Mutex::default() }
    }

    /// Makes a change visible before the engine has it.
    pub fn stage(&self, ticket: Ticket, stored: Bytes, page: Option<Bytes>) {
        self.lock().insert(stored, (ticket, page));
    }

    /// The write of `ticket` has succeeded or failed.
    pub fn unstage(&self, ticket: Ticket, stored: &[u8]) {
        let mut in_flight = self.lock();
        if in_flight.get(stored).is_some_and(|(latest, _)| *latest <= ticket) {
            in_flight.remove(stored);
        }
    }

    /// The slots in use for a key, as far as they can be read. For when its root does not tell.
    pub fn slots(&self, key: &Key) -> Vec<u64> {
        let prefix = prefix_of(key);
        let slot = |stored: &Bytes| Some(u64::from_be_bytes(*stored.strip_prefix(&prefix[..])?.first_chunk()?));
        let mut slots: Vec<_> =
            self.lock().range(Bytes::from(prefix.clone())..).map_while(|(stored, _)| slot(stored)).collect();
        let mut after: Option<Bytes> = None;
        while let Ok(pages) = self.engine.scan(Space::Meta, &prefix, after.as_deref(), SCAN_STEP)
            && let Some((last, _)) = pages.last()
        {
            slots.extend(pages.iter().filter_map(|(stored, _)| slot(stored)));
            after = Some(last.clone());
        }
        slots
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Bytes, (Ticket, Option<Bytes>)>> {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PageSource for PageStore {
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let stored = stored_key(key, slot);
        let staged = self.lock().get(&stored[..]).map(|(_, page)| page.clone());
        let page = staged.map_or_else(|| self.engine.get(Space::Meta, &stored).map_err(page_error), Ok)?;
        workers::spend(READ_COST + page.as_ref().map_or(0, Bytes::len)).map(|()| page)
    }
}

/// The pages in an engine snapshot.
pub(crate) struct SnapshotPages<'a>(pub &'a dyn Ranges);

impl PageSource for SnapshotPages<'_> {
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let found = self.0.scan(Space::Meta, &stored_key(key, slot), None, 1).map_err(page_error)?;
        Ok(found.into_iter().next().map(|(_, page)| page))
    }
}

/// An encoded object with all pages of its collection attached, so that any replica can store it.
pub(crate) fn whole_object(pages: &dyn PageSource, key: &Key, encoded: &Bytes) -> PageResult<Bytes> {
    let mut object = Object::decode(encoded).map_err(|_| PageError::Corrupt)?;
    let Some(value) = collection::paged_value(&object) else { return Ok(encoded.clone()) };
    let whole = patch::attach_all(value, &|slot| pages.page(key, slot))?;
    collection::replace_value(&mut object, whole);
    Ok(object.encode())
}
