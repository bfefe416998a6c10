//! Starts elections. A voter first asks the others whether it could win (*pre-vote*), so that one that is cut off,
//! behind or removed does not depose a healthy leader.
//!
//! A voter that has followed no leader since it started cannot tell a power loss from the return of all disks to
//! snapshots. It prefers the longest log that it can reach. It also skips terms, because an absent replica may have
//! other entries of the next ones, which Raft would take for its own.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use kv_core::backoff::Backoff;
use kv_core::impairment::Fitness;
use kv_core::mutant;
use kv_core::sync::lock;
use kv_node::runtime::env::now;
use kv_node::runtime::tasks;
use openraft::raft::VoteRequest;
use tokio::time::{sleep, timeout};

use crate::group::Group;
use crate::membership::is_majority;
use crate::message::RaftMessage;
use crate::raft::Replica;
use crate::raft::promise::PROMISE_TIME;
use crate::raft::types::{LogId, ReplicaId, Vote};

/// The delay for each voter of a better rank, or earlier in the preference list. It makes split votes rare.
const STAGGER: Duration = Duration::from_millis(60);
/// The delay of a voter whose links to a majority are one-way or keep breaking. It could win, but not serve them.
const UNRELIABLE_DELAY: Duration = Duration::from_secs(6);
/// The time between pre-votes. An election gets twice as much, and again after each failure, for slow disks and links.
const ELECTION_TIME: Duration = Duration::from_millis(150);
const BACKOFF: Backoff = Backoff::new(ELECTION_TIME, Duration::from_millis(2400));
/// How long the first election after a start defers to a voter that is still starting or has a longer log.
const FIRST_ELECTION_PATIENCE: Duration = Duration::from_secs(2);
/// That election skips a random multiple of this many terms.
const SKIPPED_TERMS: u64 = 1000;
const SKIP_FACTOR_MAX: u64 = 1000;

/// Runs until the group has a leader, or this replica cannot become one.
pub async fn campaign(group: Arc<Group>, replica: Arc<Replica>) {
    let (host, heard) = (&group.host, lock(&group.local).heard);
    let first_term = heard
        .filter(|(route, _)| route.generation == replica.generation)
        .map_or(replica.term(), |(route, _)| route.term)
        .min(replica.term());
    let (mut term, mut round_trip) = (first_term, Duration::ZERO);
    // Raft's metrics are out of date while it waits for the disk.
    let voted_term = || replica.log.vote().leader_id.term;
    let has_won = || replica.log.vote() == Vote::new_committed(voted_term(), replica.id);
    let patience_end = now() + FIRST_ELECTION_PATIENCE;
    loop {
        // An election has begun, on this voter or another.
        while std::mem::replace(&mut term, voted_term()) != term {
            // An election that an unreachable voter has won is no reason to back off.
            let latest = lock(&group.local).heard.filter(|(route, _)| route.generation == replica.generation);
            let won_term = latest.map_or(first_term, |(route, _)| route.term.max(first_term));
            let time = 2 * round_trip + BACKOFF.delay((term.saturating_sub(won_term) % SKIPPED_TERMS) as u32);
            sleep(time + time * (host.random() % 100) as u32 / 100).await;
        }
        let mut targets = host.targets();
        targets.sort_by_cached_key(|store| host.rank(*store));
        let earlier =
            targets.iter().take_while(|store| **store != host.store()).filter(|store| host.is_reachable(**store));
        let rank = if group.is_damaged() || replica.storage.is_blocked() { targets.len() } else { earlier.count() };

        // The other voters have promised about as long. A leader that they cannot connect to may keep renewing its
        // lease, until the log refuses that in order to store a vote.
        _ = timeout(2 * PROMISE_TIME, replica.log.promise.await_expiry()).await;
        sleep(STAGGER * rank as u32).await;
        if is_majority(&replica.voters(), |id| host.rank(id.store).fitness == Fitness::Unreliable) {
            sleep(UNRELIABLE_DELAY).await;
        }
        let is_needed = || group.live_leader(&replica).is_none() && !has_won();
        if !is_needed() || replica.storage.is_stalled() || !replica.membership().voter_ids().any(|id| id == replica.id)
        {
            return;
        }
        let began = now();
        let has_followed = heard.is_some_and(|(route, _)| route.term <= term);
        // A snapshot may be older than the group.
        let may_have_forgotten = term > 0 || host.node().start.number > 1;
        let is_first =
            !has_followed && may_have_forgotten && term == replica.first_term && !mutant!(IgnoreDivergedShard);
        let defers = is_first && began < patience_end && may_be_behind(&group, &replica).await;
        let may_win = !defers && could_win(&group, &replica).await;
        if may_win && catch_up(&replica).await && is_needed() && voted_term() == term {
            if is_first && replica.membership().voter_ids().count() > 1 {
                tasks::spawn(report_longer_log(
                    group.clone(),
                    replica.log.last().map(|last| (replica.generation, last)),
                ));
                skip_terms(&replica, term).await;
            }
            // On a slow disk, each election would otherwise be replaced by the next before its votes arrive.
            if replica.raft.trigger().elect().await.is_err() || !catch_up(&replica).await {
                return;
            }
        }
        round_trip = began.elapsed();
        sleep(ELECTION_TIME).await;
    }
}

/// Waits until Raft has handled and stored everything that it has received. Returns whether it is still running.
async fn catch_up(replica: &Replica) -> bool {
    replica.raft.is_initialized().await.is_ok()
}

/// openraft has no call for this, so the replica grants a vote to a candidate that does not exist.
async fn skip_terms(replica: &Replica, term: u64) {
    let skipped = SKIPPED_TERMS * (1 + replica.storage.host.random() % SKIP_FACTOR_MAX);
    let request = VoteRequest::new(Vote::new(term + skipped, ReplicaId::default()), replica.log.last());
    replica.handle(RaftMessage::Vote(request)).await;
}

async fn may_be_behind(group: &Group, replica: &Replica) -> bool {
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

async fn could_win(group: &Group, replica: &Replica) -> bool {
    let (voters, mut willing) = (replica.voters(), BTreeSet::from([replica.id]));
    let mut statuses = group.host.statuses(voters.iter().flatten().map(|id| id.store).collect());
    while !is_majority(&voters, |id| willing.contains(id)) {
        let Some(status) = statuses.next().await else { return false };
        let voter = status.and_then(|status| status.replica).filter(|voter| {
            let can_vote = voter.generation == replica.generation && voter.is_running && !voter.is_stalled;
            can_vote
                && voter.leader.is_none_or(|leader| leader == replica.id.store)
                && voter.last_log <= replica.log.last()
        });
        willing.extend(voter.map(|voter| voter.id));
    }
    true
}
