//! A KV node: the actors that serve requests and run background work.

pub use kv_node::{Node, NodeHandle, StartError};

/// Authentication and authorization, shared by the native, HTTP and Redis listeners.
pub mod access {
    pub use kv_node::clients::access::{Caller, Guard};
}

/// Admission control: bounds the requests in flight by number and by bytes.
pub mod admission {
    pub use kv_node::clients::admission::{Admission, Permit, Room, overloaded};
}

/// The anti-entropy actor: repairs this store's partitions by comparing Merkle trees with the other primaries.
pub mod anti_entropy {
    pub use kv_node::repair::anti_entropy::{AntiEntropy, AntiEntropyParts};

    /// Messages of the anti-entropy actor.
    pub mod messages {
        pub use kv_node::repair::anti_entropy::messages::{ReportAntiEntropy, StartRepair};
    }
}

/// Serves snapshots of the store for online backups.
pub mod archivist {
    pub use kv_node::backup::archivist::{Archive, Archivist, ArchivistParts};
}

/// Start-up: turns a data directory into a cluster member with a running coordination service.
pub mod bootstrap {
    pub use kv_node::cluster::bootstrap::{
        Bootstrap, BootstrapError, ClusterMember, Ending, Present, Reception, SharedHome, Thread, lock,
        refused_for_good,
    };
}

/// Detects clock skew between nodes and corrects this node's time.
pub mod clocks {
    pub use kv_node::runtime::clocks::Clocks;
}

/// The ConnectionPool actor: one multiplexed link to each other node, per arbiter.
pub mod connection_pool {
    pub use kv_node::actors::connection_pool::{ConnectionPool, PoolParts, Routes};

    /// Messages to and from a ConnectionPool.
    pub mod messages {
        pub use kv_node::actors::connection_pool::messages::{Called, LinkEvent, PeersReported, ReportPeers};
    }
}

/// The Coordinator actor: runs client requests against the replicas of their keys.
pub mod coordinator {
    pub use kv_node::actors::coordinator::{Coordinator, CoordinatorParts};

    /// Messages to a Coordinator.
    pub mod messages {
        pub use kv_node::actors::coordinator::messages::{Answers, Call, Calls, Drain, ReportLatencies};
    }
}

/// The disk writer: one thread that performs all of a node's storage writes, with group commit.
pub mod disk {
    pub use kv_node::store::disk::{Disk, FreeSpace, Gate, Ticket};
}

/// Finds keys in partitions for which this store is not a primary.
pub mod drain {
    pub use kv_node::repair::drain::Sweep;
}

/// The node's environment: clocks, randomness and the event loops that actors run on.
pub mod env {
    pub use kv_node::runtime::env::{BootTime, Env, Moment, Observer, Purpose, Simulated, now};
}

/// Runs operators' requests against the coordination service, using the node's own session.
pub mod gateway {
    pub use kv_node::admin::gateway::{Gateway, GatewayConnection, Knowledge, Registry};
}

/// Hinted handoff: delivers the writes that this node accepted as a fallback to their primaries.
pub mod handoff {
    pub use kv_node::repair::handoff::{Handoff, HandoffParts, ReportHints};
}

/// Serves an incoming link from another node.
pub mod inbound {
    #[doc(hidden)]
    pub use kv_node::peers::inbound::serve;
}

/// Answers operators' status requests by querying the node's actors and, for `locate`, other nodes.
pub mod inspector {
    pub use kv_node::admin::inspector::{Inspector, InspectorParts, Show, ShowThrough};
}

/// The lease: how long this node can be sure that its ring is current.
pub mod lease {
    pub use kv_node::cluster::lease::{Lease, Term};
}

/// Serves key listings, one page at a time, from a quorum of a partition's primaries.
pub mod lister {
    pub use kv_node::clients::lister::{Lister, ListerParts};

    /// Messages of the lister.
    pub mod messages {
        pub use kv_node::clients::lister::messages::{Count, Counted, List};
    }
}

/// Maintains the node's coordination session and follows the cluster metadata.
pub mod membership_watcher {
    pub use kv_node::actors::membership_watcher::{LastKnown, Leave, Listener, MembershipWatcher, WatcherParts};
}

/// The outgoing message queue of one connection.
pub mod outbox {
    pub use kv_node::peers::outbox::{NotTaken, Outbox, OutboxLimits, Weigh};
}

/// Purges tombstones once the deleted values can no longer reappear.
pub mod reap {
    pub use kv_node::repair::reap::{Reaper, ReaperParts};

    /// Messages of the reaper.
    pub mod messages {
        pub use kv_node::repair::reap::messages::ReportReaping;
    }
}

/// The replica actor, which serves reads and writes of this node's store.
pub mod replica {
    #[doc(hidden)]
    pub use kv_node::actors::replica::KeptTrees;
    pub use kv_node::actors::replica::{HintGauge, Missed, ReapTimes, Replica, ReplicaParts, SavedTrees};

    /// The messages of the replica actor.
    pub mod messages {
        pub use kv_node::actors::replica::messages::{
            Envelope, Flushed, Halt, HeldHint, OwnAnswer, OwnQuestion, Question, ReplicaBatch, ReplicaSink, Settle,
            Unwritten,
        };
    }

    /// Marks the partitions that need repair, because this store may be missing some of their data.
    pub mod needs_sync {
        pub use kv_node::actors::replica::needs_sync::{Change, Marked, NeedsSync, Why};
    }

    /// The replica's side of tombstone reaping; `crate::core::reap` describes the protocol.
    pub mod reaping {
        pub use kv_node::actors::replica::reaping::count_fading;
    }
}

/// Builds the ring from the cluster membership and publishes it.
pub mod ring_manager {
    pub use kv_node::actors::ring_manager::{
        Adopt, Follow, Follower, NewMembership, NotPublished, RingChanged, RingManager,
    };
}

/// The node's counters, gauges and histograms.
pub mod stats {
    pub use kv_node::stats::{Counter, Distribution, Gauge, Latency, Outcome, Size, Stats};
}

/// Batches an actor's requests to local and remote replicas.
pub mod stores {
    pub use kv_node::peers::stores::{
        AskThrough, Origin, PeerSend, StoreEvent, Stores, arbiter_of, millis, millis_left,
    };
}

/// Moves partition data during a rebalance.
pub mod transfer {
    pub use kv_node::repair::transfer::{Mover, MoverParts, Presence, Reports, ToRegistry, Watched};

    /// Derives the partitions to copy and to drain from the ring and node liveness.
    pub mod agenda {
        #[doc(hidden)]
        pub use kv_node::repair::transfer::agenda::Known;
        pub use kv_node::repair::transfer::agenda::{Aged, Agenda, AgendaInputs, Arrival, ArrivalState, Delivery};
    }

    /// Messages of the mover.
    pub mod messages {
        pub use kv_node::repair::transfer::messages::{LookAgain, ReportTransfers};
    }
}

/// Shared snapshots of the ring, the buckets, the users and the reachable peers.
pub mod view {
    pub use kv_node::cluster::view::{RingView, SharedHealth, SharedRing, SharedUsers, no_health};
}

/// The step executor shared by partition transfers, drains and anti-entropy.
pub mod work {
    pub use kv_node::repair::work::{
        AsWork, Id, Landed, Outcome, Response, Stepped, StoreLookup, Task, Terms, Works, weight,
    };
    #[doc(hidden)]
    pub use kv_node::repair::work::{Came, LookedUp};
}
