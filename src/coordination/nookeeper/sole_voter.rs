//! Lets the last of two voters win an election after the other has begun to demote itself.
//!
//! A leader can lose its term after it has appended its own demotion, and before the remaining voter has that entry.
//! The former leader cannot stand, because openraft already takes it for a learner. The other is still in joint
//! consensus and needs its vote, but has the shorter log. No leader would ever be elected.
//!
//! The former leader therefore ignores its own log in that vote. This loses no committed entry: the remaining voter was
//! part of every majority since the joint membership, so it has all committed entries of that log.

use openraft::raft::{VoteRequest, VoteResponse};

use super::link::message::Answer;
use super::types::{RaftId, Types};

/// `None` unless an uncommitted entry of this replica makes the candidate the only voter.
pub(super) async fn answer(
    raft: &openraft::Raft<Types>,
    candidate: RaftId,
    request: &VoteRequest<RaftId>,
) -> Option<Answer> {
    if !raft.server_metrics().borrow().membership_config.voter_ids().eq([candidate]) {
        return None;
    }
    // Before the check, so that Raft rejects the request if a later leader adds entries in between.
    let own_last_log = raft.data_metrics().borrow().last_log;
    let committed = raft.with_raft_state(move |state| {
        let membership = state.membership_state.effective();
        let committed = state.committed.max(*state.membership_state.committed().log_id());
        let is_pending = membership.voter_ids().eq([candidate]) && *membership.log_id() > committed;
        is_pending.then_some(committed)
    });
    let committed = committed.await.ok()??;
    // A candidate that has returned to a volume snapshot can lack committed entries after all.
    let has_committed = request.last_log_id >= committed;
    let last_log = if has_committed { request.last_log_id.max(own_last_log) } else { request.last_log_id };
    let response = raft.vote(VoteRequest::new(request.vote, last_log)).await.ok()?;
    // A pre-vote names no log entry. The candidate compares its log with this one.
    Some(Answer::Vote(VoteResponse { last_log_id: committed, ..response }))
}
