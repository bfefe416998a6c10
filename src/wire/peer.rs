//! Requests between nodes, for everything but the replication of single keys.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bytes::Bytes;
use kv_core::collection::Kind;
use kv_core::id::{Epoch, NodeId, Partition, StoreId};
use kv_core::impairment::HealthReport;
use kv_core::key::Key;
use kv_core::recovery::{ElectionReport, StoreReport};
use kv_core::request::{Failure, Request, Value};
use kv_core::topic_filter::FilterUpdate;
use kv_core::transfer::log_search::{LogPage, LogQuery};
use kv_core::version::{Context, Timestamp};
use serde::{Deserialize, Serialize};

pub use crate::message::ToCoordinator::PeerReply;
pub use crate::message::ToReplica::PeerMessage;
use crate::publication::{MessageBatch, Publication};
use crate::report::StatsReport;
use crate::sizes::{BucketSizes, SizeRequest};
use crate::workload::WorkloadReport;

/// What a client subscribes to. Each kind has its own namespace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TopicKind {
    Channel,
    Pattern,
    Shard,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// An empty list or sorted set has received an element. Not answered; if it is lost, waiters notice later.
    Wake { key: Key, kind: Kind },
    /// Runs a read-only program on the result of a quorum read, with the receiver's pages. Answered by `Evaluated`.
    Query {
        key: Key,
        values: Vec<Value>,
        #[serde(with = "kv_core::blob")]
        program: Bytes,
    },
    /// Counts the receiver's subscribers of these topics, or of all topics of the kind. Answered by `Topics`.
    Topics { kind: TopicKind, names: Option<Vec<Bytes>> },
    /// Like `ToReplica::Forward`, for a request that may join its key's queue, with constraints. Answered by
    /// `ToCoordinator::Forwarded`, or by `ToCoordinator::ClaimRefused` if the receiver could not meet
    /// [`Constraints::until`] and did nothing.
    Forward(Box<ForwardedCommand>),
    /// A request to the key's replica.
    Pages { key: Key, request: PageRequest },
    /// A message between the Raft groups of transactional buckets. Answered by `Group`.
    Group(#[serde(with = "kv_core::blob")] Bytes),
    /// Asks for the sizes of the buckets in some of the receiver's partitions. Answered by `Sizes`.
    Sizes(SizeRequest),
    /// Asks for the receiver's Redis address, and tells it the name that a Sentinel client uses. Answered by
    /// `Endpoint`. Without an answer, clients are not sent to the receiver.
    Endpoint { master_name: Option<String> },
    /// Lists or closes the receiver's Redis connections. Answered by `Clients`. Never resent.
    Clients(ClientQuery),
    /// Answered by `Workload`. The receiver samples its requests for a while afterwards.
    Workload,
    /// Answered by `Stats`.
    Stats,
    /// The function libraries have changed. Answered by `Receivers`.
    InvalidateFunctions,
    /// Delivers messages to the receiver's subscribers. Answered by `Delivered`, and sent again until it is.
    Messages(Box<MessageBatch>),
    /// The sender is about to run a `FUNCTION` command that its client may also send to the receiver. Answered by
    /// `Receivers`. If it is lost, that repetition fails.
    ExpectRepeat { digest: u64 },
    /// A request to the partition's replica.
    Repair { partition: Partition, request: RepairRequest },
    /// Asks for a `Wake` for the keys with these tokens. Answered by `Receivers`. If it is lost, waiters notice an
    /// element later.
    AwaitKeys { tokens: Vec<u64> },
    /// Answered by `Filter`: at once if `is_first`, and otherwise when the receiver's subscriptions change. It also
    /// acknowledges the previous answer. The sender uses the filter until `lease_ms` after each ping on this link, so
    /// zero ends that, and is not answered.
    FollowFilter { is_first: bool, lease_ms: u32 },
    /// The sender's measurements and its verdict on itself. Not answered. A verdict expires unless it is repeated.
    Health(Box<HealthReport>),
    /// Answered by `StoreReport`. With a time, the receiver starts to read all its data, unless it has since then.
    StoreReport { verified_within_ms: Option<u64> },
    /// Answered by `Echo` with the same bytes. If either is lost, the link does not carry large packets.
    Echo(#[serde(with = "kv_core::blob")] Bytes),
    /// Asks the receiver to send `Messages` to a peer that the sender cannot reach. Without a batch, it only asks
    /// whether the receiver reaches that peer. Answered by `Delivered` or `Unreachable`.
    RelayMessages { to: StoreId, batch: Option<Box<MessageBatch>> },
    /// Opens the feature gate of a node of release 0.1.7. Not answered, and repeated on each new link. Until its gate
    /// is open, such a node sends one of the aliases.
    #[serde(alias = "EnableCollections", alias = "EnableStreams")]
    #[serde(alias = "EnableVersion6", alias = "EnableVersion7", alias = "EnableVersion8")]
    EnableVersion9,
    /// Answered by `ElectionReport`. Without an answer, status assumes that the receiver can be elected.
    ElectionReport,
    /// Replaces `EnableVersion9` once the sender knows that every member has version 10.
    EnableVersion10,
}

/// The requests of anti-entropy and transfers that [`crate::exchange`] lacks.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum RepairRequest {
    /// Answered by `Log`. If it is lost, it is sent again.
    SearchLog(LogQuery),
    /// Stores those objects of a transfer or a restore that need no merge. Answered by `Ingested` once they are
    /// durable.
    Ingest { epoch: Epoch, deadline_ms: u32, objects: Vec<(Key, Bytes)> },
    /// Ends a transfer. Answered by `Readable`, or fails with `ReplicaError::Unreadable` if the receiver's scans of the
    /// partition skip a damaged range. If it is lost, it is sent again.
    CheckReadable,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ClientQuery {
    /// A connection must match all of them.
    pub filters: Vec<ClientFilter>,
    pub kills: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum ClientFilter {
    Ids(BTreeSet<u64>),
    Except(NodeId, u64),
    Node(NodeId),
    Address(SocketAddr),
    LocalAddress(SocketAddr),
    /// Anonymous connections count as those of `default`.
    User(String),
    /// Exactly the connections of this user.
    Owner(Option<String>),
    Name(Bytes),
    Subscribed(bool),
    AgeMin {
        seconds: u64,
    },
}

impl ClientFilter {
    fn weight(&self) -> usize {
        match self {
            ClientFilter::Ids(ids) => ids.len() * size_of::<u64>(),
            ClientFilter::User(user) => user.len(),
            ClientFilter::Name(name) => name.len(),
            _ => size_of::<ClientFilter>(),
        }
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct MatchedClients {
    pub count: usize,
    /// As in `CLIENT LIST`. Empty if the connections were closed.
    pub lines: String,
}

/// A node that serves Redis clients.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    pub node: NodeId,
    pub store: StoreId,
    pub host: String,
    pub port: u16,
    /// When it began to serve, in milliseconds since 1970.
    pub started_ms: u64,
    /// Set if it leads a transactional database 0.
    pub leader_term: Option<u64>,
    /// `None` if `port` is for all clients. Releases before 0.1.8 cannot decode it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ports: Option<RedisPorts>,
}

/// The ports of a node whose Redis listeners accept either TLS or plaintext.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RedisPorts {
    pub plain: Option<u16>,
    pub tls: Option<u16>,
}

impl Endpoint {
    /// A client stays with the kind of connection that it uses, if the node has a port for that.
    pub fn port_for(&self, is_encrypted: bool) -> u16 {
        self.ports.and_then(|ports| if is_encrypted { ports.tls } else { ports.plain }).unwrap_or(self.port)
    }
}

/// Clients split `+switch-master` at spaces, so a name with spaces could forge its addresses.
pub fn is_master_name(name: &str) -> bool {
    (1..=255).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The requests with which replicas bring each other up to date on one key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PageRequest {
    /// Like `ToReplica::Store` of the newest object on `source`, from which the receiver fetches the pages that it
    /// lacks. The key's later writes wait for it. [`PeerResponse::Copied`] precedes the answer. If the receiver is the
    /// source, it verifies its pages instead.
    Copy {
        epoch: Epoch,
        source: StoreId,
        hint: Option<StoreId>,
    },
    /// Answered by `Opened` once the newest object is durable.
    Open,
    /// Requests pages of a snapshot by slot and hash. Answered by `Pages`, which may have only the first of them.
    Read {
        snapshot: u64,
        pages: Vec<(u64, u64)>,
    },
    /// Not answered. If it is lost, the snapshot times out.
    Close {
        snapshot: u64,
    },
    /// Like `Open`, but the object may be a delta for a replica that has seen this context.
    Changes {
        seen: Box<Context>,
    },
    /// Holds back other nodes' writes until `Unpin`, and replicates local ones as deltas. This and the following
    /// requests go only to the local store, and are not answered.
    Pin,
    Unpin,
    /// Keeps the key's record as a hint for a primary that has missed a write.
    Hint {
        target: StoreId,
    },
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ForwardedCommand {
    pub epoch: Epoch,
    pub deadline_ms: u32,
    pub request: Request,
    /// When the value of a `Put` expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// Whether the request joins its key's queue.
    pub is_ordered: bool,
    pub constraints: Constraints,
}

/// How a command must be ordered among the others on its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Constraints {
    /// An earlier write with an unknown outcome has at most this timestamp. The command must outrank it.
    pub after: Option<Timestamp>,
    /// The highest timestamp that the command's write may get.
    pub until: Option<Timestamp>,
    pub hold: Option<Hold>,
}

/// While a key is held, its queue runs only the requests that have the holder's token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hold {
    pub token: u64,
    pub action: HoldAction,
}

/// Only `Use` executes the request. The others come with an empty program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum HoldAction {
    Acquire,
    Renew,
    Use,
    Release,
}

impl Constraints {
    /// The request's hold, if the request only manages that.
    pub fn hold_change(&self) -> Option<Hold> {
        self.hold.filter(|hold| hold.action != HoldAction::Use)
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    Evaluated(Result<Bytes, Failure>),
    Receivers(u64),
    /// Each message's number of receivers.
    Delivered(Vec<u64>),
    /// Each topic that has subscribers, and their number.
    Topics(Vec<(Bytes, u64)>),
    /// The encoded object, and the snapshot that has its pages unless they are attached.
    Opened {
        object: Option<Bytes>,
        snapshot: Option<u64>,
    },
    Pages(Vec<Bytes>),
    /// The size of the pages that a copy has fetched, for the sender's rate limit.
    Copied {
        bytes: u64,
    },
    Sizes(BucketSizes),
    /// `None` if the receiver dropped the message.
    Group(#[serde(with = "kv_core::blob::option")] Option<Bytes>),
    /// `None` if the receiver has no Redis port, is starting or stopping, or reaches too few nodes for a quorum.
    Endpoint(Option<Box<Endpoint>>),
    Clients(MatchedClients),
    Workload(Box<WorkloadReport>),
    Stats(Box<StatsReport>),
    Log(Box<LogPage>),
    Readable,
    Echo(#[serde(with = "kv_core::blob")] Bytes),
    Unreachable,
    StoreReport(Box<StoreReport>),
    Filter(Box<FilterUpdate>),
    /// Each object of `rest` needs a request of its own.
    Ingested {
        rest: Vec<(Key, Bytes)>,
    },
    /// `None` if the receiver has no working replica of the coordination service.
    ElectionReport(Option<Box<ElectionReport>>),
}

pub(crate) fn weight_of(objects: &[(Key, Bytes)]) -> usize {
    objects.iter().map(|(key, object)| key.name.len() + object.len()).sum()
}

impl PeerRequest {
    /// The size of the payload in bytes.
    pub fn weight(&self) -> usize {
        match self {
            PeerRequest::EnableVersion9
            | PeerRequest::EnableVersion10
            | PeerRequest::ElectionReport
            | PeerRequest::StoreReport { .. }
            | PeerRequest::Workload
            | PeerRequest::InvalidateFunctions
            | PeerRequest::ExpectRepeat { .. }
            | PeerRequest::FollowFilter { .. }
            | PeerRequest::Repair { request: RepairRequest::CheckReadable, .. }
            | PeerRequest::RelayMessages { batch: None, .. }
            | PeerRequest::Stats => 0,
            PeerRequest::Messages(batch) | PeerRequest::RelayMessages { batch: Some(batch), .. } => {
                batch.messages.iter().map(Publication::weight).sum()
            }
            PeerRequest::Clients(query) => query.filters.iter().map(ClientFilter::weight).sum(),
            PeerRequest::Endpoint { master_name } => master_name.as_ref().map_or(0, String::len),
            PeerRequest::Repair { request: RepairRequest::SearchLog(query), .. } => query.weight(),
            PeerRequest::Repair { request: RepairRequest::Ingest { objects, .. }, .. } => weight_of(objects),
            PeerRequest::Health(report) => report.weight(),
            PeerRequest::Group(message) | PeerRequest::Echo(message) => message.len(),
            PeerRequest::Sizes(request) => size_of_val(&request.partitions[..]),
            PeerRequest::AwaitKeys { tokens } => size_of_val(&tokens[..]),
            PeerRequest::Wake { key, .. } => key.name.len(),
            PeerRequest::Query { key, values, program } => {
                key.name.len() + program.len() + values.iter().map(Value::weight).sum::<usize>()
            }
            PeerRequest::Topics { names, .. } => names.iter().flatten().map(Bytes::len).sum(),
            PeerRequest::Forward(command) => command.request.weight(),
            PeerRequest::Pages { key, request: PageRequest::Read { pages, .. } } => {
                key.name.len() + size_of_val(&pages[..])
            }
            PeerRequest::Pages { key, .. } => key.name.len(),
        }
    }
}

impl PeerResponse {
    /// The size of the payload in bytes.
    pub fn weight(&self) -> usize {
        match self {
            PeerResponse::Evaluated(result) => result.as_ref().map_or(0, Bytes::len),
            PeerResponse::Receivers(_)
            | PeerResponse::Copied { .. }
            | PeerResponse::Readable
            | PeerResponse::ElectionReport(_)
            | PeerResponse::Unreachable => 0,
            PeerResponse::Echo(padding) => padding.len(),
            PeerResponse::StoreReport(report) => size_of::<u64>() * (report.shards.len() + report.incomplete.len()),
            PeerResponse::Delivered(counts) => size_of_val(&counts[..]),
            PeerResponse::Clients(found) => found.lines.len(),
            PeerResponse::Workload(report) => report.weight(),
            PeerResponse::Stats(report) => report.counters.iter().map(|(name, _)| name.len() + size_of::<u64>()).sum(),
            PeerResponse::Endpoint(found) => found.as_ref().map_or(0, |found| size_of::<Endpoint>() + found.host.len()),
            PeerResponse::Opened { object, .. } => object.as_ref().map_or(0, Bytes::len),
            PeerResponse::Group(response) => response.as_ref().map_or(0, Bytes::len),
            PeerResponse::Filter(update) => size_of_val(&update.added[..]) + size_of_val(&update.removed[..]),
            PeerResponse::Log(page) => page.weight(),
            PeerResponse::Ingested { rest } => weight_of(rest),
            PeerResponse::Sizes(sizes) => sizes.weight(),
            PeerResponse::Pages(pages) => pages.iter().map(Bytes::len).sum(),
            PeerResponse::Topics(topics) => topics.iter().map(|(name, _)| name.len() + size_of::<u64>()).sum(),
        }
    }
}
