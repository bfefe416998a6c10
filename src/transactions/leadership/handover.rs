//! Passes the leadership to another voter, or ends it with a closed group.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::impairment::{Cause, Fitness};
use kv_core::sync::lock;
use kv_node::runtime::env::now;
use tokio::time::{sleep, timeout};

use super::{Leadership, members};
use crate::membership::{Situation, Voters};
use crate::message::RaftMessage;
use crate::raft::types::ReplicaId;
use crate::succession::Rank;

const TIMEOUT: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(2);
const SLOW_DISK_PATIENCE: Duration = Duration::from_millis(100);

impl Leadership {
    /// The voters to hand over to now, because they have a better [`Rank`].
    pub(super) fn better_voters(&self, situation: &Situation) -> Option<Voters> {
        let host = &self.group.host;
        let own = self.rank(host.store());
        let may_improve = own != Rank::default() && !self.change.is_running();
        let voters = if may_improve { self.best_of(self.candidates(situation)) } else { Voters::new() };
        let best = voters.first().map_or(own, |id| self.rank(id.store));
        let timer = &mut lock(&self.group.local).handover_timer;
        timer.is_due(own, best, host.leader_zone(), self.route.term, now()).then_some(voters)
    }

    /// The voters that have caught up, will stay, and reach as many others as this one.
    fn candidates(&self, situation: &Situation) -> Voters {
        let reachable = self.status(situation.own).map_or(0, |own| own.reachable_voters);
        let is_candidate = |id: &ReplicaId| {
            situation.is_ready(id)
                && situation.targets.contains(&id.store)
                && self.status(*id).is_some_and(|status| !status.is_full && status.reachable_voters >= reachable)
        };
        situation.voters.last().into_iter().flatten().copied().filter(is_candidate).collect()
    }

    fn rank(&self, store: StoreId) -> Rank {
        Rank { is_stand_in: self.stands_in_for.is_some_and(|former| former != store), ..self.group.host.rank(store) }
    }

    fn best_of(&self, voters: Voters) -> Voters {
        let ranked = Vec::from_iter(voters.into_iter().map(|id| (self.rank(id.store), id)));
        let best = ranked.iter().map(|(rank, _)| *rank).min();
        ranked.into_iter().filter(|(rank, _)| Some(*rank) == best).map(|(_, id)| id).collect()
    }

    /// How long a handover waits for the batches in flight. The origins of their requests can get the replies from the
    /// next leader, but their published messages would be lost, which disconnects the subscribers.
    fn drain_time(&self) -> Duration {
        match self.group.host.slowness() {
            _ if self.replica.storage.is_stalled() => Duration::ZERO,
            Some(Cause::Disk) if self.replica.machine.header().published == 0 => SLOW_DISK_PATIENCE,
            Some(_) => TIMEOUT / 2,
            None => TIMEOUT,
        }
    }

    /// Stops serving, and has the best acceptable voter with the whole log start an election.
    pub async fn hand_over(&self, is_acceptable: impl Fn(&ReplicaId) -> bool) {
        let replica = &self.replica;
        let situation = self.situation();
        let voters = situation.voters.last().into_iter().flatten().copied();
        let is_healthy = |id: &ReplicaId| self.status(*id).is_some_and(|status| status.is_healthy());
        let acceptable =
            Voters::from_iter(voters.filter(|id| *id != replica.id && is_acceptable(id) && is_healthy(id)));
        let preferred = self.best_of(&acceptable & &self.candidates(&situation));
        let successors = if preferred.is_empty() { acceptable } else { preferred };
        let Some((leader, _)) = self.leader.as_ref().filter(|_| !successors.is_empty()) else { return };
        leader.is_serving.send_replace(false);
        leader.lease.give_up();
        self.group.set_leader(None);
        let is_impaired = self.rank(replica.id.store).fitness != Fitness::Healthy || replica.storage.is_stalled();
        let message = if is_impaired { RaftMessage::StandIn } else { RaftMessage::TakeOver };
        let began = now();
        let hand_over = async {
            let mut has_asked = false;
            while replica.elected_term() == Some(self.route.term) && successors.iter().any(is_healthy) {
                let is_idle = leader.is_drained.load(Ordering::Relaxed) || began.elapsed() >= self.drain_time();
                let last = replica.log.last();
                let successor =
                    successors.iter().find(|id| replica.network.peer(**id, |peer| peer.has_acknowledged(last)));
                if let Some(successor) = successor.filter(|_| is_idle && !has_asked) {
                    let host = &self.group.host;
                    log::info!("bucket {}: handing over to node {}", host.name(), host.node_of(successor.store));
                    debug_assert!(!*leader.is_serving.borrow(), "a lease could be renewed during the election");
                    has_asked = true;
                    // A voter that received one more batch would reject the successor.
                    for id in members(&situation) {
                        replica.network.peer(id, |peer| peer.paused_in = Some(self.route.term));
                    }
                    if replica.network.call(*successor, message(self.route.term)).await.is_none() {
                        return;
                    }
                }
                sleep(POLL).await;
            }
        };
        // The next tick resumes serving and replicating if this fails.
        let _ = timeout(TIMEOUT, hand_over).await;
    }

    /// Refuses the requests that have not run. Their origins would otherwise consider the outcome unknown.
    pub async fn drain(&self) {
        let Some((leader, task)) = &self.leader else { return };
        self.group.set_leader(None);
        leader.is_serving.send_replace(false);
        let began = now();
        while task.is_running() && !leader.is_drained.load(Ordering::Relaxed) && began.elapsed() < TIMEOUT {
            sleep(POLL).await;
        }
    }
}
