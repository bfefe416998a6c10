//! Starts a shard's elections, by the rules of [`kv_core::election`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kv_core::election::{Policy, PreVote, is_majority, skipped_terms};
use kv_core::impairment::Fitness;
use kv_core::mutant;
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};
use kv_node::runtime::tasks;
use openraft::raft::VoteRequest;
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::message::{LeaderTerm, RaftMessage};
use crate::raft::RaftReplica;
use crate::raft::promise::PROMISE_TIME;
use crate::raft::types::{LogId, ReplicaId, Vote};

const POLICY: Policy = Policy::SHARD;

struct Campaign {
    group: Arc<Group>,
    replica: Arc<RaftReplica>,
    began: Moment,
    /// The last leader that this node heard before the campaign.
    former_leader: Option<LeaderTerm>,
    /// The term of that leader, or else this replica's.
    first_term: u64,
    /// The latest term for whose election this voter has waited.
    term: u64,
    /// The duration of the last attempt.
    round_trip: Duration,
}

/// Runs until the group has a leader, or this replica cannot become one.
pub async fn campaign(group: Arc<Group>, replica: Arc<RaftReplica>) {
    let former_leader = lock(&group.local).heard.map(|(route, _)| route);
    let first_term = match former_leader {
        Some(route) if route.generation == replica.generation => route.term.min(replica.term()),
        _ => replica.term(),
    };
    let mut campaign = Campaign {
        group,
        replica,
        began: now(),
        former_leader,
        first_term,
        term: first_term,
        round_trip: Duration::ZERO,
    };
    loop {
        campaign.await_running_elections().await;
        campaign.await_turn().await;
        if !campaign.is_needed() || !campaign.can_lead() {
            return;
        }
        let began = now();
        let is_raft_running = campaign.stand_if_promising().await;
        if !is_raft_running {
            return;
        }
        campaign.round_trip = began.elapsed();
        sleep(Policy::SHARD_INTERVAL).await;
    }
}

impl Campaign {
    /// From the log, because Raft's metrics are out of date while it waits for the disk.
    fn voted_term(&self) -> u64 {
        self.replica.log.vote().leader_id.term
    }

    fn is_needed(&self) -> bool {
        let has_won = self.replica.log.vote() == Vote::new_committed(self.voted_term(), self.replica.id);
        !has_won && self.group.live_leader(&self.replica).is_none()
    }

    fn can_lead(&self) -> bool {
        let replica = &self.replica;
        !replica.storage.is_stalled() && replica.membership().voter_ids().any(|id| id == replica.id)
    }

    /// Gives each election that has begun, on this voter or another, the time to finish.
    async fn await_running_elections(&mut self) {
        while self.term != self.voted_term() {
            self.term = self.voted_term();
            // An election that an unreachable voter has won is no reason to back off.
            let won_term = match lock(&self.group.local).heard {
                Some((route, _)) if route.generation == self.replica.generation => route.term.max(self.first_term),
                _ => self.first_term,
            };
            let (shortest, longest) = POLICY.timeout(self.term.saturating_sub(won_term), self.round_trip).into_inner();
            let percent = (self.group.host.random() % 100) as u32;
            sleep(shortest + (longest - shortest) * percent / 100).await;
        }
    }

    async fn await_turn(&self) {
        let host = &self.group.host;
        let rank = self.rank();
        // The other voters have promised about as long. A leader that they cannot connect to may keep renewing its
        // lease, until the log refuses that in order to store a vote.
        _ = timeout(2 * PROMISE_TIME, self.replica.log.promise.await_expiry()).await;
        // Its links to a majority are one-way or keep breaking.
        let is_unfit = is_majority(&self.replica.voters(), |id| host.rank(id.store).fitness == Fitness::Unreliable);
        // The others have had their turn before this voter's own election, which may have ended in a split vote.
        sleep(POLICY.turn(rank, is_unfit && !self.is_candidate())).await;
    }

    /// Whether this voter has stood in the latest election of this campaign.
    fn is_candidate(&self) -> bool {
        let vote = self.replica.log.vote();
        vote.leader_id.term > self.first_term && vote.leader_id.voted_for() == Some(self.replica.id)
    }

    /// The number of reachable voters that are fitter, or earlier in the preference list.
    fn rank(&self) -> usize {
        let host = &self.group.host;
        let mut targets = host.targets();
        if self.group.is_damaged() || self.replica.storage.is_blocked() {
            return targets.len();
        }
        targets.sort_by_cached_key(|store| host.rank(*store));
        let earlier = targets.iter().take_while(|store| **store != host.store());
        earlier.filter(|store| host.is_reachable(**store)).count()
    }

    /// Whether this replica may have forgotten terms, and has followed no leader that would have shown it.
    fn is_first_election(&self) -> bool {
        let has_followed = self.former_leader.is_some_and(|route| route.term <= self.term);
        // A snapshot may be older than the group.
        let may_have_forgotten = self.term > 0 || self.group.host.node().start.number > 1;
        !has_followed && may_have_forgotten && self.term == self.replica.first_term && !mutant!(IgnoreDivergedShard)
    }

    /// Starts an election if this voter could win it. Returns whether Raft is still running.
    async fn stand_if_promising(&self) -> bool {
        let Campaign { group, replica, .. } = self;
        let is_first = self.is_first_election();
        if is_first && POLICY.defers(self.began.elapsed()) && may_be_behind(group, replica).await {
            return true;
        }
        if !could_win(group, replica).await {
            return true;
        }
        // Another candidate's request may have arrived during the pre-vote.
        let is_current = catch_up(replica).await;
        if !is_current || !self.is_needed() || self.voted_term() != self.term {
            return true;
        }
        if is_first && replica.membership().voter_ids().count() > 1 {
            let own = replica.log.last().map(|last| (replica.generation, last));
            tasks::spawn(report_longer_log(group.clone(), own));
            skip_terms(replica, self.term).await;
        }
        if replica.raft.trigger().elect().await.is_err() {
            return false;
        }
        // On a slow disk, each election would otherwise be replaced by the next before its votes arrive.
        catch_up(replica).await
    }
}

/// Waits until Raft has handled and stored everything that it has received. Returns whether it is still running.
async fn catch_up(replica: &RaftReplica) -> bool {
    replica.raft.is_initialized().await.is_ok()
}

/// openraft has no call for this, so the replica grants a vote to a candidate that does not exist.
async fn skip_terms(replica: &RaftReplica, term: u64) {
    let skipped = skipped_terms(replica.storage.host.random());
    let request = VoteRequest::new(Vote::new(term + skipped, ReplicaId::default()), replica.log.last());
    replica.handle(RaftMessage::Vote(request)).await;
}

/// Whether another voter has a longer log, or is still starting.
async fn may_be_behind(group: &Group, replica: &RaftReplica) -> bool {
    let statuses = group.host.statuses(replica.membership().voter_ids().map(|id| id.store).collect());
    let statuses: Vec<_> = statuses.collect().await;
    statuses
        .into_iter()
        .flatten()
        .any(|status| status.epoch.is_none() || status.replica.is_some_and(|voter| voter.last_log > replica.log.last()))
}

/// A retired replica cannot lead. If the voters were rolled back, the end of its log was committed.
async fn report_longer_log(group: Arc<Group>, own: Option<(u32, LogId)>) {
    let host = &group.host;
    let statuses: Vec<_> = host.statuses(host.targets().into_iter().collect()).collect().await;
    let mut retired = statuses.into_iter().flatten().filter_map(|status| status.recovery?.retired);
    if let Some(longer) = retired.find(|retired| retired.position() > own) {
        let description = format!(
            "Bucket {} continued without the last entries of node {}, which matters if its other replicas were \
             restored from snapshots",
            host.bucket_name(),
            host.node_of(longer.id.store)
        );
        host.node().publish_loss(&format!("shard-{}", host.group), description).await;
    }
}

async fn could_win(group: &Group, replica: &RaftReplica) -> bool {
    let voters = replica.voters();
    let mut pre_vote = PreVote::new(&voters, replica.id, replica.log.last());
    let mut statuses = group.host.statuses(voters.iter().flatten().map(|id| id.store).collect());
    while !pre_vote.has_majority() {
        let Some(status) = statuses.next().await else { return false };
        let Some(voter) = status.and_then(|status| status.replica) else { continue };
        let can_vote = voter.generation == replica.generation && voter.is_running && !voter.is_stalled;
        // A voter that still hears another leader would refuse.
        if can_vote && voter.leader.is_none_or(|leader| leader == replica.id.store) {
            pre_vote.on_response(voter.id, voter.last_log);
        }
    }
    true
}
