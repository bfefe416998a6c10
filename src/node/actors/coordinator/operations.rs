//! Starts operations, executes the actions of their state machines, and delivers their results.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::box_in_place;
use kv_core::bucket::BucketSettings;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::path::{Placement, Scope, Source};
use kv_core::quorum::read::ReadAction;
use kv_core::quorum::size::{n_max, write_sizes};
use kv_core::quorum::write::{WriteAction, WriteMachine};
use kv_core::request::{Failure, Kind};
use kv_core::ring::Route;
use kv_core::version::Timestamp;
use kv_core::{collection, mutant};
use kv_wire::message::ReplicaError;
use kv_wire::peer::{PeerMessage, PeerRequest};

use super::cluster::ClusterView;
use super::forward::ForwardOp;
use super::lagging::LaggingReplicas;
use super::metrics::RequestMetrics;
use super::read::{self, ReadRepairer};
use super::remote::RemoteWrites;
use super::request::{Continuation, Header, Job, Outcome, ReplyTo};
use super::table::{Alarm, Operation, OperationKind, Table};
use super::write::{Content, Minted, RESEND_PAUSE, WriteOp};
use super::write_back::WriteBackOp;
use crate::actors::replica::messages::OwnQuestion;
use crate::clients::admission::Room;
use crate::cluster::lease::Term;
use crate::cluster::view::RingView;
use crate::peers::stores::{Stores, millis, millis_left, store_from};
use crate::runtime::env::{Moment, now};
use crate::stats::Counter;

/// The limit on answered operations that still wait for replicas, as a multiple of `calls_in_flight_max`.
const LINGERING_FACTOR: usize = 3;

/// The operations in flight, and the means to advance them. Nothing here restarts a request: that is the `Router`'s
/// job. The results of internal operations are queued, so no method calls back into a higher layer.
pub struct Operations {
    pub cluster: ClusterView,
    /// Requests to replicas, until the next flush.
    pub stores: Stores,
    pub table: Table,
    pub remote: RemoteWrites,
    /// When the Coordinator began to handle the current message.
    pub turn_start: Moment,
    continuations: VecDeque<(Continuation, Outcome)>,
    repairer: ReadRepairer,
    lagging: LaggingReplicas,
    metrics: RequestMetrics,
}

impl Operations {
    pub fn new(cluster: ClusterView, stores: Stores) -> Operations {
        let timing = &cluster.config().timing;
        let repairer = ReadRepairer::new(timing.read_repair_bytes_per_s_max);
        let metrics = RequestMetrics::new(Duration::from_millis(timing.slow_request_ms));
        Operations {
            cluster,
            stores,
            table: Table::default(),
            remote: RemoteWrites::default(),
            turn_start: now(),
            continuations: VecDeque::new(),
            repairer,
            lagging: LaggingReplicas::default(),
            metrics,
        }
    }

    /// Adds a planned read to the table and sends its first fetches.
    #[inline(always)]
    pub fn start_read(&mut self, operation: Box<Operation>, actions: Vec<ReadAction>) -> u64 {
        let id = self.table.next_id();
        self.table.insert(id, operation);
        self.send_first_fetches(id, actions);
        id
    }

    pub fn send_first_fetches(&mut self, id: u64, actions: Vec<ReadAction>) {
        let Some(Operation { header, kind: OperationKind::Read(machine) }) = self.table.get(id) else { return };
        header.hedge = None;
        let deadline_ms = millis(header.deadline.saturating_duration_since(header.sent));
        for action in &actions {
            if let ReadAction::Fetch { from } = action {
                read::fetch(id, header, deadline_ms, machine.sizes(), *from, &mut self.stores);
            }
        }
        let hedge_at = header.sent + read::hedge_delay(&self.cluster, header, &actions, machine.next_primary());
        self.table.set_alarm(hedge_at, id, Alarm::Hedge);
    }

    pub fn apply_read(&mut self, id: u64, actions: Vec<ReadAction>) {
        for action in actions {
            let Some(Operation { header, kind: OperationKind::Read(machine) }) = self.table.get(id) else { return };
            match action {
                ReadAction::Fetch { from } => {
                    header.hedge = Some(Box::new((from, header.sent.elapsed())));
                    read::fetch(id, header, millis_left(header.deadline), machine.sizes(), from, &mut self.stores);
                }
                ReadAction::Repair { to } => {
                    if let Some(repair) = self.repairer.message(&self.cluster, header, machine) {
                        self.stores.ask(to, header.route.partition, repair);
                    }
                }
                ReadAction::Answer(Ok(())) => match read::answer(&self.cluster, header, machine) {
                    Ok(answer) if let Some(plan) = read::plan_write_back(header, machine) => {
                        read::sample_missing_replies(&mut self.cluster, header, machine);
                        let Some(read) = self.table.remove(id) else { return };
                        return self.start_write_back(read.header, WriteBackOp::new(plan, answer, None));
                    }
                    result => self.answer(id, result),
                },
                ReadAction::Answer(Err(shortfall)) => {
                    let failure = self.cluster.failure(header, Kind::Read, shortfall);
                    self.answer(id, Err(failure));
                }
            }
        }
        if let Some(Operation { kind: OperationKind::Read(machine), .. }) = self.table.get(id)
            && machine.is_done()
        {
            self.table.remove(id);
        }
    }

    /// Starts a write here, forwards it, or parks it until a newer ring arrives.
    pub fn start_write(
        &mut self,
        view: &RingView,
        bucket: &BucketSettings,
        term: Term,
        header: Header,
        job: Box<Job>,
    ) -> Result<u64, Failure> {
        let own = self.cluster.store();
        // The quorum of an outdated round may be impossible with the partition's new replication factor.
        if job.mode.depends_on_read() && job.source.assigned_at() != Some(header.route.since) {
            return Err(Failure::Moved { epoch: header.route.since });
        }
        let sizes = write_sizes(&job.request.options, bucket, header.replication(&view.ring))?;
        let n_max = n_max(&job.request.options, bucket);
        let content = Content::of(&self.cluster, &job, bucket)?;
        match Placement::choose(&self.cluster, &header.route, sizes, job.source, &job.mode)? {
            Placement::Local => self.cluster.check_lease(view, term, sizes, Kind::Write)?,
            Placement::Remote(targets) => return Ok(self.forward(header, ForwardOp::new(job, targets))),
            Placement::AwaitRing(epoch) => return Ok(self.await_ring(header, job, epoch)),
        }
        let (mut machine, actions) = WriteMachine::start(n_max, sizes, header.route.clone(), own, &self.cluster.live())
            .map_err(|shortfall| self.cluster.failure(&header, Kind::Write, shortfall))?;
        machine.prefers_primaries = job.source.is_round();
        let hint = actions.iter().find_map(|action| match action {
            WriteAction::Mint { hint } => *hint,
            _ => None,
        });
        let (id, mut write) = (self.table.next_id(), WriteOp::new(machine, &job));
        match content {
            Content::New(new) => {
                // Local quorums do not order a command after an unknown outcome, and have no claim to fall back on.
                let until = job.constraints.until.filter(|_| header.scope != Scope::Zone);
                // The sender's next command waits only until the limit has passed, so the write expires then.
                let limit = job.constraints.until.map(|until| now() + self.cluster.time_until(until));
                let limit = limit.filter(|limit| *limit < header.deadline);
                write.await_mint(job, &new, limit.is_some());
                let (key, epoch, expires) = (header.key.clone(), header.route.since, limit.unwrap_or(header.deadline));
                let mint = OwnQuestion::Mint { id, epoch, key, write: new, hint, expires, until };
                self.stores.ask_own(header.route.partition, mint);
                self.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::Write(write) }));
            }
            Content::Restored(minted) => {
                self.stores.ask(own, header.route.partition, header.store_message(id, minted.object.clone(), hint));
                let actions = write.on_minted(minted, None);
                self.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::Write(write) }));
                self.apply_write(id, actions);
            }
        }
        Ok(id)
    }

    pub fn apply_write(&mut self, id: u64, actions: Vec<WriteAction>) {
        for action in actions {
            let Some((header, write)) = self.table.write(id) else { return };
            match action {
                WriteAction::Mint { .. } => {}
                WriteAction::Send { to, hint } => {
                    if self.lagging.is_due(&header.key, to) {
                        let message = write.message(id, header, to, hint);
                        self.lagging.on_copied(&header.key, to, id);
                        let messages = write.catch_up_messages(id, header, to, &self.cluster).unwrap_or(vec![message]);
                        messages.into_iter().for_each(|message| self.stores.ask(to, header.route.partition, message));
                    } else {
                        self.stores.ask_with(to, header.route.partition, || write.message(id, header, to, hint));
                    }
                }
                WriteAction::Answer(Ok(())) if write.awaits_replicas(header.scope, self.cluster.store()) => {
                    write.is_postponed = true;
                    self.table.set_alarm(now() + self.cluster.zone_wait(), id, Alarm::Hedge);
                }
                WriteAction::Answer(Ok(())) => self.acknowledge(id),
                WriteAction::Answer(Err(shortfall)) => {
                    let failure = self.cluster.failure(header, Kind::Write, shortfall);
                    self.answer(id, Err(failure));
                }
            }
        }
        let Some((header, write)) = self.table.write(id) else { return };
        let is_done = write.is_done();
        if write.is_postponed && !write.awaits_replicas(header.scope, self.cluster.store()) {
            self.acknowledge(id);
        }
        if is_done {
            self.table.remove(id);
        }
    }

    /// Answers a write that has its quorum, unless it must be repeated.
    #[inline]
    fn acknowledge(&mut self, id: u64) {
        let Some((header, write)) = self.table.write(id) else { return };
        write.is_postponed = false;
        match write.answer(&self.cluster) {
            Ok(answer)
                if let Some(overtaken) = write.overtaken(header, &self.cluster)
                    && let Some(reply_to) = header.reply_to.take() =>
            {
                let (header, machine, actions) = overtaken.into_read(header, reply_to, answer);
                self.table.remove(id);
                self.start_read(Box::new(Operation { header, kind: OperationKind::Read(machine) }), actions);
            }
            result => self.answer(id, result),
        }
    }

    /// Answers a write if it only waits for replicas beyond its quorum.
    pub fn stop_waiting(&mut self, id: u64) {
        if self.table.write(id).is_some_and(|(_, write)| write.is_postponed) {
            self.acknowledge(id);
        }
    }

    /// The local replica has minted write `id`. Returns what its quorum needs next.
    pub fn on_minted(&mut self, id: u64, minted: Minted, has_conflict: bool) -> Vec<WriteAction> {
        let Some((header, write)) = self.table.write(id) else { return vec![] };
        let remote = (header.scope == Scope::Zone).then(|| (header.for_background(), minted.object.clone()));
        let actions = write.on_minted(minted, has_conflict.then_some(self.cluster.store()));
        if let Some((header, object)) = remote {
            self.remote.send(self.table.next_id(), &header, &object, &self.cluster, &mut self.stores);
        }
        actions
    }

    /// Replica `by` has persisted the object of a write or a write-back.
    pub fn on_stored(&mut self, id: u64, by: StoreId, leased: bool, has_conflict: bool) {
        if self.remote.on_reply(id, by, true, &mut self.stores) {
            return;
        }
        self.record_reply(id, by);
        let own = self.cluster.store();
        if let Some(Operation { header, kind: OperationKind::CatchUp(catch_up) }) = self.table.get(id) {
            return catch_up.open(id, header, own, &mut self.stores);
        }
        let Some((header, write)) = self.table.write(id) else { return self.on_written_back(id, by, Ok(())) };
        let actions = write.on_stored(by, leased, has_conflict);
        // Until the local store has that replica's writes too, the replica can apply none of its patches.
        if has_conflict && write.is_mergeable() && header.scope == Scope::Cluster && header.route.owners.contains(&own)
        {
            let header = header.for_background();
            self.pull(header, by);
        }
        self.apply_write(id, actions);
    }

    /// Sends the object of operation `id` again to a replica that lacks pages of its collection, after or with those
    /// pages. Returns whether it did.
    pub fn resend_with_pages(&mut self, id: u64, to: StoreId) -> bool {
        let Some(Operation { header, kind }) = self.table.get(id) else { return false };
        let messages = match kind {
            _ if to == self.cluster.store() || !self.lagging.on_refused(&header.key, to, id) => None,
            OperationKind::Write(write) => match write.catch_up_messages(id, header, to, &self.cluster) {
                // A join has replaced the write's pages. Its result includes the write.
                None if write.is_mergeable() && header.reply_to.is_some() => {
                    let header = header.for_background();
                    let read = self.table.next_id();
                    self.stores.ask(self.cluster.store(), header.route.partition, header.pull_message(read));
                    self.table.insert(
                        read,
                        box_in_place!(Operation { header, kind: OperationKind::Resend { write: id, to } }),
                    );
                    return true;
                }
                messages => messages,
            },
            OperationKind::WriteBack(write_back) => write_back.catch_up_messages(id, header, &self.cluster),
            _ => None,
        };
        let Some(messages) = messages else { return false };
        self.lagging.on_copied(&header.key, to, id);
        messages.into_iter().for_each(|message| self.stores.ask(to, header.route.partition, message));
        true
    }

    /// Copies a collection from `source` to the local store. If that is the source, reading all pages makes it
    /// notice the damage.
    pub fn pull(&mut self, header: Header, source: StoreId) {
        let (id, own) = (self.table.next_id(), self.cluster.store());
        if self.lagging.on_refused(&header.key, own, id) && self.lagging.is_due(&header.key, own) {
            self.lagging.on_copied(&header.key, own, id);
            self.stores.ask(source, header.route.partition, header.pull_message(id));
            self.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::Pull }));
        }
    }

    /// The object that a pull has read on `source`. Returns the write and the replica that needed it, if it is useless.
    pub fn on_pulled(&mut self, id: u64, source: StoreId, object: Option<Bytes>) -> Option<(u64, StoreId)> {
        let own = self.cluster.store();
        if let Operation { header, kind: OperationKind::CatchUp(catch_up) } = self.table.get(id)? {
            catch_up.on_pulled(id, header, own, object, &mut self.stores);
            return None;
        }
        let Operation { header, kind } = *self.table.remove(id)?;
        let OperationKind::Resend { write: id, to } = kind else {
            self.stores.ask(own, header.route.partition, store_from(source, header.store_message(id, object?, None)));
            return None;
        };
        let (header, write) = self.table.write(id)?;
        let message = object.and_then(|object| write.newer_message(object, id, header, to));
        let Some(message) = message else { return Some((id, to)) };
        self.lagging.on_copied(&header.key, to, id);
        self.stores.ask(to, header.route.partition, message);
        None
    }

    /// Tells the nodes that wait for it that a list or sorted set is no longer empty.
    pub fn wake_waiters(&mut self, key: &Key, kind: collection::Kind) {
        let Some(redis) = &self.cluster.redis else { return };
        redis.waiters.wake(key.clone(), kind);
        let view = self.cluster.ring().load();
        // Nodes register only with primaries.
        let has_registrations = view.ring.owns(self.cluster.store(), view.ring.partition_of(key), u8::MAX);
        let waiting = has_registrations.then(|| redis.waiters.routes.waiting_for(key.token())).flatten();
        let peers = waiting.unwrap_or_else(|| self.cluster.reachable().iter().copied().collect());
        for peer in peers.iter().filter(|_| !mutant!(LoseWakeUp)) {
            let request = PeerRequest::Wake { key: key.clone(), kind };
            self.stores.ask(*peer, Partition(0), PeerMessage { id: 0, request });
        }
    }

    /// Sends a write again after its links broke.
    pub fn resend_write(&mut self, id: u64) {
        let Some((header, write)) = self.table.write(id) else { return };
        if !write.is_minted() {
            return self.table.set_alarm(now() + RESEND_PAUSE, id, Alarm::Retry);
        }
        let route = header.route.clone();
        self.cluster.stats().count(Counter::SentAgain);
        self.replan_write(id, route);
    }

    /// Continues a minted write along `route`, under a new ID so that replies to earlier sends do not count.
    pub fn replan_write(&mut self, id: u64, route: Arc<Route>) {
        let Some(id) = self.table.renumber(id) else { return };
        let Some((header, write)) = self.table.write(id) else { return };
        header.route = route.clone();
        let actions = write.replan(route, &self.cluster.live());
        if write.is_postponed {
            self.table.set_alarm(now() + self.cluster.zone_wait(), id, Alarm::Hedge);
        }
        self.apply_write(id, actions);
    }

    pub fn forward(&mut self, header: Header, mut forward: ForwardOp) -> u64 {
        self.cluster.stats().count(Counter::Forwards);
        let id = self.table.next_id();
        forward.send(id, &header, &self.cluster, &mut self.stores);
        self.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::Forward(forward) }));
        id
    }

    /// Sends request `id` again, with a limit above `needed`, if it was forwarded to `peer`. Returns whether it was.
    pub fn forward_again(&mut self, id: u64, peer: StoreId, needed: Timestamp) -> bool {
        let Some((header, forward)) = self.table.forwarded_to(id, peer) else { return false };
        forward.on_returned(needed);
        forward.send(id, header, &self.cluster, &mut self.stores);
        true
    }

    /// Ends a forwarded command that has had no effect, because its write would get the timestamp `needed`.
    pub fn return_to_sender(&mut self, id: u64, needed: Timestamp) {
        if let Some(ReplyTo::Caller { id, answers, .. }) = self.table.remove(id).and_then(|op| op.header.reply_to) {
            answers.too_late(id, needed);
        }
    }

    /// Parks a request until its partition reaches epoch `until` in this node's ring.
    pub fn await_ring(&mut self, header: Header, job: Box<Job>, until: Epoch) -> u64 {
        self.cluster.stats().count(Counter::RingAwaited);
        self.table.add(header, OperationKind::Waiting { until, job })
    }

    pub fn start_write_back(&mut self, header: Header, mut write_back: WriteBackOp) {
        let id = self.table.next_id();
        write_back.send(id, &header, &self.cluster, &mut self.stores);
        let result = write_back.result();
        self.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::WriteBack(write_back) }));
        if let Some(result) = result {
            self.finish(id, result);
        }
    }

    pub fn on_written_back(&mut self, id: u64, by: StoreId, result: Result<(), ReplicaError>) {
        let Some(Operation { kind: OperationKind::WriteBack(write_back), .. }) = self.table.get(id) else { return };
        write_back.on_reply(&self.cluster, by, result);
        if let Some(result) = write_back.result() {
            self.finish(id, result);
        }
    }

    /// Records the latency of a replica's reply and returns it. `None` if the operation has ended.
    pub fn record_reply(&mut self, id: u64, from: StoreId) -> Option<Duration> {
        Some(self.metrics.on_reply(&self.cluster, &mut self.table.get(id)?.header, from, self.turn_start))
    }

    /// The oldest answered operation, if those that still wait for slow replicas exceed their limits. It should be
    /// ended as if its deadline had passed, to make room for new requests.
    pub fn excess_lingering(&self) -> Option<u64> {
        let limits = &self.cluster.config().limits;
        let count_max = LINGERING_FACTOR * limits.calls_in_flight_max as usize;
        self.table.lingering_beyond(count_max, limits.calls_bytes_max / 2 / self.stores.arbiters() as u64)
    }

    /// Answers an operation and removes it.
    pub fn finish(&mut self, id: u64, result: Outcome) {
        self.answer(id, result);
        self.table.remove(id);
    }

    /// Answers a request that is not in the table.
    pub fn reply(&mut self, reply_to: ReplyTo, kind: Kind, result: Outcome) {
        let (reply_to, result) = reply_to.resolve(result);
        if let ReplyTo::Caller { is_forwarded, .. } = reply_to {
            self.cluster.stats().ended(kind, &result);
            if !is_forwarded {
                self.cluster.stats().traffic.record(kind, None, &result);
            }
        }
        self.deliver(reply_to, result, 0);
    }

    /// The result of an internal operation. These are handled at the end of each turn.
    pub fn next_continuation(&mut self) -> Option<(Continuation, Outcome)> {
        self.continuations.pop_front()
    }

    /// Answers an operation that may continue in the background.
    fn answer(&mut self, id: u64, result: Outcome) {
        let Some(Operation { header, kind }) = self.table.get(id) else { return };
        let Some(reply_to) = header.reply_to.take() else { return };
        let (reply_to, result) = reply_to.resolve(result);
        let is_write = matches!(kind, OperationKind::Write(_));
        if let ReplyTo::Caller { id: call, ref answers, is_forwarded, .. } = reply_to {
            let took = self.metrics.on_answered(&self.cluster, header, kind.request_kind(), call, &result);
            if !is_forwarded {
                self.cluster.stats().traffic.record(kind.request_kind(), Some(took), &result);
                answers.on_latency(kind.request_kind(), &header.key, took);
            }
        }
        let (job, timestamp_max) = match kind {
            OperationKind::Forward(forward) => (Some(forward.job()), forward.until()),
            OperationKind::Queued(queued) => (Some(&*queued.job), queued.timestamp_max),
            OperationKind::Write(write) => (None, write.timestamp()),
            _ => (None, 0),
        };
        if let Some(after) = job.filter(|job| job.source == Source::Command).and_then(|job| job.constraints.after)
            && header.scope != Scope::Zone
            && let (Some(redis), Ok(_)) = (&self.cluster.redis, &result)
        {
            redis.unresolved.resolve(header.key.token(), after);
        }
        let reservation = self.deliver(reply_to, result, timestamp_max);
        // An internal write has no permit, but it too keeps its object while it waits for a slow replica.
        if reservation.is_some() || is_write {
            self.table.linger(id, reservation);
        }
    }

    /// Returns the memory reservation of the caller's permit, for an operation that continues in the background. The
    /// request's write has no timestamp above both `timestamp_max` and the clock.
    fn deliver(&mut self, reply_to: ReplyTo, result: Outcome, timestamp_max: Timestamp) -> Option<Room> {
        match reply_to {
            ReplyTo::Caller { id, answers, permit, command_key, .. } => {
                if let Some(key) = command_key.filter(|_| result.as_ref().is_err_and(Failure::outcome_unknown))
                    && let Some(redis) = self.cluster.redis.as_ref().filter(|_| !mutant!(ForgetUnknownWrites))
                {
                    redis.unresolved.record(key, timestamp_max.max(self.cluster.env().timestamp()));
                }
                answers.answer(id, self.cluster.epoch, result);
                Some(permit.answered())
            }
            ReplyTo::Internal(continuation) => {
                self.continuations.push_back((continuation, result));
                None
            }
            ReplyTo::Repeated(_) => {
                let (reply_to, result) = reply_to.resolve(result);
                self.deliver(reply_to, result, timestamp_max)
            }
        }
    }
}
