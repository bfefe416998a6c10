//! Reads that step over damage, for work that must pass on whatever is left of a store.

use bytes::Bytes;
use kv_core::hint;
use kv_storage::{Engine, Ranges, ScanPage, Space, StorageError};

/// Entries per scan of [`for_each`].
const PAGE_ENTRIES: usize = 1024;

/// Like [`Ranges::scan_page`], without the unreadable entries.
pub fn scan(
    ranges: &dyn Ranges,
    space: Space,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Result<ScanPage, StorageError> {
    match ranges.scan_page(space, prefix, after, limit) {
        Err(StorageError::Corrupt { .. }) => ranges.scan_readable(space, prefix, after, limit),
        page => page,
    }
}

/// Visits the key and the value of each readable entry with this prefix.
pub(crate) fn for_each(
    ranges: &dyn Ranges,
    space: Space,
    prefix: &[u8],
    mut visit: impl FnMut(&Bytes, &Bytes),
) -> Result<(), StorageError> {
    let mut after: Option<Bytes> = None;
    loop {
        let page = scan(ranges, space, prefix, after.as_deref(), PAGE_ENTRIES)?;
        for (key, value) in &page.entries {
            visit(key, value);
        }
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
    }
}

/// Whether any readable key with this prefix satisfies `matches`.
pub(crate) fn any_key(
    ranges: &dyn Ranges,
    space: Space,
    prefix: &[u8],
    matches: impl Fn(&Bytes) -> bool,
) -> Result<bool, StorageError> {
    let mut after = None;
    loop {
        let page = scan(ranges, space, prefix, after.as_deref(), 1)?;
        let is_found = page.entries.iter().any(|(key, _)| matches(key));
        if is_found || page.next.is_none() {
            return Ok(is_found);
        }
        after = page.next;
    }
}

/// An unreadable hint counts as absent. Its copy is then a leftover, which a drain sends to all primaries.
pub(crate) fn hint(engine: &dyn Engine, stored_hint: &[u8]) -> Result<Option<Bytes>, StorageError> {
    match engine.get(Space::Hints, stored_hint) {
        Err(StorageError::Corrupt { .. }) => Ok(None),
        entry => entry,
    }
}

/// Whether damage has made every remaining hint undeliverable.
pub(crate) fn are_all_hints_lost(engine: &dyn Engine) -> bool {
    let is_lost = |stored: &Bytes| matches!(engine.get(Space::Objects, stored), Err(StorageError::Corrupt { .. }));
    let is_deliverable = |key: &Bytes| hint::from_stored(key).is_some_and(|(_, stored)| !is_lost(&stored));
    engine.damage().is_some() && matches!(any_key(engine, Space::Hints, &[], is_deliverable), Ok(false))
}
