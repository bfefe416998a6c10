//! The part of database 0 that a node with `resp.redirects` lists and counts.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::shard::{SlotRange, hash_slot};
use kv_core::sync::lock;
use kv_node::redis::SlotMap;

use super::client::Client;

/// The default has all slots.
#[derive(Default)]
pub struct SlotSet(Option<Vec<SlotRange>>);

impl SlotSet {
    pub fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub fn is_empty(&self) -> bool {
        self.0.as_ref().is_some_and(Vec::is_empty)
    }

    pub fn contains(&self, slot: u16) -> bool {
        self.0.as_ref().is_none_or(|ranges| ranges.iter().any(|range| range.contains(slot)))
    }

    pub fn only(self, slot: u16) -> SlotSet {
        SlotSet(Some(Vec::from_iter(self.contains(slot).then_some(SlotRange { first: slot, last: slot }))))
    }

    pub fn filter(&self, mut names: Vec<Bytes>) -> Vec<Bytes> {
        names.retain(|name| self.is_all() || self.contains(hash_slot(name)));
        names
    }
}

impl Client {
    fn slot_map(&self) -> Option<Arc<SlotMap>> {
        self.node().redis.discovery.slots.get().filter(|_| self.bucket == self.node().ring.load().database_zero())
    }

    pub fn counted_slots(&self) -> SlotSet {
        SlotSet(self.slot_map().and_then(|map| map.primaries.counted()))
    }

    /// The client may know of a failure before the next periodic lookup.
    pub async fn refresh_slots(&self) {
        if self.slot_map().is_some() {
            self.node().look_up_slots(self.channel.arbiter).await;
        }
    }

    pub async fn listed_slots(&self) -> SlotSet {
        self.refresh_slots().await;
        SlotSet(self.slot_map().and_then(|map| map.primaries.listed(self.node().env.uptime())))
    }

    /// Also returns a number that changes with the slots, and between nodes and their starts. `None` for all slots.
    pub fn scanned_slots(&self) -> Option<(SlotSet, u64)> {
        let read_at = *lock(&self.channel.slots_read_at);
        let map = self.slot_map().filter(|map| !map.primaries.has_new_primary_since(read_at))?;
        let slots = map.primaries.scanned(self.node().env.uptime())?;
        Some((SlotSet(Some(slots)), map.primaries.version().wrapping_add(self.node().start.nonce)))
    }
}
