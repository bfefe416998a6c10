//! The stored pages of [collections](kv_core::collection).
//!
//! Only the replica of a key writes its pages, in the same batch as its record. Any thread may read them: a reader
//! verifies each page against the hash in its parent, so it can miss a version but never mix two.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::{BufMut, Bytes};
use kv_core::allowance;
use kv_core::collection::{self, PageError, PageResult, PageSource, patch};
use kv_core::key::Key;
use kv_core::sync::lock;
use kv_core::version::Object;
use kv_storage::{Engine, Ranges, Space, StorageError};

use crate::store::disk::Ticket;

/// In [`Space::Pages`]. The length-prefixed bucket, the length-prefixed name and the slot follow.
const PREFIX: &[u8] = b"pages/";
/// Pages per engine scan.
const SCAN_STEP: usize = 64;
/// The work units of reading a page. Each of its bytes adds one, for what commands do with the elements.
const READ_COST: usize = 512;

pub struct PageStore {
    engine: Arc<dyn Engine>,
    /// The writes that are on their way to the engine, by key prefix. The disk queue's limit bounds them.
    in_flight: Mutex<BTreeMap<Bytes, StagedWrites>>,
}

/// The new content of each slot that one write changes, sorted by slot.
pub(crate) type PageWrites = Vec<(u64, Option<Bytes>)>;

/// One key's writes in flight, oldest first.
#[derive(Clone, Default)]
struct StagedWrites(Vec<(Ticket, Arc<PageWrites>)>);

impl StagedWrites {
    /// `None` if no write changes the slot.
    fn get(&self, slot: u64) -> Option<Option<Bytes>> {
        self.0.iter().rev().find_map(|(_, pages)| {
            pages.binary_search_by_key(&slot, |(slot, _)| *slot).ok().map(|index| pages[index].1.clone())
        })
    }
}

/// The pages of one version of a collection, which later writes do not affect.
pub struct PageSnapshot {
    staged: StagedWrites,
    engine: Box<dyn Ranges>,
}

impl PageSource for PageSnapshot {
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        self.staged.get(slot).map_or_else(|| SnapshotPages(&*self.engine).page(key, slot), Ok)
    }
}

pub(crate) fn prefix_of(key: &Key) -> Vec<u8> {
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

/// Keeps corruption apart from errors that may pass.
pub fn page_error(error: StorageError) -> PageError {
    match error {
        StorageError::Corrupt { .. } => PageError::Corrupt,
        error => PageError::Unreadable(error.to_string()),
    }
}

/// Reads a key. A wait for the disk exceeds any allowance, which moves the caller's computation from its event loop
/// to another thread.
pub fn get_within_allowance(
    engine: &dyn Engine,
    space: Space,
    key: &[u8],
) -> PageResult<Result<Option<Bytes>, StorageError>> {
    match allowance::is_limited().then(|| engine.try_get(space, key)).flatten() {
        Some(value) => Ok(Ok(value)),
        None => allowance::spend(usize::MAX).map(|()| engine.get(space, key)),
    }
}

impl PageStore {
    pub fn new(engine: Arc<dyn Engine>) -> PageStore {
        PageStore { engine, in_flight: Mutex::default() }
    }

    /// Makes a write of the key with this prefix visible before the engine has it.
    pub fn stage(&self, ticket: Ticket, prefix: Bytes, pages: PageWrites) {
        lock(&self.in_flight).entry(prefix).or_default().0.push((ticket, Arc::new(pages)));
    }

    /// The writes up to `ticket` have succeeded or failed.
    pub fn unstage(&self, ticket: Ticket, prefix: &[u8]) {
        let mut in_flight = lock(&self.in_flight);
        let Some(StagedWrites(writes)) = in_flight.get_mut(prefix) else { return };
        let settled = Vec::from_iter(writes.extract_if(.., |(staged, _)| *staged <= ticket));
        if writes.is_empty() {
            in_flight.remove(prefix);
        }
        // Readers should not wait while the pages are freed.
        drop((in_flight, settled));
    }

    /// Only the key's replica may call this, so that no write is staged or unstaged meanwhile.
    pub fn snapshot(&self, key: &Key) -> Result<PageSnapshot, StorageError> {
        Ok(PageSnapshot { staged: self.staged(&prefix_of(key)), engine: self.engine.snapshot()? })
    }

    fn staged(&self, prefix: &[u8]) -> StagedWrites {
        lock(&self.in_flight).get(prefix).cloned().unwrap_or_default()
    }

    /// The slots in use for a key, as far as they can be read. For when its root does not tell.
    pub fn slots(&self, key: &Key) -> Vec<u64> {
        let prefix = prefix_of(key);
        let slot = |stored: &Bytes| Some(u64::from_be_bytes(*stored.strip_prefix(&prefix[..])?.first_chunk()?));
        let StagedWrites(staged) = self.staged(&prefix);
        let mut slots = Vec::from_iter(staged.iter().flat_map(|(_, pages)| pages.iter().map(|(slot, _)| *slot)));
        let mut next = Some(Bytes::new());
        while let Some(after) = next
            && let Ok(page) = self.engine.scan_page(Space::Pages, &prefix, Some(&after), SCAN_STEP)
        {
            slots.extend(page.entries.iter().filter_map(|(stored, _)| slot(stored)));
            next = page.next;
        }
        slots
    }
}

impl PageSource for PageStore {
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let stored = stored_key(key, slot);
        let staged =
            lock(&self.in_flight).get(&stored[..stored.len() - size_of::<u64>()]).and_then(|writes| writes.get(slot));
        let page = staged
            .map_or_else(|| get_within_allowance(&*self.engine, Space::Pages, &stored)?.map_err(page_error), Ok)?;
        allowance::spend(READ_COST + page.as_ref().map_or(0, Bytes::len)).map(|()| page)
    }
}

/// The pages in an engine snapshot.
pub(crate) struct SnapshotPages<'a>(pub &'a dyn Ranges);

impl PageSource for SnapshotPages<'_> {
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let stored = stored_key(key, slot);
        match self.0.scan(Space::Pages, &stored, None, 1) {
            Ok(mut found) => Ok(found.pop().map(|(_, page)| page)),
            // A repair may have written the page again, and would then find nothing more to do.
            Err(_) => self.0.lookup(Space::Pages, &stored).map_err(page_error),
        }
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
