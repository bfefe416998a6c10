//! Notifies primaries of partitions in which they missed writes that could not be stored as hints.

use std::collections::BTreeMap;

use kv_core::id::{Partition, StoreId};
use kv_core::ring::StandIn;
use kv_wire::message::ToReplica;

use super::Handoff;
use super::delivery::is_down;
use crate::actors::replica::messages::OwnQuestion;

/// Notices per target and round.
const NOTICES_MAX: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct Notice {
    target: StoreId,
    partition: Partition,
    count: u64,
}

/// Unacknowledged notices by request ID.
pub(super) type PendingNotices = BTreeMap<u64, Notice>;

impl Handoff {
    /// Sends the next notices to reachable targets. A target that is no longer a primary needs none, because its
    /// successor has copied the partition. A leaving store passes notices for a down target to the other primaries.
    pub(super) fn send_notices(&mut self, reachable: &[StoreId]) {
        // Unacknowledged notices are sent again.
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

    /// Returns `false` if `id` does not belong to a notice.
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
