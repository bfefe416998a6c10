//! The steps that a round adds if its key is, or may become, [mergeable](kv_core::collection::merge).
//!
//! A batch of mergeable commands claims the key if it can, which keeps its replies linearizable. Otherwise it reads a
//! sloppy quorum, even on a fallback. Either way it writes to a sloppy quorum, since its write cannot lose to another.
//! Any other batch needs its claim and proposes as usual. Both start from the [local version](CatchUpOp).

use bytes::Bytes;
use kv_core::box_in_place;
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::path::Source;
use kv_core::request::{self, Answer, Failure, Request};
use kv_core::version::{Context, Dot, Object};
use kv_wire::message::ReplicaError;

use super::round::Round;
use super::sequencer::Sequencer;
use crate::actors::coordinator::catch_up::{CatchUpOp, Progress};
use crate::actors::coordinator::operations::Operations;
use crate::actors::coordinator::request::{Continuation, Header, Job, Outcome, PendingRequest, ReplyTo, locality_of};
use crate::actors::coordinator::table::{Operation, OperationKind};

impl Sequencer {
    /// Continues a round without a claim. `obstacle` is why it cannot have one, if it wanted one.
    pub(super) fn read_sloppy(&mut self, ops: &mut Operations, mut round: Box<Round>, obstacle: Option<Failure>) {
        round.give_up_claim(&mut ops.stores, obstacle);
        let Header { key, arrived, deadline, .. } = round.header(&ops.cluster);
        let options = round.quorum(&ops.table).merge_options().unwrap_or_default();
        let mut job =
            Job::new(Request { operation: request::Operation::Get { key: key.clone() }, options }, Source::Client);
        job.locality = locality_of(round.scope());
        self.queues.suspend(round);
        let reply_to = ReplyTo::Internal(Continuation::RoundRead(key));
        self.router(ops).launch(PendingRequest { reply_to, job, arrived, deadline });
    }

    pub fn on_sloppy_read(&mut self, ops: &mut Operations, key: &Key, result: Outcome) {
        let Some(round) = self.queues.resume(key) else { return };
        match result {
            Ok(Answer::Read { context, replicas, .. }) => {
                let seen = context.and_then(|context| Context::decode(&context, key).ok()).unwrap_or_default();
                let view = ops.cluster.ring().load_full();
                let answerers = view.ring.members().iter().filter(|member| replicas.contains(&member.node));
                self.catch_up(ops, round, answerers.map(|member| (member.store, seen.clone())).collect());
            }
            Ok(_) => self.retry(ops, round, 0),
            Err(failure) => self.decline(ops, round, &failure),
        }
    }

    pub(super) fn catch_up(&mut self, ops: &mut Operations, mut round: Box<Round>, sources: Vec<(StoreId, Context)>) {
        round.on_catch_up();
        let (id, header, own) = (ops.table.next_id(), round.header(&ops.cluster), ops.cluster.store());
        let mut catch_up = CatchUpOp::new(own, sources, round.hint(&ops.cluster));
        catch_up.open(id, &header, own, &mut ops.stores);
        self.queues.suspend(round);
        ops.table.insert(id, box_in_place!(Operation { header, kind: OperationKind::CatchUp(catch_up) }));
    }

    /// The local replica has `encoded`, and will give its next write `dot`.
    pub fn on_opened(&mut self, ops: &mut Operations, id: u64, encoded: Option<Bytes>, dot: Dot) {
        let Some(Operation { header, kind: OperationKind::CatchUp(catch_up) }) = ops.table.get(id) else { return };
        // The replica has decoded it already.
        let object = encoded.as_ref().and_then(|encoded| Object::decode(encoded).ok()).unwrap_or_default();
        match catch_up.on_opened(id, header, &object.context, &mut ops.stores) {
            Progress::Fetching => {}
            Progress::Exhausted => self.abandon_catch_up(ops, id, None),
            Progress::Done => {
                let Some(mut round) = self.resume_after(ops, id) else { return };
                let base = round.on_opened(&ops.cluster, encoded.map(|encoded| (object, encoded)), dot);
                self.execute(ops, round, base);
            }
        }
    }

    pub fn on_catch_up_failed(&mut self, ops: &mut Operations, id: u64, from: StoreId, error: &ReplicaError) {
        let Some(Operation { header, kind: OperationKind::CatchUp(catch_up) }) = ops.table.get(id) else { return };
        let own = ops.cluster.store();
        match error {
            _ if !catch_up.awaits(from) => {}
            _ if from != own => catch_up.open(id, header, own, &mut ops.stores),
            ReplicaError::Moved(since) if *since > header.route.since => self.abandon_catch_up(ops, id, None),
            error => self.abandon_catch_up(ops, id, Some(ops.cluster.refusal(own, error))),
        }
    }

    /// Declines the round with `failure`, or else retries it.
    pub fn abandon_catch_up(&mut self, ops: &mut Operations, id: u64, failure: Option<Failure>) {
        let Some(round) = self.resume_after(ops, id) else { return };
        match failure {
            Some(failure) => self.decline(ops, round, &failure),
            None => self.retry(ops, round, 0),
        }
    }

    /// The key of a round without a claim has turned out to be atomic.
    pub(super) fn require_majority(&mut self, ops: &mut Operations, round: Box<Round>) {
        if round.needs().is_zonal {
            return self.widen(ops, round);
        }
        if let Some(failure) = round.claim_obstacle().cloned() {
            return self.decline(ops, round, &failure);
        }
        for &id in round.batch() {
            if let Some(Operation { kind: OperationKind::Queued(queued), .. }) = ops.table.get(id) {
                queued.needs.merge = None;
            }
        }
        self.retry(ops, round, 0);
    }

    fn resume_after(&mut self, ops: &mut Operations, id: u64) -> Option<Box<Round>> {
        self.queues.resume(&ops.table.remove(id)?.header.key)
    }
}
