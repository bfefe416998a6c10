//! Decides when a leader becomes [read-only](crate::read_only), and when that term ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kv_core::election::is_majority;

use super::Leadership;
use crate::leader::Leader;
use crate::membership::Situation;
use crate::message::Leading;
use crate::raft::types::ReplicaId;

impl Leadership {
    /// Whether disks keep this leader and every other possible one from committing.
    pub(super) fn must_be_read_only(&self, situation: &Situation) -> bool {
        let host = &self.group.host;
        let others = || situation.voters.iter().flatten().filter(|id| **id != situation.own);
        let is_unwritable = |id: &ReplicaId| self.status(*id).is_some_and(|status| !status.can_write());
        let is_blocked = self.replica.storage.is_blocked();
        if !is_blocked && !others().any(is_unwritable) {
            return false;
        }
        // Raft may be unable to notice a later term, because it waits for the disk.
        if others().any(|id| self.status(*id).is_some_and(|status| status.term > self.route.term)) {
            return false;
        }
        // A follower with more links may form a majority with a voter that this leader cannot reach. The heartbeats
        // of a read-only leader would keep them from an election.
        let own_links = self.status(situation.own).map_or(0, |own| own.reachable_voters);
        let mut statuses = others().filter_map(|id| self.status(*id));
        let has_hidden_voter = statuses.any(|status| status.can_write() && status.reachable_voters > own_links);
        // A voter that has not answered yet may have space.
        let may_write = |id: &ReplicaId| match *id == situation.own {
            true => !is_blocked,
            false => (has_hidden_voter || host.is_reachable(id.store)) && !is_unwritable(id),
        };
        !is_majority(&situation.voters, may_write)
    }

    /// Replaces the rest of a tick, from the first one at which the leader must be read-only.
    pub(super) fn update_read_only(
        &mut self,
        leader: Arc<Leader>,
        situation: &Situation,
        is_needed: bool,
        is_connected: bool,
    ) {
        if !leader.is_read_only.swap(true, Ordering::Relaxed) {
            let name = self.group.host.name();
            log::warn!("bucket {name}: the disks are full or have failed, so it serves only reads");
            leader.is_serving.send_replace(false);
            leader.lease.give_up();
        }
        self.has_news.set(true);
        // No other replica has an entry that the disk of the only voter has rejected. A new term drops it, so that
        // its write is settled. After a failed write, the entry may be on the disk.
        let can_drop_entry = self.replica.is_complete_only_voter()
            && self.replica.log.has_rejected_entry()
            && !self.group.host.services.gate.has_failed();
        self.is_over = !is_needed || can_drop_entry;
        let leading = Leading { is_read_only: true, ..self.describe(situation, false) };
        self.group.set_leader((is_connected && is_needed).then_some((leader, leading)));
    }
}
