//! Injected bugs for mutation testing.
//!
//! Each mutant breaks one rule of the design, and the simulation must then find a history that violates an invariant.
//! This shows that the checkers can detect such bugs. Releases are built without the `mutants` feature, where
//! [`mutant!`](crate::mutant) is the constant `false`.

/// A bug that tests can inject.
// The enum is released, so a new variant exists only with the `mutants` feature.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// A replica acknowledges a write before it is durable.
    AnswerBeforeDurable,
    /// The coordinator counts itself towards W without storing the write.
    CountWithoutStoring,
    /// A new write drops concurrent siblings that its context does not cover.
    DropDot,
    /// A replica that lost its disk reuses its old actor IDs.
    ContinueAfterWipe,
    /// A replica reuses an actor from an earlier incarnation, although a crash may have lost that actor's last dots.
    ContinueForeignMark,
    /// A fallback reuses its actor after handing off and dropping a key.
    ContinueAfterHandoff,
    /// Replication sends only the new sibling, with the whole object's version vector.
    SendOnlyNewSibling,
    /// A write with an unknown outcome is retried as a new write.
    RetryPut,
    /// A lease is measured from a renewal's response instead of from its sending.
    LeaseFromReply,
    /// A Raft replica expires sessions by its own clock instead of through the log.
    SessionExpiryByLocalClock,
    /// A Raft replica treats its local state as current without asking the leader.
    LearnerReadAsCurrent,
    /// A Raft voter that lost its disk votes again under its old ID.
    WipedVoterVotesAgain,
    /// Start numbers are not checked, so a rolled-back store takes part in Raft.
    RolledBackVoterTakesPart,
    /// Reads switch to the new primaries before their transfers are complete.
    SwitchBeforeProof,
    /// A partition is copied and switched before all nodes write to its new primaries.
    SwitchBeforeAcknowledged,
    /// Old primaries stop taking writes before all nodes read from the new ones.
    RetireBeforeAcknowledged,
    /// A rebalance changes the preference list positions of primaries that stay.
    SurvivorsChangePlace,
    /// Before the switch, a write needs a quorum only among the new primaries, which do not serve reads yet.
    WriteQuorumInNewSetOnly,
    /// A node acknowledges an epoch while writes under an older one are in flight, and lets them complete.
    AcknowledgeWithWritesInFlight,
    /// Reads go to new primaries before they have copied the partition.
    ReadFromNewOwnersEarly,
    /// A drain drops keys before the primaries have acknowledged them.
    DropBeforeDrained,
    /// A rebalance completes while a leaving store still has hints.
    LeaveBeforeEmpty,
    /// A new primary reports its transfer complete without the final comparison.
    ReportArrivedEarly,
    /// Reaping asks only the primaries, not the other members or absent stores.
    ReapWithoutAskingAll,
    /// Reaping drops a key even if its version has changed.
    ReapUnconditionally,
    /// Reaping ignores the grace period.
    ReapBeforeGrace,
    /// A restored version is merged regardless of its age.
    MergeOutdated,
    /// Anti-entropy skips the last differing leaf.
    SkipLastLeaf,
    /// A write without a context is acknowledged even though it found a newer one that hides it.
    StayOvertaken,
    /// The hybrid clock keeps the highest offset that it has seen, also after the clocks were corrected.
    KeepClockOffset,
    /// Every claim on a key is granted, and a read-modify-write succeeds even after another node has claimed the key.
    IgnoreClaims,
    /// Concurrent writes without a context are kept as siblings.
    KeepOldCommands,
    /// A read-modify-write is acknowledged despite a conflicting write.
    IgnoreOtherWrites,
    /// A failed script's changes are kept.
    KeepWhatFailed,
    /// A read-modify-write with an unknown outcome is applied again.
    EditAgain,
    /// A key's existence is taken from the round's read, ignoring earlier changes in the same round.
    JudgeByTheRead,
    /// A connection keeps the permissions that it had at login.
    JudgeAtLoginOnly,
    /// A user change waits only for nodes that have a session.
    AwaitOnlyLiveNodes,
    /// A node acknowledges a user change without saving it to disk.
    ConfirmUsersUnsaved,
    /// The node that receives a `SET` writes it, instead of the key's first live primary.
    SetBypassesQueue,
    /// A read returns a value that only a minority holds without writing it back.
    SkipWriteBack,
    /// A `SET` is written without a claim although another node may be running the key's queue.
    StandInSkipsClaim,
    /// A stopping node accepts forwarded requests until its links close.
    StopWithoutHandover,
    /// Replicas accept a proposal under a retained claim after they have granted a higher ballot.
    ContinueFencedClaim,
    /// A round that changes nothing answers from the cached value without asking the replicas.
    AnswerFromCache,
    /// A strict read returns a value that an incomplete write on an unreachable primary can still replace.
    SkipStrictRewrite,
    /// A restarted replica forgets the ballots that it has granted.
    ForgetBallotCeiling,
    /// A primary executes a forwarded write however late it is, even after its connection's next command.
    #[cfg(feature = "mutants")]
    IgnoreTimeLimits,
    /// The command after a write with an unknown outcome does not outrank that write.
    #[cfg(feature = "mutants")]
    ForgetUnknownWrites,
    /// An ordered read counts a fallback in place of a primary that is only slow.
    HedgeToFallback,
    /// A replica applies a collection's changed pages without checking that it has the unchanged ones.
    PatchWrongBase,
    /// A write that gives an empty list or sorted set an element does not wake the waiters on other nodes.
    LoseWakeUp,
    /// A move confirms the removal from its source although the write to its destination failed.
    DropMovedElement,
    /// A replica strips expired values by its own clock alone.
    StripByOwnClock,
    /// A join drops the local elements that the other side lacks, even if it has never seen them.
    RemoveUnseenAdds,
    /// A join takes the other side's elements even if this side has removed them, so a late hint brings them back.
    ReviveRemovedElements,
    /// A mergeable write with an unknown outcome is applied again.
    RepeatIncrements,
    /// Every write of a mergeable value sets the TTL that it has seen, and so undoes a concurrent `EXPIRE`.
    #[cfg(feature = "mutants")]
    EveryWriteSetsTtl,
    /// A replica joins a delta although it has not seen its base.
    #[cfg(feature = "mutants")]
    JoinDeltaAcrossGap,
    /// A primary of another zone counts towards a local quorum.
    #[cfg(feature = "mutants")]
    CountRemoteReplica,
    /// A link between nodes sends a large message in one piece, so small ones wait behind it.
    #[cfg(feature = "mutants")]
    SendLargeMessagesWhole,
    /// The leader of a transactional bucket replies when it proposes a batch.
    #[cfg(feature = "mutants")]
    ReplyBeforeCommit,
    /// A leader executes on the uncommitted changes of its earlier term, and replicas apply the result.
    #[cfg(feature = "mutants")]
    ApplyOnWrongBase,
    /// A leader executes a resent request although its replies are recorded.
    #[cfg(feature = "mutants")]
    RunForwardedTwice,
    /// A leader answers reads without confirming its leadership.
    #[cfg(feature = "mutants")]
    ReadByDeposedLeader,
    /// A follower accepts an unconfirmed read from the leader of an earlier term.
    #[cfg(feature = "mutants")]
    ConfirmDeposedLeader,
    /// A read does not wait for the commit of a value that it returns.
    #[cfg(feature = "mutants")]
    ReadUncommittedWrite,
    /// A read does not wait for the commit of the delete that has removed its key.
    #[cfg(feature = "mutants")]
    ReadUncommittedDelete,
    /// A leader counts its read lease from the followers' replies instead of from its request.
    #[cfg(feature = "mutants")]
    ReadLeaseFromReply,
    /// A restarted voter does not honour the promise that it made for a read lease.
    #[cfg(feature = "mutants")]
    ForgetPromise,
    /// A leader that hands over releases the followers from their promises, but keeps its read lease.
    #[cfg(feature = "mutants")]
    KeepLeaseInHandover,
    /// No node announces that it is slow or has a bad link.
    #[cfg(feature = "mutants")]
    IgnoreSlowness,
    /// A slow primary still skips claims, although the next one has begun to order its keys.
    #[cfg(feature = "mutants")]
    KeepClaimsWhileSlow,
    /// A relay passes a repeated request on as a first attempt.
    #[cfg(feature = "mutants")]
    RunRelayedTwice,
    /// A shard serves a key whose slot belongs to another.
    #[cfg(feature = "mutants")]
    ServeForeignSlot,
    /// A listing leaves out the last shard.
    #[cfg(feature = "mutants")]
    ListingSkipsShard,
    /// A backup leaves out the last shard.
    #[cfg(feature = "mutants")]
    BackupSkipsShard,
    /// The reader of a shard's history continues after batches that the log no longer has.
    #[cfg(feature = "mutants")]
    HideArchiveGap,
    /// The reader of a shard's history returns batches that are not committed.
    #[cfg(feature = "mutants")]
    ArchiveUncommittedBatch,
    /// A restore takes the highest time for the end of an archive, although the clock was set back afterwards.
    #[cfg(feature = "mutants")]
    LatestByClock,
    /// A restore takes a time that the clock has shown twice from the first era that has it.
    #[cfg(feature = "mutants")]
    AcceptRepeatedTime,
    /// Each bucket's part of a `FLUSHALL` gets an ID of its own.
    #[cfg(feature = "mutants")]
    SplitFlushAll,
    /// `restore --replace` writes a key that has changed since the comparison.
    #[cfg(feature = "mutants")]
    RewindBlindly,
    /// The children of a sealed shard do not take its last writes, and are checked against an earlier state.
    #[cfg(feature = "mutants")]
    SkipReshardTail,
    /// A write that a sealed parent may have run is sent to its child.
    #[cfg(feature = "mutants")]
    RetryInChild,
    /// The shards are swapped as soon as they are sealed, without waiting for the check of their children.
    #[cfg(feature = "mutants")]
    SwapWithoutCheck,
    /// A connection sends each reply at once, before those of earlier commands in other shards.
    #[cfg(feature = "mutants")]
    ReplyOutOfOrder,
    /// A checkpoint includes changes that are not committed.
    #[cfg(feature = "mutants")]
    CheckpointAheadOfLog,
    /// A node keeps its subscribers although it has missed published messages.
    #[cfg(feature = "mutants")]
    IgnoreMessageGap,
    /// A subscription is confirmed before the nodes that publish know of it.
    #[cfg(feature = "mutants")]
    ConfirmSubscriptionEarly,
    /// A publisher keeps using the filter of a node that no longer answers its pings.
    #[cfg(feature = "mutants")]
    UseLapsedFilter,
    /// A blocked client does not look at its keys again once their primaries know that it waits.
    #[cfg(feature = "mutants")]
    SkipCheckAfterRegistration,
    /// A replica that a higher replication factor adds is read before its transfer.
    #[cfg(feature = "mutants")]
    ReadAddedReplicaEarly,
    /// A write does not wait for the running disk read of its key, whose outdated result is then cached.
    #[cfg(feature = "mutants")]
    WriteOvertakesRead,
    /// The checkpoint of a Merkle tree has the log position of writes that the tree does not include yet.
    #[cfg(feature = "mutants")]
    CheckpointAheadOfData,
    /// A comparison takes the recently written keys for all differences, without comparing the rest of their leaves.
    #[cfg(feature = "mutants")]
    TrustChangeLog,
    /// A transfer stores a record without merging it with the writes that the store has taken meanwhile.
    #[cfg(feature = "mutants")]
    IngestOverNewerWrite,
    /// A transferred record keeps the actor mark of the store that minted it.
    #[cfg(feature = "mutants")]
    IngestActorMark,
    /// A backup takes two snapshots for equal although one has a write that is not in its Merkle tree yet.
    #[cfg(feature = "mutants")]
    BackupIgnoresWritesInFlight,
    /// A damaged store is replaced before the other primaries have the writes that only it has.
    #[cfg(feature = "mutants")]
    RebuildWithoutPush,
    /// A damaged replica of a shard is discarded instead of repaired.
    #[cfg(feature = "mutants")]
    DiscardDamagedReplica,
    /// A store whose journal has lost its end is replaced, together with the writes that are still readable.
    #[cfg(feature = "mutants")]
    ReplaceCutStore,
    /// Such a store does not start while another replica of its data is not serving.
    #[cfg(feature = "mutants")]
    RefuseCutStore,
    /// Such a store votes and counts in quorums as if it had lost nothing.
    #[cfg(feature = "mutants")]
    TrustCutStore,
    /// The checks before a removal ignore shards, and a shard without a replica restarts empty.
    #[cfg(feature = "mutants")]
    GuardOnlyPartitions,
    /// A partition without a copy blocks every rebalance, whatever the operator accepts.
    #[cfg(feature = "mutants")]
    IgnoreAcceptedLoss,
    /// A replica of a shard follows a leader whose log contradicts its committed entries.
    #[cfg(feature = "mutants")]
    IgnoreDivergedShard,
    /// Likewise in the coordination service.
    #[cfg(feature = "mutants")]
    IgnoreDivergedMetadata,
    /// A load leaves the log complete, so a new replica replays that instead of getting the keys.
    #[cfg(feature = "mutants")]
    KeepLogAfterLoad,
    /// A node follows a recovered ring that lacks the shards which it knows.
    #[cfg(feature = "mutants")]
    ForgetNewerShards,
    /// An empty store replaces a rolled-back one that has the only copy of some writes.
    #[cfg(feature = "mutants")]
    ReplaceOldCopy,
    /// A node that its peers cannot connect to counts as healthy.
    #[cfg(feature = "mutants")]
    TrustOneWayLinks,
    /// A link that keeps breaking is trusted again whenever it has reconnected, without a probe.
    #[cfg(feature = "mutants")]
    TrustBreakingLinks,
    /// A leader pops for the blocked clients of a node that it no longer reaches.
    #[cfg(feature = "mutants")]
    PopForUnreachableNode,
    /// A blocked pop fails when its node has lost the leader, although it may have taken an element.
    #[cfg(feature = "mutants")]
    AbandonBlockedPop,
    /// Published messages wait for the direct link to a node.
    #[cfg(feature = "mutants")]
    SkipMessageRelay,
    /// A scan lists only its node's current slots, although slots have just moved.
    #[cfg(feature = "mutants")]
    ScanCurrentSlots,
    /// A node keeps redirecting to the first primary that it has found for a slot.
    #[cfg(feature = "mutants")]
    RedirectToFormerPrimary,
    /// The largest shard of a full bucket evicts, whatever the age of its keys.
    #[cfg(feature = "mutants")]
    EvictFromLargestShard,
    /// A write of a part of a large string deletes the extent around that part.
    #[cfg(feature = "mutants")]
    DropVisibleExtent,
    /// A replica applies a delta of the log without checking the result, also to a page of an interrupted checkpoint.
    #[cfg(feature = "mutants")]
    ApplyDeltaToAnyBase,
    /// A chunk of a blob counts as unchanged if it has the same length and the same first byte.
    #[cfg(feature = "mutants")]
    KeepSimilarChunk,
    /// A write that changes a tag or a number keeps the index entry of the old one.
    #[cfg(feature = "mutants")]
    KeepStaleIndexEntry,
    /// A delete leaves the code of its vector in the partition.
    #[cfg(feature = "mutants")]
    KeepDeletedCode,
    /// The last step of a split removes vectors from the old partition without adding them to a new one.
    #[cfg(feature = "mutants")]
    DropMovedVector,
    /// A transaction keeps the changes that it has made before a panic.
    #[cfg(feature = "mutants")]
    CommitAfterPanic,
    /// A node takes a database for empty because its own ring lacks it, although another node may have created it.
    #[cfg(feature = "mutants")]
    TrustUnusedDatabase,
    /// A drop is acknowledged while its groups still serve.
    #[cfg(feature = "mutants")]
    ConfirmDropEarly,
    /// A database that is ordinary only by default uses sloppy quorums.
    #[cfg(feature = "mutants")]
    SloppyByDefault,
    /// Each database may use the whole `maxmemory`.
    #[cfg(feature = "mutants")]
    LimitEachDatabase,
    /// Other requests use a key while it is being moved to another database.
    #[cfg(feature = "mutants")]
    MoveUnlockedSource,
    /// A leader cancels an interrupted move without asking the destination for its receipt.
    #[cfg(feature = "mutants")]
    CancelWithoutReceipt,
    /// A flush does not wait for the keys that are being moved to another database.
    #[cfg(feature = "mutants")]
    FlushLockedSource,
    /// The short path to a leader does not check a command's permissions.
    #[cfg(feature = "mutants")]
    ForwardUnauthorized,
    /// A step that fails leaves its changes in the decoded pages that the steps of a batch share.
    #[cfg(feature = "mutants")]
    KeepChangesOfFailedStep,
    /// A single node acknowledges a direct write of its log without passing it to the operating system.
    #[cfg(feature = "mutants")]
    SkipDirectWrite,
    /// With `sync = "interval"`, the disk writer skips the periodic fsync.
    #[cfg(feature = "mutants")]
    SkipIntervalFsync,
}

#[cfg(feature = "mutants")]
mod active {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    impl Mutant {
        /// Whether this mutant is active on the current thread. A simulation runs on one thread.
        pub fn is_active(self) -> bool {
            ACTIVE.get() == Some(self)
        }
    }

    /// Sets the current thread's active mutant, replacing the previous one.
    pub fn activate(mutant: Option<Mutant>) {
        ACTIVE.set(mutant);
    }
}

#[cfg(feature = "mutants")]
pub use active::activate;

/// Whether a mutant is active. Always `false` without the `mutants` feature.
#[cfg(feature = "mutants")]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::mutants::Mutant::$name.is_active()
    };
}

/// Whether a mutant is active. Always `false` without the `mutants` feature.
#[cfg(not(feature = "mutants"))]
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {{
        // Without a statement here, clippy would report the surrounding condition as constant.
        const _: &str = stringify!($name);
        false
    }};
}
