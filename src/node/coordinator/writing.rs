//! Writes that this node coordinates: minting, sending, answering.

use std::time::Duration;

use bytes::Bytes;

use super::Coordinator;
use super::failing::{failure, unavailable};
use super::forwarding::Coordinates;
use super::merging::Beginning;
use super::request::Ask;
use super::table::{Head, Operation, OperationKind};
use crate::core::bucket::{BlindWrite, Bucket};
use crate::core::id::StoreId;
use crate::core::quorum::size::write_sizes;
use crate::core::quorum::write::{WriteAction, WriteMachine};
use crate::core::request::{self, Answer, Failure, Kind};
use crate::core::version::mint::{Time, Write};
use crate::core::version::{Context, Payload};
use crate::mutant;
use crate::node::lease::Term;
use crate::node::replica::messages::OwnQuestion;
use crate::node::stores::millis_left;
use crate::node::view::RingView;
use crate::wire::message::{ReplicaError, ToReplica};

impl Coordinator {
    pub(super) fn write(&mut self, view: &RingView, term: Term, head: Head, ask: Box<Ask>) -> Result<u64, Failure> {
        let bucket = view.buckets.get(&head.key.bucket);
        let sizes = write_sizes(&ask.request.options, bucket, view.ring.replication)?;
        let beginning = match &ask.request.operation {
            request::Operation::Merge { key, object, held_ms } => {
                Beginning::Merge(self.merge_of(key, object, *held_ms)?)
            }
            _ => Beginning::Mint(Box::new(self.write_of(&ask, bucket)?)),
        };
        // A claim is valid only among the primaries that granted it.
        if matches!(ask.time, Some(Time::Claimed(_))) && ask.forwarded != Some(head.route.since) {
            return Err(Failure::Moved { epoch: head.route.since });
        }
        match self.who_coordinates(&head.route, sizes, ask.forwarded)? {
            Coordinates::Here => {}
            // Whoever coordinates it looks at a lease of its own.
            Coordinates::Another(others) => return Ok(self.forward(head, ask, others)),
            Coordinates::ByRing(until) => return Ok(self.wait(head, ask, until)),
        }
        self.check_lease(view, term, sizes, Kind::Write)?;
        let live = self.live();
        let (mut machine, actions) = WriteMachine::start(sizes, head.route.clone(), self.parts.store, &live)
            .map_err(|short| failure(view, Kind::Write, short, Duration::ZERO))?;
        machine.prefers_primaries = ask.is_of_round;
        let hint = actions.iter().find_map(|action| match action {
            WriteAction::Mint { hint } => *hint,
            _ => None,
        });
        let write = match beginning {
            Beginning::Mint(write) => write,
            Beginning::Merge(merge) => return Ok(self.merge(head, machine, hint, merge)),
        };
        let id = self.table.number();
        let is_plain = write.context.is_none() && write.blind == BlindWrite::Supersede;
        let (key, epoch, expires) = (head.key.clone(), head.route.since, head.deadline);
        self.stores.ask_own(head.route.partition, OwnQuestion::Mint { id, epoch, key, write, hint, expires });
        let (alone, is_first) = (ask.request.options.alone, ask.time.is_none());
        let mut kind = OperationKind::write(machine, Some(ask), alone);
        if let OperationKind::Write { again_if_met, .. } = &mut kind {
            *again_if_met = is_plain && is_first;
        }
        self.table.insert(id, Operation { head, kind });
        Ok(id)
    }

    fn write_of(&self, ask: &Ask, bucket: &Bucket) -> Result<Write, Failure> {
        let (request, now_ms) = (&ask.request, self.parts.env.wall_ms());
        let time = ask.time.unwrap_or_else(|| Time::Now(self.parts.env.timestamp()));
        let key = request.operation.key();
        let decode = |context: &Option<Bytes>| {
            let context = context.as_ref().map(|bytes| Context::decode(bytes, key));
            context.transpose().map_err(|bad| Failure::BadContext(bad.to_string()))
        };
        let write = |payload, metadata, context, blind, expires_ms| Write {
            payload,
            metadata,
            context,
            blind,
            conflict: bucket.conflict,
            expires_ms,
            now_ms,
            time,
        };
        match &request.operation {
            request::Operation::Put { value, metadata, context, ttl_ms, blind, .. } => {
                self.parts.config.node.limits.object.check_value(value, metadata.as_deref())?;
                let expires_ms = ask.expires_ms.or(ttl_ms.map(|ttl| now_ms.saturating_add(ttl)));
                let blind = blind.unwrap_or(bucket.blind_write);
                Ok(write(Payload::Value(value.clone()), metadata.clone(), decode(context)?, blind, expires_ms))
            }
            request::Operation::Delete { context, .. } => {
                // A delete that covers nothing would delete nothing.
                let blind = BlindWrite::Supersede;
                Ok(write(Payload::Tombstone, None, decode(context)?, blind, None))
            }
            request::Operation::Get { .. } | request::Operation::Merge { .. } | request::Operation::Edit { .. } => {
                Err(Failure::Invalid("it writes no value".into()))
            }
        }
    }

    /// `answer` is what the client is told once the write is held: its new context, and how many siblings there are.
    pub(super) fn on_minted(&mut self, id: u64, encoded: Bytes, answer: (Bytes, u32), met_here: bool) {
        let actions = self.has_dots(id, encoded, answer, met_here);
        // By an older ring nothing is sent any more.
        if !self.rebase(id) {
            self.act_write(id, actions);
        }
    }

    /// The object of a write is there: what is to be done with it.
    pub(super) fn has_dots(
        &mut self,
        id: u64,
        encoded: Bytes,
        answer: (Bytes, u32),
        met_here: bool,
    ) -> Vec<WriteAction> {
        let own = self.parts.store;
        let Some(operation) = self.table.get(id) else { return vec![] };
        let OperationKind::Write { machine, ask, minted, object, met, .. } = &mut operation.kind else { return vec![] };
        (*minted, *object, *ask, *met) = (Some(answer), encoded, None, met_here.then_some(own));
        machine.on_minted()
    }

    pub(super) fn on_stored(
        &mut self,
        id: u64,
        by: StoreId,
        result: Result<(), ReplicaError>,
        leased: bool,
        met_here: bool,
    ) {
        if let Err(error) = result {
            return self.on_failed(id, by, error);
        }
        self.heard(id, by);
        let Some(Operation { kind: OperationKind::Write { machine, met, .. }, .. }) = self.table.get(id) else {
            return self.on_written_back(id, by, Ok(()));
        };
        *met = met.or(met_here.then_some(by));
        let actions = machine.on_stored(by, leased);
        self.act_write(id, actions);
    }

    /// `by` does not hold the write and will not.
    pub(super) fn on_not_stored(&mut self, id: u64, by: StoreId, error: &ReplicaError) {
        let live = self.live();
        let own = self.parts.store;
        let Some(Operation { kind: OperationKind::Write { machine, ask, .. }, .. }) = self.table.get(id) else {
            return;
        };
        if by == own && !machine.is_minted() {
            let is_claimed = ask.as_ref().is_some_and(|ask| matches!(ask.time, Some(Time::Claimed(_))));
            return if is_claimed && *error == ReplicaError::Late {
                self.on_conflict(id)
            } else {
                self.not_minted(id, error)
            };
        }
        let mut actions = machine.on_failed(by, &live);
        if *error == ReplicaError::Unreachable {
            self.hope(id, &mut actions);
        }
        self.act_write(id, actions);
    }

    /// Once a majority reports a proposal as superseded, no claim has read it and none will, so its round can retry.
    pub(super) fn on_superseded(&mut self, id: u64, by: StoreId) {
        let Some(Operation { head, kind: OperationKind::Write { machine, superseded, .. } }) = self.table.get(id)
        else {
            return;
        };
        *superseded += 1;
        if *superseded > machine.sizes().n / 2 && head.route.others.is_empty() && head.asker.is_some() {
            return self.on_conflict(id);
        }
        self.on_not_stored(id, by, &ReplicaError::Late);
    }

    /// This replica could not mint; there is no dot, so whoever asked may safely ask another node.
    fn not_minted(&mut self, id: u64, error: &ReplicaError) {
        let node = self.parts.ring.load().ring.node_of(self.parts.store);
        self.finish(id, Err(unavailable(node, error)));
    }

    pub(super) fn act_write(&mut self, id: u64, actions: Vec<WriteAction>) {
        for action in actions {
            let Some(Operation {
                head,
                kind: OperationKind::Write { machine, minted, object, alone, met, ballot, .. },
            }) = self.table.get(id)
            else {
                return;
            };
            match action {
                WriteAction::Mint { .. } => {}
                WriteAction::Send { to, hint } => {
                    let (key, epoch, object) = (head.key.clone(), head.route.since, object.clone());
                    let deadline_ms = millis_left(head.deadline);
                    let question = match ballot.filter(|_| !self.peers.is_legacy(to)) {
                        Some(ballot) => ToReplica::Propose { id, epoch, deadline_ms, key, object, ballot },
                        None => ToReplica::Store { id, epoch, deadline_ms, key, object, hint },
                    };
                    self.stores.ask(to, head.route.partition, question);
                }
                WriteAction::Answer(Ok(())) if *alone && met.is_some() && !mutant!(IgnoreOtherWrites) => {
                    let reason = "another write of the key came at the same time; read it".into();
                    self.answer(id, Err(Failure::OutcomeUnknown(reason)));
                }
                WriteAction::Answer(Ok(())) => {
                    let view = self.parts.ring.load();
                    let replicas = machine.holders().map(|store| view.ring.node_of(store)).collect();
                    let written = minted.as_ref().map(|(context, siblings)| Answer::Written {
                        context: context.clone(),
                        siblings: *siblings,
                        replicas,
                    });
                    let result = written.ok_or(Failure::OutcomeUnknown("counted before it was minted".into()));
                    let result = self.check_lease_again(id, Kind::Write).and(result);
                    if result.as_ref().is_ok_and(|answer| self.overtake(id, answer)) {
                        return;
                    }
                    self.answer(id, result);
                }
                WriteAction::Answer(Err(short)) => {
                    let waited = head.arrived.elapsed();
                    let failure = failure(&self.parts.ring.load(), Kind::Write, short, waited);
                    self.answer(id, Err(failure));
                }
            }
        }
        if let Some(Operation { kind: OperationKind::Write { machine, .. }, .. }) = self.table.get(id)
            && machine.is_done()
        {
            self.table.remove(id);
        }
    }
}
