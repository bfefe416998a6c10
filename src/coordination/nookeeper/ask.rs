//! Sends requests to the current Raft leader, retrying across leader changes.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_core::mutant;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::leader::Leader;
use super::link::message::{self, Answer, Call, LeaderReply, LeaderRequest};
use super::link::{CallError, Links};
use super::store::Replica;
use super::timing::Timing;
use super::types::{Endpoint, RaftId, Types};
use crate::state::Reply;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Completion {
    pub reply: Reply,
    /// Whether an earlier attempt may also have been applied.
    pub maybe_repeated: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct CallFailure {
    /// Whether the request may have been applied, or may still be.
    pub maybe_done: bool,
    /// The last attempt's error.
    pub cause: String,
}

/// Sends requests to the leader for this replica's clients.
pub(super) struct LeaderClient {
    pub own: RaftId,
    pub raft: openraft::Raft<Types>,
    pub replica: Arc<Replica>,
    pub leader: Arc<Leader>,
    pub links: Arc<Links>,
    pub timing: Timing,
    pub stop: watch::Receiver<bool>,
    /// Set while this voter has lost its leader and cannot replace it. Raft still names that leader.
    pub is_leaderless: AtomicBool,
}

impl LeaderClient {
    /// Retries until a leader replies, and then waits until the local replica has applied the entry, even for a
    /// refusal. The request must be safe to apply twice.
    pub async fn ask(&self, ask: LeaderRequest) -> Result<Completion, CallFailure> {
        let mut unanswered = CallFailure { maybe_done: false, cause: "no known Raft leader".into() };
        let deadline = Instant::now() + self.timing.call_timeout();
        let mut stop = self.stop.clone();
        if let Err(fatal) = &self.raft.metrics().borrow().running_state {
            return Err(CallFailure { cause: fatal.to_string(), ..unanswered });
        }
        let applied_before = self.replica.applied().map(|id| id.index);
        let is_appended = matches!(ask, LeaderRequest::Act(_));
        let answered = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {
                return Err(CallFailure { cause: "the local Raft replica has stopped".into(), ..unanswered });
            }
            answered = timeout_at(deadline, self.search(ask, &mut unanswered)) => answered,
        };
        let Ok((index, answered)) = answered else { return Err(unanswered) };
        // The local state belongs to another history, which the leader's next append will show.
        if is_appended && Some(index) <= applied_before && !mutant!(IgnoreDivergedMetadata) {
            return Err(CallFailure { maybe_done: true, cause: "the local log contradicts the leader's".into() });
        }
        if timeout_at(deadline, self.replica.wait_applied(index)).await.is_err() {
            let cause = "the leader replied, but the local replica has not applied the entry yet".into();
            return Err(CallFailure { maybe_done: true, cause });
        }
        Ok(answered)
    }

    /// The retry loop. Keeps `unanswered` current, because the caller may cancel it at any point.
    async fn search(&self, ask: LeaderRequest, unanswered: &mut CallFailure) -> (u64, Completion) {
        loop {
            while self.is_leaderless.load(Ordering::Relaxed) {
                sleep(self.timing.heartbeat() / 4).await;
            }
            let leader = self.leader_known().await;
            let maybe_repeated = std::mem::replace(&mut unanswered.maybe_done, true);
            let response = tokio::select! {
                biased;
                response = self.ask_one(leader, ask.clone()) => response,
                // A partitioned leader would wait for its majority indefinitely.
                () = self.led_by_other_than(leader) => {
                    LeaderReply::Lost { cause: format!("{leader} is no longer the Raft leader") }
                }
            };
            match response {
                LeaderReply::Done { index, reply } => return (index, Completion { reply, maybe_repeated }),
                LeaderReply::Refused { cause } => *unanswered = CallFailure { maybe_done: maybe_repeated, cause },
                LeaderReply::Lost { cause } => unanswered.cause = cause,
            }
            sleep(self.timing.heartbeat() / 4).await;
        }
    }

    async fn ask_one(&self, leader: RaftId, ask: LeaderRequest) -> LeaderReply {
        if leader == self.own {
            return self.leader.answer(ask).await;
        }
        let endpoint = self.endpoint(leader);
        let answer = match self.links.call(leader, &endpoint, message::encode(&Call::Ask(ask))).await {
            Ok(answer) => answer,
            Err(CallError::NotSent(cause)) => return LeaderReply::Refused { cause },
            Err(CallError::Lost(cause)) => return LeaderReply::Lost { cause },
        };
        match message::decode(&answer) {
            Ok(Answer::Told(response)) => response,
            Ok(other) => LeaderReply::Lost { cause: format!("unexpected reply from {leader}: {other:?}") },
            Err(error) => LeaderReply::Lost { cause: error.to_string() },
        }
    }

    /// Waits until this replica knows a leader. The leader may have stopped contacting it, for example because its disk
    /// was rolled back. A voter finds that out when it requests votes; a learner has to probe a voter.
    async fn leader_known(&self) -> RaftId {
        let mut known = pin!(self.leader_heard());
        for round in 0.. {
            if let Ok(leader) = timeout(self.timing.silence(), &mut known).await {
                return leader;
            }
            let Some(voter) = self.voter(round) else { continue };
            tokio::select! {
                biased;
                leader = &mut known => return leader,
                reply = self.ask_one(voter, LeaderRequest::ReadIndex) => log::debug!("no leader; {voter}: {reply:?}"),
            }
        }
        known.await
    }

    /// Picks the voters in rotation. Returns `None` if this replica is a voter.
    fn voter(&self, round: usize) -> Option<RaftId> {
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow().membership_config.clone();
        let voters: Vec<RaftId> = membership.membership().voter_ids().collect();
        voters.get(round % voters.len().max(1)).copied().filter(|_| !voters.contains(&self.own))
    }

    async fn leader_heard(&self) -> RaftId {
        let mut metrics = self.raft.server_metrics();
        loop {
            let leader = metrics.borrow_and_update().current_leader;
            match leader {
                Some(leader) => return leader,
                // Raft has shut down, so there will be no leader.
                None if metrics.changed().await.is_err() => std::future::pending().await,
                None => (),
            }
        }
    }

    async fn led_by_other_than(&self, leader: RaftId) {
        let mut metrics = self.raft.server_metrics();
        // An error means that Raft has shut down, which also ends the wait.
        let _ = metrics.wait_for(|metrics| metrics.current_leader != Some(leader)).await;
    }

    pub fn endpoint(&self, of: RaftId) -> Endpoint {
        let metrics = self.raft.server_metrics();
        let membership = metrics.borrow().membership_config.clone();
        membership.membership().get_node(&of).cloned().unwrap_or_default()
    }
}
