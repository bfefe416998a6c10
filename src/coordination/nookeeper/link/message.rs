//! The messages between Nookeeper replicas. Variant names and field order are part of the wire format.

use bytes::Bytes;
use kv_core::msgpack;
use kv_wire::frame::{self, FrameError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotResponse, VoteRequest, VoteResponse};
use openraft::{SnapshotMeta, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::nookeeper::types::{Endpoint, RaftId, Types};
use crate::state::{Action, Reply};

#[derive(Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "a call is encoded or handled at once, and never stored")]
pub(in crate::nookeeper) enum Call {
    Raft(RaftCall),
    /// A client request forwarded to the leader. If it is lost, the outcome is unknown; a resent write is applied once.
    Ask(LeaderRequest),
}

/// A Raft RPC. openraft retries lost ones.
#[derive(Serialize, Deserialize)]
pub(in crate::nookeeper) enum RaftCall {
    /// Log entries, or a heartbeat if there are none.
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<RaftId>),
    Snapshot(SnapshotChunk),
}

/// A request that only the leader can serve.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::nookeeper) enum LeaderRequest {
    /// Appends a command to the log.
    Act(Action),
    /// Asks for the log index that a linearizable read must wait for.
    ReadIndex,
}

#[derive(Serialize, Deserialize)]
pub(in crate::nookeeper) struct SnapshotChunk {
    pub vote: Vote<RaftId>,
    pub meta: SnapshotMeta<RaftId, Endpoint>,
    /// The byte offset within the snapshot.
    pub offset: u64,
    #[serde(with = "kv_core::blob")]
    pub data: Bytes,
    /// Whether this is the last chunk.
    pub done: bool,
}

/// The response to a [`Call`]. A replica whose Raft has failed responds to any RPC with [`Answer::Failed`].
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::nookeeper) enum Answer {
    Append(AppendEntriesResponse<RaftId>),
    Vote(VoteResponse<RaftId>),
    Snapshot(InstallSnapshotResponse<RaftId>),
    /// The chunk does not continue the previous ones, so the transfer must restart.
    SnapshotMismatch(openraft::error::SnapshotMismatch),
    /// The response to [`Call::Ask`].
    Told(LeaderReply),
    /// The replica has stopped or is not ready.
    Failed {
        cause: String,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::nookeeper) enum LeaderReply {
    /// The request was applied, and is visible on any replica that has applied `index`.
    Done { index: u64, reply: Reply },
    /// The request was not applied: this replica is not the leader, or is overloaded.
    Refused { cause: String },
    /// The outcome is unknown.
    Lost { cause: String },
}

pub(in crate::nookeeper) fn encode<T: Serialize>(message: &T) -> Bytes {
    msgpack::encode(message).into()
}

pub(in crate::nookeeper) fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, FrameError> {
    frame::decode(bytes)
}
