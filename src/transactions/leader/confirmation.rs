//! Confirms that a leader still leads, before it answers reads.
//!
//! openraft asks every voter. A majority is enough, so this asks the followers that were the fastest last time, and the
//! others only if those are late. That halves the messages of a read in a group of three. In such a group, a follower
//! that has forwarded a read confirms the term itself when the reply arrives, which saves the round trip.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_node::runtime::env::now;
use openraft::raft::AppendEntriesRequest;
use tokio::time::sleep;

use crate::message::{RaftMessage, Response};
use crate::raft::Replica;
use crate::raft::types::{ReplicaId, Vote};

/// The other followers are asked after twice the last round trip, plus this.
const PATIENCE: Duration = Duration::from_millis(1);
/// One confirmation in this many asks all followers at once, in case another one has become the fastest.
const PROBE_EVERY: u64 = 128;

#[derive(Default)]
struct LastConfirmation {
    number: u64,
    fastest: Vec<ReplicaId>,
    round_trip: Duration,
}

pub(super) struct Confirmer {
    term: u64,
    last: RefCell<LastConfirmation>,
}

impl Confirmer {
    pub fn new(term: u64) -> Confirmer {
        Confirmer { term, last: RefCell::default() }
    }

    /// The followers that each form a majority with the leader. Empty unless the leader is still in this term.
    pub fn sufficient_followers(&self, replica: &Replica) -> Vec<ReplicaId> {
        if !replica.is_in_term(self.term) {
            return vec![];
        }
        match &replica.machine.membership().membership().get_joint_config()[..] {
            [voters] if voters.len() <= 3 && voters.contains(&replica.id) => {
                voters.iter().copied().filter(|id| *id != replica.id).collect()
            }
            _ => vec![],
        }
    }

    /// Whether a majority was still in this term at some time after the call.
    pub async fn confirm(&self, replica: &Replica) -> bool {
        // Raft's own confirmation handles joint configurations, and ends the term if a follower has a later one.
        self.ask_fastest(replica).await
            || matches!(replica.raft.get_read_log_id().await, Ok((Some(id), _)) if id.leader_id.term == self.term)
    }

    async fn ask_fastest(&self, replica: &Replica) -> bool {
        let membership = replica.machine.membership();
        let [voters] = &membership.membership().get_joint_config()[..] else { return false };
        let (vote, last) = (Vote::new_committed(self.term, replica.id), &self.last.take());
        let ask = |id: ReplicaId| async move {
            if !last.number.is_multiple_of(PROBE_EVERY) && !last.fastest.contains(&id) {
                sleep(PATIENCE + 2 * last.round_trip).await;
            }
            let request = AppendEntriesRequest { vote, prev_log_id: None, entries: vec![], leader_commit: None };
            let (sent, response) = (now(), replica.network.call(id, RaftMessage::Append(request)).await);
            matches!(response, Some(Response::Appended(response)) if response.is_success())
                .then(|| (id, sent.elapsed()))
        };
        let mut responses = FuturesUnordered::from_iter(voters.iter().copied().filter(|id| *id != replica.id).map(ask));
        let mut next = LastConfirmation { number: last.number + 1, ..LastConfirmation::default() };
        while next.fastest.len() < voters.len() / 2 {
            let Some(response) = responses.next().await else { return false };
            if let Some((id, round_trip)) = response {
                next.fastest.push(id);
                next.round_trip = next.round_trip.max(round_trip);
            }
        }
        self.last.replace(next);
        // The log may have a newer configuration. Its majorities overlap these until a joint one has been applied.
        voters.contains(&replica.id)
            && replica.log.vote() == vote
            && replica.machine.membership().log_id() == membership.log_id()
    }
}
