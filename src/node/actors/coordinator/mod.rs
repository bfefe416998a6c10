//! The Coordinator actor: runs client requests against the replicas of their keys.
//!
//! Each arbiter (event-loop thread) has one Coordinator, which serves that arbiter's connections. An operation in
//! flight is a table entry with a state machine from [`kv_core::quorum`], not a future, so any number of them share
//! one timer. No handler waits. The requests to replicas that result from a whole mailbox of messages leave as one
//! batch per [store](crate::peers::stores).
//!
//! The parts, each of which uses only those below it:
//!
//! | part | responsibility |
//! |---|---|
//! | [`Coordinator`] | admits calls (`LoadShedder`), and dispatches `replies`, link events and alarms |
//! | `ordering::Sequencer` | runs Redis commands and edits in one order per key |
//! | `Router` | starts a request on its `Path`, and restarts it after a refusal or a ring change |
//! | `Operations` | executes the state machines' actions and delivers results |
//! | `Table` | the operations in flight and their alarms |
//! | `read`, `WriteOp`, `ForwardOp`, `WriteBackOp`, `CatchUpOp` | the state, messages and result of one operation |
//! | `RemoteWrites` | the writes of local quorums on their way to other zones |
//! | `ClusterView` | the ring, the lease, and what is known about peers |
//!
//! These parts do not choose a request's path. They execute the decisions of [`kv_core::path`].
//!
//! A write that does not queue passes through `Coordinator::admit`, `Router::launch`, `Operations::start_write`, and
//! then `Operations::apply_write` once for each reply. One that queues reaches the `Sequencer` from `Router::launch`,
//! and its round's write takes the same path from there.

mod alarms;
mod catch_up;
mod cluster;
mod forward;
mod handlers;
mod lagging;
mod latency;
pub mod messages;
mod metrics;
mod node_state;
mod operations;
mod ordering;
mod overtaken;
mod peers;
mod read;
mod remote;
mod replies;
mod request;
mod router;
mod shedding;
mod table;
mod write;
mod write_back;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_core::box_in_place;
use kv_core::bucket::Locality;
use kv_core::path::Source;
use kv_core::request::{Failure, Kind, Operation as Requested};
use kv_core::{collection, mutant};

use self::cluster::ClusterView;
pub use self::cluster::CoordinatorParts;
use self::messages::{Call, Flush, OrderedCall};
use self::operations::Operations;
pub use self::ordering::holds::HOLD_TIMEOUT;
use self::ordering::sequencer::Sequencer;
use self::request::{Continuation, Job, PendingRequest, ReplyTo};
use self::router::Router;
use self::shedding::LoadShedder;
use self::table::{Alarm, Operation, OperationKind};
use crate::actors::connection_pool::ConnectionPool;
use crate::actors::replica::Replica;
use crate::peers::stores::{Origin, Stores};
use crate::redis::RedisState;
use crate::runtime::env::{Moment, now};
use crate::stats::Counter;

/// Coordinates the requests of one arbiter.
pub struct Coordinator {
    ops: Operations,
    sequencer: Sequencer,
    shedder: LoadShedder,
    /// The timer for the table's next alarm, and when it fires.
    timer: Option<(Moment, SpawnHandle)>,
    /// Replies that arrive together are one latency sample, or one large batch would displace all others.
    has_sampled_latency: bool,
    is_stopping: bool,
    /// Notified when a stopping node has answered its last request.
    drained: Option<tokio::sync::oneshot::Sender<()>>,
}

impl Coordinator {
    /// `own` is the address at which this actor will run.
    pub fn new(
        parts: CoordinatorParts,
        replicas: Arc<Vec<Addr<Replica>>>,
        pool: Addr<ConnectionPool>,
        own: Addr<Coordinator>,
    ) -> Coordinator {
        let mut stores = Stores::new(Origin::Coordinator, parts.store, replicas);
        stores.connect(pool.recipient(), own.clone().recipient());
        let sequencer = Sequencer::new(&parts, own.recipient());
        let shedder = LoadShedder::new(&parts.config.node.limits, parts.admission.clone());
        let ops = Operations::new(ClusterView::new(parts), stores);
        Coordinator {
            ops,
            sequencer,
            shedder,
            timer: None,
            has_sampled_latency: false,
            is_stopping: false,
            drained: None,
        }
    }

    pub(crate) fn sharing(mut self, redis: Arc<RedisState>) -> Coordinator {
        self.ops.cluster.redis = Some(redis);
        self
    }

    /// Handles one message: overdue alarms first, then `work`, then whatever these made ready. Requests to replicas
    /// are sent by a [`Flush`] that queues behind the messages already in the mailbox.
    fn turn(&mut self, ctx: &mut Context<Self>, work: impl FnOnce(&mut Self)) {
        let is_flush_queued = !self.ops.stores.is_empty();
        (self.ops.turn_start, self.has_sampled_latency) = (now(), false);
        self.ops.cluster.begin_turn();
        if self.drained.is_some() && !self.is_stopping {
            self.begin_handover();
        }
        while let Some((id, alarm)) = self.ops.table.pop_due(self.ops.turn_start) {
            self.on_alarm(id, alarm);
        }
        work(self);
        self.run_continuations();
        if !is_flush_queued && !self.ops.stores.is_empty() {
            ctx.notify(Flush);
        }
        self.arm_alarm_timer(ctx);
        self.arm_delay_probe(ctx);
        if self.drained.is_some() && self.ops.table.unanswered() == 0 {
            self.begin_handover();
            self.drained.take().map(|done| done.send(()));
        }
    }

    /// Starts to pass requests on to other primaries, once their claims can no longer fence a running round.
    #[cold]
    fn begin_handover(&mut self) {
        // This keeps further rounds from continuing a retained claim.
        self.ops.cluster.peers.disturb();
        let is_safe = self.ops.table.unanswered() == 0 || !self.sequencer.relies_on_retained_claims();
        self.is_stopping |= is_safe && !mutant!(StopWithoutHandover);
    }

    fn router(&mut self) -> Router<'_> {
        self.sequencer.router(&mut self.ops)
    }

    fn run_continuations(&mut self) {
        loop {
            match self.ops.next_continuation() {
                Some((Continuation::Round(key), result)) => self.sequencer.on_round_result(&mut self.ops, &key, result),
                Some((Continuation::RoundRead(key), read)) => self.sequencer.on_sloppy_read(&mut self.ops, &key, read),
                Some((Continuation::DeleteRead(delete), result)) => self.router().on_delete_read(*delete, result),
                Some((Continuation::DeleteWrite(reply_to), result)) => self.router().on_deleted(*reply_to, result),
                Some((Continuation::Overtaken(write), result)) => self.router().repeat_write(write, result),
                None if let Some(key) = self.sequencer.next_ready() => {
                    self.sequencer.start_round(&mut self.ops, key, self.is_stopping)
                }
                None => return,
            }
        }
    }

    fn arm_alarm_timer(&mut self, ctx: &mut Context<Self>) {
        let Some(next) = self.ops.table.next_alarm() else { return };
        if self.timer.as_ref().is_some_and(|(at, _)| *at <= next) {
            return;
        }
        if let Some((_, later)) = self.timer.take() {
            ctx.cancel_future(later);
        }
        let handle = ctx.run_later(next.saturating_duration_since(now()), |this, ctx| {
            this.timer = None;
            this.turn(ctx, |_| {});
        });
        self.timer = Some((next, handle));
    }

    fn arm_delay_probe(&mut self, ctx: &mut Context<Self>) {
        let Some(pause) = self.shedder.schedule_probe() else { return };
        ctx.run_later(pause, |this, ctx| {
            this.shedder.on_probe();
            this.arm_delay_probe(ctx);
        });
    }

    /// Passes the calls for transactional buckets to their groups, and starts the others.
    fn admit_all(&mut self, calls: impl Iterator<Item = OrderedCall>) {
        let view = self.ops.cluster.ring().load();
        calls.for_each(|ordered| {
            let Call { id, request, caller, .. } = &ordered.call;
            let is_transactional = view.buckets.is_transactional(&request.operation.key().bucket);
            match self.ops.cluster.redis.as_ref().filter(|_| is_transactional).map(|redis| redis.groups.get()) {
                None => self.admit(ordered),
                Some(Ok(groups)) => groups.submit(ordered),
                Some(Err(failure)) => caller.answer(*id, view.ring.epoch, Err(failure)),
            }
        });
    }

    /// Starts a call, or refuses it if it is invalid or the node is stopping or overloaded.
    #[inline(always)]
    fn admit(&mut self, ordered: OrderedCall) {
        let OrderedCall { expires_ms, is_ordered, needs_context, constraints, .. } = ordered;
        let Call { id, caller, permit, arrived, deadline, forwarded, .. } = ordered.call;
        let source = match (forwarded, is_ordered) {
            (None, false) => Source::Client,
            (None, true) => Source::Command,
            (Some(epoch), false) => Source::Forwarded(epoch),
            (Some(epoch), true) => Source::ForwardedCommand(epoch),
        };
        let mut job = box_in_place!(Job::unboxed(ordered.call.request, source));
        job.locality = job.request.options.take_locality().or(forwarded.map(|_| Locality::Cluster));
        (job.expires_ms, job.constraints, job.needs_context) = (expires_ms, constraints, needs_context);
        let command_key = job.may_be_outranked().then(|| job.request.operation.key().token());
        let reply_to = ReplyTo::Caller { id, answers: caller, permit, is_forwarded: forwarded.is_some(), command_key };
        let (kind, key) = (job.kind(), job.request.operation.key());
        while let Some(oldest) = self.ops.excess_lingering() {
            self.on_alarm(oldest, Alarm::Deadline);
        }
        let config = self.ops.cluster.config();
        // A request for a key with a running round is declined after that round, so the next primary has no rival.
        let joins_queue = || job.routed().may_queue() && self.sequencer.has_queue(key) && self.drained.is_some();
        let checked = if self.is_stopping && !joins_queue() {
            Err(Failure::ShuttingDown)
        } else if let Requested::Put { metadata, .. } = &job.request.operation
            && let Err(reserved) = collection::check_metadata(metadata.as_ref())
        {
            Err(reserved)
        } else {
            // Redis clients do not retry, so ordered calls are not shed. Their connections are slowed down instead.
            let checked = config.limits.object.check_key(key);
            checked.and_then(|()| {
                if is_ordered || constraints.until.is_some() { Ok(()) } else { self.shedder.check(deadline) }
            })
        };
        if let Err(failure) = checked {
            return self.ops.reply(reply_to, kind, Err(failure));
        }
        self.ops.cluster.stats().count(if kind == Kind::Read { Counter::Reads } else { Counter::Writes });
        let timeout = job.request.options.timeout_ms.map(|ms| Duration::from_millis(ms as u64));
        let deadline = timeout.map_or(deadline, |timeout| deadline.min(arrived + timeout));
        // A version that was sent any later could resurrect a key whose tombstone has been reaped.
        let deadline = deadline.min(arrived + config.reap.grace().version_age_max());
        self.router().launch(PendingRequest { reply_to, job, arrived, deadline });
    }

    fn on_alarm(&mut self, id: u64, alarm: Alarm) {
        let Some(Operation { header, kind }) = self.ops.table.get(id) else { return };
        match (kind, alarm) {
            // Under overload every replica is slow, and a hedge would only add work.
            (OperationKind::Read(_), Alarm::Hedge) if self.shedder.is_shedding() => {}
            (OperationKind::Read(machine), Alarm::Hedge) => {
                let actions = machine.on_slow();
                if !actions.is_empty() {
                    self.ops.cluster.stats().count(Counter::Hedges);
                }
                self.ops.apply_read(id, actions);
            }
            (OperationKind::Read(machine), Alarm::Deadline) => {
                read::sample_missing_replies(&mut self.ops.cluster, header, machine);
                let actions = machine.on_deadline();
                self.ops.apply_read(id, actions);
                self.ops.table.remove(id);
            }
            (OperationKind::Write(write), Alarm::Deadline) => {
                let actions = write.on_deadline();
                self.ops.apply_write(id, actions);
                self.ops.stop_waiting(id);
                self.ops.table.remove(id);
            }
            (OperationKind::Write(_), Alarm::Hedge) => self.ops.stop_waiting(id),
            (OperationKind::Write(_), Alarm::Retry) => self.ops.resend_write(id),
            (OperationKind::Forward(forward), Alarm::Deadline) => {
                let failure = self.ops.cluster.timeout(header, forward.job().kind(), Some(forward.target()));
                self.ops.finish(id, Err(failure));
            }
            (OperationKind::Waiting { job, .. }, Alarm::Deadline) => {
                let failure = self.ops.cluster.timeout(header, job.kind(), None);
                self.ops.finish(id, Err(failure));
            }
            (OperationKind::Waiting { .. }, Alarm::Retry) => self.router().relaunch(id),
            // The request's round continues without it.
            (OperationKind::Queued(queued), Alarm::Deadline) => {
                let failure = queued.timeout(header, self.ops.cluster.config().id);
                self.ops.finish(id, Err(failure));
            }
            (OperationKind::Claim(_), _) => self.update_claim(id, |claim| claim.wait_for_all(false)),
            (OperationKind::WriteBack(write_back), Alarm::Deadline) => {
                let result = write_back.give_up();
                self.ops.finish(id, result);
            }
            (OperationKind::Pull | OperationKind::Resend { .. }, Alarm::Deadline) => _ = self.ops.table.remove(id),
            (OperationKind::CatchUp(_), Alarm::Deadline) => self.sequencer.abandon_catch_up(&mut self.ops, id, None),
            (OperationKind::Backoff, Alarm::Deadline) => {
                self.sequencer.wake(&header.key);
                self.ops.table.remove(id);
            }
            (_, Alarm::Hedge | Alarm::Retry) => {}
        }
    }
}
