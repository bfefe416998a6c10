//! Passes the replies of replicas, and the loss of links, to the operations that wait for them.

use bytes::Bytes;
use kv_core::id::{Partition, StoreId};
use kv_core::quorum::claim::ClaimMachine;
use kv_core::request::Failure;
use kv_wire::message::{Object, ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PeerReply, PeerResponse};

use super::Coordinator;
use super::table::{Alarm, Operation, OperationKind};
use super::write::{Minted, Recovery};
use crate::actors::replica::messages::OwnAnswer;

impl Coordinator {
    pub(super) fn on_own_answer(&mut self, answer: OwnAnswer) {
        match answer {
            OwnAnswer::Minted { id, object, context, siblings, met } => {
                let actions = self.ops.on_minted(id, Minted { object, context, siblings }, met);
                // If the ring has changed meanwhile, the write is sent along the new route instead.
                if !self.router().rebase(id) {
                    self.ops.apply_write(id, actions);
                }
            }
            OwnAnswer::Opened { id, object, dot } => self.sequencer.on_opened(&mut self.ops, id, object, dot),
            OwnAnswer::Refused { id, failure } => self.ops.finish(id, Err(failure)),
            OwnAnswer::BeyondLimit { id, needed } => {
                if let Some(Operation { header, kind: OperationKind::Write(write) }) = self.ops.table.get(id) {
                    let recovery = write.on_beyond_limit(header, &self.ops.cluster, needed);
                    self.recover_write(id, recovery);
                }
            }
            OwnAnswer::Hints { .. } => {}
        }
    }

    pub(super) fn on_answer(&mut self, from: StoreId, answer: ToCoordinator) {
        match answer {
            ToCoordinator::Stored { id, leased, met, result: Ok(()) } => self.ops.on_stored(id, from, leased, met),
            ToCoordinator::Stored { id, result: Err(error), .. } => self.on_failed(id, from, error),
            ToCoordinator::Fetched { id, leased, result } => self.on_fetched(id, from, result, leased),
            ToCoordinator::Forwarded { id, result: Err(Failure::Moved { epoch }) } => {
                self.on_failed(id, from, ReplicaError::Moved(epoch))
            }
            ToCoordinator::Forwarded { id, result: Err(refusal) } if refusal.may_succeed_elsewhere() => {
                self.router().forward_elsewhere(id, from, refusal)
            }
            // A drained peer may still refuse a request that has been sent elsewhere.
            ToCoordinator::Forwarded { .. } if self.ops.cluster.peers.is_drained(from) => {}
            ToCoordinator::Forwarded { id, result } => self.ops.finish(id, result),
            ToCoordinator::ClaimRefused { id, ballot } if self.ops.forward_again(id, from, ballot) => {}
            ToCoordinator::ClaimRefused { id, ballot } => self.update_claim(id, |claim| claim.on_refused(from, ballot)),
            ToCoordinator::Superseded { id } => {
                let Some((header, write)) = self.ops.table.write(id) else { return };
                let recovery = write.on_superseded(header, &self.ops.cluster, from);
                self.recover_write(id, recovery);
            }
            ToCoordinator::Page { id, result } => {
                self.on_pulled(id, from, result.unwrap_or_default().objects.pop().map(|(_, object)| object))
            }
            PeerReply { response: PeerResponse::Copied { .. }, .. } => {}
            ToCoordinator::Drained => self.on_drained(from),
            ToCoordinator::Failed { id, error } => self.on_failed(id, from, error),
            _ => log::debug!("ignoring an unexpected reply from store {from:?}"),
        }
    }

    fn on_pulled(&mut self, id: u64, source: StoreId, object: Option<Bytes>) {
        if let Some((write, to)) = self.ops.on_pulled(id, source, object) {
            self.on_failed(write, to, ReplicaError::Late);
        }
    }

    /// The reply to a read's fetch, or the grant of a claim.
    fn on_fetched(&mut self, id: u64, from: StoreId, result: Result<Option<Object>, ReplicaError>, leased: bool) {
        let Some(took) = self.ops.record_reply(id, from) else { return };
        let result = result.map(|object| object.map(|object| object.0));
        let Some(Operation { header, kind: OperationKind::Read(machine) }) = self.ops.table.get(id) else {
            return self.update_claim(id, |claim| {
                if !result.is_ok_and(|object| claim.on_granted(from, object, leased).is_ok()) {
                    claim.on_failed(from);
                }
            });
        };
        let actions = result.and_then(|object| {
            machine.on_fetched(from, object, leased).map_err(|bad| ReplicaError::Malformed(bad.to_string()))
        });
        match actions {
            Ok(actions) => {
                if from != self.ops.cluster.store() && !std::mem::replace(&mut self.has_sampled_latency, true) {
                    self.ops.cluster.latencies.record(from, header.latency_of(from, took));
                }
                self.ops.apply_read(id, actions);
            }
            Err(error) => self.on_failed(id, from, error),
        }
    }

    /// Store `from` failed or refused its part of operation `id`.
    fn on_failed(&mut self, id: u64, from: StoreId, error: ReplicaError) {
        log::debug!("operation {id} failed on store {from:?}: {error}");
        if self.ops.remote.on_reply(id, from, false, &mut self.ops.stores) {
            return;
        }
        if error == ReplicaError::MissingPages && self.ops.resend_with_pages(id, from) {
            return;
        }
        if let ReplicaError::Moved(since) = error
            && self.router().on_moved(id, since)
        {
            return;
        }
        let Some(Operation { header, kind }) = self.ops.table.get(id) else { return };
        match kind {
            OperationKind::Read(machine) => {
                header.has_unreadable_copy |= matches!(error, ReplicaError::Unreadable(_) | ReplicaError::Malformed(_));
                let actions = machine.on_failed(from);
                self.ops.apply_read(id, actions);
            }
            OperationKind::Write(write) => {
                let recovery = write.on_failed(header, &self.ops.cluster, from, &error);
                self.recover_write(id, recovery);
            }
            // Of these errors, only `Moved` proves that the target has not executed the request.
            OperationKind::Forward(forward) if forward.target() == from && matches!(error, ReplicaError::Moved(_)) => {
                self.on_undelivered(id, from, error)
            }
            // The replica is up, so the round tries again instead of declining its requests.
            OperationKind::Claim(_) if matches!(error, ReplicaError::Late | ReplicaError::Moved(_)) => {
                self.update_claim(id, |claim| claim.on_refused(from, 0));
            }
            OperationKind::Claim(_) => self.update_claim(id, |claim| claim.on_failed(from)),
            OperationKind::WriteBack(_) => self.ops.on_written_back(id, from, Err(error)),
            OperationKind::CatchUp(_) => self.sequencer.on_catch_up_failed(&mut self.ops, id, from, &error),
            OperationKind::Resend { .. } if from == self.ops.cluster.store() => self.on_pulled(id, from, None),
            OperationKind::Forward(_)
            | OperationKind::Resend { .. }
            | OperationKind::Waiting { .. }
            | OperationKind::Queued(_)
            | OperationKind::Pull
            | OperationKind::Backoff => {}
        }
    }

    /// A message of operation `id` certainly had no effect on `to`, so a forwarded request may go elsewhere.
    pub(super) fn on_undelivered(&mut self, id: u64, to: StoreId, error: ReplicaError) {
        if let Some(Operation { kind: OperationKind::Forward(_), .. }) = self.ops.table.get(id) {
            let refusal = self.ops.cluster.refusal(to, &error);
            return self.router().forward_elsewhere(id, to, refusal);
        }
        self.on_failed(id, to, error);
    }

    fn recover_write(&mut self, id: u64, recovery: Recovery) {
        match recovery {
            Recovery::Continue { actions, resend_at } => {
                if let Some(at) = resend_at {
                    self.ops.table.set_alarm(at, id, Alarm::Retry);
                }
                self.ops.apply_write(id, actions);
            }
            Recovery::RetryRound => self.sequencer.on_conflict(&mut self.ops, id),
            Recovery::ReturnToSender(needed) => self.ops.return_to_sender(id, needed),
            Recovery::Fail(failure) => self.ops.finish(id, Err(failure)),
        }
    }

    pub(super) fn update_claim(&mut self, id: u64, event: impl FnOnce(&mut ClaimMachine)) {
        self.sequencer.update_claim(&mut self.ops, id, event);
    }

    /// `peer` has stopped responding. Only forwarded requests give up: other operations can use other replicas.
    pub(super) fn on_silent(&mut self, peer: StoreId) {
        self.ops.cluster.peers.disturb();
        for id in self.ops.table.ids() {
            self.router().give_up_forward(id, peer, "is not responding");
        }
    }

    /// The link to `peer` broke, so none of its outstanding replies will arrive.
    pub(super) fn on_lost(&mut self, peer: StoreId) {
        self.ops.cluster.peers.on_link_changed(peer);
        self.ops.remote.on_lost(peer, &mut self.ops.stores);
        for id in self.ops.table.ids() {
            if !self.router().give_up_forward(id, peer, "disconnected before it replied") {
                self.on_failed(id, peer, ReplicaError::Unreachable);
            }
        }
    }

    /// A stopping peer has answered every request that it executed. The others go elsewhere.
    fn on_drained(&mut self, peer: StoreId) {
        self.ops.cluster.peers.on_drained(peer);
        for id in self.ops.table.ids() {
            self.router().forward_elsewhere(id, peer, Failure::ShuttingDown);
        }
        self.ops.stores.ask(peer, Partition(0), ToReplica::DrainedAck);
    }
}
