//! The native protocol: length-prefixed MessagePack over TCP or TLS. `docs/reference/protocol.md` specifies the client
//! side.

/// Credentials, and the messages that manage users and report a node's security status.
pub mod access {
    pub use kv_wire::access::{
        AccessAnswer, AccessRequest, DoorsReport, Login, Secret, Straggler, StragglerReport, UserReport, UsersReport,
    };
}

/// The messages with which operators plan, commit and follow a rebalance (a ring *change*).
pub mod change {
    pub use kv_wire::change::{
        ChangeAnswer, ChangeFailure, ChangeReport, ChangeRequest, DownReport, NodePlanReport, Phases, PlanReport,
        RefusalReport, StagedReport, StoreProgress, WAITING_SHOWN_MAX, WaitingReport,
    };
}

/// Opens a connection to another node: the name lookup, and then TCP, TLS and the handshake under one timeout.
pub mod dial {
    pub use kv_wire::dial::{DialError, dial};
}

/// Replies of the anti-entropy protocol, with which two stores find and repair differences in a partition.
pub mod exchange {
    pub use kv_wire::exchange::{LeavesAnswer, SumsAnswer};
}

/// Frames: a length, then MessagePack.
pub mod frame {
    pub use kv_wire::frame::{FrameError, FrameLimits, FrameReader, GREETING, Splitter, decode, encode};
}

/// The first frame in each direction: identifies both ends and negotiates the protocol version.
pub mod handshake {
    pub use kv_wire::handshake::{Hello, Keeper, MAGIC, Refusal, Role, VERSION_OF_USERS, VERSIONS, Welcome};
}

/// Packs a node's wall clock into its heartbeat reply, so that the sender can measure clock skew and round-trip time.
pub mod heartbeat {
    pub use kv_wire::heartbeat::{Told, answer, told};
}

/// The messages with which a new store joins a cluster.
pub mod join {
    pub use kv_wire::join::{Admission, Join, Joined};
}

/// Key listing: a client's request to any node, and that node's scans of the primaries.
pub mod list {
    pub use kv_wire::list::{KeyCount, ListPage, ListRequest, Listed, Scan, Scanned, ScannedKey};
}

/// The messages exchanged after the handshake, between a client and a node or between two nodes.
pub mod message {
    pub use kv_wire::message::{
        Examined, Object, ReplicaError, ScriptRequest, ToClient, ToCoordinator, ToNode, ToReplica,
    };
}

/// Sockets and the wall clock, real or simulated.
pub mod net {
    #[cfg(feature = "server")]
    pub use kv_wire::net::roomy;
    pub use kv_wire::net::{
        Accept, Detached, Listener, Simulated, Socket, Soon, Stream, World, connect, detach, hang_up, simulate,
        simulated, wall,
    };
}

#[doc(hidden)]
pub mod redis {
    pub use kv_wire::peer::{PeerRequest as RedisRequest, PeerResponse as RedisResponse, TopicKind};
}

/// Operator reports on a node, the ring, a key's replicas and the cluster.
pub mod report {
    pub use kv_wire::report::{
        AntiEntropyReport, BackupAnswer, BackupRequest, ClusterReport, DrainReport, ExchangeReport, Finding, Gap,
        HeldReport, HintReport, HintsReport, Inspect, Inspection, KeeperRole, LatencyReport, LeaseReport, Liveness,
        LocateReport, MemberReport, NookeeperReport, ParticipantReport, PeerReport, Phase, ReapReport, RepairReport,
        ReplicaReport, RingReport, Role, SESSIONS_SHOWN_MAX, ServiceReport, SessionReport, SessionState, SiblingReport,
        SnapshotReport, StatsReport, StatusReport, StoreFate, TombstonesReport, TransferPhase, TransferReport,
        TransfersReport, UnderReplicated, UnsyncedReport, ZooKeeperReport,
    };
}

#[doc(hidden)]
pub mod sample {
    pub use kv_wire::sample::{LATENCY_BOUNDS_US, Sample, TrafficReport};
}

/// Parses `host:port` addresses and server lists of the form `1|host:port,2|host:port`.
pub mod servers {
    pub use kv_wire::servers::{BadAddress, BadServers, entries, is_same_place, parse_servers, split_address};
}

/// Detects a protocol from a connection's first bytes, so that a client on the wrong port gets a useful error.
pub mod stranger {
    pub use kv_wire::stranger::{Protocol, explain};
}

/// TLS for nodes and clients.
pub mod tls {
    #[cfg(feature = "server")]
    pub use kv_wire::tls::{Authority, Holder};
    pub use kv_wire::tls::{BadFile, Tls, Transport, admin_name, node_name, read};
}

/// Operator requests to the coordination service: znodes, bucket properties and rebalancing.
pub mod tree {
    pub use kv_wire::tree::{
        BucketsReport, NodeStat, Seen, TreeAnswer, TreeFailure, TreeNode, TreeRequest, Watched, WatchedNode,
    };
}
