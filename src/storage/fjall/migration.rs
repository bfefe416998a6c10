//! Brings the data directory of an older release to [`FORMAT_NEW`], before the store serves.
//!
//! Format 3 has the keys of the [added keyspaces](Space::ADDED) in `meta`. Releases 0.1.4 to 0.1.7 moved them in the
//! background, so a directory of format 4 or 5 may still have some there. Nothing but this module and
//! [`rescue`](super::rescue) looks for them.
//!
//! 1. Opening the directory and the engine has added what an older release lacks: the keyspaces, the ledger and the
//!    `progress` file. That release can still open the directory.
//! 2. All keys that must move are read once. Damage or a lack of disk space ends the start here.
//! 3. The format is raised, so that no release takes the moved keys for deleted ones.
//! 4. Each batch adds keys to their keyspace and removes them from `meta`. What remains in `meta` is therefore the only
//!    record of progress, and a crash at any moment loses nothing.
//! 5. A compaction of `meta` frees the old copies.

use std::fs::File;

use bytes::Bytes;

use super::compactors::TABLE_BYTES;
use super::store::Store;
use super::{FjallEngine, flushers, major, reading_failed};
use crate::directory::DataDir;
use crate::identity::FORMAT_NEW;
use crate::space::ADDED_PREFIXES;
use crate::{Batch, Engine, ScanPage, Space, StorageError};

/// An empty file. It shows that no key was left in `meta`, which a damaged block can hide later.
pub(super) const FINISHED_MARKER: &str = "separated";

/// The keys of one batch. A scan also limits their size.
const STEP_ENTRIES: usize = 256;
/// Besides the copies, journals, flushes and compactions need this many times their size, up to a limit.
const WORKING_SPACE_FACTOR: u64 = 3;
const WORKING_SPACE_BYTES_MAX: u64 = 1 << 30;

/// Must succeed before the engine is used. It needs no disk space if the directory is current.
pub(crate) fn run(engine: &FjallEngine, directory: &mut DataDir) -> Result<(), StorageError> {
    let store = &*engine.store;
    let marker = store.path.join(FINISHED_MARKER);
    if is_finished(store, marker.exists())? {
        directory.raise_format(FORMAT_NEW)?;
    } else {
        let bytes = unmoved_bytes(store)?;
        if bytes > 0 && store.budget.bytes_free() < bytes_needed(store, bytes) {
            return Err(lacks_space(store, bytes));
        }
        directory.raise_format(FORMAT_NEW)?;
        log::info!("rewriting {} MiB of an older release's data; the node serves afterwards", bytes.div_ceil(1 << 20));
        move_keys(store, bytes)?;
        // The marker must not outlive the batches.
        engine.sync()?;
        free_old_copies(store)?;
        log::info!("rewrote the older release's data");
    }
    if let Err(error) = File::create(&marker) {
        log::debug!("cannot create {}: {error}", marker.display());
    }
    Ok(())
}

/// The marker excuses only damage. Keys that can be read still move, since a salvage may have undone their batches.
fn is_finished(store: &Store, has_marker: bool) -> Result<bool, StorageError> {
    for prefix in ADDED_PREFIXES {
        match read_page(store, prefix, None) {
            Ok(page) if page == ScanPage::default() => {}
            Ok(_) => return Ok(false),
            Err(StorageError::Corrupt { .. }) if has_marker => {}
            // To go on would turn the unreadable keys into absent ones, and nothing would repair those.
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

/// The disk space that the copies of the remaining keys will take.
fn unmoved_bytes(store: &Store) -> Result<u64, StorageError> {
    let mut bytes = 0;
    for_each_page(store, |entries| {
        bytes += size_of_entries(&entries);
        Ok(())
    })?;
    // The tables are compressed, but may also have keys that have moved already.
    let view = store.view.load();
    let meta = view.tree(Space::Meta);
    Ok(if meta.sealed() == 0 { bytes.min(meta.tables.bytes() + meta.memory_bytes()) } else { bytes })
}

fn move_keys(store: &Store, mut bytes_left: u64) -> Result<(), StorageError> {
    for_each_page(store, |entries| {
        let bytes = size_of_entries(&entries);
        // Other programs fill the disk too.
        if store.budget.is_short() {
            return Err(lacks_space(store, bytes_left));
        }
        store.throttle.admit(store, bytes)?;
        let mut changes = vec![];
        for (key, value) in entries {
            // A slice would keep its whole block in memory.
            let key = Bytes::copy_from_slice(&key);
            changes.push((Space::of(&key), key.clone(), Some(Bytes::copy_from_slice(&value))));
            changes.push((Space::Meta, key, None));
        }
        store.writer().commit(Batch { changes })?;
        store.meter.on_moved(bytes);
        bytes_left = bytes_left.saturating_sub(bytes);
        Ok(())
    })
}

/// Otherwise each start would scan the old copies and their tombstones.
fn free_old_copies(store: &Store) -> Result<(), StorageError> {
    let meta = store.keyspace(Space::Meta);
    store.writer().flush(Space::Meta);
    flushers::flush_sealed(store, None, Space::Meta)?;
    if let Err(error) = major::compact(&meta.tree, TABLE_BYTES, store.visible_seqno()) {
        log::warn!("the space of the rewritten data will be freed later; no data is affected: {error}");
    }
    store.refresh();
    Ok(())
}

/// Visits the keys that must move. No page is empty.
fn for_each_page(
    store: &Store,
    mut visit: impl FnMut(Vec<(Bytes, Bytes)>) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    for prefix in ADDED_PREFIXES {
        let mut next = Some(Bytes::new());
        while let Some(after) = next {
            let page = read_page(store, prefix, Some(&after))?;
            next = page.next;
            if !page.entries.is_empty() {
                visit(page.entries)?;
            }
        }
    }
    Ok(())
}

fn read_page(store: &Store, prefix: &[u8], after: Option<&[u8]>) -> Result<ScanPage, StorageError> {
    let page = store.view.load().newest().page(Space::Meta, prefix, after, STEP_ENTRIES);
    page.map_err(|error| reading_failed(&store.path, error))
}

fn size_of_entries(entries: &[(Bytes, Bytes)]) -> u64 {
    entries.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

fn bytes_needed(store: &Store, unmoved_bytes: u64) -> u64 {
    let working_bytes = (WORKING_SPACE_FACTOR * unmoved_bytes).min(WORKING_SPACE_BYTES_MAX);
    store.budget.bytes_wanted().saturating_add(unmoved_bytes + working_bytes)
}

fn lacks_space(store: &Store, unmoved_bytes: u64) -> StorageError {
    StorageError::NoSpaceToMigrate {
        path: store.path.clone(),
        bytes_needed: bytes_needed(store, unmoved_bytes),
        bytes_free: store.budget.bytes_free(),
    }
}

#[cfg(test)]
mod tests;
