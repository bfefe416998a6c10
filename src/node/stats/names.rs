//! What is counted and measured, with the names and the help that everybody is shown.

use crate::core::request::{Answer, Failure};

macro_rules! named {
    ($(#[$doc:meta])* $type:ident { $($(#[doc = $help:literal])* $variant:ident => $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum $type { $($(#[doc = $help])* $variant,)* }

        impl $type {
            /// All of them, in a fixed order.
            pub const ALL: &'static [$type] = &[$($type::$variant,)*];

            /// The name under which it is shown.
            pub fn name(self) -> &'static str {
                match self { $($type::$variant => $name,)* }
            }

            /// What it is, in a sentence.
            pub fn help(self) -> &'static str {
                match self { $($type::$variant => concat!($($help),*).trim_ascii(),)* }
            }
        }
    };
}

named! {
    /// A number that only rises.
    Counter {
        /// Reads coordinated.
        Reads => "reads",
        /// Writes coordinated, deletes included.
        Writes => "writes",
        /// Writes passed on to an owner.
        Forwards => "forwards",
        /// Pages of listings gathered.
        ListPages => "list_pages",
        /// Reads that found nothing.
        NotFound => "not_found",
        /// Reads that found more than one sibling.
        SiblingReads => "sibling_reads",
        /// Requests that failed because too few replicas could answer.
        QuorumFailures => "quorum_failures",
        /// Requests that ran out of time.
        Timeouts => "timeouts",
        /// Requests refused because a limit was reached.
        Overloaded => "overloaded",
        /// Strict requests refused because this node had no lease.
        RingMayBeStale => "ring_may_be_stale",
        /// Operations that went on, or began anew, by a newer ring.
        Rebased => "rebased",
        /// Writes sent once more because their links had broken.
        SentAgain => "sent_again",
        /// Answers that named a newer ring than the coordinator had: it was waited for.
        RingAwaited => "ring_awaited",
        /// Requests refused for what they ask.
        Refused => "refused",
        /// Reads that asked one replica more because another was slow.
        Hedges => "hedges",
        /// Replicas sent a newer version after a read.
        ReadRepairs => "read_repairs",
        /// Read repairs left undone for want of budget.
        ReadRepairsSkipped => "read_repairs_skipped",
        /// Objects received from coordinators.
        ReplicaStores => "replica_stores",
        /// Objects handed to coordinators.
        ReplicaFetches => "replica_fetches",
        /// Calls of requests that this node answered as a replica, as against those that move, hand off, repair and reap.
        ReplicaRequests => "replica_requests",
        /// Requests refused because their ring was older than the replica's.
        ReplicaMoved => "replica_moved",
        /// Requests that waited for a newer ring.
        ReplicaParked => "replica_parked",
        /// Messages dropped because their time had passed.
        Late => "late",
        /// Copies kept for an owner that was down.
        HintsStored => "hints_stored",
        /// Copies refused because the budget was used up.
        HintsRefused => "hints_refused",
        /// Copies delivered to their owner.
        HintsDelivered => "hints_delivered",
        /// Copies whose target owns them no more, delivered to all who do.
        HintsRedirected => "hints_redirected",
        /// Partitions copied from another store.
        Transfers => "transfers",
        /// Keys copied with them.
        TransferKeys => "transfer_keys",
        /// Bytes copied with them.
        TransferBytes => "transfer_bytes",
        /// Keys of which no owner had a record that could be read.
        TransferUnreadable => "transfer_unreadable",
        /// Keys dropped because this store does not own them and all who do have them.
        DrainDropped => "drain_dropped",
        /// Bytes of objects sent to owners that lacked them before.
        DrainSentBytes => "drain_sent_bytes",
        /// Tombstones and expired values forgotten here, because no copy of what they cover is left anywhere.
        TombstonesReaped => "tombstones_reaped",
        /// Context entries forgotten here likewise.
        ContextEntriesPruned => "context_entries_pruned",
        /// Partitions that had something to reap and in which something kept it.
        ReapsBlocked => "reaps_blocked",
        /// Partitions compared with another owner of them.
        Exchanges => "exchanges",
        /// Exchanges that could not be completed; each is tried again.
        ExchangesFailed => "exchanges_failed",
        /// Versions of keys that were compared with another owner's.
        ExchangeKeys => "exchange_keys",
        /// Objects that an exchange brought here.
        ExchangeReceived => "exchange_received",
        /// Objects that an exchange brought to another owner.
        ExchangeSent => "exchange_sent",
        /// Bytes that exchanges moved, either way.
        ExchangeBytes => "exchange_bytes",
        /// Records that neither owner had in a form that can be read.
        ExchangeUnreadable => "exchange_unreadable",
        /// Records, and gaps between them, that were found to be unreadable here.
        DamagedRecords => "damaged_records",
        /// Of these, replaced by what another owner holds.
        DamagedMended => "damaged_mended",
        /// Partitions that were read again and compared with what was known to be written.
        MerkleVerified => "merkle_verified",
        /// Merkle leaves that were found to be wrong by that.
        MerkleLeavesWrong => "merkle_leaves_wrong",
        /// Alarms: somebody knew more of this replica's own writes than itself.
        Doubts => "doubts",
        /// Writes that storage refused or failed.
        StorageErrors => "storage_errors",
        /// Batches made durable.
        Syncs => "syncs",
        /// Links to other nodes that broke.
        LinksLost => "links_lost",
        /// Connections accepted.
        Connections => "connections",
        /// Connections closed for what they sent.
        ConnectionErrors => "connection_errors",
        /// Connections to a node with TLS that ended before it was known who is there: a certificate that does not count, too slow, or too many at once.
        HandshakesFailed => "handshakes_failed",
        /// Users and administrators let in.
        Logins => "logins",
        /// Callers not let in: plain, nameless, with a wrong or revoked secret, or the certificate of no user.
        LoginsRefused => "logins_refused",
        /// Requests refused for want of a grant, or because their user is none any more.
        RequestsDenied => "requests_denied",
        /// Administrative changes asked of this node by who may make them.
        AdminChanges => "admin_changes",
    }
}

named! {
    /// A number that rises and falls.
    Gauge {
        /// Bytes of Merkle leaves in memory.
        MerkleBytes => "merkle_bytes",
        /// Keys whose last writes were deletes, not reaped yet.
        Tombstones => "tombstones",
        /// Keys with nothing but values that expire, or have, and tombstones.
        ExpiringValues => "expiring_values",
        /// Entries of the largest context that the last look through all keys has found; `limits.context_entries_max` binds it.
        ContextEntriesMost => "context_entries_most",
        /// Merkle trees that are whole.
        MerkleTrees => "merkle_trees",
        /// Merkle trees that are being made.
        MerkleTreesBuilding => "merkle_trees_building",
        /// Partitions of which this store may miss something.
        NeedsSync => "needs_sync",
    }
}

named! {
    /// A duration that is measured.
    Latency {
        /// A read, from its arrival to its answer.
        Read => "read",
        /// A write, from its arrival to its answer.
        Write => "write",
        /// From a request's arrival until its first messages leave.
        Queue => "queue",
        /// From then until another replica has answered; one measurement for each.
        Replica => "replica",
        /// From a batch's arrival at the disk's queue to its durability.
        Disk => "disk",
    }
}

named! {
    /// What reads find, one measurement for each that finds anything.
    Size {
        /// Values that a read found: more than one are siblings.
        Siblings => "siblings",
        /// Bytes of the values that a read found.
        ObjectBytes => "object_bytes",
    }
}

named! {
    /// How a request ended.
    Outcome {
        /// As it was asked.
        Ok => "ok",
        /// There was nothing to read.
        NotFound => "not_found",
        /// Too few replicas could take part.
        QuorumNotMet => "quorum_not_met",
        /// A write may have taken effect, or not.
        OutcomeUnknown => "outcome_unknown",
        /// Too few replicas answered in time.
        Timeout => "timeout",
        /// A limit was reached.
        Overloaded => "overloaded",
        /// It was strict, and a node had no lease.
        RingMayBeStale => "ring_may_be_stale",
        /// What it asks cannot be done.
        Refused => "refused",
    }
}

impl Outcome {
    /// Of this answer.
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
