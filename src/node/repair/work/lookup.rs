//! Answers the state machines' lookups from the current ring and the local store.

use bytes::Bytes;
use kv_core::key::Key;
use kv_core::transfer::KeyLookup;
use kv_storage::Engine;

use crate::actors::replica::HintGauge;
use crate::cluster::view::RingView;
use crate::repair::drain;

pub struct StoreLookup<'a> {
    pub view: &'a RingView,
    pub hints: &'a HintGauge,
    pub engine: &'a dyn Engine,
}

impl KeyLookup for StoreLookup<'_> {
    fn replicas(&self, key: &Key) -> usize {
        self.view.buckets.settings(&key.bucket).n.unwrap_or(u8::MAX).into()
    }

    fn is_hinted(&self, stored: &Bytes) -> bool {
        let targets = self.hints.targets();
        // On a read error, assume that there is a hint, so that the key is not dropped.
        drain::is_hinted(self.engine, stored, &targets).unwrap_or(true)
    }
}
