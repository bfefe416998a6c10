//! Invariants that every history must satisfy, under any faults.
//!
//! Each invariant is a module whose header explains the check. The table gives the guarantee that it tests (see
//! `docs/concepts/guarantees.md`) and the injected bugs ([`kv_core::mutants`]) that it detects first on the seeds
//! recorded in `tests/simulation/mutants.rs`.
//!
//! | invariant | guarantee | what it checks | mutants |
//! |---|---|---|---|
//! | [`lost_writes`] | P1 | every final read returns each acknowledged put, or may have covered it | CountWithoutStoring, DropDot, SendOnlyNewSibling, DropBeforeDrained, RebuildWithoutPush |
//! | [`last_copy`] | P16 | after the recovery, a write is missing only if a fault destroyed its last copy or an operator accepted the loss | ReplaceCutStore, TrustCutStore, GuardOnlyPartitions |
//! | [`left_empty`] | P1 | a node that has left stores nothing, so its disk can be discarded | LeaveBeforeEmpty |
//! | [`false_supersession`] | P2 | an unacknowledged put is not lost once it is durable on a disk that stays intact | WriteOvertakesRead |
//! | [`phantoms`] | P2 | a returned value comes from an earlier put to that key that did not fail, and appears once | RetryPut |
//! | [`resurrection`] | P2 | no final read returns a value that an acknowledged write surely covered | ReapWithoutAskingAll, MergeOutdated |
//! | [`dot_uniqueness`] | P2 | a key's dots and writes correspond one to one, and every stored dot was minted | ContinueAfterWipe, ContinueForeignMark, ContinueAfterHandoff |
//! | [`strict_recency`] | P6 | with PR + PW > N, a read sees every write acknowledged before it started, and nothing that such a write covered | SwitchBeforeProof, SwitchBeforeAcknowledged, RetireBeforeAcknowledged, AcknowledgeWithWritesInFlight, ReadFromNewOwnersEarly, ReadAddedReplicaEarly, ReportArrivedEarly, ReapUnconditionally |
//! | [`context_monotonicity`] | P6 | a session's reads are monotonic where its quorums guarantee it | |
//! | [`convergence`] | P7 | at the end, a key's primaries are identical and no other store has a copy | SkipLastLeaf, TrustChangeLog |
//! | [`consistent_stores`] | P1, P7 | a recovered Merkle tree, or that of a backup, equals its records; a record covers the one that it replaces, and has no other store's actor mark; a periodic fsync is on time | SkipIntervalFsync, CheckpointAheadOfData, IngestOverNewerWrite, IngestActorMark, BackupIgnoresWritesInFlight |
//! | [`quorum_honesty`] | P5 | an acknowledged write was durable on W stores, including PW primaries; a failed write is stored nowhere | AnswerBeforeDurable, WriteQuorumInNewSetOnly |
//! | [`counted_once`] | P8 | a counter's sums are unique, increase and never exceed the possible increments; increments succeed at the end | IgnoreClaims, KeepWhatFailed |
//! | [`locked_once`] | P8 | two clients never hold a lock at once | |
//! | [`linearizable`] | P10 | the Redis operations on each key have a serial order that respects real time and pipeline order | SetBypassesQueue, SloppyByDefault, SkipWriteBack, HedgeToFallback, StandInSkipsClaim, ContinueFencedClaim, AnswerFromCache, SkipStrictRewrite, ForgetBallotCeiling, IgnoreTimeLimits, ForgetUnknownWrites, IgnoreOtherWrites, EditAgain, JudgeByTheRead |
//! | [`redis_availability`] | P10 | every Redis operation succeeds in a healthy cluster, and a share of them under faults | StopWithoutHandover, KeepClaimsWhileSlow |
//! | [`strict_serializability`] | P11 | in a transactional bucket, transactions are atomic, run at most once and have a serial order that respects real time; replicas show committed states and converge; listings and backups have all shards | ReplyBeforeCommit, ApplyOnWrongBase, RunForwardedTwice, RunRelayedTwice, ReadByDeposedLeader, ConfirmDeposedLeader, CheckpointAheadOfLog, ReadUncommittedWrite, ReadUncommittedDelete, ServeForeignSlot, ListingSkipsShard, BackupSkipsShard, ReplyOutOfOrder |
//! | [`read_leases`] | P11 | no follower votes while a leader's read lease relies on it | ReadLeaseFromReply, ForgetPromise, KeepLeaseInHandover |
//! | [`complete_pages`] | P1 | a store has all pages of its collections and no others, after every restart and at the end | PatchWrongBase |
//! | [`lost_elements`] | P1, P10 | a strict read of a collection returns each acknowledged element that no command may have removed; a move never loses its element | DropMovedElement |
//! | [`extra_elements`] | P2, P10 | no element is a phantom, returns after its removal or reaches two consumers, except after a move of unknown outcome | |
//! | [`merged_values`] | P1, P2, P3 | in a bucket with `collections = merge`, every state equals a model's: adds win, and each increment counts once | RemoveUnseenAdds, RepeatIncrements, ReviveRemovedElements, JoinDeltaAcrossGap |
//! | [`local_quorums`] | P12 | a healthy zone waits for no other zone, and reads its own writes | CountRemoteReplica |
//! | [`impaired_latency`] | P14 | one slow node or bad link delays other clients only for seconds | IgnoreSlowness |
//! | [`woken_waiters`] | docs/reference/collections.md | in a healthy cluster, a blocking pop waits at most one second while its key has an element | LoseWakeUp |
//! | [`gapless_messages`] | docs/reference/pubsub.md | a subscriber receives every message of a transactional bucket once and in order, or is disconnected | IgnoreMessageGap |
//! | [`ordered_messages`] | docs/reference/pubsub.md | a subscriber receives each publisher's messages in order and at most once, and all of them in a healthy cluster | |
//! | [`newest_survives`] | P1, P8 | in an `lww` bucket, or without contexts, at most one value remains and no acknowledged write is surely newer | StayOvertaken, KeepOldCommands, KeepClockOffset |
//! | [`stale_leases`] | P6 | no store relies on its lease after the coordination service has ended its session | LeaseFromReply |
//! | [`forgetful_stores`] | P1, P6 | a rolled-back store never relies on its lease, and is detected and replaced | |
//! | [`reaped`] | P2 | no key is reaped within the grace period of an acknowledged write; with a short grace period, no tombstone remains at the end | ReapBeforeGrace |
//! | [`expiry`] | P2 | no store drops a value before it expires, whatever its clock shows; a key has its value until then and none after | StripByOwnClock |
//! | [`ring_shape`] | P4 | in every epoch, each partition has enough distinct primaries, which keep their positions; epochs increase; no step is skipped | SurvivorsChangePlace |
//! | [`shut_out`] | docs/operations/security.md | after a user's removal is acknowledged or its certificate expires, only nodes reported as missing serve it | JudgeAtLoginOnly, AwaitOnlyLiveNodes, ConfirmUsersUnsaved |
//!
//! With these, the steps that status names do not lead to a healthy cluster: RefuseCutStore, IgnoreAcceptedLoss,
//! DiscardDamagedReplica, IgnoreDivergedShard, IgnoreDivergedMetadata, ReplaceOldCopy.
//!
//! With these, a healthy majority makes no progress or loses a job while other faults last: TrustOneWayLinks,
//! TrustBreakingLinks, PopForUnreachableNode, AbandonBlockedPop, SkipMessageRelay.
//!
//! The Cluster clients of `make explore` catch ScanCurrentSlots, RedirectToFormerPrimary and EvictFromLargestShard. Its
//! large values catch DropVisibleExtent, ApplyDeltaToAnyBase and KeepSimilarChunk, and its searches
//! KeepStaleIndexEntry, KeepDeletedCode and DropMovedVector. Its planted panics catch CommitAfterPanic, and its
//! databases TrustUnusedDatabase and LimitEachDatabase. Its moves catch MoveUnlockedSource, CancelWithoutReceipt and
//! FlushLockedSource, and its tenants ForwardUnauthorized. Its shared pages catch KeepChangesOfFailedStep and
//! SkipDirectWrite, and its archive HideArchiveGap and ArchiveUncommittedBatch. During a resharding, strict
//! serializability catches SkipReshardTail, RetryInChild and SwapWithoutCheck. After a recovery, a bucket must have
//! the shards that any member knew, which catches ForgetNewerShards. Restores under stepping clocks catch
//! LatestByClock, AcceptRepeatedTime and SplitFlushAll. Dropped databases catch ConfirmDropEarly, and a
//! rewind beside an application RewindBlindly. The new replicas of a loaded bucket catch KeepLogAfterLoad.
//!
//! Four more mutants affect only the coordination service and are caught by `tests/simulation/nookeeper`:
//! SessionExpiryByLocalClock, LearnerReadAsCurrent, WipedVoterVotesAgain, RolledBackVoterTakesPart.
//!
//! Most checks use two relations ([`causality`]): what a context *surely* covered and what it *may* have covered. Each
//! check uses the one that cannot give a false positive: a value may be missing if any write may have covered it, and
//! must be missing only if an acknowledged write surely did. Writes and deletes without a context may cover many writes
//! and surely cover none, so they are checked only loosely. A workload therefore also needs keys whose writes carry a
//! context. In `lww` buckets the newest write wins regardless of what it covered, so [`newest_survives`] replaces the
//! sibling checks.
//!
//! Checking time is quadratic in the operations per key: 1,000 take a third of a second in a debug build.
//!
//! Most checks assume that the nemesis destroys fewer than W replicas of any write. [`check_after_losses`] runs the
//! others.

mod calls;
mod causality;
mod complete_pages;
mod consistent_stores;
mod context_monotonicity;
mod convergence;
mod counted_once;
mod dot_uniqueness;
mod expiry;
mod extra_elements;
mod false_supersession;
mod forgetful_stores;
mod gapless_messages;
mod impaired_latency;
mod last_copy;
mod left_empty;
mod linearizable;
mod local_quorums;
mod locked_once;
mod lost_elements;
mod lost_writes;
mod merged_values;
#[cfg(test)]
mod model;
mod newest_survives;
mod ordered_messages;
mod phantoms;
mod quorum_honesty;
mod read_leases;
mod reaped;
mod redis_availability;
mod resurrection;
mod ring_shape;
mod shut_out;
#[cfg(test)]
mod sketch;
mod stale_leases;
mod strict_recency;
mod strict_serializability;
mod timeline;
mod woken_waiters;

use std::fmt;

use timeline::Timeline;

use crate::history::History;

type Check = fn(&Timeline) -> Vec<Finding>;

const INVARIANTS: [(&str, Check); 34] = [
    ("lost writes", lost_writes::check),
    ("last copy", last_copy::check),
    ("left empty", left_empty::check),
    ("false supersession", false_supersession::check),
    ("phantoms", phantoms::check),
    ("resurrection", resurrection::check),
    ("dot uniqueness", dot_uniqueness::check),
    ("strict recency", strict_recency::check),
    ("context monotonicity", context_monotonicity::check),
    ("convergence", convergence::check),
    ("quorum honesty", quorum_honesty::check),
    ("counted once", counted_once::check),
    ("locked once", locked_once::check),
    ("linearizable", linearizable::check),
    ("redis availability", redis_availability::check),
    ("strict serializability", strict_serializability::check),
    ("read leases", read_leases::check),
    ("complete pages", complete_pages::check),
    ("lost elements", lost_elements::check),
    ("extra elements", extra_elements::check),
    ("merged values", merged_values::check),
    ("local quorums", local_quorums::check),
    ("impaired latency", impaired_latency::check),
    ("woken waiters", woken_waiters::check),
    ("ordered messages", ordered_messages::check),
    ("gapless messages", gapless_messages::check),
    ("newest survives", newest_survives::check),
    ("stale leases", stale_leases::check),
    ("forgetful stores", forgetful_stores::check),
    ("ring shape", ring_shape::check),
    ("reaped", reaped::check),
    ("expiry", expiry::check),
    ("shut out", shut_out::check),
    ("consistent stores", consistent_stores::check),
];

/// Checks every invariant. An empty result is a pass.
pub fn check(history: &History) -> Vec<Violation> {
    check_selected(history, |_| true)
}

/// Checks the invariants that hold however many stores lose data.
pub fn check_after_losses(history: &History) -> Vec<Violation> {
    check_selected(history, |name| ["last copy", "phantoms", "complete pages", "consistent stores"].contains(&name))
}

fn check_selected(history: &History, is_selected: fn(&str) -> bool) -> Vec<Violation> {
    let timeline = Timeline::new(history);
    let named = |(invariant, check): &(&'static str, Check)| {
        let invariant = *invariant;
        check(&timeline).into_iter().map(move |finding| finding.of(invariant, history)).collect::<Vec<_>>()
    };
    INVARIANTS.iter().filter(|(name, _)| is_selected(name)).flat_map(named).collect()
}

/// A violation as a single check reports it.
#[derive(Clone)]
struct Finding {
    /// The affected key or store.
    about: String,
    /// A one-sentence description.
    what: String,
    /// The evidence, as indexes into the history's events.
    events: Vec<usize>,
}

impl Finding {
    fn of(mut self, invariant: &'static str, history: &History) -> Violation {
        self.events.sort_unstable();
        self.events.dedup();
        let events = self.events.into_iter().map(|place| history.events()[place].to_string()).collect();
        Violation { invariant, about: self.about, what: self.what, events }
    }
}

/// An invariant that a history breaks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub invariant: &'static str,
    /// The affected key or store.
    pub about: String,
    /// A one-sentence description.
    pub what: String,
    /// The evidence: formatted events, in order.
    pub events: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        writeln!(f, "{}: {}: {}", self.invariant, self.about, self.what)?;
        self.events.iter().try_for_each(|event| writeln!(f, "  {event}"))
    }
}

#[cfg(test)]
mod tests {
    use super::sketch::Sketch;
    use crate::history::Covering::Nothing;

    /// Keeps the table in the module header complete.
    #[test]
    fn every_invariant_has_a_row() {
        for (name, _) in super::INVARIANTS {
            let row = format!("\n//! | [`{}`] | ", name.replace(' ', "_"));
            assert!(include_str!("mod.rs").contains(&row), "{name}");
        }
    }

    /// A violation names the invariant, the key and the relevant events.
    #[test]
    fn a_violation_tells_its_story() {
        let mut sketch = Sketch::new();
        sketch.put(1, Nothing);
        sketch.settle();
        sketch.get(&[]);
        let violations = super::check(&sketch.history);
        let lost = violations.iter().find(|v| v.invariant == "lost writes").expect("the write is lost");
        let expected = "lost writes: default/k: w1 was acknowledged, but is neither read at the end nor covered
            1 µs  client 1 asks #0: put w1 beside what is held of default/k, n=3 r=2 w=2 pr=2 pw=2
            2 µs  #0 is answered: written
            4 µs  client 1 asks #1: get of default/k, n=3 r=2 w=2 pr=2 pw=2
            5 µs  #1 is answered: read nothing
";
        let normal = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        assert_eq!(normal(&lost.to_string()), normal(expected));
    }
}
