//! The first step of a round: claiming and reading the key.

use std::time::Duration;

use super::cache::Claim;
use super::queue::{Base, Confirmation, Round};
use crate::core::id::StoreId;
use crate::core::quorum::age::Reading;
use crate::core::quorum::claim::{ClaimMachine, ClaimOutcome};
use crate::core::quorum::write_back::WriteBack;
use crate::core::request::{Kind, Value};
use crate::core::version::{Object, Timestamp, next_edit};
use crate::mutant;
use crate::node::coordinator::Coordinator;
use crate::node::coordinator::failing::failure;
use crate::node::coordinator::table::{Alarm, Head, Operation, OperationKind};
use crate::node::env::now;
use crate::node::stores::millis_left;
use crate::node::view::RingView;
use crate::wire::message::ToReplica;

impl Coordinator {
    pub(super) fn claim(&mut self, mut round: Box<Round>) {
        let ballot = next_edit(self.parts.env.timestamp(), self.queues.rival(&round.key));
        let conflict = self.parts.ring.load().buckets.get(&round.key.bucket).conflict;
        let primaries = round.route.owners(round.needs.n);
        let mut machine = ClaimMachine::new(self.parts.store, primaries, round.needs.r, conflict, &self.live());
        let (id, head) = (self.table.number(), self.round_head(&round));
        if machine.outcome().is_none() {
            machine.pending().for_each(|to| self.send_claim(id, &head, to, ballot));
            round.claim = Some(Claim { ballot, epoch: round.route.since, made: head.arrived });
            round.is_locked = true;
        }
        // The last primary's answer can save a strict round its rewrite.
        if round.needs.is_strict {
            machine.wait_for_all(true);
            let patience = Duration::from_millis(self.parts.config.node.timing.hedge_max_ms);
            self.table.set_alarm(now() + patience, id, Alarm::Hedge);
        }
        self.queues.suspend(round);
        self.table.insert(id, Operation { head, kind: OperationKind::Claim(machine) });
        self.update_claim(id, |_| {});
    }

    fn send_claim(&mut self, id: u64, head: &Head, to: StoreId, ballot: Timestamp) {
        let (key, partition, epoch) = (head.key.clone(), head.route.partition, head.route.since);
        let deadline_ms = millis_left(head.deadline);
        if !self.peers.is_legacy(to) {
            return self.stores.ask(to, partition, ToReplica::Claim { id, epoch, deadline_ms, key, ballot });
        }
        // A refusal of the store request arrives before the answer to the fetch.
        let object = Object::claim(ballot).encode();
        self.stores.ask(
            to,
            partition,
            ToReplica::Store { id, epoch, deadline_ms, key: key.clone(), object, hint: None },
        );
        self.stores.ask(to, partition, ToReplica::Fetch { id, epoch, deadline_ms, key, reading: Reading::Strict });
    }

    /// Applies an event to claim `id` and continues its round if the event decides the claim.
    pub(crate) fn update_claim(&mut self, id: u64, event: impl FnOnce(&mut ClaimMachine)) {
        let Some(Operation { head, kind: OperationKind::Claim(machine) }) = self.table.get(id) else { return };
        event(machine);
        let timeout = || (now() >= head.deadline).then(|| ClaimOutcome::Failed(machine.shortfall(true)));
        let Some(outcome) = machine.outcome().or_else(timeout) else { return };
        let Some(Operation { head, kind: OperationKind::Claim(machine) }) = self.table.remove(id).map(|claim| *claim)
        else {
            return;
        };
        let Some(mut round) = self.queues.resume(&head.key) else { return };
        let has_lease = self.parts.lease.is_held(self.parts.env.boot_time());
        let view = self.parts.ring.load_full();
        match outcome {
            _ if !has_lease || view.ring.since(head.route.partition) != head.route.since => self.retry_round(*round, 0),
            ClaimOutcome::Granted => {
                if let Some(observer) = self.parts.env.observer() {
                    observer.strict_counted(self.parts.store);
                }
                let base = self.claimed_base(&view, &mut round, &machine);
                self.execute(round, base);
            }
            ClaimOutcome::Contended(rival) => self.retry_round(*round, rival),
            ClaimOutcome::Failed(shortfall) => {
                self.decline_round(*round, &failure(&view, Kind::Read, shortfall, head.arrived.elapsed()));
            }
        }
    }

    fn claimed_base(&self, view: &RingView, round: &mut Round, machine: &ClaimMachine) -> Base {
        let context = machine.merged().map(|object| object.context.encode(&round.key));
        round.committed.take_if(|version| Some(&version.context) != context.as_ref());
        let Some(object) = machine.merged() else {
            return Base { values: vec![], context, confirmation: Confirmation::None, is_causal: false };
        };
        let slice = &view.ring.slices()[usize::from(round.route.partition.0)];
        let has_seen_all = machine.is_complete() && slice.motion.is_none() && slice.draining.is_empty();
        let is_causal = object.siblings.iter().any(|sibling| !sibling.is_command());
        let confirmation = if round.committed.is_some() {
            Confirmation::None
        } else if round.needs.is_strict && !has_seen_all && !is_causal && !mutant!(SkipStrictRewrite) {
            Confirmation::Rewrite
        } else {
            let plan = WriteBack::plan(&round.route, round.needs.n, object, machine.objects());
            plan.map_or(Confirmation::None, Confirmation::WriteBack)
        };
        Base { values: Value::all(object, self.parts.env.wall_ms()), context, confirmation, is_causal }
    }

    /// Ends the locks of a round that has not proposed.
    pub(super) fn release_claim(&mut self, round: &Round) {
        let Some(Claim { ballot, .. }) = round.claim.filter(|_| round.is_locked) else { return };
        for &to in round.route.owners(round.needs.n) {
            self.stores.ask(to, round.route.partition, ToReplica::Release { key: round.key.clone(), ballot });
        }
    }
}
