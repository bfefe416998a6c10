//! The coordination service, and the cluster metadata stored in it.

pub use kv_coordination::{Membership, SharedSession};

/// The provider-independent interface of the coordination service.
pub mod api {
    pub use kv_coordination::api::{Answer, Error, Read, Service, Session, SessionState, Watch};
}

/// The clock for sessions and leases.
pub mod clock {
    pub use kv_coordination::clock::since_boot;
}

/// The conformance suite that every provider of the coordination service must pass.
pub mod conformance {
    pub use kv_coordination::conformance::{
        Harness, Killed, PATIENCE, children_are_listed, concurrent_increments_all_count, created_nodes_are_read,
        ended_sessions_are_refused_everything, ephemerals_vanish_when_their_holder_dies,
        ephemerals_vanish_when_their_session_is_closed, large_data_is_stored_and_larger_refused, multi_checks,
        multi_is_all_or_nothing, multi_sees_its_own_changes, nodes_are_created_once_and_below_others,
        nodes_are_deleted, overlapping_writes_all_happen, reads_see_earlier_writes_of_their_session, revisions_rise,
        sequential_nodes_are_numbered, sessions_are_told_apart, sync_catches_up,
        the_leader_is_followed_by_the_next_candidate, versions_guard_nodes, watches_end_with_their_session,
        watches_leave_no_change_unnoticed, watches_tell_of_a_node, watches_tell_of_a_subtree, watches_tell_of_children,
        watches_tell_of_vanished_ephemerals,
    };
}

/// An in-memory, single-process coordination service for `--dev` and tests.
pub mod local {
    pub use kv_coordination::local::Local;
}

/// Nookeeper: the coordination service embedded in KV's nodes and replicated with Raft (openraft).
pub mod nookeeper {
    pub use kv_coordination::nookeeper::{
        FoundError, Judge, Nookeeper, Parts, SessionStatus, StartError, Status, Timing,
    };

    /// openraft's async runtime: tokio with a seedable random number generator.
    pub mod runtime {
        pub use kv_coordination::nookeeper::runtime::{SeededRuntime, seed};
    }

    /// A replica's Raft storage and applied state.
    pub mod store {
        pub use kv_coordination::nookeeper::store::{
            FileError, LogStore, Machine, OpenError, PathError, RecoverError, Recovered, Replica, Survey, open,
            recover, recover_path, survey, survey_path,
        };
    }

    /// The types that parameterize openraft.
    pub mod types {
        pub use kv_coordination::nookeeper::types::{Endpoint, RaftId, Roster, Types};
    }
}

/// The cluster metadata that KV keeps in the coordination service.
pub mod registry {
    pub use kv_coordination::registry::{
        ALARMS, Admitted, Alarm, AlarmKind, BUCKETS, BucketChanges, BucketRecord, CHANGE, CLUSTER, ClusterRecord,
        Error, Founding, Joiner, LIVE, Live, PLAN, Predecessor, RING, ROOT, Reader, Rest, RingMember, RingRecord,
        STORES, Staged, Standing, StoreRecord, StoreState, StoredError, TRANSFERS, USERS, Verdict, View, Was,
        acknowledge, all_properties, buckets, decode_membership, differences, dismiss, encode_membership, found, judge,
        judge_by, predecessor, properties, raise, read, recovered, register, set_bucket,
    };

    /// The stored state of a rebalance: staging, committing, driving and rolling back.
    pub mod change {
        pub use kv_coordination::registry::change::{
            ChangeRecord, Driven, MemberChange, Next, PlanRecord, Settings, Terms, TransferRecord, advance_once, clear,
            commit, down_report, facts, forget, leaving, next, plan, plan_report, progress, report_arrived,
            report_drained, report_emptied, report_unsynced, set_auto_remove_after, stage, target, turn_back,
        };
    }

    /// User updates, and tracking which nodes have applied them.
    pub mod users {
        pub use kv_coordination::registry::users::{acknowledge, change, missing};
    }
}

/// The replicated state machine: the tree, its sessions and their limits.
pub mod state {
    pub use kv_coordination::state::{
        Action, Answer, Applied, Command, GenerationError, IN_FLIGHT_MAX, Numbered, Reply, Sequences, SnapshotError,
        State,
    };
}

/// Status reports of the coordination service's providers.
pub mod status {
    pub use kv_coordination::status::{SharedStatus, Status, ZooKeeperStatus};
}

/// The znode tree, following ZooKeeper's data model.
pub mod tree {
    pub use kv_coordination::tree::{
        Change, Content, CreateMode, Event, EventKind, GENERATION_MAX, Limit, Limits, Listing, Outcome, Path,
        PathError, Refusal, Revision, SEQUENCE_DIGITS, SessionId, Stat, Tree, generation_of, in_generation,
    };
}

/// Matches tree events to watches.
pub mod watch {
    pub use kv_coordination::watch::{WatchId, Watched, Watches};
}

/// Delivers session states and watch notifications to a replica's local clients.
pub mod watchers {
    pub use kv_coordination::watchers::Watchers;
}

/// The provider for an external ZooKeeper ensemble, version 3.6 or later.
pub mod zookeeper {
    pub use kv_coordination::zookeeper::{BadServers, ZooKeeper};
}
