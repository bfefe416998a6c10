//! Reads the pages of one collection. A collection keeps what it has read and may be larger than memory, so there is a
//! limit for each command.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult, PageSource};
use kv_core::key::Key;

use super::layers::SharedLayers;
use super::transaction::Transaction;

/// A listed element counts as at least this much.
const ELEMENT_BYTES_MIN: usize = 16;

struct LimitedPages {
    layers: Arc<SharedLayers>,
    tree: Key,
    /// See [`Transaction::read_bytes`].
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

impl PageSource for LimitedPages {
    fn page(&self, _: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        let page = self.layers.page(&self.tree, slot)?;
        let earlier = self.bytes.fetch_add(page.as_ref().map_or(0, Bytes::len), Ordering::Relaxed);
        if earlier > self.bytes_max { Err(PageError::ReadLimit) } else { Ok(page) }
    }

    fn check_listed(&self, count: usize) -> PageResult<()> {
        if count > self.bytes_max / ELEMENT_BYTES_MIN { Err(PageError::ReadLimit) } else { Ok(()) }
    }
}

impl Transaction {
    pub(super) fn pages_of(&self, tree: u64) -> Arc<dyn PageSource> {
        let layers = self.layers.clone();
        let bytes_max = self.settings.current_bytes_max();
        Arc::new(LimitedPages { layers, tree: self.tree_key(tree), bytes: self.read_bytes.clone(), bytes_max })
    }
}
