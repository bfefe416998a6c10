//! One replica's view of the Raft cluster and its sessions.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_core::recovery::ElectionReport;
use openraft::error::Fatal;
use serde::{Deserialize, Serialize};

use super::ask::LeaderClient;
use super::service::Nookeeper;
use super::types::{Endpoint, RaftId};
use crate::tree::{Revision, SessionId};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    pub own: RaftId,
    pub endpoint: Endpoint,
    /// The error that stopped Raft, such as a disk failure.
    pub failed: Option<String>,
    pub leader: Option<RaftId>,
    pub term: u64,
    /// The time since the last message from the leader or, on the leader, since a majority last acknowledged it.
    pub leader_heard_ms: Option<u64>,
    /// Includes both the old and the new voters during joint consensus.
    pub voters: BTreeMap<RaftId, Endpoint>,
    /// Whether a membership change is in progress, so that a majority of the old voters is also needed.
    pub changing: bool,
    pub learners: BTreeMap<RaftId, Endpoint>,
    pub last_log_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub snapshot_index: Option<u64>,
    pub revision: Revision,
    pub sessions: Vec<SessionStatus>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionStatus {
    pub id: SessionId,
    pub timeout_ms: u64,
    /// The time since the last renewal. A follower or learner reports it as of the last applied command.
    pub silent_ms: u64,
}

impl Nookeeper {
    /// Resolves when a failed read or write has stopped Raft.
    pub fn failed(&self) -> impl Future<Output = ()> + use<> {
        let mut metrics = self.0.raft.metrics();
        async move {
            let failed = metrics.wait_for(|metrics| matches!(metrics.running_state, Err(Fatal::StorageError(_))));
            if failed.await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// `None` if Raft has stopped.
    pub(crate) fn describe_candidacy(&self) -> Option<ElectionReport> {
        if self.0.raft.metrics().borrow().running_state.is_err() || *self.0.stop.borrow() {
            return None;
        }
        let LeaderClient { own, timing, .. } = &*self.0.asker;
        let patience = Duration::from_millis(2 * timing.election_max_ms);
        let last_entry = self.0.raft.data_metrics().borrow().last_log;
        let membership = self.0.raft.server_metrics().borrow().membership_config.clone();
        let voters = membership.membership().get_joint_config().iter();
        Some(ElectionReport {
            store: own.store,
            generation: own.generation,
            has_leader: self.0.contact.last().is_some_and(|ago| ago <= patience),
            last_entry: last_entry.map(|id| (id.leader_id.term, id.index)),
            voters: voters.map(|set| set.iter().map(|voter| voter.store).collect()).collect(),
        })
    }

    pub fn status(&self) -> Status {
        let metrics = self.0.raft.metrics().borrow().clone();
        let LeaderClient { own, replica, leader, is_leaderless, .. } = &*self.0.asker;
        let has_leader = !is_leaderless.load(Ordering::Relaxed);
        let membership = metrics.membership_config.membership();
        // The old voters count until the last membership is applied and has a single voter set.
        let is_applied =
            metrics.last_applied.map(|id| id.index) >= metrics.membership_config.log_id().map(|id| id.index);
        let changing = !is_applied || membership.get_joint_config().len() > 1;
        let nodes = membership.nodes();
        let voters = self.voters();
        let learners = nodes.map(|(id, node)| (*id, node.clone())).filter(|(id, _)| !voters.contains_key(id)).collect();
        let judges = (metrics.current_leader == Some(*own)).then(|| (metrics.current_term, leader.now_ms()));
        let (term, now_ms) = judges.unwrap_or_default();
        let (revision, sessions) = replica.read(|state| {
            let status = |(id, timeout_ms, silent_ms)| SessionStatus { id, timeout_ms, silent_ms };
            (state.tree().revision(), state.session_ages(term, now_ms).map(status).collect())
        });
        Status {
            own: *own,
            endpoint: self.0.endpoint.clone(),
            failed: metrics.running_state.err().map(|fatal| fatal.to_string()),
            leader: metrics.current_leader.filter(|_| has_leader),
            term: metrics.current_term,
            leader_heard_ms: self.0.contact.last().filter(|_| has_leader).map(|ago| ago.as_millis() as u64),
            voters,
            changing,
            learners,
            last_log_index: metrics.last_log_index,
            applied_index: replica.applied().map(|id| id.index),
            snapshot_index: metrics.snapshot.map(|id| id.index),
            revision,
            sessions,
        }
    }
}
