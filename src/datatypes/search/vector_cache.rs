//! Keeps blocks of packed vectors in memory.
//!
//! A search uses a block only if it has the digest that the search has read from the index. Writes, rollbacks and
//! older views therefore need no invalidation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kv_core::sync::lock;

const BLOCK_OVERHEAD_BYTES: usize = 192;

/// An index, and the position of one of its fields.
type FieldId = (u64, usize);

#[derive(Default)]
pub(crate) struct Block {
    pub digest: u64,
    /// Each document's ID, and its part of `vectors`.
    pub documents: Vec<(u64, std::ops::Range<usize>)>,
    pub vectors: Vec<u8>,
}

impl Block {
    fn bytes(&self) -> usize {
        BLOCK_OVERHEAD_BYTES + size_of_val(&self.documents[..]) + self.vectors.len()
    }
}

#[derive(Default)]
pub struct VectorCache(Mutex<State>);

#[derive(Default)]
struct State {
    fields: BTreeMap<FieldId, CachedField>,
    uses: u64,
    bytes: usize,
    bytes_max: usize,
}

#[derive(Default)]
struct CachedField {
    blocks: BTreeMap<u64, Arc<Block>>,
    last_use: u64,
}

impl State {
    /// Removes one block of the least recently used field.
    fn evict(&mut self) -> Option<Arc<Block>> {
        let fields = self.fields.values_mut().filter(|field| !field.blocks.is_empty());
        let (_, block) = fields.min_by_key(|field| field.last_use)?.blocks.pop_last()?;
        self.bytes -= block.bytes();
        Some(block)
    }

    fn blocks(&mut self, field: FieldId) -> &mut BTreeMap<u64, Arc<Block>> {
        self.uses += 1;
        let field = self.fields.entry(field).or_default();
        field.last_use = self.uses;
        &mut field.blocks
    }
}

impl VectorCache {
    pub fn bytes(&self) -> usize {
        lock(&self.0).bytes
    }

    pub fn clear(&self) {
        let mut state = lock(&self.0);
        state.fields.clear();
        state.bytes = 0;
    }

    /// Also removes the indexes that no longer exist. Returns what it has removed, which may take long to drop.
    pub fn resize(&self, bytes_max: usize, exists: &dyn Fn(u64) -> bool) -> Option<impl Send + use<>> {
        let mut state = lock(&self.0);
        let dropped = state.fields.extract_if(.., |(index, _), _| !exists(*index));
        let mut removed = Vec::from_iter(dropped.flat_map(|(_, field)| field.blocks.into_values()));
        state.bytes -= removed.iter().map(|block| block.bytes()).sum::<usize>();
        state.bytes_max = bytes_max;
        while state.bytes > bytes_max {
            removed.extend(state.evict());
        }
        (!removed.is_empty()).then_some(removed)
    }

    pub(crate) fn get(&self, field: FieldId, number: u64, digest: u64) -> Option<Arc<Block>> {
        lock(&self.0).blocks(field).get(&number).filter(|block| block.digest == digest).cloned()
    }

    /// A field that does not fit keeps its first blocks. With LRU eviction, its scans would never find one.
    pub(crate) fn insert(&self, field: FieldId, number: u64, block: Arc<Block>) {
        let mut state = lock(&self.0);
        state.bytes += block.bytes();
        state.bytes -= state.blocks(field).insert(number, block).map_or(0, |old| old.bytes());
        while state.bytes > state.bytes_max {
            state.evict();
        }
    }

    /// Frees the blocks whose documents have all been deleted.
    pub(crate) fn retain(&self, field: FieldId, exists: impl Fn(u64) -> bool) {
        let mut state = lock(&self.0);
        let removed = Vec::from_iter(state.blocks(field).extract_if(.., |number, _| !exists(*number)));
        state.bytes -= removed.iter().map(|(_, block)| block.bytes()).sum::<usize>();
        drop(state);
    }
}
