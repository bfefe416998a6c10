//! Collects the [`LinkSample`]s by which a node judges its links.

use std::collections::BTreeMap;
use std::sync::Mutex;

use kv_core::id::{Start, StoreId};
use kv_core::impairment::LinkSample;
use kv_core::sync::lock;

#[derive(Debug, Default)]
pub(crate) struct LinkMeter(Mutex<BTreeMap<StoreId, Peer>>);

#[derive(Debug, Default)]
struct Peer {
    sample: LinkSample,
    start_number: Option<u64>,
    incoming_links: usize,
}

/// Counts as a working link from a peer until it is dropped.
pub(crate) struct IncomingLink<'a> {
    meter: &'a LinkMeter,
    peer: StoreId,
}

impl Drop for IncomingLink<'_> {
    fn drop(&mut self) {
        self.meter.update(self.peer, |peer| peer.incoming_links -= 1);
    }
}

impl LinkMeter {
    pub fn on_handshake(&self, start: Start) {
        self.update(start.store, |peer| {
            peer.sample.has_connected = true;
            peer.sample.has_restarted |= peer.start_number.replace(start.number).is_some_and(|old| old != start.number);
        });
    }

    pub fn on_incoming(&self, peer: StoreId) -> IncomingLink<'_> {
        self.update(peer, |peer| peer.incoming_links += 1);
        IncomingLink { meter: self, peer }
    }

    pub fn on_break(&self, peer: StoreId) {
        self.update(peer, |peer| peer.sample.breaks += 1);
    }

    pub fn on_silence(&self, peer: StoreId) {
        self.update(peer, |peer| peer.sample.silences += 1);
    }

    /// Whether any of these peers lacks a working link to this node.
    pub fn lacks_incoming(&self, stores: &[StoreId]) -> bool {
        let peers = lock(&self.0);
        stores.iter().any(|store| peers.get(store).is_none_or(|peer| peer.incoming_links == 0))
    }

    /// Ends a round.
    pub fn take(&self, stores: impl Iterator<Item = StoreId>) -> BTreeMap<StoreId, LinkSample> {
        let mut peers = lock(&self.0);
        let samples = BTreeMap::from_iter(stores.map(|store| {
            let peer = peers.entry(store).or_default();
            (store, LinkSample { has_incoming: peer.incoming_links > 0, ..std::mem::take(&mut peer.sample) })
        }));
        peers.retain(|store, peer| peer.incoming_links > 0 || samples.contains_key(store));
        samples
    }

    fn update(&self, peer: StoreId, change: impl FnOnce(&mut Peer)) {
        change(lock(&self.0).entry(peer).or_default());
    }
}
