//! What readers see: a version of each keyspace, up to the last complete batch.
//!
//! A batch's entries are inserted in steps. A [`View`] has a sequence number, which only the end of a batch advances.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use lsm_tree::Result;
use lsm_tree::SeqNo;

use super::table_reader::ReadMode;
use super::tree_view::TreeView;
use crate::{ScanPage, Space, key_range};

/// The default of [`Reader::bytes_max`].
const PAGE_BYTES_DEFAULT: usize = 1 << 20;

pub(super) struct View {
    /// In the order of [`Space::ALL`].
    pub trees: [Arc<TreeView>; Space::ALL.len()],
    /// The batches before this one are complete, and `trees` has them.
    pub seqno: AtomicU64,
}

impl View {
    pub fn tree(&self, space: Space) -> &TreeView {
        &self.trees[space as usize]
    }

    pub fn newest(&self) -> Reader<'_> {
        let seqno = self.seqno.load(Ordering::Acquire);
        Reader { view: self, seqno, bytes_max: PAGE_BYTES_DEFAULT, skips_damage: false }
    }

    /// A copy for reading only, in which `space` is empty.
    pub fn without(&self, space: Space) -> View {
        let mut trees = self.trees.clone();
        trees[space as usize] = Arc::default();
        View { trees, seqno: self.newest().seqno.into() }
    }

    pub fn memtable_bytes(&self) -> u64 {
        self.trees.iter().map(|tree| tree.memory_bytes()).sum()
    }

    pub fn is_flushing(&self) -> bool {
        self.trees.iter().any(|tree| tree.sealed() > 0)
    }

    /// The most level-0 runs that any keyspace has, once its sealed memtables are flushed.
    pub fn young_runs(&self) -> usize {
        self.trees.iter().map(|tree| tree.tables.young_runs + tree.sealed()).max().unwrap_or(0)
    }
}

/// A view as it was before one batch.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub view: &'a View,
    pub seqno: SeqNo,
    /// A page ends with the entry that reaches this size.
    pub bytes_max: usize,
    /// See [`crate::Ranges::scan_readable`].
    pub skips_damage: bool,
}

impl Reader<'_> {
    pub fn get(self, space: Space, key: &[u8], mode: ReadMode) -> Result<Option<Bytes>> {
        self.view.tree(space).get(key, self.seqno, mode)
    }

    /// See [`crate::Ranges::scan`].
    pub fn scan(self, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let ScanPage { mut entries, mut next } = self.page(space, prefix, after, limit)?;
        while let Some(after) = next.filter(|_| entries.len() < limit) {
            let page = self.page(space, prefix, Some(&after), limit - entries.len())?;
            entries.extend(page.entries);
            next = page.next;
        }
        Ok(entries)
    }

    /// See [`crate::Ranges::scan_page`].
    pub fn page(self, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<ScanPage> {
        match key_range(prefix, after).filter(|_| limit > 0) {
            Some(range) if self.skips_damage => {
                self.view.tree(space).readable_page(&range, self.seqno, limit, self.bytes_max)
            }
            Some(range) => self.view.tree(space).page(&range, self.seqno, limit, self.bytes_max),
            None => Ok(ScanPage::default()),
        }
    }
}
