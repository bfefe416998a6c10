//! The messages exchanged after the handshake, between a client and a node or between two nodes.
//!
//! The sender picks an `id` for each request, unique among its unanswered requests on that connection. The reply
//! repeats it, and replies arrive in any order. Clocks differ, so `timeout_ms` and `deadline_ms` are the milliseconds
//! remaining: the receiver counts from arrival and drops expired requests before working on them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::quorum::age::Reading;
use kv_core::reap;
use kv_core::request::{Answer, Failure, Request};
use kv_core::transfer::{Objects, Versions};
use kv_core::version::Timestamp;
use kv_core::version::fence::Ballot;
use serde::{Deserialize, Serialize};

use super::access::{AccessAnswer, AccessRequest};
use super::client::{ClientResponse, EncodedRequest};
use super::exchange::{LeavesAnswer, SumsAnswer};
use super::list::{KeyCount, ListPage, ListRequest, Scan, Scanned};
use super::peer::{PeerRequest, PeerResponse, RepairRequest};
use super::report::{Inspect, Inspection};
use super::sample::Sample;
use super::tree::{TreeAnswer, TreeFailure, TreeRequest};

/// A request from a client to a node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ToNode {
    /// Reads or writes a key. Answered by [`ToClient::Answer`]. If the connection breaks first, a write's outcome is
    /// unknown.
    Call {
        id: u64,
        /// The epoch of the ring that the client used to choose this node.
        epoch: Option<Epoch>,
        request: Request,
    },
    /// Requests an operator report. Answered by [`ToClient::Shown`].
    Inspect { id: u64, what: Inspect },
    /// Runs a request on the coordination service. Answered by [`ToClient::Tree`]. If the connection breaks first, a
    /// write's outcome is unknown. The connection's ephemeral znodes are deleted when it closes.
    Tree {
        id: u64,
        /// A watch may take its `wait_ms` on top of this.
        timeout_ms: u32,
        request: TreeRequest,
    },
    /// Requests the next page of a bucket's keys. Answered by [`ToClient::Listed`]. Safe to retry on any node.
    List { id: u64, timeout_ms: u32, request: ListRequest },
    /// Checks liveness and keeps the connection open past `limits.idle_timeout_ms`. Answered by [`ToClient::Pong`].
    Ping(u64),
    /// Lists or changes users, or requests the node's security status. Answered by [`ToClient::Access`]. If the
    /// connection breaks first, a change's outcome is unknown.
    Access { id: u64, timeout_ms: u32, request: AccessRequest },
    /// Any [`ClientRequest`](super::client::ClientRequest). Answered by [`ToClient::Extension`].
    Extension { id: u64, request: EncodedRequest },
}

/// A message from a node to a client.
#[derive(Debug, Serialize, Deserialize)]
pub enum ToClient {
    /// The result of a [`ToNode::Call`].
    Answer {
        id: u64,
        /// The node's ring epoch. A client with an older ring should fetch it again.
        epoch: Epoch,
        result: Result<Answer, Failure>,
    },
    /// The report that a [`ToNode::Inspect`] requested.
    Shown { id: u64, result: Result<Box<Inspection>, Failure> },
    /// The result of a [`ToNode::Tree`] request.
    Tree { id: u64, result: Result<Box<TreeAnswer>, TreeFailure> },
    /// The page that a [`ToNode::List`] requested. After a failure the same page can be requested again.
    Listed { id: u64, epoch: Epoch, result: Result<ListPage, Failure> },
    /// Echoes the number of a [`ToNode::Ping`].
    Pong(u64),
    /// Sent unasked, with the reason: the node will answer the requests in flight and then close the connection. Send
    /// new requests to another node.
    Goodbye(String),
    /// The result of a [`ToNode::Access`] request.
    Access { id: u64, result: Result<Box<AccessAnswer>, TreeFailure> },
    /// The result of a [`ToNode::Extension`] request.
    Extension { id: u64, result: Result<Box<ClientResponse>, Failure> },
}

/// A request from a coordinator, or from background work, to a replica.
///
/// In requests for one key, `epoch` is the epoch of the key's partition in the sender's ring. In the
/// [anti-entropy](super::exchange) requests, `Leaves` to `Objects`, it is the epoch at which the partition's primaries
/// last changed. Those requests report durable data only, change nothing and are safe to retry.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ToReplica {
    /// Replicates a write: the replica merges the object with its own and answers [`ToCoordinator::Stored`] once the
    /// result is durable. Idempotent.
    Store {
        id: u64,
        epoch: Epoch,
        deadline_ms: u32,
        key: Key,
        /// The whole object after the merge, encoded.
        #[serde(with = "kv_core::blob")]
        object: Bytes,
        /// Set when the receiver is a fallback: the primary for which it keeps the object as a hint.
        hint: Option<StoreId>,
    },
    /// Reads a key's durable object. Answered by [`ToCoordinator::Fetched`].
    Fetch {
        id: u64,
        epoch: Epoch,
        deadline_ms: u32,
        key: Key,
        /// What the read relies on, which decides how the replica checks `epoch`.
        reading: Reading,
    },
    /// Asks the receiver to coordinate a write, because the sender is not in the key's preference list. Answered by
    /// [`ToCoordinator::Forwarded`]. Never resent: if the link breaks first, the outcome is unknown.
    Forward { id: u64, epoch: Epoch, deadline_ms: u32, request: Request },
    /// Reads a key's object and hints for `kv-cli locate`. Answered by [`ToCoordinator::Examined`].
    Examine { id: u64, key: Key },
    /// Reads a key range of a partition for a listing. Answered by [`ToCoordinator::Scanned`]. If no answer comes, the
    /// sender asks another primary.
    Scan {
        id: u64,
        /// The epoch of the sender's ring.
        epoch: Epoch,
        deadline_ms: u32,
        scan: Scan,
    },
    /// Requests all Merkle leaves of a partition. Answered by [`ToCoordinator::Leaves`].
    Leaves { id: u64, epoch: Epoch, partition: Partition },
    /// Requests the hashes of some nodes of a partition's Merkle tree. Answered by [`ToCoordinator::Sums`].
    Sums {
        id: u64,
        epoch: Epoch,
        partition: Partition,
        /// The tree level; the root is level 0.
        depth: u32,
        /// Indexes within that level.
        nodes: Vec<u32>,
    },
    /// Requests one page of the key versions under some Merkle leaves. Answered by [`ToCoordinator::Clocks`].
    Clocks {
        id: u64,
        epoch: Epoch,
        partition: Partition,
        /// Leaf indexes, sorted.
        leaves: Vec<u32>,
        /// Resume after this stored key: the previous page's `next`.
        after: Option<Bytes>,
        /// Maximum keys in the page. The replica may return fewer.
        limit: u32,
    },
    /// Requests one page of a partition's objects, in key order. Answered by [`ToCoordinator::Page`].
    Pull {
        id: u64,
        epoch: Epoch,
        partition: Partition,
        /// Resume after this stored key: the previous page's `next`.
        after: Option<Bytes>,
        /// Maximum object bytes in the page, unless one object is larger. The replica may return less.
        bytes_max: u32,
    },
    /// Requests the objects of specific keys. Answered by [`ToCoordinator::Page`].
    Objects {
        id: u64,
        epoch: Epoch,
        partition: Partition,
        /// Stored keys, all in this partition. Those that do not fit in the page are returned as `left_over`.
        keys: Vec<Bytes>,
    },
    /// Reports that a fallback could not keep a hint of this partition for the primary `of`. If the receiver is that
    /// primary, it repairs the partition from the others. Otherwise the sender is leaving the cluster, and the receiver
    /// notifies `of` when it is back. Answered by [`ToCoordinator::Stored`] once the report is durable. Idempotent.
    Missed { id: u64, of: StoreId, partition: Partition },
    /// One step of reaping tombstones: a check, or the removal itself. Answered by [`ToCoordinator::Reap`], or by
    /// `Failed` with [`ReplicaError::Moved`] if the rings differ or the partition is moving. Safe to retry; reaping is
    /// blocked until it is answered.
    Reap {
        id: u64,
        /// The epoch of the sender's ring.
        epoch: Epoch,
        partition: Partition,
        question: reap::ReapQuestion,
    },
    /// A [heartbeat](super::heartbeat). The connection answers [`ToCoordinator::Pong`] at once, without involving an
    /// actor.
    Ping(u64),
    /// Counts a bucket's keys that have a value in one partition. Answered by [`ToCoordinator::Counted`].
    Count {
        id: u64,
        partition: Partition,
        #[serde(with = "kv_core::blob")]
        bucket: Bytes,
    },
    /// Like `Count`, for every bucket. Answered by [`ToCoordinator::BucketsCounted`].
    CountBuckets { id: u64, partition: Partition },
    /// Like `Scan`, without the tombstones.
    ScanValues { id: u64, deadline_ms: u32, scan: Scan },
    /// Like `Scan`, for only the keys with these sorted names.
    ScanNames { id: u64, deadline_ms: u32, scan: Scan, names: Vec<Bytes> },
    /// A request to the node's script cache, answered by [`ToCoordinator::Script`]. Idempotent; a lost answer counts as
    /// a cache miss.
    Script { id: u64, request: ScriptRequest },
    /// The Paxos prepare request: promise to accept no lower ballot, and lock the key. Answered by
    /// [`ToCoordinator::Fetched`] or [`ToCoordinator::ClaimRefused`].
    Claim {
        id: u64,
        epoch: Epoch,
        deadline_ms: u32,
        key: Key,
        /// The timestamp that the sender's write will carry.
        ballot: Timestamp,
    },
    /// The Paxos accept request: like `Store`, but only if the ballot is still valid. Otherwise nothing is stored, and
    /// the answer is [`ToCoordinator::Superseded`] or [`ReplicaError::Late`].
    Propose {
        id: u64,
        epoch: Epoch,
        deadline_ms: u32,
        key: Key,
        /// The whole object after the merge, encoded.
        #[serde(with = "kv_core::blob")]
        object: Bytes,
        /// The claim that the object was written under.
        ballot: Ballot,
    },
    /// Ends the lock of a claim that will not write. Not answered; if it is lost, the lock times out.
    Release { key: Key, ballot: Timestamp },
    /// Confirms [`ToCoordinator::Drained`], so that the receiver can close the link.
    DrainedAck,
    /// Any [`PeerRequest`]. Answered by [`ToCoordinator::PeerReply`], if at all.
    #[serde(rename = "Redis")]
    PeerMessage { id: u64, request: PeerRequest },
    /// Requests the node's status and traffic. Answered by [`ToCoordinator::Sample`].
    Sample { id: u64 },
}

/// An operation on a peer's cache of Lua scripts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ScriptRequest {
    /// Returns the source that has this SHA-1 digest.
    Find([u8; 20]),
    /// Removes all scripts.
    Flush,
}

impl ToReplica {
    /// Milliseconds remaining, if the message has a deadline.
    #[inline]
    pub fn deadline_ms(&self) -> Option<u32> {
        match self {
            ToReplica::Store { deadline_ms, .. }
            | ToReplica::Fetch { deadline_ms, .. }
            | ToReplica::Forward { deadline_ms, .. }
            | ToReplica::ScanValues { deadline_ms, .. }
            | ToReplica::ScanNames { deadline_ms, .. }
            | ToReplica::Claim { deadline_ms, .. }
            | ToReplica::Propose { deadline_ms, .. }
            | ToReplica::PeerMessage {
                request: PeerRequest::Repair { request: RepairRequest::Ingest { deadline_ms, .. }, .. },
                ..
            }
            | ToReplica::Scan { deadline_ms, .. } => Some(*deadline_ms),
            ToReplica::PeerMessage { request: PeerRequest::Forward(command), .. } => Some(command.deadline_ms),
            _ => None,
        }
    }

    /// The request ID; zero for a message that has none.
    #[inline]
    pub fn id(&self) -> u64 {
        match self {
            ToReplica::Store { id, .. }
            | ToReplica::Fetch { id, .. }
            | ToReplica::Forward { id, .. }
            | ToReplica::Claim { id, .. }
            | ToReplica::Propose { id, .. }
            | ToReplica::Examine { id, .. }
            | ToReplica::Leaves { id, .. }
            | ToReplica::Sums { id, .. }
            | ToReplica::Clocks { id, .. }
            | ToReplica::Pull { id, .. }
            | ToReplica::Objects { id, .. }
            | ToReplica::Missed { id, .. }
            | ToReplica::Reap { id, .. }
            | ToReplica::Count { id, .. }
            | ToReplica::CountBuckets { id, .. }
            | ToReplica::ScanValues { id, .. }
            | ToReplica::ScanNames { id, .. }
            | ToReplica::Script { id, .. }
            | ToReplica::PeerMessage { id, .. }
            | ToReplica::Sample { id }
            | ToReplica::Scan { id, .. } => *id,
            ToReplica::Ping(_) | ToReplica::Release { .. } | ToReplica::DrainedAck => 0,
        }
    }
}

impl ToCoordinator {
    /// The request ID; zero for a message that has none.
    #[inline]
    pub fn id(&self) -> u64 {
        match self {
            ToCoordinator::Stored { id, .. }
            | ToCoordinator::Fetched { id, .. }
            | ToCoordinator::Forwarded { id, .. }
            | ToCoordinator::Failed { id, .. }
            | ToCoordinator::ClaimRefused { id, .. }
            | ToCoordinator::Superseded { id }
            | ToCoordinator::Examined { id, .. }
            | ToCoordinator::Leaves { id, .. }
            | ToCoordinator::Sums { id, .. }
            | ToCoordinator::Clocks { id, .. }
            | ToCoordinator::Page { id, .. }
            | ToCoordinator::Reap { id, .. }
            | ToCoordinator::Counted { id, .. }
            | ToCoordinator::BucketsCounted { id, .. }
            | ToCoordinator::Script { id, .. }
            | ToCoordinator::PeerReply { id, .. }
            | ToCoordinator::Sample { id, .. }
            | ToCoordinator::Scanned { id, .. } => *id,
            ToCoordinator::Pong(_) | ToCoordinator::Drained => 0,
        }
    }
}

/// A replica's reply to a [`ToReplica`] request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ToCoordinator {
    /// On `Ok`, the object of a `Store` or `Propose` is durable on this replica.
    Stored {
        id: u64,
        /// Whether the replica held a lease when it replied. Without one it does not count towards PW.
        leased: bool,
        /// Whether the replica held a concurrent value or tombstone that the object does not cover.
        met: bool,
        result: Result<(), ReplicaError>,
    },
    /// The replica's object for a `Fetch` or a granted `Claim`; `None` if it does not have the key.
    Fetched {
        id: u64,
        /// Whether the replica held a lease when it replied. Without one it does not count towards PR.
        leased: bool,
        result: Result<Option<Object>, ReplicaError>,
    },
    /// The result of a forwarded request, to be passed on to the client.
    Forwarded { id: u64, result: Result<Answer, Failure> },
    /// The object and hints that [`ToReplica::Examine`] requested.
    Examined { id: u64, result: Result<Examined, ReplicaError> },
    /// As much of the range of a [`ToReplica::Scan`] as fits in one reply.
    Scanned { id: u64, scanned: Scanned },
    /// The leaves that [`ToReplica::Leaves`] requested, or the progress of building them.
    Leaves { id: u64, result: Result<LeavesAnswer, ReplicaError> },
    /// The hashes that [`ToReplica::Sums`] requested, or the progress of building the tree.
    Sums { id: u64, result: Result<SumsAnswer, ReplicaError> },
    /// A page of key versions for [`ToReplica::Clocks`].
    Clocks { id: u64, result: Result<Versions, ReplicaError> },
    /// A page of objects for [`ToReplica::Pull`] or [`ToReplica::Objects`].
    Page { id: u64, result: Result<Objects, ReplicaError> },
    /// The result of a [`ToReplica::Reap`] step. Any removal is durable.
    Reap { id: u64, result: Result<reap::ReapAnswer, ReplicaError> },
    /// A request of any kind failed.
    Failed { id: u64, error: ReplicaError },
    /// Answers a [heartbeat](super::heartbeat), possibly with the sender's wall clock.
    Pong(u64),
    /// The result of [`ToReplica::Count`]; `None` if the replica does not know the count.
    Counted { id: u64, partition: Partition, keys: Option<u64> },
    /// The result of [`ToReplica::CountBuckets`]; `None` if the replica does not know the counts.
    BucketsCounted { id: u64, partition: Partition, buckets: Option<BTreeMap<Bytes, KeyCount>> },
    /// The answer to [`ToReplica::Script`].
    Script {
        id: u64,
        /// `None` after a miss or a flush.
        source: Option<Bytes>,
    },
    /// The key of a [`ToReplica::Claim`] is locked, or has a higher ballot. Or a forwarded command was not executed,
    /// because its write would get a higher timestamp than the sender allows.
    ClaimRefused {
        id: u64,
        /// The ballot that a retry must exceed.
        ballot: Timestamp,
    },
    /// The replica durably holds a newer command than the [`ToReplica::Propose`], has never held the proposal, and has
    /// granted no higher ballot.
    Superseded { id: u64 },
    /// The sender is stopping. It has answered every forwarded request that it executed and will execute no more, so
    /// the rest may be sent elsewhere. Sent once, unasked.
    Drained,
    /// The answer to [`ToReplica::PeerMessage`].
    #[serde(rename = "Redis")]
    PeerReply { id: u64, response: PeerResponse },
    /// The answer to [`ToReplica::Sample`].
    Sample { id: u64, sample: Box<Sample> },
}

/// An encoded [`kv_core::version::Object`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Object(#[serde(with = "kv_core::blob")] pub Bytes);

/// One replica's state for a key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Examined {
    pub object: Option<Object>,
    /// The primaries for which the object is kept as a hint.
    pub hints: Vec<StoreId>,
}

/// Why a replica did not carry out a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum ReplicaError {
    /// Its disk has failed or is full, or its node is leaving the cluster.
    #[error("the replica is read-only: {0}")]
    ReadOnly(String),
    #[error("the replica cannot read its data: {0}")]
    Unreadable(String),
    #[error("malformed object: {0}")]
    Malformed(String),
    /// The deadline passed before the request ran, or a proposal's claim is no longer valid.
    #[error("too late")]
    Late,
    /// A bounded queue is full, on the replica or on the link to it.
    #[error("overloaded: {0}")]
    Overloaded(String),
    /// The partition changed at this epoch, which is newer than the request's. Nothing was done.
    #[error("moved: the partition changed at epoch {0}")]
    Moved(Epoch),
    /// The link broke or the node is down. Produced by the sender, never sent.
    #[error("unreachable")]
    Unreachable,
    /// The object has a collection that refers to pages which it does not carry and the replica does not have. Nothing
    /// was stored.
    #[error("the replica lacks this version of the collection")]
    MissingPages,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::ClientRequest;
    use crate::frame;

    #[test]
    fn carried_requests_keep_their_bytes() {
        let request = ToNode::Extension { id: 7, request: ClientRequest::Shards.encode() };
        assert_eq!(frame::to_bytes(&request), b"\x81\xa9Extension\x92\x07\xc4\x07\xa6Shards"[..]);
        let response = ToClient::Extension { id: 7, result: Ok(Box::new(ClientResponse::IndexChanged)) };
        assert_eq!(frame::to_bytes(&response), b"\x81\xa9Extension\x92\x07\x81\xa2Ok\xacIndexChanged"[..]);

        let request = ToReplica::PeerMessage { id: 7, request: PeerRequest::Stats };
        assert_eq!(frame::to_bytes(&request), b"\x81\xa5Redis\x92\x07\xa5Stats"[..]);
        let response = ToCoordinator::PeerReply { id: 7, response: PeerResponse::Readable };
        assert_eq!(frame::to_bytes(&response), b"\x81\xa5Redis\x92\x07\xa8Readable"[..]);
    }

    #[test]
    fn every_announcement_of_the_previous_release_is_decoded() {
        for feature in ["Collections", "Streams", "Version6", "Version7", "Version8", "Version9"] {
            let announcement = frame::to_bytes(&format!("Enable{feature}"));
            assert_eq!(frame::decode::<PeerRequest>(&announcement).unwrap(), PeerRequest::EnableVersion9);
        }
    }
}
