//! Views of the committed state that stay the same while the replica applies entries and writes checkpoints.
//!
//! Pinning copies nothing. A view reads a snapshot of the storage engine and the two layers that were committed and
//! frozen then, which outlive their checkpoints for it. The committed one keeps changing, so the pin remembers what
//! each later entry has replaced.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use foldhash::HashMap;
use kv_core::collection::{PageError, PageResult};

use super::{Checkpointed, Layers, Page, SharedLayers, merge_pages, page_of};
use crate::state::entry::{Entry, HashedKey};
use crate::state::layer::Layer;
use crate::state::{Batch, strings};

#[derive(Default)]
pub(super) struct Pins {
    active: Vec<Pin>,
    /// The number of the committed layer. The frozen one precedes it.
    newest: i64,
    retained: BTreeMap<i64, Layer>,
}

struct Pin {
    token: Arc<()>,
    layer: i64,
    replaced: HashMap<Bytes, Option<Bytes>>,
}

impl Pin {
    fn needs(&self, layer: i64) -> bool {
        (self.layer - 1..=self.layer).contains(&layer)
    }
}

impl Pins {
    #[inline]
    pub fn before_apply(&mut self, batch: &Batch, committed: &Layer) {
        for pin in self.active.iter_mut().filter(|pin| pin.layer == self.newest) {
            for (key, _) in batch.changes().chain(strings::pairs(&batch.deltas)) {
                if !pin.replaced.contains_key(key) {
                    pin.replaced.insert(
                        Bytes::copy_from_slice(key),
                        committed.get(HashedKey::new(key)).map(Entry::shared_value),
                    );
                }
            }
        }
    }

    pub fn on_freeze(&mut self) {
        self.newest += 1;
    }

    pub fn on_checkpoint(&mut self, frozen: Layer) {
        if self.active.iter().any(|pin| pin.needs(self.newest - 1)) {
            self.retained.insert(self.newest - 1, frozen);
        }
    }
}

struct PinnedView {
    layers: Weak<SharedLayers>,
    token: Arc<()>,
    snapshot: Box<dyn Checkpointed>,
}

impl SharedLayers {
    /// Returns layers for reading only, with the state that is committed now.
    pub fn pin(self: &Arc<SharedLayers>) -> PageResult<Arc<SharedLayers>> {
        let mut layers = self.lock();
        let snapshot = layers.checkpointed.snapshot()?;
        let view = PinnedView { layers: Arc::downgrade(self), token: Arc::default(), snapshot };
        let pin = Pin { token: view.token.clone(), layer: layers.pins.newest, replaced: HashMap::default() };
        layers.pins.active.push(pin);
        let search = layers.search.clone();
        Ok(SharedLayers::new(Layers { is_pinned: true, search, ..Layers::new(layers.header, Box::new(view)) }))
    }
}

impl PinnedView {
    /// Calls `read` with the older layer, and then with the newer one and its pin.
    fn for_each_layer(&self, read: &mut dyn FnMut(&mut Layer, Option<&Pin>) -> PageResult<()>) -> PageResult<()> {
        let replaced = || PageError::Unreadable("the replica was replaced during the search".into());
        let layers = self.layers.upgrade().ok_or_else(replaced)?;
        let Layers { pins, committed, frozen, .. } = &mut *layers.lock();
        let pin = pins.active.iter().find(|pin| Arc::ptr_eq(&pin.token, &self.token)).ok_or_else(replaced)?;
        for number in [pin.layer - 1, pin.layer] {
            let layer = match (pins.retained.get_mut(&number), pins.newest - number) {
                (Some(retained), _) => retained,
                (None, 0) => &mut *committed,
                (None, 1) => &mut *frozen,
                // Its checkpoint had ended before the snapshot.
                _ => continue,
            };
            read(layer, (number == pin.layer).then_some(pin))?;
        }
        Ok(())
    }
}

impl Checkpointed for PinnedView {
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        let mut found = None;
        self.for_each_layer(&mut |layer, pin| {
            let value = match pin.and_then(|pin| pin.replaced.get(key)) {
                Some(earlier) => earlier.clone(),
                None => layer.get(HashedKey::new(key)).map(Entry::shared_value),
            };
            found = value.or(found.take());
            Ok(())
        })?;
        if found.is_some() { Ok(found) } else { self.snapshot.get(key) }
    }

    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let mut pages = vec![self.snapshot.scan(prefix, after, limit)?];
        self.for_each_layer(&mut |layer, pin| {
            let (pairs, end) = page_of(layer.scan(prefix, after, limit)?, limit);
            let as_pinned = |(key, value)| match pin.and_then(|pin| pin.replaced.get(&key)) {
                Some(earlier) => Some((key, earlier.clone()?)),
                None => Some((key, value)),
            };
            pages.push((pairs.into_iter().filter_map(as_pinned).collect(), end));
            Ok(())
        })?;
        Ok(merge_pages(pages))
    }
}

impl Drop for PinnedView {
    fn drop(&mut self) {
        let Some(shared) = self.layers.upgrade() else { return };
        let mut layers = shared.lock();
        let Pins { active, retained, .. } = &mut layers.pins;
        let own = active.extract_if(.., |pin| Arc::ptr_eq(&pin.token, &self.token)).next();
        let unused = Vec::from_iter(retained.extract_if(.., |number, _| !active.iter().any(|pin| pin.needs(*number))));
        // Freeing them takes milliseconds.
        drop(layers);
        drop((own, unused));
    }
}
