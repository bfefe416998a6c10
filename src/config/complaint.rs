//! The text of the configuration errors.

use std::fmt;

use kv_core::id::NodeId;
use kv_wire::servers::{BadAddress, BadServers};
use kv_wire::tls::BadFile;

use super::coordination::CoordinationKind;

/// A configuration error, without its location.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Complaint {
    #[error("cannot be read: {0}")]
    Unreadable(String),
    #[error("cannot read {file}: {reason}; the path is relative to the node file")]
    UnreadableCluster { file: String, reason: String },
    #[error("this is a cluster file; pass a node file that refers to it, as in cluster = \"cluster.toml\"")]
    ClusterFile,
    #[error("invalid TOML: {0}")]
    Syntax(String),
    /// An unknown key, or a value of the wrong type or out of range.
    #[error("{0}")]
    Invalid(String),
    #[error("is missing; expected {0}")]
    Missing(&'static str),
    #[error("found {found}, expected {expected}")]
    Unexpected { found: String, expected: String },
    #[error(transparent)]
    Address(#[from] BadAddress),
    #[error(transparent)]
    Servers(#[from] BadServers),
    /// A partition is a prefix of the token, so their number must be a power of two.
    #[error("{partitions} is not a power of two; the nearest are {below} and {above}")]
    NotPowerOfTwo { partitions: u32, below: u32, above: u32 },
    #[error("node {id} is already listed on line {line}; node ids must be unique")]
    DuplicateId { id: NodeId, line: usize },
    #[error("{address} is already used by node {id} on line {line}; addresses must be unique")]
    DuplicateAddress { address: String, id: NodeId, line: usize },
    #[error("{listen} is already used by {by}; choose another port")]
    PortTwice { listen: String, by: &'static str },
    #[error(
        "{replication} replicas need at least {replication} nodes with a weight above 0, and {nodes} are listed; \
         add nodes or lower replication"
    )]
    TooFewNodes { replication: u8, nodes: usize },
    #[error("a bucket name must not be empty")]
    BucketNameEmpty,
    #[error(
        "bucket '{name}' of the cluster has a name longer than {limit} bytes; raise the limit or rename the bucket"
    )]
    BucketNameTooLong { name: String, limit: u32 },
    #[error("{n} replicas are more than the cluster's replication = {replication}; lower n or raise replication")]
    ReplicasAboveReplication { n: u8, replication: u8 },
    #[error("{size} cannot be met by n = {n} replicas; use 1 to {n}, or one, quorum or all")]
    QuorumOutOfRange { size: String, n: u8 },
    #[error("{size} is more than {of} = {answers}; use 0 to {answers} or raise {of}")]
    PrimariesAboveQuorum { size: String, of: &'static str, answers: u8 },
    #[error("{value} is more than {bound} = {limit}; lower it or raise {bound}")]
    Above { value: u64, bound: &'static str, limit: u64 },
    #[error(
        "{ping_ms} is more than half of timing.peer_timeout_ms = {timeout_ms}: one late ping would mark a peer as down"
    )]
    PingTooRare { ping_ms: u64, timeout_ms: u64 },
    #[error("has no effect with kind = \"{kind}\"; remove it, or set coordination.kind = \"{needs}\"")]
    OtherCoordination { kind: CoordinationKind, needs: &'static str },
    /// An even number tolerates no more failures than one voter fewer, and more than five only add latency.
    #[error("found {0} voters; list 1, 3 or 5, which tolerate 0, 1 or 2 failures")]
    VoterCount(usize),
    #[error("node {0} is listed twice; remove the duplicate")]
    VoterTwice(NodeId),
    #[error(
        "{election_ms} is less than three times coordination.heartbeat_ms = {heartbeat_ms}: \
         a late heartbeat would start an election"
    )]
    ElectionTooSoon { election_ms: u64, heartbeat_ms: u64 },
    #[error(
        "{session_ms} is less than twice coordination.election_timeout_ms = {election_ms}: \
         every leader election would expire all sessions"
    )]
    SessionTooShort { session_ms: u64, election_ms: u64 },
    #[error("'{0}' is not a valid path; use an absolute path without a trailing slash, such as /kv")]
    NotAPath(String),
    #[error("join and cluster are mutually exclusive; remove one of them")]
    JoinWithCluster,
    #[error("applies only with join; set it in this node's [[nodes]] table in the cluster file")]
    OnlyToJoin,
    #[error("{0} is a wildcard address; set advertise to an address that other nodes can reach")]
    AdvertiseUnspecified(String),
    #[error("node {id} is not in the node list, which has {listed}; correct the id or add the node to the list")]
    NotListed { id: NodeId, listed: String },
    #[error("{advertise} is not node {id}'s address in the node list, {listed}; make them equal or remove advertise")]
    AdvertiseDiffers { advertise: String, id: NodeId, listed: String },
    #[error(
        "{0} can be reached from other machines; set tls = \"tls.pem\" (create it with kv-cli certs), listen on \
         127.0.0.1, or set insecure = true (--insecure) on a network you trust"
    )]
    BeyondLoopback(String),
    #[error("{file} cannot be used: {bad}")]
    Certificates { file: String, bad: BadFile },
}

impl Complaint {
    pub(super) fn unexpected(found: impl fmt::Display, expected: impl Into<String>) -> Complaint {
        Complaint::Unexpected { found: found.to_string(), expected: expected.into() }
    }
}
