//! Prepares the first election of a voter that has applied no entry since its start.
//! [`kv_core::election`] has the reasons.

use kv_core::election::skipped_terms;
use openraft::raft::VoteRequest;
use openraft::{LogId, Vote};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::ask::LeaderClient;
use super::poll::{self, Poll};
use super::types::RaftId;

pub(super) struct FirstElection {
    applied_at_start: Option<LogId<RaftId>>,
    skipped_terms: u64,
    deferred_since: Option<Instant>,
    is_prepared: bool,
}

impl FirstElection {
    pub fn new(local: &LeaderClient, rng: &mut StdRng) -> FirstElection {
        let is_new = local.raft.metrics().borrow().last_log_index.is_none();
        FirstElection {
            applied_at_start: local.replica.applied(),
            skipped_terms: skipped_terms(rng.random()),
            deferred_since: None,
            is_prepared: is_new || kv_core::mutant!(IgnoreDivergedMetadata),
        }
    }

    /// Returns whether the replica may stand now.
    pub async fn prepare(&mut self, local: &LeaderClient) -> bool {
        if self.is_prepared || local.replica.applied() != self.applied_at_start {
            return true;
        }
        let vote_before = local.raft.server_metrics().borrow().vote;
        let mut poll = Poll::start(local);
        let mut others = vec![];
        while let Some((_, response)) = poll.next().await {
            others.push(response);
        }
        let Ok(own) = local.raft.vote(poll::request(local.own)).await else { return false };
        if own.vote != vote_before {
            // Another voter has stood meanwhile.
            return false;
        }
        if others.iter().any(|other| other.last_log_id > own.last_log_id) {
            let since = self.deferred_since.get_or_insert_with(Instant::now);
            if local.timing.election_policy().defers(since.elapsed()) {
                return false;
            }
        }
        let highest = others.iter().map(|other| other.vote.leader_id.term).fold(own.vote.leader_id.term, u64::max);
        // openraft has no call that sets the term, so the replica votes for an ID that no replica has.
        let vote = Vote::new(highest + self.skipped_terms, RaftId::default());
        let response = local.raft.vote(VoteRequest::new(vote, own.last_log_id)).await;
        self.is_prepared = response.is_ok_and(|response| response.vote_granted);
        self.is_prepared
    }
}
