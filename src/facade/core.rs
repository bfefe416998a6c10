//! The distribution logic as pure state machines, with no threads, sockets, clocks or random sources.

/// Users, permissions and the reasons for denying access.
pub mod access {
    pub use kv_core::access::{
        BadChange, Denied, Digest, Grant, Grants, Need, Right, Scope, User, UserChange, Users, is_name,
    };
    pub use kv_core::compat::is_denial;
}

/// Anti-entropy state machines, which keep the primaries of a partition identical.
pub mod anti_entropy {
    pub use kv_core::anti_entropy::{
        Cause, Due, Ended, Exchange, Exchanged, Look, Mark, Pair, PairId, QuietHours, Rounds, Schedule, Standing,
        Throttle,
    };
}

/// Zero-copy decoding of byte strings.
pub mod blob {
    pub use kv_core::blob::{compact, deserialize, serialize, within};

    /// Serde adapter for an optional name.
    pub mod name {
        pub use kv_core::blob::name::{deserialize, serialize};
    }

    /// Serde adapter for an optional byte string.
    pub mod option {
        pub use kv_core::blob::option::{deserialize, serialize};
    }
}

/// Bucket properties: default quorums and conflict handling.
pub mod bucket {
    pub use kv_core::bucket::{BadQuorumSize, BlindWrite, Buckets, CollectionMode, Conflict, OnSiblings, QuorumSize};
    pub use kv_core::compat::Bucket;
}

#[doc(hidden)]
pub mod collection {
    pub use kv_core::collection::{
        Collection, Contents, ContentsKind as Kind, End, Environment, MARKER, Member, ORDERED_LEN_MAX, PageError,
        PageResult, PageSource, Reservation, ScoredMember, WRONG_TYPE, check_metadata, is_marker, kind_of, paged_value,
        replace_value, value_of, wrong_type,
    };
    pub use kv_core::compat::is_wrong_type;

    pub mod merge {
        pub use kv_core::collection::merge::{
            Counter, Stamp, Writer, find, is_incomplete, is_mergeable, is_whole, outline, validate, value_of,
        };
    }

    pub mod patch {
        pub use kv_core::collection::patch::{Attachments, Plan, attach_all, plan, root_of, whole_bytes};
    }
}

/// Hints: records that a fallback stores a key on behalf of an unavailable primary.
pub mod hint {
    pub use kv_core::hint::{Backlog, Backlogs, Budget, Entry, Full, from_stored, prefix, stored};
}

/// Identifiers of nodes, stores, clusters, partitions and ring epochs.
pub mod id {
    pub use kv_core::id::{BadEpoch, ClusterId, Epoch, NodeId, Partition, Start, StoreId};
}

/// Keys, their tokens and their partitions.
pub mod key {
    pub use kv_core::key::{DEFAULT_BUCKET, Key, Token};
}

/// Size limits for a single key.
pub mod limits {
    pub use kv_core::limits::Limits;
}

/// Key listing as a paginated coverage query.
pub mod listing {
    pub use kv_core::listing::{
        BadCursor, Coverage, CoverageStep, Cursor, OwnerPage, PAGE_BYTES_MAX, PAGE_KEYS_MAX, Page, Shortfall, live,
        merge, outline,
    };
}

/// Merkle trees for anti-entropy: a summary of one partition's contents in a few kilobytes.
pub mod merkle {
    pub use kv_core::merkle::{FAN_OUT, Leaves, Sums, UNREADABLE, leaf_count};
}

/// The MessagePack reader for all frames and stored records.
pub mod msgpack {
    pub use kv_core::msgpack::{DecodeError, decode};
}

/// The bucket properties `locality`, `leader_zone`, `max_bytes` and `eviction`.
pub mod policy {
    pub use kv_core::bucket::{BadLocality, Eviction, Locality};
    pub use kv_core::compat::{BadPolicy, BucketPolicy, Policies};
}

/// Quorum logic: which replicas a request contacts, and when it has succeeded or failed.
pub mod quorum {
    pub use kv_core::quorum::Shortfall;

    /// Decides whether a replica may serve a request that was routed with a different ring.
    pub mod age {
        #[doc(hidden)]
        pub use kv_core::quorum::age::Known;
        pub use kv_core::quorum::age::{Asked, Judgement, PartitionState, Reading, Role};
    }

    /// The coordinator's state machine for one quorum read.
    pub mod read {
        pub use kv_core::quorum::read::{Candidates, NotFound, ReadAction, ReadMachine};
    }

    /// Resolves a request's options and its bucket's defaults to quorum sizes.
    pub mod size {
        pub use kv_core::compat::{read_sizes, write_sizes};
        pub use kv_core::quorum::size::QuorumSizes;
    }

    /// Counts replies against a quorum.
    pub mod tally {
        pub use kv_core::quorum::tally::{Tally, Verdict};
    }

    /// The coordinator's state machine for one quorum write.
    pub mod write {
        pub use kv_core::quorum::write::{Live, WriteAction, WriteMachine};
    }
}

/// The protocol that decides when a tombstone can be purged (reaped).
pub mod reap {
    pub use kv_core::reap::{
        Block, Candidate, Grace, ReapAnswer, ReapQuestion, Removal, Round, RoundStep, Standing, Stray, Vouched,
    };

    /// The on-disk queue of tombstones and values with a TTL.
    pub mod queue {
        pub use kv_core::reap::queue::{Entry, all, entry_of, of};
    }
}

/// Requests and their results, independent of the API that carries them.
pub mod request {
    #[doc(hidden)]
    pub use kv_core::request::Held;
    pub use kv_core::request::{
        Answer, Change, Condition, Edit, Edited, Failure, Interpret, KeyState, Kind, Lifetime, Operation, Options,
        Request, Setting, Value,
    };
}

/// The ring: the assignment of partitions to members.
pub mod ring {
    pub use kv_core::ring::assign::assign;
    pub use kv_core::ring::{
        AssignError, Member, Motion, PARTITIONS_DEFAULT, PARTITIONS_MAX, PreferenceList, REPLICATION_DEFAULT, Ring,
        RingError, Route, Slice, StandIn,
    };

    /// Computes the balanced assignment that moves the fewest replicas.
    pub mod assign {
        pub use kv_core::ring::assign::{
            AssignError, Because, Explanation, Fewest, Forced, Load, NodeShare, ZoneShare, assign, explain,
        };
    }

    /// Online rebalancing: the state machine that moves partitions between members.
    pub mod change {
        pub use kv_core::ring::change::{
            Action, Advance, ChangeStep, Direction, Facts, Hold, Marks, Moves, NodePlan, Origin, Party, Plan, Refusal,
            Situation, Standing, Suspect, Target, WINDOW_DEFAULT, Waits, advance, arrivals, copying_goes_on,
            may_remove, plan, senseless, stage, why,
        };
    }

    /// Initial placement: the primaries of each partition in a new ring.
    pub mod placement {}

    /// Preference lists: the order in which a key's replicas are contacted.
    pub mod preference {
        pub use kv_core::ring::preference::PreferenceList;
    }

    /// The routing information for one partition.
    pub mod route {
        pub use kv_core::ring::route::Route;
    }

    /// The assignment of one partition, including any transfer in progress.
    pub mod slice {
        pub use kv_core::ring::slice::{BadSlice, Motion, Slice};
    }
}

/// The load shedding controller: what fraction of requests to refuse so that the rest are answered in time.
pub mod shedding {
    pub use kv_core::shedding::{MEASURE_EVERY, Shedding};
}

/// Clock skew detection by majority.
pub mod skew {
    pub use kv_core::skew::{APART_MS_MAX, agreed};
}

/// State machines that move partition data during a rebalance.
pub mod transfer {
    #[doc(hidden)]
    pub use kv_core::transfer::Known;
    pub use kv_core::transfer::{
        Ask, Candidate, Checkpoint, Condition, Drain, Drained, Haste, Holding, KeyLookup, Objects, Pace, Phase,
        Progress, Share, Sources, Transfer, TransferId, Versions, Whom, Work, WorkAnswer, WorkStep, arrival_place,
        has_arrived, sources, turn,
    };
}

/// Causality tracking with dotted version vectors (Almeida, Baquero, Gonçalves, Preguiça, Fonte, "Scalable and accurate
/// causality tracking for eventually consistent stores", 2014).
pub mod version {
    pub use kv_core::version::{
        Actor, BadContext, Clock, Context, Dot, Malformed, Merged, Object, Payload, Record, Sibling, Summary,
        Timestamp, VersionVector, from_wall_us, is_edit, next_edit,
    };

    /// The acceptor state of per-key Paxos: which coordinator may write the result of a read-modify-write.
    pub mod fence {
        pub use kv_core::version::fence::{Ballot, Fence};
    }

    /// Minting: assigning a dot to a new write.
    pub mod mint {
        pub use kv_core::version::mint::{Doubt, Life, Minted, Time, Write};
    }
}

/// Pacing of background work, so that it adds little latency to requests.
pub mod yielding {
    pub use kv_core::yielding::{IDLE, PAUSE, PUT_OFF_MAX, STEP, Shown, UNPAUSED_MAX, judge};
}
