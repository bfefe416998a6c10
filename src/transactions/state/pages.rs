//! Reads the pages of one collection. A collection keeps what it has read and may be larger than memory, so there is a
//! limit for each command.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult, PageSource};
use kv_core::key::Key;

use super::layers::SharedLayers;
use super::transaction::Transaction;

pub const OVER_LIMIT: &str = "one request may read a quarter of limits.message_bytes_max of it";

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
        if earlier > self.bytes_max { Err(PageError::Unreadable(OVER_LIMIT.into())) } else { Ok(page) }
    }
}

impl Transaction {
    pub(super) fn pages_of(&self, tree: u64) -> Arc<dyn PageSource> {
        let (layers, bytes_max) = (self.layers.clone(), self.settings.bytes_max);
        Arc::new(LimitedPages { layers, tree: self.tree_key(tree), bytes: self.read_bytes.clone(), bytes_max })
    }
}
