//! Detects that the leader's log contradicts this replica's committed entries.
//!
//! Raft excludes that, unless voters return to old volume snapshots and elect a leader that lacks committed entries.
//! The elected history wins: a replica that contradicts it stops, and discards its log and state at its next start.
//! Comparing terms is enough, because the two histories use different ones (see `first_election`).

use kv_core::mutant;
use openraft::{LogId, Vote};

use super::link::message::RaftCall;
use super::service::Nookeeper;
use super::store::FileError;
use super::types::RaftId;

impl Nookeeper {
    /// Resolves when this replica has stopped because its history contradicts the leader's. It must be restarted.
    pub fn diverged(&self) -> impl Future<Output = ()> + use<> {
        let mut is_diverged = self.0.is_diverged.subscribe();
        async move {
            if is_diverged.wait_for(|is_diverged| *is_diverged).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Whether this replica has discarded a history since the last [`Nookeeper::clear_discarded_history`].
    pub fn has_discarded_history(&self) -> Result<bool, FileError> {
        self.0.history.has_discarded_history()
    }

    /// Blocks on the disk.
    pub fn clear_discarded_history(&self) -> Result<(), FileError> {
        self.0.history.clear_discarded_history()
    }

    /// Returns true if Raft must not see the call, because openraft assumes that committed entries match.
    pub(super) async fn stop_if_diverged(&self, vote: Vote<RaftId>, call: &RaftCall) -> Result<bool, FileError> {
        let mut committed = self.0.asker.replica.applied();
        let may_be_rewritten = committed.is_none_or(|applied| applied.leader_id.term < vote.leader_id.term);
        if may_be_rewritten && !matches!(call, RaftCall::Vote(_)) {
            // A second change of membership in the log shows that the first was committed.
            let known =
                self.0.raft.with_raft_state(|state| state.committed.max(*state.membership_state.committed().log_id()));
            committed = committed.max(known.await.ok().flatten());
        }
        let Some(committed) = committed else { return Ok(false) };
        let Some(other) = contradicting_entry(call, committed) else { return Ok(false) };
        // A deposed leader may well have other entries.
        let is_current = Some(vote) >= self.0.history.vote()?;
        if !is_current || mutant!(IgnoreDivergedMetadata) {
            return Ok(false);
        }
        log::warn!("the Raft leader's entry {other} contradicts entry {committed}, which this replica has committed");
        self.0.history.mark_diverged()?;
        // The IDs of the local sessions may belong to other nodes in the leader's history.
        self.0.stop.send_replace(true);
        self.0.contact.tell(false);
        self.0.is_diverged.send_replace(true);
        Ok(true)
    }
}

/// A peer may still follow this replica in a term that a snapshot has made it forget. openraft would resume that term,
/// and reuse the IDs of its entries.
pub(super) fn end_if_forgotten(of_peer: Vote<RaftId>, own: Vote<RaftId>) -> Vote<RaftId> {
    let term = of_peer.leader_id.term;
    let is_forgotten = of_peer.leader_id.voted_for == own.leader_id.voted_for && term > own.leader_id.term;
    if is_forgotten { Vote::new(term + 1, RaftId::default()) } else { of_peer }
}

fn contradicting_entry(call: &RaftCall, committed: LogId<RaftId>) -> Option<LogId<RaftId>> {
    let contradicts = |other: &LogId<RaftId>| !can_share_a_log(*other, committed);
    match call {
        RaftCall::Append(request) => {
            let entries = request.entries.iter().map(|entry| entry.log_id);
            entries.chain(request.prev_log_id).chain(request.leader_commit).find(contradicts)
        }
        RaftCall::Snapshot(chunk) => chunk.meta.last_log_id.filter(contradicts),
        RaftCall::Vote(_) => None,
    }
}

/// Within one log, an index has one term, and terms never decrease.
fn can_share_a_log(a: LogId<RaftId>, b: LogId<RaftId>) -> bool {
    let terms = a.leader_id.term.cmp(&b.leader_id.term);
    terms.is_eq() || terms == a.index.cmp(&b.index)
}
