//! The messages between the groups of different nodes. Any of them may be lost, and each is safe to send again.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::id::{Epoch, StoreId};
use kv_core::{blob, msgpack};
use kv_wire::group::GroupReport;
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::raft::promise::LeaseId;
use crate::raft::types::{Checkpoint, Entry, LogId, ReplicaId, Types, Vote};
use crate::resharding::heartbeat::CopierHeartbeat;
use crate::state::{Header, LeaderRequest, Outcome, Pairs};

#[derive(Serialize, Deserialize)]
pub enum Envelope {
    Group {
        #[serde(with = "kv_core::blob")]
        bucket: Bytes,
        group: u64,
        message: Message,
    },
    /// Asks why this ordinary bucket cannot become transactional. Answered by an `Option<String>`.
    CheckEmpty(Bytes),
    /// Answered by the ID and the [`kv_core::shard::Usage`] of each shard of this bucket that the receiver leads.
    ShardUsage(Bytes),
    /// Like `ShardUsage`, for all groups that the receiver leads. Sent only with `maxmemory`, so since version 9.
    AllUsage,
    /// Answered by a [`NodeState`](crate::resharding::survey::NodeState). Since version 9.
    Resharding { bucket: Bytes, checks_disk: bool },
}

#[derive(Serialize, Deserialize)]
pub enum Message {
    /// Answered by `Executed`, `Unconfirmed` or `NotLeader`. Without an answer, the request may or may not take effect.
    Execute(LeaderTerm, LeaderRequest),
    /// Answered by `Status`. From the leader, it is also the heartbeat.
    Status(Option<Heartbeat>),
    /// Dropped unless the receiver runs this replica of this generation.
    Raft(u32, ReplicaId, Box<RaftMessage>),
    /// Asks the receiver to [relay](crate::relay) an `Execute`. This and the following messages are from version 7.
    Relay(LeaderTerm, LeaderRequest),
    /// An `Execute` of this origin, from its relay.
    ExecuteFor(StoreId, LeaderTerm, LeaderRequest),
    /// Answered by the `Status` of this store, which the sender cannot reach.
    StatusOf(StoreId),
    /// Answered by `Range`, for a [repair](crate::repair). Since version 8.
    ReadRange(Box<RangeRequest>),
    /// For a [read-only](crate::read_only) leader. Answered by `Executed`, and never has an effect. Since version 9.
    ExecuteReadOnly {
        request: LeaderRequest,
        /// Whether the origin has submitted it as a read.
        is_read: bool,
        /// Whether the request must follow an earlier write whose outcome is unknown.
        is_ordered: bool,
    },
    /// Has no answer. Since version 9.
    Copying(CopierHeartbeat),
}

#[derive(Serialize, Deserialize)]
pub enum RaftMessage {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<ReplicaId>),
    /// The next part of the snapshot that the receiver collects in `area`. Answered by `Done` once it is durable.
    Chunk {
        area: u64,
        number: u64,
        pairs: Pairs,
    },
    /// Follows the last chunk. Answered by `Installed`.
    Install {
        vote: Vote,
        chunks: u64,
        checkpoint: Box<Checkpoint>,
    },
    /// The leader of this term has stopped writing, and asks the receiver to start an election. Answered by `Done`.
    TakeOver(u64),
    /// Answered by `Done` once the receiver has applied this index.
    AwaitApplied(u64),
    /// Answered by `Done` if the receiver [promises](crate::raft::promise) not to vote. Since version 7.
    RenewLease(LeaseId),
    /// The leader no longer relies on that promise. Answered by `Done`. Since version 7.
    EndLease(LeaseId),
    /// Like `TakeOver`, from an impaired leader, which gets the leadership back when it has recovered. Since version 7.
    StandIn(u64),
}

#[derive(Serialize, Deserialize)]
pub enum Response {
    Executed(Executed),
    /// This attempt had no effect.
    NotLeader,
    Status(Box<Status>),
    Appended(AppendEntriesResponse<ReplicaId>),
    Voted(Box<VoteResponse<ReplicaId>>),
    Installed(Vote),
    Done,
    /// The outcome of a request that changed nothing. It is valid if this replica of the receiver still follows the
    /// leader, because the two are a majority. Since version 6.
    Unconfirmed(ReplicaId, Executed),
    Range(Range),
}

/// Asks for the entries of the map that follow `after`, in the given state or a later one.
#[derive(Clone, Serialize, Deserialize)]
pub struct RangeRequest {
    pub generation: u32,
    pub applied: Option<LogId>,
    pub header: Header,
    pub after: Bytes,
}

#[derive(Serialize, Deserialize)]
pub enum Range {
    /// Empty at the end of the map. Has the index of their state, if that may be a later one.
    Current(Pairs, Option<u64>),
    /// The next entry in another state.
    Outdated(Bytes, Bytes),
    Unreadable,
    /// Like `Current`, without the entries that damage hides.
    Partial(Pairs, Option<u64>),
}

impl RaftMessage {
    /// Whether it has a state in which the shard serves requests.
    pub fn has_open_state(&self) -> bool {
        let is_open = |header: &Header| !header.is_closed && header.batch.number > 0;
        match self {
            RaftMessage::Append(request) => request.entries.iter().any(|entry| match &entry.payload {
                EntryPayload::Normal(batch) => is_open(&batch.header),
                _ => false,
            }),
            RaftMessage::Install { checkpoint, .. } => is_open(&checkpoint.header),
            _ => false,
        }
    }
}

impl Response {
    pub fn into_status(self) -> Option<Status> {
        if let Response::Status(status) = self { Some(*status) } else { None }
    }
}

#[derive(Serialize, Deserialize)]
pub struct Executed {
    pub outcome: Outcome,
    /// A replica that has applied this index has the state that the request saw and left.
    pub index: u64,
    /// For each message that the request published. Empty if the replies were recorded earlier.
    pub receivers: Vec<u64>,
    /// The replicas that are known to have the batch. Only for native requests, and those that wait for replicas.
    pub holders: Vec<StoreId>,
}

/// One leader's term. A request is valid only there, so a delayed copy cannot run under a later leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct LeaderTerm {
    pub generation: u32,
    pub term: u64,
    pub leader: StoreId,
}

#[derive(Serialize, Deserialize)]
pub struct Heartbeat {
    pub route: LeaderTerm,
    /// No replica needs the log up to this index.
    pub purged: Option<u64>,
    /// The receiver's replica, if it has lost entries that it had acknowledged.
    pub reverted: Option<ReplicaId>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Status {
    pub store: StoreId,
    /// The ring that the node acts on. `None` until it has read its disk.
    pub epoch: Option<Epoch>,
    pub replica: Option<ReplicaStatus>,
    /// Set by a leader that reaches a majority.
    pub leading: Option<Leading>,
    /// Since version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStatus>,
}

impl Status {
    pub fn replicas(&self) -> impl Iterator<Item = &ReplicaStatus> {
        self.replica.iter().chain(self.recovery.iter().flat_map(|recovery| &recovery.retired))
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct RecoveryStatus {
    /// A replica that no longer votes but still has its data. Its `is_running` says whether it could run.
    pub retired: Option<ReplicaStatus>,
    pub is_founding: bool,
    /// Whether the store has a replica that it discards once an operator accepts the loss.
    pub has_unusable_replica: bool,
    pub is_store_damaged: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ReplicaStatus {
    pub id: ReplicaId,
    pub generation: u32,
    pub is_running: bool,
    pub is_damaged: bool,
    /// The disk has failed or hangs.
    pub is_stalled: bool,
    pub is_full: bool,
    pub term: u64,
    pub last_log: Option<LogId>,
    pub applied: Option<LogId>,
    /// The leader, if it is reachable and has sent a heartbeat recently.
    pub leader: Option<StoreId>,
    /// The number of voters that its node has a link to, including itself.
    pub reachable_voters: usize,
    /// Two sets during a change, which both need a majority.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The disk is too full even for deletes. Since version 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exhausted: bool,
}

impl ReplicaStatus {
    /// An empty learner of a later generation does not outrank a replica that has data.
    pub fn position(&self) -> Option<(u32, LogId)> {
        self.last_log.map(|last| (self.generation, last))
    }

    pub fn is_voter(&self) -> bool {
        self.voters.iter().any(|voters| voters.contains(&self.id))
    }

    pub fn can_write(&self) -> bool {
        !self.is_stalled && !self.is_exhausted
    }

    pub fn is_healthy(&self) -> bool {
        self.is_running && !self.is_damaged && !self.is_stalled
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Leading {
    pub route: LeaderTerm,
    pub is_serving: bool,
    /// The voters and learners, including those whose removal is not committed.
    pub members: BTreeSet<ReplicaId>,
    pub applied: Option<LogId>,
    pub report: GroupReport,
    /// Since version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commands_per_s: Option<u64>,
    /// See [`crate::read_only`]. Since version 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
}

impl Message {
    /// Roughly the size of the log entries or snapshot data in the message.
    pub fn bulk_bytes(&self) -> usize {
        const ENTRY_BYTES: usize = 256;
        const CREATED_BYTES: usize = 9;
        const PAIR_BYTES: usize = 10;
        let Message::Raft(_, _, message) = self else { return 0 };
        let entry_bytes = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(batch) => ENTRY_BYTES + batch.bytes() + CREATED_BYTES * batch.created.len(),
            _ => ENTRY_BYTES,
        };
        match &**message {
            RaftMessage::Append(request) => request.entries.iter().map(entry_bytes).sum(),
            RaftMessage::Chunk { pairs, .. } => {
                pairs.iter().map(|(key, value)| PAIR_BYTES + key.len() + value.len()).sum()
            }
            _ => 0,
        }
    }
}

pub fn encode(value: &impl Serialize) -> Bytes {
    encode_bulk(value, 0)
}

/// Allocates `bulk_bytes` more in advance. A large buffer that grows is copied, and ends up to twice as large.
pub fn encode_bulk(value: &impl Serialize, bulk_bytes: usize) -> Bytes {
    const USUAL_BYTES: usize = 256;
    let mut out = Vec::with_capacity(USUAL_BYTES + bulk_bytes);
    msgpack::append(value, &mut out);
    out.into()
}

pub fn decode<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, String> {
    blob::within(bytes, || msgpack::decode(bytes)).map_err(|error| error.to_string())
}
