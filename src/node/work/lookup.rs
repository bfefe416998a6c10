//! Answers the state machines' lookups from the current ring and the local store.

use bytes::Bytes;

use crate::core::key::Key;
use crate::core::transfer::KeyLookup;
use crate::node::drain;
use crate::node::replica::HintGauge;
use crate::node::view::RingView;
use crate::storage::Engine;

pub struct StoreLookup<'a> {
    pub view: &'a RingView,
    pub hints: &'a HintGauge,
    pub engine: &'a dyn Engine,
}

impl KeyLookup for StoreLookup<'_> {
    fn replicas(&self, key: &Key) -> usize {
        self.view.buckets.get(&key.bucket).n.unwrap_or(self.view.ring.replication).into()
    }

    fn is_hinted(&self, stored: &Bytes) -> bool {
        let targets = self.hints.targets();
        // On a read error, assume that there is a hint, so that the key is not dropped.
        drain::is_hinted(self.engine, stored, &targets).unwrap_or(true)
    }
}
