//! Carrying operations over from one ring to the next.
//!
//! An operation goes by the ring that it began with until its partition changes in a newer one: when that is published, or when a
//! replica that has it already says *moved*. Then
//!
//! - a read that is not answered begins anew, asking the new owners;
//! - a write that has its dot keeps it: its shares are planned anew, and whoever does not hold the object yet is sent it again;
//! - a write without a dot does nothing: its own replica either mints by the older ring, and the write goes on as above, or says
//!   *moved*, and the write begins anew;
//! - a forwarded write stays where it is, since it may have been minted there; only one that was surely not begins anew.
//!
//! Operations get a new number with each ring, so that nothing that is said of what was sent by the older one counts by the newer.
//!
//! Who is told of a ring that this node does not have yet waits for it until the deadline, if the node holds a lease and so will hear
//! of it. Without a lease it may never; then whoever has moved counts as failed, and a sloppy request goes on with those who are left.

use std::sync::Arc;

use super::Coordinator;
use super::failing::failure;
use super::request::Ask;
use super::table::{Head, Operation, OperationKind};
use crate::core::id::Epoch;
use crate::core::request::Kind;
use crate::core::ring::Route;
use crate::mutant;
use crate::node::env::now;
use crate::node::stats::Counter;

impl Coordinator {
    /// A ring was published: nothing unanswered goes by an older one any more, but for what has no dot yet.
    pub(super) fn follow_ring(&mut self) {
        for id in self.table.ids() {
            self.rebase(id);
        }
    }

    /// Carries an operation over to the published ring, if that is newer for its partition. Answers whether it did.
    pub(super) fn rebase(&mut self, id: u64) -> bool {
        let view = self.parts.ring.load_full();
        let Some(Operation { head, kind }) = self.table.get(id) else { return false };
        let (partition, since) = (head.route.partition, view.ring.since(head.route.partition));
        let is_newer = since > head.route.since;
        match kind {
            OperationKind::Read(machine) if is_newer && !machine.is_answered() => {
                let (machine, route) = (machine.clone(), view.route(partition).clone());
                let candidates = self.candidates(&view, &route, machine.sizes());
                match machine.restart(candidates) {
                    Ok((machine, actions)) => {
                        self.parts.stats.count(Counter::Rebased);
                        let Some(id) = self.table.renumber(id) else { return false };
                        if let Some(operation) = self.table.get(id) {
                            (operation.head.route, operation.head.sent) = (route, now());
                            operation.kind = OperationKind::Read(machine);
                        }
                        self.ask(id, actions);
                    }
                    Err(short) => {
                        let waited = self.table.get(id).map_or(Default::default(), |op| op.head.arrived.elapsed());
                        self.finish(id, Err(failure(&view, Kind::Read, short, waited)));
                    }
                }
            }
            OperationKind::Write { .. } if mutant!(AcknowledgeWithWritesInFlight) => return false,
            OperationKind::Write { machine, .. } if is_newer && machine.is_minted() => {
                self.parts.stats.count(Counter::Rebased);
                self.plan_anew(id, view.route(partition).clone());
            }
            OperationKind::Waiting { until, .. } if since >= *until => self.begin_anew(id),
            _ => return false,
        }
        true
    }

    /// Goes on with a write that has its dot along `route`: whoever should hold it by that and does not is sent it.
    pub(super) fn plan_anew(&mut self, id: u64, route: Arc<Route>) {
        let live = self.live();
        let Some(id) = self.table.renumber(id) else { return };
        let Some(Operation { head, kind: OperationKind::Write { machine, superseded, .. } }) = self.table.get(id)
        else {
            return;
        };
        (head.route, *superseded) = (route.clone(), 0);
        let actions = machine.rebase(route, &live);
        self.act_write(id, actions);
    }

    /// Somebody who was asked for operation `id` has a ring in which its partition changed at `since`. Answers whether that was
    /// dealt with; if not, whoever said so has failed.
    pub(super) fn on_moved(&mut self, id: u64, since: Epoch) -> bool {
        let view = self.parts.ring.load_full();
        let Some(Operation { head, kind }) = self.table.get(id) else { return true };
        let (known, own) = (head.route.since, view.ring.since(head.route.partition));
        let is_unminted = match kind {
            OperationKind::Write { machine, .. } => !machine.is_minted(),
            OperationKind::Forward { .. } => true,
            OperationKind::Read(machine) if machine.is_answered() => return false,
            OperationKind::Claim(_) | OperationKind::Backoff | OperationKind::WriteBack { .. } => return false,
            OperationKind::Read(_) | OperationKind::Waiting { .. } | OperationKind::Queued { .. } => false,
        };
        if own > known {
            if is_unminted {
                self.begin_anew(id);
                return true;
            }
            return self.rebase(id);
        }
        if since <= known || !self.hears_of_rings() {
            return false;
        }
        if is_unminted {
            let Some(Operation { head, kind }) = self.table.remove(id).map(|operation| *operation) else { return true };
            if let Some(ask) = kind.into_ask() {
                self.wait(head, ask, since);
            }
        } else {
            // The place of whoever has moved stays open: the new ring closes it.
            self.parts.stats.count(Counter::RingAwaited);
        }
        true
    }

    /// Begins when the partition is of this age.
    pub(super) fn wait(&mut self, head: Head, ask: Box<Ask>, until: Epoch) -> u64 {
        self.parts.stats.count(Counter::RingAwaited);
        self.table.add(head, OperationKind::Waiting { until, ask })
    }

    /// Starts a write that has no dot from its beginning.
    pub(super) fn begin_anew(&mut self, id: u64) {
        if let Some(mut pending) = self.table.withdraw(id) {
            self.parts.stats.count(Counter::Rebased);
            pending.ask.declined.clear();
            self.launch(pending);
        }
    }

    /// Whether this node will surely be told of a newer ring soon: it has a session with the coordination service.
    pub(super) fn hears_of_rings(&self) -> bool {
        self.parts.lease.is_held(self.parts.env.boot_time())
    }
}
