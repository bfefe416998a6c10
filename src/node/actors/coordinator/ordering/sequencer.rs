//! Drives each key's rounds through their steps: claim, execute, propose, and then answer, retry or decline.

use std::time::Duration;

use actix::Recipient;
use kv_core::box_in_place;
use kv_core::collection::Environment;
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::path::{RoundPath, Scope};
use kv_core::quorum::claim::{ClaimMachine, ClaimOutcome};
use kv_core::request::{Answer, Failure, KeyState};
use kv_core::version::{Timestamp, from_wall_us, next_edit};
use kv_wire::peer::PageRequest;

use super::base::{Base, Confirmation};
use super::cache::VersionCache;
use super::executor::{Executed, Execution, Executor};
use super::holds::Holds;
use super::queue::{BATCH_MAX, NextBatch, Queues};
use super::round::{Round, granted_versions};
use crate::actors::coordinator::CoordinatorParts;
use crate::actors::coordinator::operations::Operations;
use crate::actors::coordinator::request::{
    Continuation, Header, Job, Outcome, PendingRequest, ReplyTo, changed, locality_of,
};
use crate::actors::coordinator::router::Router;
use crate::actors::coordinator::table::{Alarm, Operation, OperationKind};
use crate::actors::coordinator::write_back::WriteBackOp;
use crate::clients::admission::extra_time;
use crate::runtime::env::{Moment, now};

/// The retry pause grows by this per attempt and per position in the preference list, so rivals do not retry in step.
const BACKOFF_STEP: Duration = Duration::from_millis(2);
const BACKOFF_STEPS_MAX: u32 = 8;
/// A write without a claim reads the clock within this time of its launch.
const LAUNCH_US_MAX: u64 = 10_000;

pub struct Sequencer {
    pub(super) queues: Queues,
    cache: VersionCache,
    executor: Executor,
    holds: Holds,
}

impl Sequencer {
    pub fn new(parts: &CoordinatorParts, coordinator: Recipient<Executed>) -> Sequencer {
        let executor = Executor::new(parts, coordinator);
        Sequencer { queues: Queues::default(), cache: VersionCache::default(), executor, holds: Holds::default() }
    }

    /// A router that appends to this sequencer's queues.
    pub fn router<'a>(&'a mut self, ops: &'a mut Operations) -> Router<'a> {
        Router::new(ops, &mut self.queues)
    }

    pub fn has_queue(&self, key: &Key) -> bool {
        self.queues.contains(key)
    }

    /// Whether a running round would fail if another node claimed any key of its partition.
    pub fn relies_on_retained_claims(&self) -> bool {
        self.queues.rounds().any(Round::has_retained_claim)
    }

    /// Whether a running round assumes that no other node orders its key.
    pub fn has_skipped_claims(&self) -> bool {
        self.queues.rounds().any(Round::has_skipped_claim)
    }

    /// Ends a pause of the key's queue.
    pub fn wake(&mut self, key: &Key) {
        self.queues.wake(key);
    }

    /// The next key for which [`Self::start_round`] must be called.
    pub fn next_ready(&mut self) -> Option<Key> {
        self.queues.next_ready()
    }

    pub fn start_round(&mut self, ops: &mut Operations, key: Key, is_stopping: bool) {
        // While a command over two keys holds this one, only its own requests run.
        if let Some((token, until)) = self.holds.get(&key) {
            let has_own_request = self.queues.promote(&key, token, &ops.table);
            if !has_own_request {
                if until > now() && !is_stopping {
                    return self.pause(ops, key, until);
                }
                self.holds.end(&key);
            }
        }
        // On a nearly full disk, a request that adds data must not fail the removals that would share its write.
        let length_max = if ops.cluster.accepts_writes() { BATCH_MAX } else { 1 };
        let Some(NextBatch { batch, needs, is_retry }) = self.queues.next_batch(&key, &ops.table, length_max) else {
            return;
        };
        // The lease is read first, so that it covers the ring.
        let has_lease = ops.cluster.has_lease();
        let view = ops.cluster.ring().load_full();
        let cached = self.cache.take(&key);
        let round = Box::new(Round::new(&ops.cluster, &view, &ops.table, key, needs, batch, cached));
        if is_stopping {
            return self.decline(ops, round, &Failure::ShuttingDown);
        }
        if needs.is_zonal && round.scope() != Scope::Zone {
            return self.widen(ops, round);
        }
        let path =
            RoundPath::choose(&ops.cluster, has_lease, &view.ring, &round.describe(&ops.cluster, &ops.table, is_retry));
        self.follow(ops, round, path);
    }

    fn follow(&mut self, ops: &mut Operations, mut round: Box<Round>, path: RoundPath) {
        if path == RoundPath::PlainWrite && round.needs().is_zonal {
            return_late_requests(ops, &round);
            round.drop_ended(&ops.table);
            if round.batch().is_empty() {
                return self.end(ops, round);
            }
        }
        match path {
            RoundPath::PlainWrite if let Some(job) = round.plain_write(&ops.table) => self.write(ops, round, job),
            RoundPath::Cached if let Some(base) = round.continue_from_cache() => self.execute(ops, round, base),
            // A claim is always correct.
            RoundPath::Claim | RoundPath::PlainWrite | RoundPath::Cached => {
                round.discard_retained_claim();
                self.claim(ops, round);
            }
            RoundPath::Unclaimed(obstacle) => self.read_sloppy(ops, round, obstacle),
            RoundPath::ChangeHold => {
                round.on_executed(vec![Ok(changed(false))]);
                self.answer(ops, round);
            }
            RoundPath::Decline(reason) => self.decline(ops, round, &reason),
        }
    }

    fn claim(&mut self, ops: &mut Operations, mut round: Box<Round>) {
        // The ballot must exceed the one that has defeated the last attempt, and any write with an unknown outcome.
        let rival = self.queues.rival(round.key()).max(round.constraints().after.unwrap_or(0));
        let ballot = next_edit(ops.cluster.env().timestamp(), rival);
        let id = ops.table.next_id();
        let header = round.header(&ops.cluster);
        let machine = round.claim(id, &header, ballot, &ops.cluster, &mut ops.stores);
        // These claims wait for all primaries, but only this long.
        if round.scope() == Scope::AllZones {
            ops.table.set_alarm(now() + ops.cluster.zone_wait(), id, Alarm::Hedge);
        } else if round.needs().is_strict {
            let wait = Duration::from_millis(ops.cluster.config().timing.hedge_max_ms);
            ops.table.set_alarm(now() + wait, id, Alarm::Hedge);
        }
        self.queues.suspend(round);
        ops.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::Claim(machine) }));
        // With too few live primaries, the claim has failed already.
        self.update_claim(ops, id, |_| {});
    }

    /// Applies an event to claim `id` and continues its round if the event decides the claim.
    pub fn update_claim(&mut self, ops: &mut Operations, id: u64, event: impl FnOnce(&mut ClaimMachine)) {
        let Some(Operation { header, kind: OperationKind::Claim(machine) }) = ops.table.get(id) else { return };
        event(machine);
        let outcome = match machine.outcome() {
            Some(outcome) => outcome,
            None if now() >= header.deadline => ClaimOutcome::Failed(machine.shortfall(true)),
            None => return,
        };
        self.on_claim_decided(ops, id, outcome);
    }

    fn on_claim_decided(&mut self, ops: &mut Operations, id: u64, outcome: ClaimOutcome) {
        let claim = ops.table.remove(id);
        let Some(Operation { header, kind: OperationKind::Claim(machine) }) = claim.as_deref() else { return };
        let Some(mut round) = self.queues.resume(&header.key) else { return };
        let has_lease = ops.cluster.has_lease();
        let view = ops.cluster.ring().load_full();
        // Under a newer ring, the stores that have answered may no longer be a majority of the primaries.
        if !has_lease || view.ring.since(header.route.partition) != header.route.since {
            return self.retry(ops, round, 0);
        }
        match outcome {
            ClaimOutcome::Granted => {
                ops.cluster.report_lease_use();
                match round.on_granted(&ops.cluster, &view, machine) {
                    Some(base) => self.execute(ops, round, base),
                    None => self.catch_up(ops, round, granted_versions(machine)),
                }
            }
            ClaimOutcome::Contended(rival) => self.retry(ops, round, rival),
            ClaimOutcome::Failed(shortfall) => {
                let failure = ops.cluster.failure(header, round.kind(&ops.table), shortfall);
                let path = RoundPath::without_claim(round.needs(), failure);
                self.follow(ops, round, path);
            }
        }
    }

    /// Applies the batch to `base`.
    pub(super) fn execute(&mut self, ops: &mut Operations, mut round: Box<Round>, mut base: Base) {
        let now_ms = ops.cluster.env().wall_ms();
        base.drop_expired(now_ms);
        // Such a collection cannot be merged, so a write without a claim could lose concurrent changes.
        if !round.has_claim() && base.has_atomic_collection() {
            return self.require_majority(ops, round);
        }
        let mut state = KeyState::new(round.key().clone(), base.values.clone(), base.context.clone());
        if let Some(redis) = &ops.cluster.redis {
            let environment = redis.environment(ops.cluster.config(), now_ms ^ (ops.table.next_id() << 32));
            state = state.with_environment(Environment { writer: round.writer(&ops.cluster, &base), ..environment });
            state.set_counter(base.counter());
        }
        return_late_requests(ops, &round);
        round.drop_ended(&ops.table);
        match self.executor.execute(round.key().clone(), Execution { base, state, now_ms }, round.jobs(&ops.table)) {
            Some(executed) => self.commit(ops, round, executed),
            None => self.queues.suspend(round),
        }
    }

    /// A worker has executed a round's batch.
    pub fn on_executed(&mut self, ops: &mut Operations, executed: Executed) {
        let Some(round) = self.queues.resume(&executed.key) else { return };
        // A request that has timed out meanwhile was told that it had no effect.
        if round.batch().iter().take(executed.results.len()).any(|id| ops.table.queued(*id).is_none()) {
            return self.retry(ops, round, 0);
        }
        self.commit(ops, round, executed);
    }

    /// Writes the result of a batch, or confirms that its base is current.
    fn commit(&mut self, ops: &mut Operations, mut round: Box<Round>, executed: Executed) {
        let Executed { mut base, results, write, now_ms, .. } = executed;
        let postponed = round.on_executed(results);
        if !postponed.is_empty() {
            self.queues.put_back(round.key(), &postponed);
        }
        if let Some(failure) = round.page_failure().cloned() {
            return self.on_missing_pages(ops, round, &base, &failure);
        }
        if let Some(new) = write {
            return match round.proposal(&ops.table, ops.cluster.store(), new, base, now_ms) {
                Some(job) => self.write(ops, round, job),
                None => self.require_majority(ops, round),
            };
        }
        // The batch has changed nothing, so no proposal will show that its base was current.
        let needs_majority = round.needs().merge.is_none() || base.has_atomic_collection();
        match base.confirmation {
            Confirmation::Claim if mutant!(AnswerFromCache) => {
                round.keep_unconfirmed(base.values.pop(), base.context);
                self.answer(ops, round);
            }
            Confirmation::Claim => self.claim(ops, round),
            Confirmation::WriteBack(machine) => {
                let was_pinned = round.take_pin();
                if was_pinned {
                    ops.stores.tell_own(round.route().partition, round.key().clone(), PageRequest::Unpin);
                }
                let reply_to = Some(ReplyTo::Internal(Continuation::Round(round.key().clone())));
                let header = Header { reply_to, ..round.header(&ops.cluster) };
                let reason = "too few primaries could store the value that was read".into();
                let failure = Failure::Unavailable { node: ops.cluster.config().id, reason };
                self.queues.suspend(round);
                ops.start_write_back(
                    header,
                    WriteBackOp::new(machine, changed(false), needs_majority.then_some(failure)),
                );
            }
            Confirmation::None | Confirmation::Rewrite => self.answer(ops, round),
        }
    }

    /// The local store lacks the version of a collection that the round has read. It fetches that version, and
    /// meanwhile another primary runs the batch.
    fn on_missing_pages(&mut self, ops: &mut Operations, round: Box<Round>, base: &Base, failure: &Failure) {
        if matches!(base.confirmation, Confirmation::Claim) {
            return self.claim(ops, round);
        }
        // A join may have replaced the local version since it was read.
        if base.local.is_some() && self.queues.retries(round.key()) < BACKOFF_STEPS_MAX {
            return self.retry(ops, round, 0);
        }
        if let Some(source) = round.page_source() {
            ops.pull(round.header(&ops.cluster), source);
        }
        self.decline(ops, round, failure);
    }

    fn write(&mut self, ops: &mut Operations, mut round: Box<Round>, mut job: Box<Job>) {
        job.locality = locality_of(round.scope());
        let was_pinned = round.take_pin();
        let pinned = was_pinned.then(|| (round.route().partition, round.key().clone()));
        // The clock may have fallen by the time that an unknown outcome is recorded.
        let timestamp_max =
            round.ballot().unwrap_or_else(|| ops.cluster.env().timestamp() + from_wall_us(LAUNCH_US_MAX));
        // From now on, a change that times out has an unknown outcome.
        for (id, is_change) in round.changes() {
            if let Some(Operation { kind: OperationKind::Queued(queued), .. }) = ops.table.get(id) {
                queued.is_written = is_change;
                queued.timestamp_max = timestamp_max;
            }
        }
        let key = round.key().clone();
        let arrived = now();
        let deadline = arrived + Round::timeout(&ops.cluster, extra_time(&job.request));
        self.queues.suspend(round);
        let reply_to = ReplyTo::Internal(Continuation::Round(key));
        // The job's source is the round, so the router starts a quorum write instead of queueing it again.
        self.router(ops).launch(PendingRequest { reply_to, job, arrived, deadline });
        // This follows the write, which the held-back writes of other zones would otherwise outdate.
        if let Some((partition, key)) = pinned {
            ops.stores.tell_own(partition, key, PageRequest::Unpin);
        }
    }

    /// Drops write `id`, which lost to another write and can never take effect, and retries its round.
    pub fn on_conflict(&mut self, ops: &mut Operations, id: u64) {
        if let Some(round) = ops.table.remove(id).and_then(|write| self.queues.resume(&write.header.key)) {
            self.retry(ops, round, 0);
        }
    }

    /// A round's write or write-back has ended.
    pub fn on_round_result(&mut self, ops: &mut Operations, key: &Key, result: Outcome) {
        let Some(mut round) = self.queues.resume(key) else { return };
        // A write that failed may still take effect.
        if let Some(kind) = round.kind_to_wake() {
            ops.wake_waiters(key, kind);
        }
        match result {
            Ok(Answer::Written { context, .. }) => {
                round.on_written(context);
                self.answer(ops, round);
            }
            Ok(_) => self.answer(ops, round),
            Err(Failure::Moved { .. }) => self.retry(ops, round, 0),
            Err(failure) if failure.may_succeed_elsewhere() => self.decline(ops, round, &failure),
            // One slow disk must not make its keys unwritable. If the next primary is overloaded too, it says so.
            Err(failure @ Failure::Overloaded { .. })
                if RoundPath::is_first_primary(round.route(), ops.cluster.store())
                    && round.needs().w < round.needs().n =>
            {
                let node = ops.cluster.config().id;
                let reason = failure.to_string();
                self.decline(ops, round, &Failure::Unavailable { node, reason });
            }
            Err(failure) => {
                let is_unknown = failure.outcome_unknown();
                if is_unknown {
                    ops.cluster.peers.disturb();
                }
                // A request that changed nothing can run again, whatever became of the write.
                for (id, is_change) in round.changes() {
                    let repeats = mutant!(EditAgain) || mutant!(RepeatIncrements) && round.needs().merge.is_some();
                    if !is_unknown || is_change && !repeats {
                        ops.finish(id, Err(failure.clone()));
                    }
                }
                self.retry(ops, round, 0);
            }
        }
    }

    fn answer(&mut self, ops: &mut Operations, mut round: Box<Round>) {
        if let Some(hold) = round.constraints().hold {
            self.holds.update(round.key(), hold);
        }
        for (id, result) in round.take_results() {
            ops.finish(id, result);
        }
        if let Some(version) = round.take_committed() {
            self.cache.put(round.key(), version);
        }
        self.end(ops, round);
    }

    /// Ends a round that had no effect and passes its requests on to the next primary.
    pub(super) fn decline(&mut self, ops: &mut Operations, round: Box<Round>, reason: &Failure) {
        ops.cluster.peers.disturb();
        let own = ops.cluster.store();
        for id in round.batch() {
            self.router(ops).decline(*id, own, reason.clone());
        }
        self.end(ops, round);
    }

    /// Ends a round of one zone that had no effect, and starts its requests again in the whole cluster.
    pub(super) fn widen(&mut self, ops: &mut Operations, round: Box<Round>) {
        for id in round.batch() {
            self.router(ops).widen(*id);
        }
        self.end(ops, round);
    }

    fn end(&mut self, ops: &mut Operations, round: Box<Round>) {
        round.release(&mut ops.stores);
        self.queues.on_round_ended(round.into_key());
    }

    /// Ends a round whose requests had no effect, and runs them again with a ballot above `rival`.
    pub(super) fn retry(&mut self, ops: &mut Operations, round: Box<Round>, rival: Timestamp) {
        round.release(&mut ops.stores);
        self.queues.put_back(round.key(), round.batch());
        // The writes of other zones can defeat every attempt. This zone's must not wait for all of them.
        if round.scope() == Scope::AllZones {
            self.queues.prefer_zonal(round.key(), &ops.table);
        }
        let Some(retries) = self.queues.on_retry(round.key(), rival) else { return };
        for &id in round.batch() {
            let Some(Operation { header, kind: OperationKind::Queued(queued) }) = ops.table.get(id) else { continue };
            queued.is_written = false;
            // Writes of the other APIs do not queue and can defeat every claim. They must not starve a `SET`.
            let is_starving = retries > BACKOFF_STEPS_MAX && header.arrived.elapsed() > header.deadline - now();
            if !is_starving {
                continue;
            }
            if let Some(merge) = &mut queued.needs.merge {
                merge.claims = false;
            }
            if queued.needs.may_fall_back(&queued.job.request.operation) {
                let Some(pending) = ops.table.withdraw(id) else { continue };
                self.router(ops).write_sloppy(pending);
            }
        }
        if retries == 0 {
            return self.queues.schedule(round.into_key());
        }
        let position = round.route().owners.iter().position(|store| *store == ops.cluster.store()).unwrap_or(0);
        let pause = BACKOFF_STEP * retries.min(BACKOFF_STEPS_MAX) * (position as u32 + 1);
        self.pause(ops, round.into_key(), now() + pause);
    }

    fn pause(&mut self, ops: &mut Operations, key: Key, until: Moment) {
        let view = ops.cluster.ring().load();
        let route = view.route(view.ring.partition_of(&key)).clone();
        self.queues.pause(&key);
        ops.table.add(Header::new(key, route, now(), until), OperationKind::Backoff);
    }
}

/// Returns the forwarded requests whose senders forbid the timestamp that the round's write would get.
fn return_late_requests(ops: &mut Operations, round: &Round) {
    if round.constraints().until.is_none() {
        return;
    }
    let time = round.timestamp(&ops.cluster);
    for &id in round.batch() {
        if ops.table.queued(id).is_some_and(|queued| queued.job.is_too_late(time)) {
            ops.return_to_sender(id, time);
        }
    }
}
