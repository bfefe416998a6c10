//! The node's metrics. A variant's doc comment is its help text in `/metrics` and in `docs/reference/metrics.md`.

use kv_core::request::{Answer, Failure};

macro_rules! named {
    ($(#[$doc:meta])* $type:ident { $($(#[doc = $help:literal])* $variant:ident => $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $type { $($(#[doc = $help])* $variant,)* }

        impl $type {
            /// All variants, in declaration order.
            pub const ALL: &'static [$type] = &[$($type::$variant,)*];

            /// The metric name or label value.
            pub fn name(self) -> &'static str {
                match self { $($type::$variant => $name,)* }
            }

            /// The one-sentence description.
            pub fn help(self) -> &'static str {
                match self { $($type::$variant => concat!($($help),*).trim_ascii(),)* }
            }
        }
    };
}

named! {
    /// A count that only increases.
    Counter {
        /// Reads coordinated.
        Reads => "reads",
        /// Writes coordinated, deletes included.
        Writes => "writes",
        /// Writes forwarded to a primary replica.
        Forwards => "forwards",
        /// Key listing pages served.
        ListPages => "list_pages",
        /// Reads that found no value.
        NotFound => "not_found",
        /// Reads that found more than one sibling.
        SiblingReads => "sibling_reads",
        /// Requests that failed because too few replicas were available.
        QuorumFailures => "quorum_failures",
        /// Requests that timed out.
        Timeouts => "timeouts",
        /// Requests rejected because a limit was reached.
        Overloaded => "overloaded",
        /// Strict requests rejected because this node had no lease.
        RingMayBeStale => "ring_may_be_stale",
        /// Operations continued or restarted under a newer ring.
        Rebased => "rebased",
        /// Writes resent after a connection to a peer was lost.
        SentAgain => "sent_again",
        /// Replica responses that made the coordinator wait for a newer ring.
        RingAwaited => "ring_awaited",
        /// Requests rejected as invalid.
        Refused => "refused",
        /// Reads that contacted an extra replica because another was slow.
        Hedges => "hedges",
        /// Read repairs: stale replicas that were sent a newer version after a read.
        ReadRepairs => "read_repairs",
        /// Read repairs skipped because the repair budget was exhausted.
        ReadRepairsSkipped => "read_repairs_skipped",
        /// Objects received from coordinators.
        ReplicaStores => "replica_stores",
        /// Objects returned to coordinators.
        ReplicaFetches => "replica_fetches",
        /// Requests served as a replica, excluding rebalancing, handoff, repair and reaping.
        ReplicaRequests => "replica_requests",
        /// Requests rejected because their ring was older than the replica's.
        ReplicaMoved => "replica_moved",
        /// Requests that waited for a newer ring.
        ReplicaParked => "replica_parked",
        /// Messages dropped because their deadline had passed.
        Late => "late",
        /// Hints stored for an unavailable primary.
        HintsStored => "hints_stored",
        /// Hints rejected because the hint budget was exhausted.
        HintsRefused => "hints_refused",
        /// Hints delivered.
        HintsDelivered => "hints_delivered",
        /// Hints delivered to the key's current primaries instead of their original target.
        HintsRedirected => "hints_redirected",
        /// Partition transfers received from other nodes.
        Transfers => "transfers",
        /// Keys received in partition transfers.
        TransferKeys => "transfer_keys",
        /// Bytes received in partition transfers.
        TransferBytes => "transfer_bytes",
        /// Keys that could not be transferred because no primary had a readable copy.
        TransferUnreadable => "transfer_unreadable",
        /// Keys this node is not a primary for, dropped after their primaries confirmed them.
        DrainDropped => "drain_dropped",
        /// Bytes sent to primaries while draining partitions.
        DrainSentBytes => "drain_sent_bytes",
        /// Tombstones and expired values purged from this node.
        TombstonesReaped => "tombstones_reaped",
        /// Idle version vector entries pruned on this node.
        ContextEntriesPruned => "context_entries_pruned",
        /// Attempts to reap a partition that were blocked.
        ReapsBlocked => "reaps_blocked",
        /// Anti-entropy sessions completed, each comparing one partition with one other primary.
        Exchanges => "exchanges",
        /// Anti-entropy sessions that failed and will be retried.
        ExchangesFailed => "exchanges_failed",
        /// Key versions compared by anti-entropy.
        ExchangeKeys => "exchange_keys",
        /// Objects received through anti-entropy.
        ExchangeReceived => "exchange_received",
        /// Objects sent through anti-entropy.
        ExchangeSent => "exchange_sent",
        /// Bytes sent and received by anti-entropy.
        ExchangeBytes => "exchange_bytes",
        /// Keys for which neither side of an anti-entropy session had a readable copy.
        ExchangeUnreadable => "exchange_unreadable",
        /// Corrupt records and unreadable ranges found on this node.
        DamagedRecords => "damaged_records",
        /// Corrupt records replaced with a copy from another replica.
        DamagedMended => "damaged_mended",
        /// Partitions rescanned from disk to verify their Merkle trees.
        MerkleVerified => "merkle_verified",
        /// Merkle leaves that verification found to be wrong.
        MerkleLeavesWrong => "merkle_leaves_wrong",
        /// Version counter regressions (lost writes or a forged causal context).
        Doubts => "doubts",
        /// Writes that storage rejected or failed.
        StorageErrors => "storage_errors",
        /// Write batches persisted.
        Syncs => "syncs",
        /// Connections to other nodes that were lost.
        LinksLost => "links_lost",
        /// Connections accepted.
        Connections => "connections",
        /// Connections closed because of invalid input.
        ConnectionErrors => "connection_errors",
        /// Connections to a TLS node that ended before authentication: bad certificate, timeout or too many at once.
        HandshakesFailed => "handshakes_failed",
        /// Successful user and administrator authentications.
        Logins => "logins",
        /// Failed authentications: no TLS, no credentials, wrong or revoked secret, or an unknown user's certificate.
        LoginsRefused => "logins_refused",
        /// Requests denied because the user lacks permission or is no longer authenticated.
        RequestsDenied => "requests_denied",
        /// Authorized administrative changes requested through this node.
        AdminChanges => "admin_changes",
        /// Internal errors that failed a request or a document.
        ContainedPanics => "contained_panics",
        /// Keys whose expired values were dropped from this node, or that it expired as the leader of a
        /// transactional bucket.
        ExpiredKeys => "expired_keys",
        /// Messages that this node has sent on its links to other nodes, pings included.
        PeerRequests => "peer_requests",
        /// Pings sent to other nodes.
        PeerPings => "peer_pings",
        /// Reads of a record or page from the storage engine.
        CacheMisses => "cache_misses",
        /// Cache misses that were seen to wait for the disk.
        SlowDiskReads => "slow_disk_reads",
        /// Batches of writes that waited for the rate limit.
        ThrottledWrites => "throttled_writes",
    }
}

named! {
    /// A value that can rise and fall.
    Gauge {
        /// Bytes of Merkle leaves in memory.
        MerkleBytes => "merkle_bytes",
        /// Deleted and expired keys whose tombstones are not purged yet.
        Tombstones => "tombstones",
        /// Keys whose values all have a TTL and are still stored, expired or not.
        ExpiringValues => "expiring_values",
        /// Entries in the largest causal context found by the last full scan.
        ContextEntriesMost => "context_entries_most",
        /// Merkle trees that are fully built.
        MerkleTrees => "merkle_trees",
        /// Merkle trees being built.
        MerkleTreesBuilding => "merkle_trees_building",
        /// Partitions that need repair because this node may be missing writes.
        NeedsSync => "needs_sync",
        /// The memory budget, storage.memory_bytes.
        MemoryBudgetBytes => "memory_budget_bytes",
        /// Resident memory of the process.
        MemoryUsedBytes => "memory_used_bytes",
        /// Memory of the writes that are not flushed to tables yet.
        MemtableBytes => "memtable_bytes",
        /// Memory of flushed writes that a long read still needs.
        SnapshotMemoryBytes => "snapshot_memory_bytes",
        /// Memory of the cached blocks of tables.
        BlockCacheBytes => "block_cache_bytes",
        /// Memory of the filters and indexes outside the block cache.
        TableIndexBytes => "table_index_bytes",
        /// Flushed tables that have not been compacted yet.
        CompactionBacklogBytes => "compaction_backlog_bytes",
        /// Above 0 writes are rate-limited, and at 100 they stop.
        WriteThrottlePercent => "write_throttle_percent",
        /// Whether a table is damaged, so that the store needs a rebuild.
        StoreDamaged => "store_damaged",
        /// Whether the data directory has a quarantined store.
        StoreQuarantined => "store_quarantined",
    }
}

named! {
    /// A latency histogram.
    Latency {
        /// A read, from arrival to response.
        Read => "read",
        /// A write, from arrival to response.
        Write => "write",
        /// From a request's arrival until its first messages to replicas are sent.
        Queue => "queue",
        /// From sending a request's first messages until a remote replica responds; one sample per replica.
        Replica => "replica",
        /// From queueing a write batch until it is persisted.
        Disk => "disk",
    }
}

named! {
    /// A histogram with one sample per read that finds a value.
    Size {
        /// Values returned by a read; more than one means siblings.
        Siblings => "siblings",
        /// Bytes of the values returned by a read.
        ObjectBytes => "object_bytes",
    }
}

named! {
    /// How a request ended.
    Outcome {
        /// The request succeeded.
        Ok => "ok",
        /// The key has no value.
        NotFound => "not_found",
        /// Too few replicas were available.
        QuorumNotMet => "quorum_not_met",
        /// A write may or may not have taken effect.
        OutcomeUnknown => "outcome_unknown",
        /// Too few replicas responded in time.
        Timeout => "timeout",
        /// A limit was reached, or the node is stopping.
        Overloaded => "overloaded",
        /// The request was strict and a node had no lease.
        RingMayBeStale => "ring_may_be_stale",
        /// The request was rejected for another reason.
        Refused => "refused",
    }
}

impl Outcome {
    pub fn of(result: &Result<Answer, Failure>) -> Outcome {
        match result {
            Ok(Answer::Read { values, .. }) if values.is_empty() => Outcome::NotFound,
            Ok(_) => Outcome::Ok,
            Err(Failure::QuorumNotMet { .. }) => Outcome::QuorumNotMet,
            Err(Failure::OutcomeUnknown(_)) => Outcome::OutcomeUnknown,
            Err(Failure::Timeout { .. }) => Outcome::Timeout,
            Err(Failure::Overloaded { .. } | Failure::ShuttingDown) => Outcome::Overloaded,
            Err(Failure::RingMayBeStale { .. }) => Outcome::RingMayBeStale,
            Err(_) => Outcome::Refused,
        }
    }
}
