//! Starts requests, and restarts them when a node refuses them or the ring changes.
//!
//! An operation keeps its route until its partition changes in a newer ring. The Coordinator learns of that when the
//! ring is published, or earlier from a replica that replies *moved*. Then:
//!
//! - an unanswered read starts again on the new primaries;
//! - a minted write keeps its dot, and is sent to the stores on the new route that lack it;
//! - an unminted write waits for the local replica, which either mints it or replies *moved*, which restarts it;
//! - a forwarded write stays where it is, because it may have been minted there. It restarts only if it was refused.
//!
//! Each time the operation gets a new ID, so that replies under the old ring do not count under the new one.
//!
//! If a replica names a ring that this node does not have yet, the operation waits for that ring until its deadline.
//! A node without a lease may never get it, so there the replica counts as failed and the operation continues.

use std::sync::Arc;
use std::time::Duration;

use kv_core::bucket::{BucketSettings, Locality};
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::mutant;
use kv_core::path::{Path, Requirements, RoutedRequest, Scope, WriteMode, fits_zone, zone_misses_updates};
use kv_core::request::{self, Answer, Failure, Kind};
use kv_core::ring::Route;
use kv_core::version::Context;
use kv_wire::message::ReplicaError;

use super::cluster::ClusterView;
use super::forward::ForwardOp;
use super::operations::Operations;
use super::ordering::queue::Queues;
use super::overtaken::PendingRepeat;
use super::read;
use super::request::{Continuation, Header, Job, Outcome, PendingRequest, Queued, ReplyTo, changed};
use super::table::{Alarm, Operation, OperationKind};
use crate::cluster::view::RingView;
use crate::runtime::env::now;
use crate::stats::Counter;

const LAGGING_STORE_DELAY: Duration = Duration::from_millis(20);

/// Borrows the two places in which a request can end up. It has no state of its own.
pub struct Router<'a> {
    ops: &'a mut Operations,
    queues: &'a mut Queues,
}

impl<'a> Router<'a> {
    pub fn new(ops: &'a mut Operations, queues: &'a mut Queues) -> Router<'a> {
        Router { ops, queues }
    }

    /// Starts a request with the current ring, or answers it with the reason why it cannot start.
    pub fn launch(&mut self, pending: PendingRequest) {
        let PendingRequest { reply_to, job, arrived, deadline } = pending;
        let (term, view) = self.ops.cluster.leased_ring();
        let key = job.request.operation.key().clone();
        let (cluster, partition) = (&self.ops.cluster, view.ring.partition_of(&key));
        let bucket = view.buckets.settings(&key.bucket);
        let (scope, route) = match job.locality == Some(Locality::Zone) || view.is_zoned(&key.bucket) {
            true => choose_scope(cluster, &view, bucket, partition, &job),
            false => (Scope::Cluster, view.route(partition).clone()),
        };
        let routed = RoutedRequest { is_zonal: scope == Scope::Zone, ..job.routed() };
        let (kind, path) = (job.kind(), Path::choose(cluster, &view.ring, bucket, &route, routed));
        let mut header = Header::new(key, route, arrived, deadline);
        header.scope = scope;
        (header.is_ordered, header.needs_context) = (job.source.is_ordered(), job.needs_context);
        let started = match path {
            Ok(Path::Read) => {
                let planned = read::plan(&self.ops.cluster, &view, bucket, term, header, &job.request.options);
                planned.map(|(operation, actions)| self.ops.start_read(operation, actions))
            }
            Ok(Path::Write) => self.ops.start_write(&view, bucket, term, header, job),
            Ok(Path::Queue(needs)) => Ok(self.enqueue(header, job, needs)),
            Ok(Path::Forward(primary)) => Ok(self.ops.forward(header, ForwardOp::new(job, vec![primary]))),
            Ok(Path::AwaitRing(epoch)) => Ok(self.ops.await_ring(header, job, epoch)),
            Ok(Path::Wait(pause)) => Ok(self.launch_later(header, job, pause)),
            Ok(Path::Sloppy) => return self.write_sloppy(PendingRequest { reply_to, job, arrived, deadline }),
            Err(failure) => Err(failure),
        };
        match started {
            Ok(id) => match self.ops.table.get(id) {
                Some(operation) => operation.header.reply_to = Some(reply_to),
                None => {
                    log::error!("internal error: operation {id} ended while it was starting; its request gets no reply")
                }
            },
            Err(failure) => self.ops.reply(reply_to, kind, Err(failure)),
        }
    }

    fn launch_later(&mut self, header: Header, job: Box<Job>, pause: Duration) -> u64 {
        let id = self.ops.table.add(header, OperationKind::Waiting { until: Epoch::default(), job });
        self.ops.table.set_alarm(now() + pause, id, Alarm::Retry);
        id
    }

    fn enqueue(&mut self, header: Header, job: Box<Job>, needs: Requirements) -> u64 {
        let key = header.key.clone();
        if job.constraints.hold.is_some() {
            self.queues.wake(&key);
        }
        let queued = Queued { job, needs, is_written: false, timestamp_max: 0 };
        let id = self.ops.table.add(header, OperationKind::Queued(queued));
        self.queues.push(key, id);
        id
    }

    /// Starts a request again that has had no effect.
    pub fn relaunch(&mut self, id: u64) {
        if let Some(pending) = self.ops.table.withdraw(id) {
            self.launch(pending);
        }
    }

    /// Starts a request again that its zone cannot serve alone.
    pub fn widen(&mut self, id: u64) {
        if let Some(mut pending) = self.ops.table.withdraw(id) {
            pending.job.locality = Some(Locality::Cluster);
            self.launch(pending);
        }
    }

    /// Primary `by` refused ordered request `id` without executing it. The client's node tries the next primary.
    pub fn decline(&mut self, id: u64, by: StoreId, reason: Failure) {
        let source = match self.ops.table.get(id).map(|operation| &operation.kind) {
            Some(OperationKind::Queued(queued)) => queued.job.source,
            Some(OperationKind::Forward(forward)) => forward.job().source,
            _ => return,
        };
        if source.assigned_at().is_some() {
            self.ops.finish(id, Err(reason));
        } else if let Some(mut pending) = self.ops.table.withdraw(id) {
            pending.job.declined.push((by, reason));
            self.launch(pending);
        }
    }

    /// Tries the next target if request `id` was forwarded to `by`, which has not executed it and will not.
    pub fn forward_elsewhere(&mut self, id: u64, by: StoreId, refusal: Failure) {
        let Some((header, forward)) = self.ops.table.forwarded_to(id, by) else { return };
        // An overloaded primary still runs the key's queue, and a second queue would only compete with it.
        if forward.job().routed().may_queue() && !matches!(refusal, Failure::Overloaded { .. }) {
            self.decline(id, by, refusal);
        } else if forward.advance(&self.ops.cluster.peers) {
            forward.send(id, header, &self.ops.cluster, &mut self.ops.stores);
        } else {
            self.ops.finish(id, Err(refusal));
        }
    }

    /// Stops waiting for operation `id` if it was forwarded to `peer`, and returns whether it was. The outcome of a
    /// write is then unknown; a read is sent to the next primary.
    pub fn give_up_forward(&mut self, id: u64, peer: StoreId, why: &str) -> bool {
        let Some((_, forward)) = self.ops.table.forwarded_to(id, peer) else { return false };
        match forward.job().kind() {
            Kind::Read => self.decline(id, peer, self.ops.cluster.refusal(peer, &ReplicaError::Unreachable)),
            Kind::Write => {
                let reason = format!("node {}, which coordinates the write, {why}", self.ops.cluster.node_of(peer));
                self.ops.finish(id, Err(Failure::OutcomeUnknown(reason)));
            }
        }
        true
    }

    /// Runs a `SET` or `DEL` on its own quorum, outside the key's queue.
    pub fn write_sloppy(&mut self, mut pending: PendingRequest) {
        let job = &mut pending.job;
        job.source = job.source.unordered();
        if let request::Operation::Put { ttl_ms, .. } = &mut job.request.operation {
            // A plain write that is forwarded carries only a TTL.
            *ttl_ms = job.expires_ms.map(|at| at.saturating_sub(self.ops.cluster.env().wall_ms()));
            return self.launch(pending);
        }
        let job = job.read_of_key();
        let (arrived, deadline) = (pending.arrived, pending.deadline);
        let reply_to = ReplyTo::Internal(Continuation::DeleteRead(Box::new(pending)));
        self.launch(PendingRequest { reply_to, job, arrived, deadline });
    }

    /// The second step of a sloppy `DEL`: deletes exactly the values that were read.
    pub fn on_delete_read(&mut self, mut pending: PendingRequest, read: Outcome) {
        match (read, &mut pending.job.request.operation) {
            (Ok(Answer::Read { values, context: seen, .. }), request::Operation::Delete { context, .. })
                if !values.is_empty() =>
            {
                *context = seen;
                let reply_to = ReplyTo::Internal(Continuation::DeleteWrite(Box::new(pending.reply_to)));
                self.launch(PendingRequest { reply_to, ..pending });
            }
            (read, _) => self.ops.reply(pending.reply_to, Kind::Write, read.map(|_| changed(false))),
        }
    }

    pub fn on_deleted(&mut self, reply_to: ReplyTo, written: Outcome) {
        self.ops.reply(reply_to, Kind::Write, written.map(|_| changed(true)));
    }

    /// Repeats an overtaken write above the version in `read`.
    pub fn repeat_write(&mut self, mut write: Box<PendingRepeat>, read: Outcome) {
        let key = write.request.job.request.operation.key();
        let seen = match read {
            Ok(Answer::Read { context: Some(context), .. }) => Context::decode(&context, key).ok(),
            Ok(_) => None,
            Err(failure) if write.reads_quorum => {
                return self.ops.reply(write.request.reply_to, Kind::Write, Err(failure));
            }
            Err(_) => {
                // A quorum of the write's size overlaps every quorum that the write's own overlaps.
                write.reads_quorum = true;
                let mut job = write.request.job.read_of_key();
                let options = &mut job.request.options;
                options.r = options.w.take();
                options.pr = options.pw.take();
                let PendingRequest { arrived, deadline, .. } = write.request;
                let reply_to = ReplyTo::Internal(Continuation::Overtaken(write));
                return self.launch(PendingRequest { reply_to, job, arrived, deadline });
            }
        };
        let PendingRepeat { mut request, answer, .. } = *write;
        let Some(seen) = seen else { return self.ops.reply(request.reply_to, Kind::Write, Ok(answer)) };
        request.job.mode = WriteMode::Repeated(self.ops.cluster.env().timestamp().max(seen.time.saturating_add(1)));
        self.launch(request);
    }

    pub fn on_ring_changed(&mut self) {
        for id in self.ops.table.ids() {
            self.rebase(id);
        }
    }

    /// Moves an operation to the published ring if its partition has changed there. Returns whether it did.
    pub fn rebase(&mut self, id: u64) -> bool {
        let view = self.ops.cluster.ring().load_full();
        let Some(Operation { header, kind }) = self.ops.table.get(id) else { return false };
        let (partition, since) = (header.route.partition, view.ring.since(header.route.partition));
        let is_newer = since > header.route.since;
        let reroute = |header: &mut Header| {
            let (scope, route) = self.ops.cluster.route(&view, &header.key, partition, header.scope == Scope::Zone);
            header.scope = scope;
            route
        };
        match kind {
            OperationKind::Read(machine) if is_newer && !machine.is_answered() => {
                let route = reroute(header);
                machine.resize(&header.route, &route);
                match machine.restart(read::candidates(&self.ops.cluster, &view, header, &route, machine.sizes())) {
                    Ok((restarted, actions)) => {
                        self.ops.cluster.stats().count(Counter::Rebased);
                        (*machine, header.route, header.sent) = (restarted, route, now());
                        let Some(id) = self.ops.table.renumber(id) else { return false };
                        self.ops.send_first_fetches(id, actions);
                    }
                    Err(shortfall) => {
                        let failure = self.ops.cluster.failure(header, Kind::Read, shortfall);
                        self.ops.finish(id, Err(failure));
                    }
                }
            }
            OperationKind::Write(_) if mutant!(AcknowledgeWithWritesInFlight) => return false,
            OperationKind::Write(write) if is_newer && write.is_minted() => {
                self.ops.cluster.stats().count(Counter::Rebased);
                let route = reroute(header);
                self.ops.replan_write(id, route);
            }
            OperationKind::Waiting { until, .. } if since >= *until => self.restart_on_new_ring(id),
            _ => return false,
        }
        true
    }

    /// A store replied that the partition changed at epoch `since`. Returns false if that store must count as failed.
    pub fn on_moved(&mut self, id: u64, since: Epoch) -> bool {
        let view = self.ops.cluster.ring().load_full();
        let Some(Operation { header, kind }) = self.ops.table.get(id) else { return true };
        let (routed, published) = (header.route.since, view.ring.since(header.route.partition));
        let is_unminted = match kind {
            OperationKind::Write(write) => !write.is_minted(),
            OperationKind::Forward(_) => true,
            OperationKind::Read(machine) if machine.is_answered() => return false,
            OperationKind::Claim(_) | OperationKind::Backoff | OperationKind::Pull | OperationKind::WriteBack(_) => {
                return false;
            }
            OperationKind::CatchUp(_) | OperationKind::Resend { .. } => return false,
            OperationKind::Read(_) | OperationKind::Waiting { .. } | OperationKind::Queued(_) => false,
        };
        if published > routed {
            if is_unminted {
                self.restart_on_new_ring(id);
                return true;
            }
            return self.rebase(id);
        }
        if since <= routed || !self.ops.cluster.has_lease() {
            return false;
        }
        if !is_unminted {
            // The store's reply stays outstanding until the new ring arrives.
            self.ops.cluster.stats().count(Counter::RingAwaited);
        } else if let Some(Operation { header, kind }) = self.ops.table.remove(id).map(|operation| *operation)
            && let Some(job) = kind.into_job()
        {
            if since <= view.ring.epoch {
                // The partition has not changed. The refusal is from a shard whose removal the store has yet to see.
                self.launch_later(header, job, LAGGING_STORE_DELAY);
            } else {
                self.ops.await_ring(header, job, since);
            }
        }
        true
    }

    fn restart_on_new_ring(&mut self, id: u64) {
        if let Some(mut pending) = self.ops.table.withdraw(id) {
            self.ops.cluster.stats().count(Counter::Rebased);
            pending.job.declined.clear();
            self.launch(pending);
        }
    }
}

/// For a request that asks for a local quorum, or whose bucket does.
#[inline(never)]
fn choose_scope(
    cluster: &ClusterView,
    view: &RingView,
    bucket: &BucketSettings,
    partition: Partition,
    job: &Job,
) -> (Scope, Arc<Route>) {
    let key = job.request.operation.key();
    let is_zonal = job.locality.map_or(job.source.assigned_at().is_none(), |locality| locality == Locality::Zone);
    let route = view.route(partition);
    let is_usable = |local: &Route| {
        fits_zone(cluster, bucket, [route, local], job.routed())
            && !zone_misses_updates(cluster, &view.ring, route.owners(bucket.n.unwrap_or(u8::MAX)), local)
    };
    match cluster.route(view, key, partition, is_zonal && job.constraints.hold.is_none()) {
        (Scope::Zone, local) if !is_usable(&local) => cluster.route(view, key, partition, false),
        chosen => chosen,
    }
}
