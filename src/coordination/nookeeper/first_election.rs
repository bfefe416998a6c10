//! Prepares the first election of a voter that has applied no entry since its start.
//!
//! Such a voter may run on an old volume snapshot, and have forgotten entries and terms. It lets a voter with a longer
//! log stand first, so that as little as possible is lost. It then skips a random number of terms, so that its entries
//! cannot be mistaken for forgotten ones, and win against them in later elections.

use std::ops::Range;

use openraft::raft::VoteRequest;
use openraft::{LogId, Vote};
use rand::Rng;
use rand::rngs::StdRng;

use super::ask::LeaderClient;
use super::poll::{self, Poll};
use super::types::RaftId;

const SKIPPED_TERMS: Range<u64> = 1_000..100_000;
/// A voter with a longer log may be unable to win, so it gets only this many election timeouts.
const DEFERRALS_MAX: u32 = 3;

pub(super) struct FirstElection {
    applied_at_start: Option<LogId<RaftId>>,
    skipped_terms: u64,
    deferrals: u32,
    is_prepared: bool,
}

impl FirstElection {
    pub fn new(local: &LeaderClient, rng: &mut StdRng) -> FirstElection {
        let is_new = local.raft.metrics().borrow().last_log_index.is_none();
        FirstElection {
            applied_at_start: local.replica.applied(),
            skipped_terms: rng.random_range(SKIPPED_TERMS),
            deferrals: 0,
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
        if self.deferrals < DEFERRALS_MAX && others.iter().any(|other| other.last_log_id > own.last_log_id) {
            self.deferrals += 1;
            return false;
        }
        let highest = others.iter().map(|other| other.vote.leader_id.term).fold(own.vote.leader_id.term, u64::max);
        // openraft has no call that sets the term, so the replica votes for an ID that no replica has.
        let vote = Vote::new(highest + self.skipped_terms, RaftId::default());
        let response = local.raft.vote(VoteRequest::new(vote, own.last_log_id)).await;
        self.is_prepared = response.is_ok_and(|response| response.vote_granted);
        self.is_prepared
    }
}
