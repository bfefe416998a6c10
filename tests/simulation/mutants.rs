//! Mutation tests for the checker: each mutant must violate an invariant on some seed.
//!
//! `make sim` checks all mutants, and other test runs a slice that the commit selects. `KV_SIM_MUTANT` selects one
//! mutant, `KV_SIM_SEED` one seed, and `KV_SIM_TRACE=1` prints the histories.

use std::process::Command;
use std::time::{Duration, Instant};

use kv_checkers::history::{Fault, Quorums};
use kv_core::mutants::{Mutant, activate};
use kv_test_support::numbers::number;

use crate::nemesis::{Kind, LeaderFault};
use crate::operator::{Deed, OperatorHabits};
use crate::plan::Plan;
use crate::redis_workload::scenarios;
use crate::run::{Report, run};
use crate::seeds::seeds;
use crate::workload::Character;

/// The number of seeds that a search tries.
const SEARCH: u64 = 200;

/// The same in a slice. A mutant that one seed in seven exposes escapes this many once in 10,000 searches.
const SLICE_SEARCH: u64 = 60;

/// After this long, a slice starts no further mutant.
const SLICE_TIME: Duration = Duration::from_secs(45);

/// Too few seeds expose these mutants for a slice to tell a broken checker from bad luck.
const RARE: &[Mutant] = &[
    Mutant::ContinueAfterWipe,
    Mutant::ContinueForeignMark,
    Mutant::KeepOldCommands,
    Mutant::StayOvertaken,
    Mutant::SwitchBeforeAcknowledged,
    Mutant::RetireBeforeAcknowledged,
    Mutant::AcknowledgeWithWritesInFlight,
    Mutant::LeaveBeforeEmpty,
    Mutant::ContinueFencedClaim,
    Mutant::AnswerFromCache,
    Mutant::ConfirmUsersUnsaved,
    Mutant::KeepClaimsWhileSlow,
];

/// The mutants of recovery. They have no plan of their own.
const EXPLORED: &[Mutant] = &[
    Mutant::DiscardDamagedReplica,
    Mutant::ReplaceCutStore,
    Mutant::RefuseCutStore,
    Mutant::TrustCutStore,
    Mutant::GuardOnlyPartitions,
    Mutant::IgnoreAcceptedLoss,
    Mutant::IgnoreDivergedShard,
    Mutant::IgnoreDivergedMetadata,
    Mutant::ReplaceOldCopy,
];

/// The mutants that only the last phase of such a run exposes.
const LASTING: &[Mutant] = &[
    Mutant::TrustOneWayLinks,
    Mutant::TrustBreakingLinks,
    Mutant::PopForUnreachableNode,
    Mutant::AbandonBlockedPop,
    Mutant::SkipMessageRelay,
];

const CLUSTER_CLIENTS: &[Mutant] =
    &[Mutant::ScanCurrentSlots, Mutant::RedirectToFormerPrimary, Mutant::EvictFromLargestShard];

const DATABASES: &[Mutant] = &[Mutant::TrustUnusedDatabase, Mutant::LimitEachDatabase, Mutant::ConfirmDropEarly];

const MOVES: &[Mutant] = &[Mutant::MoveUnlockedSource, Mutant::CancelWithoutReceipt, Mutant::FlushLockedSource];

const TENANTS: &[Mutant] = &[Mutant::ForwardUnauthorized];

const LARGE_VALUES: &[Mutant] = &[Mutant::DropVisibleExtent, Mutant::ApplyDeltaToAnyBase, Mutant::KeepSimilarChunk];

const INDEXES: &[Mutant] =
    &[Mutant::KeepStaleIndexEntry, Mutant::KeepDeletedCode, Mutant::DropMovedVector, Mutant::CommitAfterPanic];

const SHARED_PAGES: &[Mutant] = &[Mutant::KeepChangesOfFailedStep, Mutant::SkipDirectWrite];

const UNDO: &[Mutant] =
    &[Mutant::LatestByClock, Mutant::AcceptRepeatedTime, Mutant::SplitFlushAll, Mutant::RewindBlindly];
const BULK: &[Mutant] = &[Mutant::KeepLogAfterLoad];
const ARCHIVE: &[Mutant] = &[Mutant::HideArchiveGap, Mutant::ArchiveUncommittedBatch];

const RESHARDING: &[Mutant] =
    &[Mutant::SkipReshardTail, Mutant::RetryInChild, Mutant::SwapWithoutCheck, Mutant::ForgetNewerShards];

/// The mutants of rebalancing.
const MOVING: &[Mutant] = &[
    Mutant::SwitchBeforeProof,
    Mutant::SwitchBeforeAcknowledged,
    Mutant::RetireBeforeAcknowledged,
    Mutant::SurvivorsChangePlace,
    Mutant::WriteQuorumInNewSetOnly,
    Mutant::AcknowledgeWithWritesInFlight,
    Mutant::ReadFromNewOwnersEarly,
    Mutant::DropBeforeDrained,
    Mutant::LeaveBeforeEmpty,
    Mutant::ReportArrivedEarly,
];

fn is_explored(mutant: &Mutant) -> bool {
    [
        EXPLORED,
        LASTING,
        CLUSTER_CLIENTS,
        DATABASES,
        MOVES,
        TENANTS,
        LARGE_VALUES,
        INDEXES,
        SHARED_PAGES,
        ARCHIVE,
        UNDO,
        BULK,
        RESHARDING,
    ]
    .concat()
    .contains(mutant)
}

/// Each mutant, and seeds that have exposed it. A search tries them first, so an outdated seed costs only time.
const RECORDED: &[(Mutant, &[u64])] = &[
    (Mutant::AnswerBeforeDurable, &[0]),
    (Mutant::CountWithoutStoring, &[0]),
    (Mutant::DropDot, &[0]),
    (Mutant::ContinueAfterWipe, &[17]),
    (Mutant::ContinueForeignMark, &[3]),
    (Mutant::ContinueAfterHandoff, &[11, 2, 15]),
    (Mutant::SendOnlyNewSibling, &[0]),
    (Mutant::RetryPut, &[0, 2]),
    (Mutant::LeaseFromReply, &[73]),
    (Mutant::MergeOutdated, &[0]),
    (Mutant::IgnoreOtherWrites, &[0]),
    (Mutant::IgnoreClaims, &[1, 2, 4]),
    (Mutant::KeepWhatFailed, &[0]),
    (Mutant::EditAgain, &[0]),
    (Mutant::JudgeByTheRead, &[0]),
    (Mutant::StayOvertaken, &[18]),
    (Mutant::KeepOldCommands, &[1]),
    (Mutant::KeepClockOffset, &[5]),
    (Mutant::SwitchBeforeProof, &[1]),
    (Mutant::SwitchBeforeAcknowledged, &[13]),
    (Mutant::RetireBeforeAcknowledged, &[30]),
    (Mutant::SurvivorsChangePlace, &[0]),
    (Mutant::WriteQuorumInNewSetOnly, &[2, 3, 4]),
    (Mutant::AcknowledgeWithWritesInFlight, &[16]),
    (Mutant::ReadFromNewOwnersEarly, &[0, 1, 2]),
    (Mutant::ReadAddedReplicaEarly, &[3]),
    (Mutant::DropBeforeDrained, &[22]),
    (Mutant::LeaveBeforeEmpty, &[121]),
    (Mutant::ReportArrivedEarly, &[3, 7, 8]),
    (Mutant::ReapWithoutAskingAll, &[4]),
    (Mutant::ReapUnconditionally, &[2]),
    (Mutant::ReapBeforeGrace, &[0]),
    (Mutant::StripByOwnClock, &[1]),
    (Mutant::SkipLastLeaf, &[1, 2, 3]),
    (Mutant::TrustChangeLog, &[1]),
    (Mutant::CheckpointAheadOfData, &[0]),
    (Mutant::IngestOverNewerWrite, &[0]),
    (Mutant::IngestActorMark, &[0]),
    (Mutant::BackupIgnoresWritesInFlight, &[0]),
    (Mutant::RebuildWithoutPush, &[23]),
    (Mutant::JudgeAtLoginOnly, &[0]),
    (Mutant::AwaitOnlyLiveNodes, &[7, 9]),
    (Mutant::SetBypassesQueue, &[0, 1, 2]),
    (Mutant::HedgeToFallback, &[0]),
    (Mutant::SloppyByDefault, &[1, 2]),
    (Mutant::SkipWriteBack, &[0]),
    (Mutant::StandInSkipsClaim, &[0]),
    (Mutant::StopWithoutHandover, &[9]),
    (Mutant::ContinueFencedClaim, &[17]),
    (Mutant::AnswerFromCache, &[66]),
    (Mutant::SkipStrictRewrite, &[0]),
    (Mutant::ForgetBallotCeiling, &[1, 4, 5]),
    (Mutant::IgnoreTimeLimits, &[0]),
    (Mutant::ForgetUnknownWrites, &[0]),
    (Mutant::PatchWrongBase, &[0, 1]),
    (Mutant::LoseWakeUp, &[0]),
    (Mutant::DropMovedElement, &[1, 3]),
    (Mutant::RemoveUnseenAdds, &[0, 1]),
    (Mutant::RepeatIncrements, &[8]),
    (Mutant::ReviveRemovedElements, &[1]),
    (Mutant::IgnoreMessageGap, &[0]),
    (Mutant::WriteOvertakesRead, &[2]),
    (Mutant::ReplyBeforeCommit, &[0, 1, 2, 3]),
    (Mutant::ApplyOnWrongBase, &[7, 11]),
    (Mutant::RunForwardedTwice, &[0, 3, 4, 5, 6]),
    (Mutant::ReadByDeposedLeader, &[1, 3, 4, 5, 7]),
    (Mutant::ConfirmDeposedLeader, &[0]),
    (Mutant::CheckpointAheadOfLog, &[10]),
    (Mutant::ReadUncommittedWrite, &[1]),
    (Mutant::ReadUncommittedDelete, &[1]),
    (Mutant::ReadLeaseFromReply, &[4]),
    (Mutant::ForgetPromise, &[1]),
    (Mutant::KeepLeaseInHandover, &[0]),
    (Mutant::IgnoreSlowness, &[1]),
    (Mutant::KeepClaimsWhileSlow, &[7]),
    (Mutant::RunRelayedTwice, &[0]),
    (Mutant::ServeForeignSlot, &[1]),
    (Mutant::ListingSkipsShard, &[1]),
    (Mutant::BackupSkipsShard, &[1]),
    (Mutant::ReplyOutOfOrder, &[1]),
    (Mutant::ConfirmUsersUnsaved, &[4]),
    (Mutant::DiscardDamagedReplica, &[2]),
    (Mutant::ReplaceCutStore, &[721]),
    (Mutant::RefuseCutStore, &[355]),
    (Mutant::TrustCutStore, &[25]),
    (Mutant::GuardOnlyPartitions, &[382]),
    (Mutant::IgnoreAcceptedLoss, &[46]),
    (Mutant::IgnoreDivergedShard, &[96]),
    (Mutant::IgnoreDivergedMetadata, &[34, 37]),
    (Mutant::ReplaceOldCopy, &[3083, 3770]),
    (Mutant::TrustOneWayLinks, &[79]),
    (Mutant::TrustBreakingLinks, &[103]),
    (Mutant::PopForUnreachableNode, &[3]),
    (Mutant::AbandonBlockedPop, &[118]),
    (Mutant::SkipMessageRelay, &[10]),
    (Mutant::ScanCurrentSlots, &[6]),
    (Mutant::RedirectToFormerPrimary, &[0]),
    (Mutant::EvictFromLargestShard, &[0]),
    (Mutant::DropVisibleExtent, &[0]),
    (Mutant::ApplyDeltaToAnyBase, &[80]),
    (Mutant::KeepSimilarChunk, &[0]),
    (Mutant::KeepStaleIndexEntry, &[0]),
    (Mutant::KeepDeletedCode, &[0]),
    (Mutant::DropMovedVector, &[0]),
    (Mutant::CommitAfterPanic, &[0]),
    (Mutant::TrustUnusedDatabase, &[3]),
    (Mutant::ConfirmDropEarly, &[0]),
    (Mutant::LimitEachDatabase, &[0]),
    (Mutant::MoveUnlockedSource, &[0]),
    (Mutant::CancelWithoutReceipt, &[0]),
    (Mutant::FlushLockedSource, &[0]),
    (Mutant::ForwardUnauthorized, &[0]),
    (Mutant::KeepChangesOfFailedStep, &[0]),
    (Mutant::SkipDirectWrite, &[0]),
    (Mutant::SkipIntervalFsync, &[0]),
    (Mutant::HideArchiveGap, &[3]),
    (Mutant::ArchiveUncommittedBatch, &[2]),
    (Mutant::LatestByClock, &[0]),
    (Mutant::AcceptRepeatedTime, &[0]),
    (Mutant::SplitFlushAll, &[0]),
    (Mutant::RewindBlindly, &[0]),
    (Mutant::KeepLogAfterLoad, &[0]),
    (Mutant::SkipReshardTail, &[1]),
    (Mutant::RetryInChild, &[3]),
    (Mutant::SwapWithoutCheck, &[0]),
    (Mutant::ForgetNewerShards, &[6]),
];

/// A plan that exercises the mutated code. The seed determines the rest.
fn plan(mutant: Mutant, seed: u64) -> Plan {
    if let Some(plan) = ordering_plan(mutant, seed) {
        return plan;
    }
    match mutant {
        _ if CLUSTER_CLIENTS.contains(&mutant) => Plan::explore(40 * seed + 36),
        _ if DATABASES.contains(&mutant) || MOVES.contains(&mutant) => Plan::explore(40 * seed + 10_032),
        _ if TENANTS.contains(&mutant) => Plan::explore(40 * seed + 10_022),
        _ if INDEXES.contains(&mutant) => Plan::explore(20 * seed + 10_004),
        Mutant::KeepChangesOfFailedStep => Plan::explore(20 * seed + 10_000),
        Mutant::SkipDirectWrite => Plan::explore(40 * seed + 10_013),
        Mutant::SkipIntervalFsync => Plan::power_losses_between_fsyncs(seed),
        Mutant::RetryInChild => {
            let mut plan = Plan::resharding(4 * seed + 1);
            plan.set_faults(&[Kind::Kill, Kind::Hold]);
            plan.temper.pause_max = Duration::from_millis(400);
            plan.temper.fault_min = Duration::from_millis(50);
            plan.temper.fault_max = Duration::from_millis(300);
            plan.habits.pause_max = Duration::from_millis(20);
            plan
        }
        Mutant::ForgetNewerShards => Plan::undone_resharding(44 * seed + 10_061),
        _ if RESHARDING.contains(&mutant) => Plan::resharding(seed),
        _ if UNDO.contains(&mutant) => Plan::undo(seed),
        _ if BULK.contains(&mutant) => Plan::bulk_load(seed),
        _ if ARCHIVE.contains(&mutant) => {
            let mut plan = Plan { has_lasting_faults: false, ..Plan::explore(20 * seed + 8) }.with_archive();
            plan.set_faults(&[Kind::BucketLeader(LeaderFault::Isolate)]);
            plan.temper.fault_min = Duration::from_secs(2);
            plan.temper.fault_max = Duration::from_secs(4);
            plan.temper.forget = None;
            plan.habits.duration *= 2;
            plan
        }
        _ if LARGE_VALUES.contains(&mutant) => {
            let mut plan = Plan { has_lasting_faults: false, ..Plan::explore(20 * seed + 8) };
            plan.set_faults(&[Kind::Reboot]);
            plan.temper.pause_max = Duration::from_secs(3);
            plan.temper.forget = None;
            plan
        }
        // Too few of the other plans make a replica diverge.
        Mutant::IgnoreDivergedShard => {
            let mut plans =
                (0..).map(Plan::explore).filter(|plan| plan.temper.faults.contains(&Kind::RestoreAllSnapshots));
            let mut plan = Plan { has_lasting_faults: false, ..plans.nth(seed as usize).unwrap() };
            plan.temper.faults.retain(|kind| matches!(kind, Kind::RestoreAllSnapshots | Kind::BucketLeader(_)));
            plan
        }
        _ if is_explored(&mutant) => Plan { has_lasting_faults: LASTING.contains(&mutant), ..Plan::explore(seed) },
        _ if MOVING.contains(&mutant) => moving_plan(mutant, seed),
        Mutant::ReadAddedReplicaEarly | Mutant::IngestOverNewerWrite | Mutant::IngestActorMark => {
            moving_plan(mutant, seed)
        }
        Mutant::PatchWrongBase | Mutant::LoseWakeUp | Mutant::DropMovedElement => Plan::collections_for(mutant, seed),
        Mutant::RemoveUnseenAdds | Mutant::RepeatIncrements | Mutant::ReviveRemovedElements => {
            Plan::merging_for(mutant, seed)
        }
        Mutant::WriteOvertakesRead => Plan { has_slow_reads: true, ..Plan::of(seed) },
        Mutant::RebuildWithoutPush => Plan::rebuilding(seed),
        Mutant::CheckpointAheadOfData => Plan::of(seed),
        Mutant::TrustChangeLog => {
            // Without a cache, a replica remembers only its last few keys.
            let mut plan = Plan { has_slow_reads: true, ..plan(Mutant::SkipLastLeaf, seed) };
            plan.habits.keys = 24;
            plan
        }
        Mutant::IgnoreSlowness => Plan::impaired(seed),
        Mutant::KeepClaimsWhileSlow => Plan::cordons(seed),
        Mutant::RunRelayedTwice => Plan::relays(seed),
        Mutant::ServeForeignSlot | Mutant::ListingSkipsShard | Mutant::BackupSkipsShard | Mutant::ReplyOutOfOrder => {
            Plan::shards(seed)
        }
        Mutant::IgnoreMessageGap => Plan::transaction_messages(seed),
        Mutant::ConfirmDeposedLeader => Plan::deposed_leaders(seed),
        Mutant::ReadUncommittedWrite => lease_plan(2 * seed, LeaderFault::Isolate),
        Mutant::ReadUncommittedDelete => lease_plan(4 * seed, LeaderFault::Isolate),
        Mutant::ReadLeaseFromReply => lease_plan(seed, LeaderFault::SlowLinksThenPowerLoss),
        Mutant::ForgetPromise => lease_plan(seed, LeaderFault::PowerLossAndRebootFollower),
        Mutant::KeepLeaseInHandover => lease_plan(seed, LeaderFault::Handover),
        Mutant::ReplyBeforeCommit
        | Mutant::ApplyOnWrongBase
        | Mutant::RunForwardedTwice
        | Mutant::ReadByDeposedLeader
        | Mutant::CheckpointAheadOfLog => Plan::transaction_failovers(seed),
        Mutant::JudgeAtLoginOnly | Mutant::AwaitOnlyLiveNodes | Mutant::ConfirmUsersUnsaved => {
            locked_plan(mutant, seed)
        }
        Mutant::BackupIgnoresWritesInFlight => {
            Plan { restore_after: Some(Duration::from_millis(50)), repair_ms: Some(1000), ..restoring_plan(seed) }
        }
        Mutant::MergeOutdated => restoring_plan(seed),
        Mutant::KeepClockOffset => Plan::stepping_clocks(seed),
        Mutant::ReapWithoutAskingAll | Mutant::ReapUnconditionally | Mutant::ReapBeforeGrace => {
            reaping_plan(mutant, seed)
        }
        Mutant::StripByOwnClock => Plan::expiring(seed),
        Mutant::IgnoreOtherWrites | Mutant::IgnoreClaims => counting_plan(seed),
        Mutant::KeepWhatFailed | Mutant::EditAgain | Mutant::JudgeByTheRead => {
            let mut plan = Plan::programs(seed);
            plan.habits.characters = &[Character::Program];
            plan
        }
        Mutant::StayOvertaken | Mutant::KeepOldCommands => {
            // The nodes neither follow nor correct clocks that are this far apart, so only the quorums order writes.
            let mut plan = Plan::plain(seed);
            plan.skew_max_ms = 600_000;
            plan.set_faults(&[Kind::SlowLink]);
            plan.temper.pause_max = Duration::from_secs(1);
            plan.habits.pause_max = Duration::from_millis(20);
            plan.habits.quorums = Some(OWNERS_AND_HINTS);
            plan.habits.keys = 20;
            plan
        }
        _ => base_plan(mutant, seed),
    }
}

fn lease_plan(seed: u64, fault: LeaderFault) -> Plan {
    let mut plan = Plan::leader_changes(seed);
    plan.set_faults(&[Kind::BucketLeader(fault)]);
    plan
}

fn base_plan(mutant: Mutant, seed: u64) -> Plan {
    let mut plan = Plan::of(seed);
    // Anti-entropy would mask the injected bug.
    plan.repair_ms = plan.repair_ms.filter(|_| mutant == Mutant::SkipLastLeaf);
    // Without contexts, a reused dot cannot be masked by a context that already covers it.
    let blindly = |plan: &mut Plan| plan.habits.characters = &[Character::Blind];
    match mutant {
        Mutant::ContinueAfterWipe => {
            blindly(&mut plan);
            plan.set_faults(&[Kind::Kill, Kind::Split]);
            plan.temper.forget = Some(Fault::Wipe);
            plan.habits.forgetful = true;
        }
        // The lost write must have reached other replicas first, so power fails but the network does not.
        Mutant::ContinueForeignMark => {
            blindly(&mut plan);
            plan.set_faults(&[Kind::PowerLoss, Kind::SlowDisk]);
        }
        Mutant::ContinueAfterHandoff => {
            blindly(&mut plan);
            plan.set_faults(&[Kind::IsolateOwners]);
            plan.nodes = 5;
        }
        // The bug shows after a session ends and before a lease measured from a late reply expires.
        Mutant::LeaseFromReply => {
            plan.set_faults(&[Kind::LateLeader]);
            // Leases need no clients.
            plan.habits.pause_max = Duration::from_secs(2);
            // Long enough for the last heartbeat to get a late reply.
            plan.temper.fault_min = Duration::from_secs(6);
            plan.temper.fault_max = Duration::from_secs(12);
            plan.habits.duration = Duration::from_secs(60);
            plan.nodes = 5;
            (plan.session_ms, plan.election_ms) = (16_000, 4000);
            plan.temper.pause_max = Duration::from_secs(8);
            return plan;
        }
        Mutant::RetryPut => plan.set_faults(&[Kind::Kill, Kind::Split]),
        // Strict writes leave no hint for a primary that is down.
        Mutant::SkipLastLeaf => {
            plan.set_faults(&[Kind::Kill, Kind::Split]);
            plan.habits.characters = &[Character::Strict];
        }
        // The remaining mutants are detected quickly.
        _ => {
            plan.habits.duration = Duration::from_secs(8);
            return plan;
        }
    }
    plan.temper.pause_max = Duration::from_millis(1500);
    plan
}

/// Writes to all primaries and reads from one, so recency is violated as soon as one primary lacks a write.
const READ_ONE: Quorums = Quorums { n: 3, r: 1, w: 3, pr: 1, pw: 3, sloppy: false, local: false };
/// Writes to one primary and reads from all, so recency is violated as soon as a read skips that primary.
const WRITE_ONE: Quorums = Quorums { n: 3, r: 3, w: 1, pr: 3, pw: 1, sloppy: false, local: false };
/// Overlapping quorums of primaries, with hints for the writes that a primary misses.
const OWNERS_AND_HINTS: Quorums = Quorums { n: 3, r: 2, w: 2, pr: 2, pw: 2, sloppy: true, local: false };
/// One replica is enough, so no other replica may be able to restore a write that it loses.
const ONE_HOLDS: Quorums = Quorums { n: 3, r: 1, w: 1, pr: 0, pw: 0, sloppy: true, local: false };

/// Plans for the ring change mutants. Each has only the faults and operator actions that exercise the disabled rule,
/// and its comment gives the conditions that expose the bug.
fn moving_plan(mutant: Mutant, seed: u64) -> Plan {
    let mut plan = Plan::moving(seed);
    plan.repair_ms = None;
    (plan.nodes, plan.guests) = (3, 2);
    (plan.temper.faults, plan.temper.forget) = (vec![], None);
    plan.deeds = vec![Deed::Replace, Deed::Join];
    plan.operator = OperatorHabits { pause_max: Duration::from_millis(500), returns: true, is_automatic: false };
    plan.auto_remove_ms = None;
    (plan.habits.forgetful, plan.habits.apart) = (false, true);
    plan.habits.characters = &[Character::Strict];
    plan.habits.pause_max = Duration::from_millis(30);
    plan.habits.duration = Duration::from_secs(5);
    let faults = |plan: &mut Plan, kind: Kind, least_ms: u64, most_ms: u64| {
        plan.temper.faults = vec![kind];
        plan.temper.pause_max = Duration::from_millis(500);
        plan.temper.fault_min = Duration::from_millis(least_ms);
        plan.temper.fault_max = Duration::from_millis(most_ms);
    };
    match mutant {
        // A read reaches only a new primary that lacks data. It receives every new write, so use enough keys that some
        // are not rewritten.
        Mutant::SwitchBeforeProof
        | Mutant::ReadFromNewOwnersEarly
        | Mutant::ReportArrivedEarly
        | Mutant::IngestActorMark => {
            plan.deeds = vec![Deed::Replace; 2];
            plan.habits.quorums = Some(READ_ONE);
            plan.habits.keys = 24;
        }
        // A slow source sends the durable version of a key, while the new primary already has a later write.
        Mutant::IngestOverNewerWrite => {
            faults(&mut plan, Kind::SlowDisk, 60_000, 61_000);
            (plan.temper.pause_max, plan.operator.pause_max) = (Duration::from_millis(60), Duration::from_secs(2));
            plan.deeds = vec![Deed::Replace; 4];
            plan.habits.characters = &[Character::Context, Character::Blind];
            (plan.habits.keys, plan.habits.duration) = (2, Duration::from_secs(12));
        }
        // A read reaches only a primary that lacks data and replaces no other.
        Mutant::ReadAddedReplicaEarly => {
            plan.deeds = [Deed::RaiseReplication, Deed::LowerReplication].repeat(2);
            (plan.habits.quorums, plan.habits.names_quorums) = (Some(READ_ONE), true);
            plan.habits.duration = Duration::from_secs(8);
            plan.habits.keys = 24;
        }
        // The outgoing primary learns late that reads have switched, and alone accepts a write that those reads miss.
        Mutant::SwitchBeforeAcknowledged => {
            faults(&mut plan, Kind::LateNews, 2000, 5000);
            (plan.session_ms, plan.election_ms) = (4000, 1500);
            plan.operator.pause_max = Duration::from_millis(100);
            plan.deeds = vec![Deed::Replace; 8];
            plan.habits.quorums = Some(WRITE_ONE);
            plan.habits.keys = 2;
            plan.habits.duration = Duration::from_secs(10);
        }
        // The replaced primary learns late that reads have switched, and alone serves a key whose writes it no longer
        // receives.
        Mutant::RetireBeforeAcknowledged => {
            plan = moving_plan(Mutant::SwitchBeforeAcknowledged, seed);
            plan.habits.quorums = Some(READ_ONE);
        }
        // A last-moment write to the outgoing primary reaches its disk only after the partition was copied. All
        // disks stay slow, and the operator pauses, or the replacement would end before the first fault.
        Mutant::AcknowledgeWithWritesInFlight => {
            faults(&mut plan, Kind::SlowDisk, 60_000, 61_000);
            (plan.temper.pause_max, plan.operator.pause_max) = (Duration::from_millis(60), Duration::from_secs(5));
            plan.deeds = vec![Deed::Replace; 6];
            plan.habits.quorums = Some(READ_ONE);
            plan.habits.keys = 8;
            plan.habits.duration = Duration::from_secs(20);
        }
        // A primary accepts writes while isolated and is then removed. It returns with data that was never transferred.
        Mutant::DropBeforeDrained => {
            faults(&mut plan, Kind::Lonely, 1000, 2500);
            (plan.nodes, plan.guests) = (4, 1);
            plan.deeds = vec![Deed::Remove; 2];
            plan.operator.pause_max = Duration::from_secs(3);
            plan.habits.quorums = Some(ONE_HOLDS);
            plan.habits.characters = &[Character::Context, Character::Blind];
            plan.habits.keys = 16;
            plan.habits.pause_max = Duration::from_millis(60);
            plan.habits.duration = Duration::from_secs(15);
        }
        // The leaving node is a fallback for a primary that is down until after the change. The change completes
        // without that primary, which gains no partitions. It counts as a primary again only after anti-entropy.
        Mutant::LeaveBeforeEmpty => {
            plan.repair_ms = Some(3000);
            faults(&mut plan, Kind::Kill, 5000, 9000);
            plan.temper.pause_max = Duration::from_secs(8);
            (plan.nodes, plan.guests) = (4, 1);
            plan.deeds = vec![Deed::Replace; 4];
            plan.habits.quorums = Some(OWNERS_AND_HINTS);
            plan.habits.characters = &[Character::Context, Character::Blind];
            plan.habits.keys = 24;
            plan.habits.duration = Duration::from_secs(15);
        }
        _ => plan.habits.characters = &[Character::Strict, Character::Strict, Character::Context],
    }
    plan
}

fn ordering_plan(mutant: Mutant, seed: u64) -> Option<Plan> {
    let (scenario, success_percent_min) = match mutant {
        Mutant::SetBypassesQueue | Mutant::StopWithoutHandover => return Some(Plan::redis_healthy(seed)),
        Mutant::HedgeToFallback => {
            return Some(Plan { nodes: 4, ..Plan::redis_scenario(seed, scenarios::SLOW_PRIMARY, 100) });
        }
        Mutant::SloppyByDefault => return Some(Plan::redis_strict_by_default(seed)),
        Mutant::SkipWriteBack => (scenarios::MINORITY_WRITE, 100),
        Mutant::StandInSkipsClaim => (scenarios::RIVAL_SET, 100),
        Mutant::IgnoreOtherWrites => (scenarios::SUPERSEDED_PROPOSAL, 100),
        Mutant::ContinueFencedClaim => (scenarios::DEPOSED_WRITER, 50),
        Mutant::AnswerFromCache => (scenarios::DEPOSED_READER, 50),
        Mutant::JudgeByTheRead => (scenarios::SHARED_ROUND, 100),
        Mutant::SkipStrictRewrite | Mutant::EditAgain => (scenarios::HIDDEN_PROPOSAL, 50),
        Mutant::ForgetBallotCeiling => (scenarios::FORGOTTEN_PROMISE, 50),
        Mutant::IgnoreTimeLimits => (scenarios::LATE_FORWARD, 50),
        Mutant::ForgetUnknownWrites => (scenarios::LOST_PROPOSAL, 50),
        _ => return None,
    };
    Some(Plan::redis_scenario(seed, scenario, success_percent_min))
}

/// The plan for the edit mutants: two primaries increment independently for as long as possible.
fn counting_plan(seed: u64) -> Plan {
    let mut plan = Plan::counting(seed);
    plan.temper.faults = vec![Kind::Deaf];
    plan.temper.pause_max = Duration::from_millis(500);
    (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(2), Duration::from_secs(5));
    plan
}

fn reaping_plan(mutant: Mutant, seed: u64) -> Plan {
    let mut plan = Plan::reaping(seed);
    (plan.temper.forget, plan.habits.forgetful) = (None, false);
    plan.habits.characters = &[Character::Context, Character::Strict];
    plan.habits.duration = Duration::from_secs(30);
    plan.habits.pause_max = Duration::from_millis(100);
    match mutant {
        // A write that a primary missed is stored on a node that stays down for longer than the grace period.
        Mutant::ReapWithoutAskingAll => {
            plan.nodes = 5;
            plan.temper.faults = vec![Kind::Kill];
            (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(3), Duration::from_secs(10));
            plan.temper.pause_max = Duration::from_secs(8);
            plan.habits.characters = &[Character::Context];
            plan.habits.quorums = Some(OWNERS_AND_HINTS);
            plan.habits.keys = 60;
            plan.grace_ms = Some(1000);
        }
        // One primary is queried late, so the others accept writes between their reply and the reap request.
        Mutant::ReapUnconditionally => {
            plan.temper.faults = vec![Kind::SlowLink];
            (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(2), Duration::from_secs(8));
            plan.temper.pause_max = Duration::from_millis(500);
            plan.habits.keys = 30;
            plan.grace_ms = Some(2000);
        }
        // This mutant needs no faults.
        _ => plan.temper.faults = vec![],
    }
    plan
}

/// There are no faults, so only a restored backup can resurrect a value.
fn restoring_plan(seed: u64) -> Plan {
    let mut plan = Plan::restoring(seed);
    plan.set_faults(&[]);
    plan.grace_ms = Some(1000);
    plan.restore_after = Some(Duration::from_secs(6));
    plan.repair_ms = None;
    plan.habits.characters = &[Character::Context, Character::Strict];
    plan
}

/// Nodes lose the coordination service for long periods. For one mutant, they also start without it.
fn locked_plan(mutant: Mutant, seed: u64) -> Plan {
    let mut plan = Plan::locked(seed);
    (plan.nodes, plan.temper.forget, plan.habits.forgetful) = (3, None, false);
    (plan.temper.fault_min, plan.temper.fault_max) = (Duration::from_secs(3), Duration::from_secs(8));
    plan.temper.pause_max = Duration::from_secs(8);
    plan.temper.faults = match mutant {
        Mutant::JudgeAtLoginOnly => vec![],
        Mutant::AwaitOnlyLiveNodes => vec![Kind::Lonely],
        // A start saves the current users. One of them is removed, and the node starts again while it is isolated.
        _ => {
            plan.temper.pause_max = Duration::from_secs(3);
            plan.habits.pause_max = Duration::from_secs(1);
            plan.habits.duration = Duration::from_secs(60);
            vec![Kind::Reboot, Kind::Reboot, Kind::Lonely]
        }
    };
    plan
}

pub fn run_mutant(mutant: Mutant, plan: Plan) -> Report {
    activate(Some(mutant));
    let report = run(plan);
    activate(None);
    report
}

/// The recorded seeds and those below `limit` that expose a mutant. A cluster that never heals counts only for the
/// explored mutants.
fn search(mutant: Mutant, recorded: &[u64], limit: u64) -> impl Iterator<Item = u64> {
    let all = recorded.iter().copied().chain((0..limit).filter(|seed| !recorded.contains(seed)));
    let seeds = number("KV_SIM_SEED").map_or_else(|| all.collect(), |seed| vec![seed]);
    seeds.into_iter().filter(move |seed| {
        let report = run_mutant(mutant, plan(mutant, *seed));
        trace(&report);
        let found = report.violations.first().map(|violation| violation.invariant);
        let found = found.or(report.trouble.as_deref().filter(|_| is_explored(&mutant)));
        found.inspect(|found| println!("{mutant:?} is caught on seed {seed}: {found}")).is_some()
    })
}

/// The start of the commit's hash. `None` outside a Git checkout.
fn commit_number() -> Option<usize> {
    let hash = Command::new("git").args(["rev-parse", "HEAD"]).output().ok()?.stdout;
    usize::from_str_radix(str::from_utf8(hash.get(..7)?).ok()?, 16).ok()
}

/// Time decides how many mutants are checked, but never whether one counts as caught.
#[test]
fn a_slice_of_the_mutants_is_caught() {
    let mut mutants =
        Vec::from_iter(RECORDED.iter().filter(|(mutant, _)| !RARE.contains(mutant) && !is_explored(mutant)));
    let first = commit_number().unwrap_or(0) % mutants.len();
    mutants.rotate_left(first);
    let started = Instant::now();
    let wanted = mutants.into_iter().filter(|(mutant, _)| is_wanted(mutant));
    for &(mutant, recorded) in wanted.take_while(|_| started.elapsed() < SLICE_TIME) {
        let is_caught = search(mutant, recorded, SLICE_SEARCH).next().is_some();
        assert!(is_caught, "none of {SLICE_SEARCH} seeds exposes the mutant; repeat with KV_SIM_MUTANT={mutant:?}");
    }
}

#[test]
fn exploration_catches_the_mutants_of_recovery() {
    check_all(|mutant| EXPLORED.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_lasting_faults() {
    check_all(|mutant| LASTING.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_large_values() {
    check_all(|mutant| LARGE_VALUES.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_shared_pages() {
    check_all(|mutant| SHARED_PAGES.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_archives() {
    check_all(|mutant| ARCHIVE.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_resharding() {
    check_all(|mutant| RESHARDING.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_undoing() {
    check_all(|mutant| UNDO.contains(mutant));
}

#[test]
fn exploration_catches_a_log_that_lacks_the_loaded_keys() {
    check_all(|mutant| BULK.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_databases() {
    check_all(|mutant| DATABASES.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_moves() {
    check_all(|mutant| MOVES.contains(mutant));
}

#[test]
fn exploration_catches_the_mutants_of_tenants() {
    check_all(|mutant| TENANTS.contains(mutant));
}

#[test]
fn exploration_catches_a_stale_index_entry() {
    check_all(|mutant| *mutant == Mutant::KeepStaleIndexEntry);
}

#[test]
fn exploration_catches_the_mutants_of_vector_partitions() {
    check_all(|mutant| matches!(mutant, Mutant::KeepDeletedCode | Mutant::DropMovedVector));
}

#[test]
fn exploration_catches_a_write_that_survives_a_panic() {
    check_all(|mutant| *mutant == Mutant::CommitAfterPanic);
}

#[test]
fn exploration_catches_the_mutants_of_cluster_clients() {
    check_all(|mutant| CLUSTER_CLIENTS.contains(mutant));
}

/// The tests above check the others.
#[test]
#[ignore = "slow: `make sim`"]
fn every_mutant_with_a_plan_is_caught() {
    check_all(|mutant| !is_explored(mutant));
}

fn check_all(is_included: fn(&Mutant) -> bool) {
    let wanted = RECORDED.iter().filter(|(mutant, _)| is_included(mutant) && is_wanted(mutant));
    let failures = Vec::from_iter(wanted.filter_map(|(mutant, recorded)| check(*mutant, recorded).err()));
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The first seed that fails with the mutant must pass without it.
fn check(mutant: Mutant, recorded: &[u64]) -> Result<(), String> {
    let seed = search(mutant, recorded, SEARCH).next().ok_or(format!("none of {SEARCH} seeds exposes {mutant:?}"))?;
    let report = run(plan(mutant, seed));
    trace(&report);
    if !report.passes() {
        return Err(format!("seed {seed} of {mutant:?} fails without the mutant: {}", report.failure()));
    }
    Ok(())
}

#[test]
fn every_mutant_is_in_the_table_of_invariants() {
    let table = include_str!("../checkers/invariants/mod.rs").lines().filter(|line| line.starts_with("//!"));
    let table: Vec<&str> = table.collect();
    let missing = RECORDED.iter().filter(|(mutant, _)| !table.join("\n").contains(&format!("{mutant:?}")));
    assert_eq!(missing.map(|(mutant, _)| mutant).collect::<Vec<_>>(), [] as [&Mutant; 0]);
}

/// Every scripted schedule passes on `KV_SIM_SEEDS` seeds.
#[test]
#[ignore = "slow: `make sim`"]
fn seeds_pass_with_redis_scenarios() {
    let is_scripted = |plan: &Plan| plan.redis.as_ref().is_some_and(|redis| !redis.scenario.is_empty());
    let mut failures = vec![];
    // This mutant shares the scenario of SkipStrictRewrite.
    for &(mutant, _) in RECORDED.iter().filter(|(mutant, _)| *mutant != Mutant::EditAgain && is_wanted(mutant)) {
        for plan in seeds(1).filter_map(|seed| ordering_plan(mutant, seed)).filter(is_scripted) {
            let (seed, report) = (plan.seed, run(plan));
            trace(&report);
            if !report.passes() {
                failures.push(format!("the scenario of {mutant:?} fails on seed {seed}: {}", report.failure()));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// The mutant that `KV_SIM_MUTANT` names.
pub fn selected() -> Option<Mutant> {
    std::env::var_os("KV_SIM_MUTANT")?;
    Some(RECORDED.iter().map(|(mutant, _)| *mutant).find(is_wanted).expect("KV_SIM_MUTANT names a recorded mutant"))
}

fn is_wanted(mutant: &Mutant) -> bool {
    std::env::var("KV_SIM_MUTANT").ok().is_none_or(|only| only == format!("{mutant:?}"))
}

fn trace(report: &Report) {
    if std::env::var_os("KV_SIM_TRACE").is_some() {
        report.history.events().iter().for_each(|event| println!("{event}"));
        println!("{}", report.failure());
    }
}
