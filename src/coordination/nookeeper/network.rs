//! openraft's network interface, implemented on Nookeeper's links.

use std::io;
use std::sync::{Arc, OnceLock};

use kv_core::mutant;
use openraft::error::{
    InstallSnapshotError, NetworkError, PayloadTooLarge, RPCError, RaftError, RemoteError, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{Entry, EntryPayload, RaftMetrics, Vote};
use tokio::sync::watch;
use tokio::time::Instant;

use super::divergence::end_if_forgotten;
use super::elections::Rejections;
use super::link::Links;
use super::link::message::{self, Answer, Call, RaftCall, SnapshotChunk};
use super::timing::Timing;
use super::types::{Endpoint, RaftId, Types};
use crate::state::{Action, Command};

/// Larger appends are split, so that a slow link carries each within its timeout.
const APPEND_BYTES_MAX: usize = 256 << 10;

/// Fewer nodes renew their sessions too rarely to gain from a delay.
const MANY_NODES: u64 = 8;

type Failure<E> = RPCError<RaftId, Endpoint, E>;

/// The local replica's metrics. Raft needs its network first, so they are set once it has started.
pub(super) type SharedMetrics = Arc<OnceLock<watch::Receiver<RaftMetrics<RaftId, Endpoint>>>>;

pub(super) struct NetworkFactory {
    pub links: Arc<Links>,
    pub timing: Timing,
    pub rejections: Rejections,
    pub metrics: SharedMetrics,
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: RaftId, node: &Endpoint) -> Network {
        let (links, timing, rejections) = (self.links.clone(), self.timing.clone(), self.rejections.clone());
        let (metrics, endpoint) = (self.metrics.clone(), node.clone());
        Network { links, timing, rejections, metrics, to: target, endpoint, has_appended: false }
    }
}

/// The Raft client for one peer. Calls are cancel-safe: the link discards late responses.
pub(super) struct Network {
    links: Arc<Links>,
    timing: Timing,
    rejections: Rejections,
    metrics: SharedMetrics,
    to: RaftId,
    endpoint: Endpoint,
    /// Only a client that replicates the log appends twice. Each check of leadership has a client of its own.
    has_appended: bool,
}

impl Network {
    #[allow(clippy::result_large_err, reason = "openraft requires this error type")]
    async fn call<E: std::error::Error>(&self, body: bytes::Bytes) -> Result<Answer, Failure<E>> {
        let answer = self.links.call(self.to, &self.endpoint, body).await;
        // Always `Unreachable`: openraft retries a `NetworkError` without backoff.
        let answer = answer.map_err(|error| Unreachable::new(&error))?;
        message::decode(&answer).map_err(|error| Unreachable::new(&error).into())
    }

    /// Returns once the local log has an entry after the index `last`.
    async fn log_grown(&self, last: Option<u64>) {
        if let Some(mut metrics) = self.metrics.get().cloned()
            && metrics.wait_for(|metrics| metrics.last_log_index > last).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Whether the peer, whose log ends at `index`, lacks less than one renewal of each node and has no vote.
    fn is_current_learner_among_many(&self, index: u64) -> bool {
        self.metrics.get().map(watch::Receiver::borrow).is_some_and(|metrics| {
            let (members, last) = (&metrics.membership_config, metrics.last_log_index.unwrap_or(0));
            let count = members.nodes().count() as u64;
            count >= MANY_NODES && index + count > last && members.voter_ids().all(|voter| voter != self.to)
        })
    }

    /// The last index that the peer has acknowledged to the leader with this vote.
    fn acknowledged_index(&self, vote: Vote<RaftId>) -> Option<u64> {
        let metrics = self.metrics.get()?.borrow();
        let matching = metrics.replication.as_ref()?.get(&self.to)?.as_ref()?;
        (metrics.vote == vote).then_some(matching.index)
    }

    /// The error for a failed peer or a response of the wrong type.
    fn strange<E: std::error::Error>(&self, answer: Answer) -> Failure<E> {
        Unreachable::new(&io::Error::other(match answer {
            Answer::Failed { cause } => format!("replica {} is unavailable: {cause}", self.to),
            answer => format!("unexpected reply from {}: {answer:?}", self.to),
        }))
        .into()
    }
}

impl RaftNetwork<Types> for Network {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<RaftId>, Failure<RaftError<RaftId>>> {
        let (entries, last) = (request.entries.len(), request.prev_log_id.map(|id| id.index));
        let is_heartbeat = std::mem::replace(&mut self.has_appended, true) && entries == 0;
        let may_pause = entries > 0 && request.entries.iter().all(is_renewal);
        let end = request.entries.last().map_or(0, |entry| entry.log_id.index);
        let vote = request.vote;
        let term = vote.leader_id.term;
        let must_match = last <= self.acknowledged_index(request.vote);
        let body = message::encode(&Call::Raft(RaftCall::Append(request)));
        if body.len() > APPEND_BYTES_MAX && entries > 1 {
            return Err(PayloadTooLarge::new_entries_hint(entries as u64 / 2).into());
        }
        // openraft has one append in flight per peer. Waiting for a heartbeat would delay new entries by a round trip.
        let answer = tokio::select! {
            biased;
            answer = self.call(body) => answer?,
            () = self.log_grown(last), if is_heartbeat => {
                return Err(NetworkError::new(&io::Error::other("new log entries replace the heartbeat")).into());
            }
        };
        // Each append costs a learner an fsync, so the other nodes' renewals should share the next one.
        if may_pause && self.is_current_learner_among_many(end) {
            tokio::time::sleep(self.timing.heartbeat() / 2).await;
        }
        match answer {
            // Within a term, openraft neither resends acknowledged entries nor stops counting them towards a majority.
            Answer::Append(AppendEntriesResponse::Conflict) if must_match && !mutant!(IgnoreDivergedMetadata) => {
                log::warn!(
                    "node {} has lost Raft entries that it acknowledged; ending term {term}",
                    self.endpoint.node
                );
                Ok(AppendEntriesResponse::HigherVote(Vote::new(term + 1, RaftId::default())))
            }
            Answer::Append(AppendEntriesResponse::HigherVote(higher)) => {
                Ok(AppendEntriesResponse::HigherVote(end_if_forgotten(higher, vote)))
            }
            Answer::Append(response) => Ok(response),
            other => Err(self.strange(other)),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftId>,
        _: RPCOption,
    ) -> Result<VoteResponse<RaftId>, Failure<RaftError<RaftId>>> {
        let asked_at = Instant::now();
        match self.call(message::encode(&Call::Raft(RaftCall::Vote(request.clone())))).await? {
            Answer::Vote(response) => {
                self.rejections.note(&request, &response, asked_at.elapsed() <= self.timing.heartbeat());
                Ok(VoteResponse { vote: end_if_forgotten(response.vote, request.vote), ..response })
            }
            other => Err(self.strange(other)),
        }
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<RaftId>, Failure<RaftError<RaftId, InstallSnapshotError>>> {
        let InstallSnapshotRequest { vote, meta, offset, data, done } = request;
        let piece = SnapshotChunk { vote, meta, offset, data: data.into(), done };
        match self.call(message::encode(&Call::Raft(RaftCall::Snapshot(piece)))).await? {
            Answer::Snapshot(response) => Ok(InstallSnapshotResponse { vote: end_if_forgotten(response.vote, vote) }),
            Answer::SnapshotMismatch(mismatch) => {
                let error = RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch));
                Err(RemoteError::new(self.to, error).into())
            }
            other => Err(self.strange(other)),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.timing.heartbeat()))
    }
}

fn is_renewal(entry: &Entry<Types>) -> bool {
    matches!(entry.payload, EntryPayload::Normal(Command { action: Action::Renew { .. }, .. }))
}

/// Handles a Raft RPC from another replica.
pub(super) async fn answer(raft: &openraft::Raft<Types>, call: RaftCall) -> Answer {
    let answered = match call {
        RaftCall::Append(request) => raft.append_entries(request).await.map(Answer::Append),
        RaftCall::Vote(request) => raft.vote(request).await.map(Answer::Vote),
        RaftCall::Snapshot(piece) => return install(raft, piece).await,
    };
    answered.unwrap_or_else(|error| Answer::Failed { cause: error.to_string() })
}

async fn install(raft: &openraft::Raft<Types>, piece: SnapshotChunk) -> Answer {
    let SnapshotChunk { vote, meta, offset, data, done } = piece;
    match raft.install_snapshot(InstallSnapshotRequest { vote, meta, offset, data: data.into(), done }).await {
        Ok(response) => Answer::Snapshot(response),
        Err(RaftError::APIError(InstallSnapshotError::SnapshotMismatch(mismatch))) => {
            Answer::SnapshotMismatch(mismatch)
        }
        Err(RaftError::Fatal(fatal)) => Answer::Failed { cause: fatal.to_string() },
    }
}
