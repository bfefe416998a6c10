//! Plain writes that a newer one has overtaken.
//!
//! Of plain writes the newest remains. One that was just taken, and finds a newer one where it is to be held, may all the same be the later of
//! the two: its node missed the other, and its clock is behind. Then whoever is answered now would read the older value for ever. So the
//! write is not answered yet: this node learns how new the other one is, and writes again with a newer timestamp, once. That happens
//! while nodes disagree, and where two write at the same moment; no other write waits for more than its replicas.

use super::Coordinator;
use super::request::{Ask, Asker, Continuation, PendingRequest};
use super::table::{Head, Operation, OperationKind};
use crate::core::bucket::QuorumSize;
use crate::core::key::Key;
use crate::core::quorum::read::{Candidates, ReadMachine};
use crate::core::quorum::size::QuorumSizes;
use crate::core::request::{self, Answer, Failure, Kind, Options, Request};
use crate::core::version::mint::Time;
use crate::core::version::{Context, Object, Payload, Sibling};
use crate::mutant;

impl Coordinator {
    /// Write `id` is held by as many as it asked for, and would be answered with `answer`. Answers whether it is written again instead.
    pub(super) fn overtake(&mut self, id: u64, answer: &Answer) -> bool {
        let now_ms = self.parts.env.wall_ms();
        let Some(Operation {
            head,
            kind: OperationKind::Write { machine, object, met: Some(by), again_if_met: true, .. },
        }) = self.table.get(id)
        else {
            return false;
        };
        let written = Object::decode(object).ok();
        let Some(plain) = written.as_ref().and_then(Object::latest_command).filter(|_| !mutant!(StayOvertaken)) else {
            return false;
        };
        let mut ask = Ask::new(again(&head.key, plain, machine.sizes(), now_ms));
        (ask.forwarded, ask.expires_ms) = (Some(head.route.since), plain.expires_ms);
        ask.is_of_round = machine.prefers_primaries;
        let sizes = QuorumSizes { n: 1, needed: 1, primaries: 0, sloppy: false };
        let candidates = Candidates { live: vec![*by], ..Candidates::default() };
        let Ok((machine, actions)) = ReadMachine::start(sizes, Default::default(), candidates) else { return false };
        let Some(asker) = head.asker.take() else { return false };
        let write = PendingRequest { asker, ask, arrived: head.arrived, deadline: head.deadline };
        let asker = Some(Asker::Internal(Continuation::Overtaken(Box::new((write, answer.clone())))));
        let head = Head { asker, ..Head::new(head.key.clone(), head.route.clone(), head.arrived, head.deadline) };
        self.table.remove(id);
        let read = self.table.add(head, OperationKind::Read(machine));
        self.ask(read, actions);
        true
    }

    /// Repeats an overtaken write above the version in `result`. If that read failed, the write's `answer` stands.
    pub(super) fn caught_up(&mut self, mut write: PendingRequest, answer: Answer, result: Result<Answer, Failure>) {
        let key = write.ask.request.operation.key();
        let seen = match result {
            Ok(Answer::Read { context: Some(context), .. }) => Context::decode(&context, key).ok(),
            _ => None,
        };
        let Some(seen) = seen else { return self.conclude(write.asker, Kind::Write, Ok(answer)) };
        write.ask.time = Some(Time::Now(self.parts.env.timestamp().max(seen.time.saturating_add(1))));
        self.launch(write);
    }
}

/// The request that made a write.
fn again(key: &Key, plain: &Sibling, sizes: QuorumSizes, now_ms: u64) -> Request {
    let (key, QuorumSizes { n, needed, primaries, sloppy }) = (key.clone(), sizes);
    let operation = match &plain.payload {
        Payload::Value(value) => request::Operation::Put {
            key,
            value: value.clone(),
            metadata: plain.metadata.clone(),
            context: None,
            ttl_ms: plain.expires_ms.map(|at| at.saturating_sub(now_ms)),
            blind: Some(Default::default()),
        },
        Payload::Tombstone => request::Operation::Delete { key, context: None },
    };
    let (w, pw) = (Some(QuorumSize::Count(needed)), Some(QuorumSize::Count(primaries)));
    Request { operation, options: Options { n: Some(n), w, pw, sloppy: Some(sloppy), ..Options::default() } }
}
