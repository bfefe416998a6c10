//! Moves the keys of an older store from `meta` to their [own keyspaces](super::layout), beside other writes.
//!
//! One batch adds keys to their keyspace and removes them from `meta`. What remains in `meta` is therefore the only
//! record of progress, and a crash at any moment loses nothing.

use std::fs::File;

use bytes::Bytes;

use super::layout::{Layout, MOVED_PREFIXES, Tree};
use super::store::Store;
use super::{is_corruption, reading_failed};
use crate::{ScanPage, Space, StorageError};

/// An empty file.
pub(super) const FINISHED_MARKER: &str = "separated";

/// The limits of one step. The last scan may exceed them.
const STEP_ENTRIES: usize = 256;
const STEP_BYTES: usize = 256 << 10;
/// Entries per scan. Each may be large.
const SCAN_ENTRIES: usize = 16;
/// The migration leaves this much more free space than other writes need.
const SPARE_BYTES: u64 = 128 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    Moved,
    /// Only a compaction frees the space of the keys that have been moved.
    NeedsSpace,
    Idle,
}

#[derive(Default)]
pub(super) struct Migration {
    /// An index into [`MOVED_PREFIXES`].
    prefix: usize,
    after: Option<Bytes>,
    has_failed: bool,
}

/// Sends all later writes to the separate keyspaces. Releases up to 0.1.3 would not find them there.
pub(super) fn begin(store: &Store) {
    let writer = store.writer();
    let view = store.view.load_full();
    let is_moved = |prefix: &&[u8]| {
        view.newest().page_in(Tree::Meta, prefix, None, 1).is_ok_and(|page| page == ScanPage::default())
    };
    if view.layout == Layout::Shared {
        writer.set_layout(if MOVED_PREFIXES.iter().all(is_moved) { Layout::Separate } else { Layout::Moving });
    }
}

/// Like [`begin`], when the database is opened and all its data is durable.
///
/// A damaged block of `meta` hides whether keys are left in it, and every scan of the other keyspaces would then have
/// to read that block. A marker therefore records that none is left.
pub(super) fn resume(store: &Store) {
    let marker = store.path.join(FINISHED_MARKER);
    begin(store);
    let view = store.view.load_full();
    let is_empty_or_damaged = |prefix: &&[u8]| match view.newest().page_in(Tree::Meta, prefix, None, 1) {
        Ok(page) => page == ScanPage::default(),
        Err(error) => is_corruption(&error),
    };
    if view.layout == Layout::Separate {
        if let Err(error) = File::create(&marker) {
            log::debug!("cannot create {}: {error}", marker.display());
        }
    } else if marker.exists() && MOVED_PREFIXES.iter().all(is_empty_or_damaged) {
        store.writer().set_layout(Layout::Separate);
    }
}

impl Migration {
    pub fn step(&mut self, store: &Store) -> Progress {
        if store.view.load().layout != Layout::Moving || self.has_failed {
            return Progress::Idle;
        }
        if store.budget.bytes_free() < store.budget.bytes_wanted().saturating_add(SPARE_BYTES) {
            return Progress::NeedsSpace;
        }
        match self.move_some(store) {
            Ok(()) => Progress::Moved,
            Err(StorageError::DiskFull { .. }) => Progress::NeedsSpace,
            Err(error) => {
                log::warn!("moving data to separate keyspaces resumes at the next start; no data is affected: {error}");
                self.has_failed = true;
                Progress::Idle
            }
        }
    }

    fn move_some(&mut self, store: &Store) -> Result<(), StorageError> {
        let Some(prefix) = MOVED_PREFIXES.get(self.prefix) else {
            store.writer().set_layout(Layout::Separate);
            log::info!("moved the pages, queues and transactional records to separate keyspaces");
            return Ok(());
        };
        let failed = |error: lsm_tree::Error| reading_failed(&store.path, error.into());
        let (mut entries, mut bytes, mut next) = (vec![], 0, self.after.clone());
        loop {
            let page = store.view.load().newest().page_in(Tree::Meta, prefix, next.as_deref(), SCAN_ENTRIES);
            let page = page.map_err(failed)?;
            let is_short = page.entries.len() < SCAN_ENTRIES;
            bytes += page.entries.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
            entries.extend(page.entries);
            next = page.next;
            if is_short || entries.len() >= STEP_ENTRIES || bytes >= STEP_BYTES {
                break;
            }
        }
        store.throttle.admit(store, bytes as u64)?;
        let (writer, mut changes) = (store.writer(), vec![]);
        let view = store.view.load_full();
        for (key, value) in entries {
            // Any write since the scan has removed its key from `meta`.
            if view.newest().get_in(Tree::Meta, &key).map_err(failed)?.is_some() {
                // A slice would keep its whole block in memory.
                let [key, value] = [key, value].map(|bytes| Bytes::copy_from_slice(&bytes));
                changes.push((Layout::Moving.tree_of(Space::Meta, &key), key.clone(), Some(value)));
                changes.push((Tree::Meta, key, None));
            }
        }
        writer.commit(changes.into_iter())?;
        store.meter.on_moved(bytes as u64);
        self.prefix += usize::from(next.is_none());
        self.after = next;
        Ok(())
    }
}
