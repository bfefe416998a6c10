//! Keeps blocks of packed vectors, and the centroids and codes of partitions, in memory.
//!
//! A reader uses a cached item only if it has the digest that the reader has found in the index. Writes, rollbacks and
//! older views therefore need no invalidation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use kv_core::sync::lock;

use crate::partitions::code::Codes;
use crate::partitions::directory::Directory;

const ITEM_OVERHEAD_BYTES: usize = 192;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FieldId {
    pub index: u64,
    /// In the schema.
    pub position: usize,
}

#[derive(Default)]
pub(crate) struct Block {
    pub digest: u64,
    /// Each document's ID, and its part of `vectors`.
    pub documents: Vec<(u64, std::ops::Range<usize>)>,
    pub vectors: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Blocks,
    Codes,
}

#[derive(Clone)]
enum Item {
    Block(Arc<Block>),
    Codes(Arc<Codes>),
}

impl Item {
    fn bytes(&self) -> usize {
        match self {
            Item::Block(block) => ITEM_OVERHEAD_BYTES + size_of_val(&block.documents[..]) + block.vectors.len(),
            Item::Codes(codes) => ITEM_OVERHEAD_BYTES + codes.bytes(),
        }
    }
}

#[derive(Default)]
pub struct VectorCache(Mutex<State>);

#[derive(Default)]
struct State {
    groups: BTreeMap<(FieldId, Kind), Group>,
    /// Every write to a field needs all its centroids, so these stay as long as the cache has any room.
    directories: BTreeMap<FieldId, Arc<Directory>>,
    uses: u64,
    bytes: usize,
    bytes_max: usize,
}

/// The items of one kind for one field.
#[derive(Default)]
struct Group {
    items: BTreeMap<u64, Item>,
    last_use: u64,
}

impl State {
    /// Removes items of the least recently used groups until the rest fits. A group that does not fit keeps its first
    /// items. With LRU eviction, its scans would never find one.
    fn evict(&mut self) -> Vec<Item> {
        let mut removed = vec![];
        while self.bytes > self.bytes_max {
            let groups = self.groups.values_mut().filter(|group| !group.items.is_empty());
            let Some((_, item)) = groups.min_by_key(|group| group.last_use).and_then(|group| group.items.pop_last())
            else {
                break;
            };
            self.bytes -= removed.push_mut(item).bytes();
        }
        removed
    }

    fn items(&mut self, field: FieldId, kind: Kind) -> &mut BTreeMap<u64, Item> {
        self.uses += 1;
        let group = self.groups.entry((field, kind)).or_default();
        group.last_use = self.uses;
        &mut group.items
    }

    fn insert(&mut self, field: FieldId, kind: Kind, number: u64, item: Item) {
        self.bytes += item.bytes();
        self.bytes -= self.items(field, kind).insert(number, item).map_or(0, |old| old.bytes());
        self.evict();
    }

    fn retain(&mut self, field: FieldId, kind: Kind, exists: impl Fn(u64) -> bool) -> Vec<(u64, Item)> {
        let removed = Vec::from_iter(self.items(field, kind).extract_if(.., |number, _| !exists(*number)));
        self.bytes -= removed.iter().map(|(_, item)| item.bytes()).sum::<usize>();
        removed
    }
}

impl VectorCache {
    pub fn bytes(&self) -> usize {
        lock(&self.0).bytes
    }

    pub fn clear(&self) {
        let mut state = lock(&self.0);
        *state = State { bytes_max: state.bytes_max, ..State::default() };
    }

    /// Also removes the indexes that no longer exist. Returns what it has removed, which may take long to drop.
    pub fn resize(&self, bytes_max: usize, exists: &dyn Fn(u64) -> bool) -> Option<impl Send + use<>> {
        let mut state = lock(&self.0);
        let dropped = state.groups.extract_if(.., |(field, _), _| !exists(field.index));
        let mut items = Vec::from_iter(dropped.flat_map(|(_, group)| group.items.into_values()));
        let directories =
            Vec::from_iter(state.directories.extract_if(.., |field, _| bytes_max == 0 || !exists(field.index)));
        state.bytes -= items.iter().map(Item::bytes).sum::<usize>();
        state.bytes -= directories.iter().map(|(_, directory)| directory.bytes()).sum::<usize>();
        state.bytes_max = bytes_max;
        items.extend(state.evict());
        (!items.is_empty() || !directories.is_empty()).then_some((items, directories))
    }

    pub(crate) fn block(&self, field: FieldId, number: u64, digest: u64) -> Option<Arc<Block>> {
        match lock(&self.0).items(field, Kind::Blocks).get(&number)? {
            Item::Block(block) if block.digest == digest => Some(block.clone()),
            _ => None,
        }
    }

    pub(crate) fn insert_block(&self, field: FieldId, number: u64, block: Arc<Block>) {
        lock(&self.0).insert(field, Kind::Blocks, number, Item::Block(block));
    }

    /// Frees the blocks whose documents have all been deleted.
    pub(crate) fn retain_blocks(&self, field: FieldId, exists: impl Fn(u64) -> bool) {
        let removed = lock(&self.0).retain(field, Kind::Blocks, exists);
        drop(removed);
    }

    pub(crate) fn codes(&self, field: FieldId, partition: u64, digest: u64) -> Option<Arc<Codes>> {
        match lock(&self.0).items(field, Kind::Codes).get(&partition)? {
            Item::Codes(codes) if codes.digest == digest => Some(codes.clone()),
            _ => None,
        }
    }

    pub(crate) fn insert_codes(&self, field: FieldId, partition: u64, codes: Arc<Codes>) {
        lock(&self.0).insert(field, Kind::Codes, partition, Item::Codes(codes));
    }

    /// It may be that of another state of the index.
    pub(crate) fn directory(&self, field: FieldId) -> Option<Arc<Directory>> {
        lock(&self.0).directories.get(&field).cloned()
    }

    /// Also frees the codes of the partitions that it does not list.
    pub(crate) fn insert_directory(&self, field: FieldId, directory: Arc<Directory>) {
        let listed = BTreeSet::from_iter(directory.partitions.iter().map(|partition| partition.id));
        let mut state = lock(&self.0);
        if state.bytes_max == 0 {
            return;
        }
        state.bytes += directory.bytes();
        state.bytes -= state.directories.insert(field, directory).map_or(0, |old| old.bytes());
        state.retain(field, Kind::Codes, |partition| listed.contains(&partition));
        state.evict();
    }
}
