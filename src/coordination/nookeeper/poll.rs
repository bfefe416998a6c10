//! Asks the other voters for their votes and logs, without changing either.

use kv_core::election::PreVote;
use openraft::Vote;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::ask::LeaderClient;
use super::link::message::{self, Answer, Call, RaftCall};
use super::types::RaftId;

pub(super) struct Poll(JoinSet<Option<(RaftId, VoteResponse<RaftId>)>>);

/// A request that every replica with a log rejects. The response has its vote and its last entry.
pub(super) fn request(own: RaftId) -> VoteRequest<RaftId> {
    VoteRequest::new(Vote::new(0, own), None)
}

impl Poll {
    pub fn start(local: &LeaderClient) -> Poll {
        let membership = local.raft.server_metrics().borrow().membership_config.clone();
        let mut calls = JoinSet::new();
        for voter in membership.voter_ids().filter(|voter| *voter != local.own) {
            let links = local.links.clone();
            let endpoint = local.endpoint(voter);
            let body = message::encode(&Call::Raft(RaftCall::Vote(request(local.own))));
            let patience = local.timing.silence();
            calls.spawn(async move {
                let answer = timeout(patience, links.call(voter, &endpoint, body)).await.ok()?.ok()?;
                let Ok(Answer::Vote(response)) = message::decode(&answer) else { return None };
                Some((voter, response))
            });
        }
        Poll(calls)
    }

    /// Skips the voters that do not respond.
    pub async fn next(&mut self) -> Option<(RaftId, VoteResponse<RaftId>)> {
        loop {
            if let Ok(Some(response)) = self.0.join_next().await? {
                return Some(response);
            }
        }
    }
}

/// The *pre-vote*: whether a majority responds and has no longer log. Sessions are renewed through the log, so a voter
/// that merely cannot hear a working leader soon fails this.
pub(super) async fn could_win(local: &LeaderClient) -> bool {
    let membership = local.raft.server_metrics().borrow().membership_config.clone();
    let mut poll = Poll::start(local);
    let Ok(own) = local.raft.vote(request(local.own)).await else { return false };
    let mut pre_vote = PreVote::new(membership.membership().get_joint_config(), local.own, own.last_log_id);
    while !pre_vote.has_majority() {
        let Some((voter, response)) = poll.next().await else { return false };
        pre_vote.on_response(voter, response.last_log_id);
    }
    true
}
