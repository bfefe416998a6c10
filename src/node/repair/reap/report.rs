//! The reaper's status report.

use kv_core::id::StoreId;
use kv_core::reap::{Block, Stray};
use kv_core::ring::Ring;
use kv_wire::report::ReapReport;

use super::Reaper;

impl Reaper {
    pub(super) fn report(&self) -> ReapReport {
        let view = self.parts.ring.load();
        let mut report = ReapReport { under_way: self.rounds.len() as u64, ..ReapReport::default() };
        for block in self.blocked.values() {
            *report.blocked.entry(self.describe(&view.ring, block)).or_default() += 1;
        }
        for (store, keys) in self.differing.values().flatten().filter(|(_, keys)| **keys > 0) {
            *report.differing.entry(view.ring.node_of(*store)).or_default() += keys;
        }
        report
    }

    fn describe(&self, ring: &Ring, block: &Block) -> String {
        let node = |store: &StoreId| format!("node {}", ring.node_of(*store));
        match block {
            Block::Absent(store) => {
                let presence = self.parts.presence.borrow();
                let absent = presence.as_ref().and_then(|presence| presence.absent().get(store).copied());
                let node = absent.map_or(format!("store {store}"), |node| format!("node {node}"));
                format!("{node} was removed from the ring and may still have data")
            }
            Block::Unreachable(store) => format!("{} is unreachable", node(store)),
            Block::OtherRing(store) => format!("{} is at a different ring epoch", node(store)),
            Block::Unable(store) => format!("{} has unreadable or read-only storage", node(store)),
            Block::Holds(store, Stray::Hint(target)) => format!("{} holds hints for {}", node(store), node(target)),
            Block::Holds(store, Stray::Copy) => format!("{} has keys for which it is not a primary", node(store)),
            Block::Holds(store, Stray::NeedsSync) => format!("{} needs repair", node(store)),
            Block::Took(store) => format!("{} recently accepted writes as a fallback", node(store)),
            Block::Restarted(store) => format!("{} recently restarted", node(store)),
            Block::Unheard => "the coordination service has not responded yet".into(),
            Block::InMotion => "the partition is being rebalanced".into(),
            Block::RingChanged(_) => "the ring recently changed".into(),
        }
    }
}
