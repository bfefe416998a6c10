//! Confirms that a leader still leads, before it answers reads.
//!
//! openraft asks every voter. A majority is enough, so this asks the followers that were the fastest last time, and the
//! others only if those are late. That halves the messages of a read in a group of three. In such a group, a follower
//! that has forwarded a read confirms the term itself when the reply arrives, which saves the round trip.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_node::runtime::env::now;
use openraft::raft::AppendEntriesRequest;
use tokio::time::sleep;

use crate::message::{RaftMessage, Response};
use crate::raft::RaftReplica;
use crate::raft::types::{ReplicaId, Vote};

/// The other followers are asked after twice the last round trip, plus this.
const PATIENCE: Duration = Duration::from_millis(1);
/// One confirmation in this many asks all followers at once, in case another one has become the fastest.
const PROBE_EVERY: u64 = 128;

#[derive(Default)]
struct LastConfirmation {
    fastest: Vec<ReplicaId>,
    round_trip: Duration,
}

impl LastConfirmation {
    fn delay_for(&self, follower: ReplicaId) -> Option<Duration> {
        (!self.fastest.contains(&follower)).then(|| PATIENCE + 2 * self.round_trip)
    }
}

pub(super) struct Confirmer {
    term: u64,
    count: Cell<u64>,
    last: RefCell<LastConfirmation>,
}

impl Confirmer {
    pub fn new(term: u64) -> Confirmer {
        Confirmer { term, count: Cell::new(0), last: RefCell::default() }
    }

    /// The followers that each form a majority with the leader. Empty unless the leader is still in this term.
    pub fn sufficient_followers(&self, replica: &RaftReplica) -> Vec<ReplicaId> {
        let quorum = replica.quorum().filter(|quorum| quorum.followers_needed() <= 1 && replica.is_in_term(self.term));
        quorum.map_or(vec![], |quorum| quorum.followers)
    }

    /// Whether a majority was still in this term at some time after the call.
    pub async fn confirm(&self, replica: &RaftReplica) -> bool {
        // Raft's own confirmation handles joint configurations, and ends the term if a follower has a later one.
        self.ask_fastest(replica).await
            || matches!(
                Box::pin(replica.raft.get_read_log_id()).await,
                Ok((Some(id), _)) if id.leader_id.term == self.term
            )
    }

    async fn ask_fastest(&self, replica: &RaftReplica) -> bool {
        let Some(quorum) = replica.quorum() else { return false };
        let vote = Vote::new_committed(self.term, replica.id);
        let asks_all = self.count.replace(self.count.get() + 1).is_multiple_of(PROBE_EVERY);
        let ask = |id: ReplicaId| async move {
            let delay = self.last.borrow().delay_for(id).filter(|_| !asks_all);
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
            let sent = now();
            let response = replica.network.call(id, RaftMessage::Append(request)).await;
            matches!(response, Some(Response::Appended(response)) if response.is_success())
                .then(|| (id, sent.elapsed()))
        };
        let mut responses = FuturesUnordered::from_iter(quorum.followers.iter().copied().map(ask));
        let mut next = LastConfirmation::default();
        while next.fastest.len() < quorum.followers_needed() {
            let Some(response) = responses.next().await else { return false };
            if let Some((id, round_trip)) = response {
                next.fastest.push(id);
                next.round_trip = next.round_trip.max(round_trip);
            }
        }
        self.last.replace(next);
        replica.log.vote() == vote && replica.machine.membership_id() == quorum.membership
    }
}
