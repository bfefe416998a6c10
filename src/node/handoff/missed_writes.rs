//! PendingNotices owners that are back what could not be kept for them.

use std::collections::BTreeMap;

use super::Handoff;
use super::delivery::is_down;
use crate::core::id::{Partition, StoreId};
use crate::core::ring::StandIn;
use crate::node::replica::messages::OwnQuestion;
use crate::wire::message::ToReplica;

/// Partitions of which a target is notice at once.
const NOTICES_MAX: usize = 64;

/// What was said and is not acknowledged.
#[derive(Clone, Copy)]
pub(super) struct Notice {
    target: StoreId,
    partition: Partition,
    count: u64,
}

/// By the number of the message.
pub(super) type PendingNotices = BTreeMap<u64, Notice>;

impl Handoff {
    /// Tells the targets that are reachable of the next partitions. Who owns one no more need not be notice: who does has copied it. If this
    /// store leaves, the other owners are to tell those who are down.
    pub(super) fn send_notices(&mut self, reachable: &[StoreId]) {
        // What was not acknowledged by now is said again.
        self.notices.clear();
        let (view, presence) = (self.parts.ring.load_full(), self.parts.presence.borrow().clone());
        let (ring, own) = (&view.ring, self.parts.own);
        let is_reachable = |store: &StoreId| reachable.binary_search(store).is_ok();
        let leaves = ring.stands_in(own) != StandIn::InTurn;
        for target in self.parts.missed.targets().into_keys() {
            let by_others = leaves && is_down(target, reachable, presence.as_deref());
            for (partition, count) in self.parts.missed.of(target).into_iter().take(NOTICES_MAX) {
                let notice = Notice { target, partition, count };
                if !ring.owns(target, partition, u8::MAX) {
                    self.forget(notice);
                    continue;
                }
                let owners = ring.owners(partition).map(|owner| owner.store).filter(|owner| by_others && *owner != own);
                for to in owners.chain([target]).filter(is_reachable) {
                    let id = self.stores.number();
                    self.stores.ask(to, partition, ToReplica::Missed { id, of: target, partition });
                    self.notices.insert(id, notice);
                }
            }
        }
        self.stores.send();
    }

    /// A message was acknowledged; false if it was another's.
    pub(super) fn on_notice_acknowledged(&mut self, id: u64) -> bool {
        let notice = self.notices.remove(&id);
        let is_one = notice.is_some();
        if let Some(notice) = notice {
            self.forget(notice);
            self.stores.send();
        }
        is_one
    }

    fn forget(&mut self, notice: Notice) {
        let Notice { target, partition, count } = notice;
        self.stores.ask_own(partition, OwnQuestion::Told { target, count });
    }
}
