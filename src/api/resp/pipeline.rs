//! The commands of a connection that are not answered yet. They are taken in and answered in their order; in between they overlap as far
//! as [`Lines`] let them.
//!
//! A `GET` right behind a `SET` of the same key is answered what was set, as soon as that is done: it neither waits for the disk nor keeps
//! the next `SET` waiting. If that fails, the `GET` asks the store after all.

use std::collections::VecDeque;
use std::pin::Pin;

use bytes::BytesMut;

use super::order::{Lines, Use};
use super::protocol::{Protocol, Reply};
use super::session::Session;
use super::step::{AndThen, Beside, Came, Step, Then};
use crate::core::key::Key;
use crate::core::request::{Answer, Operation, Options, Request, Value};
use crate::node::access::Caller;

/// Bits of a call's number that tell the requests of one command apart; those above them are the command's.
const REQUEST_BITS: u32 = 32;

/// Something to be done, whose result is to be brought back under a number.
#[expect(clippy::large_enum_variant, reason = "nearly all are requests, and a box would cost each of them")]
pub enum Work {
    /// By the Coordinator, in this name.
    Request(Caller, Request),
    /// By a task of its own.
    Run(Pin<Box<dyn Future<Output = Reply>>>),
}

/// What came of it.
pub enum Outcome {
    /// Of a request.
    Came(Came),
    /// Of a task.
    Reply(Reply),
}

struct Slot {
    /// As the connection spoke when the command came.
    protocol: Protocol,
    /// Who it was then.
    caller: Caller,
    uses: Vec<(Key, Use)>,
    state: State,
    /// What it puts there, whatever was there before.
    put: Option<Value>,
    /// Commands that look at what it puts there.
    lookers: Vec<u32>,
}

enum State {
    /// For so many keys that earlier commands use.
    Waiting {
        blocked: usize,
        step: Step,
    },
    /// Looks at what an earlier command puts there.
    Looking {
        requests: Vec<Request>,
        then: Then,
    },
    Asked {
        came: Vec<Option<Came>>,
        missing: usize,
        then: Then,
    },
    Running(Option<AndThen>),
    Done(Reply),
}

/// Commands in flight.
#[derive(Default)]
pub struct Pipeline {
    slots: VecDeque<Slot>,
    /// The number of the first.
    first: u32,
    lines: Lines,
    work: VecDeque<(u64, Work)>,
    in_flight: usize,
    /// Commands that put something there and are not done: only then is it worth a look who came last for a key.
    puts: usize,
    /// Commands that are not done.
    undone: usize,
    /// One of them goes beside no other.
    is_apart: bool,
}

impl Pipeline {
    /// Takes a command in, or gives it back if it must wait until all earlier ones are done.
    pub fn begin(&mut self, step: Step, session: &mut Session) -> Result<(), Step> {
        let is_apart = matches!(step, Step::Run { .. } | Step::Ask { beside: Beside::Nothing, .. });
        if is_apart && self.undone > 0 {
            return Err(step);
        }
        self.is_apart |= is_apart;
        self.undone += 1;
        let (who, place) = (self.first.wrapping_add(self.slots.len() as u32), self.slots.len());
        let state = State::Running(None);
        let (protocol, caller) = (session.protocol, session.caller.clone());
        self.slots.push_back(Slot { protocol, caller, uses: vec![], state, put: None, lookers: vec![] });
        match step {
            Step::Ask { requests, then, beside: Beside::Alike } if let Some(earlier) = self.putter(&requests) => {
                self.slots[earlier].lookers.push(who);
                self.slots[place].state = State::Looking { requests, then };
            }
            step => self.enter(place, step, session),
        }
        Ok(())
    }

    /// The command that puts what these requests look at, if none came after it.
    fn putter(&self, requests: &[Request]) -> Option<usize> {
        let [Request { operation: Operation::Get { key }, options }] = requests else { return None };
        if self.puts == 0 {
            return None;
        }
        let place = self.lines.last(key)?.wrapping_sub(self.first) as usize;
        // Who says how sure to be wants others asked.
        if *options != Options::default() {
            return None;
        }
        self.slots.get(place).filter(|slot| slot.put.is_some()).map(|_| place)
    }

    /// Begins a step of a command that holds no keys, or lets it wait for them.
    fn enter(&mut self, place: usize, step: Step, session: &mut Session) {
        if let Step::Ask { requests, beside, .. } = &step {
            let mut uses: Vec<(Key, Use)> =
                requests.iter().map(|request| use_of(request, *beside == Beside::Others, session)).collect();
            if uses.len() > 1 {
                uses.sort();
                uses.dedup_by(|one, other| one.0 == other.0);
            }
            let blocked = self.lines.enter(self.first.wrapping_add(place as u32), &uses);
            let slot = &mut self.slots[place];
            (slot.uses, slot.put) = (uses, put(requests, session));
            self.puts += usize::from(slot.put.is_some());
            if blocked > 0 {
                slot.state = State::Waiting { blocked, step };
                return;
            }
        }
        self.go_on(place, step, session);
    }

    /// Brings back what came of some work.
    pub fn settle(&mut self, number: u64, outcome: Outcome, session: &mut Session) {
        self.in_flight -= 1;
        let place = ((number >> REQUEST_BITS) as u32).wrapping_sub(self.first) as usize;
        let Some(slot) = self.slots.get_mut(place) else { return };
        let step = match (outcome, &mut slot.state) {
            (Outcome::Reply(reply), State::Running(then)) => match then.take() {
                Some(then) => then(reply, session),
                None => Step::Reply(reply),
            },
            (Outcome::Came(result), State::Asked { came, missing, .. }) => {
                let put = if slot.lookers.is_empty() { None } else { slot.put.take() };
                self.puts -= usize::from(put.is_some());
                let told = put.map(|value| (std::mem::take(&mut slot.lookers), seen(&result, value)));
                came[number as u32 as usize] = Some(result);
                *missing -= 1;
                if *missing > 0 {
                    return;
                }
                let State::Asked { came, then, .. } = std::mem::replace(&mut slot.state, State::Running(None)) else {
                    return;
                };
                if let Some((lookers, seen)) = told {
                    lookers.into_iter().for_each(|who| self.look(who, seen.clone(), session));
                }
                then(came.into_iter().flatten().collect(), session).unwrap_or_else(Step::Reply)
            }
            _ => return,
        };
        self.go_on(place, step, session);
    }

    /// What a command waited for is there, or was not done: then it looks by itself.
    fn look(&mut self, who: u32, seen: Option<Answer>, session: &mut Session) {
        let place = who.wrapping_sub(self.first) as usize;
        let Some(slot) = self.slots.get_mut(place) else { return };
        let State::Looking { requests, then } = std::mem::replace(&mut slot.state, State::Running(None)) else {
            return;
        };
        match seen {
            Some(answer) => {
                let step = then(vec![Ok(answer)], session).unwrap_or_else(Step::Reply);
                self.go_on(place, step, session);
            }
            None => self.enter(place, Step::Ask { requests, then, beside: Beside::Alike }, session),
        }
    }

    fn go_on(&mut self, place: usize, mut step: Step, session: &mut Session) {
        let number = u64::from(self.first.wrapping_add(place as u32)) << REQUEST_BITS;
        let slot = &mut self.slots[place];
        slot.state = loop {
            match step {
                Step::Ask { requests, then, .. } if requests.is_empty() => {
                    step = then(vec![], session).unwrap_or_else(Step::Reply);
                }
                Step::Ask { requests, then, .. } => {
                    let missing = requests.len();
                    let work = requests.into_iter().map(|request| Work::Request(slot.caller.clone(), request));
                    self.work.extend((number..).zip(work));
                    break State::Asked { came: (0..missing).map(|_| None).collect(), missing, then };
                }
                Step::Run { task, then } => {
                    self.work.push_back((number, Work::Run(task)));
                    break State::Running(then);
                }
                Step::Reply(reply) => {
                    slot.state = State::Done(reply);
                    return self.finish(place, session);
                }
            }
        };
    }

    /// A command is done: those that wait for its keys go on.
    fn finish(&mut self, place: usize, session: &mut Session) {
        self.undone -= 1;
        self.is_apart &= self.undone > 0;
        self.puts -= usize::from(self.slots[place].put.take().is_some());
        let uses = std::mem::take(&mut self.slots[place].uses);
        let (mut next, first) = (vec![], self.first);
        self.lines.leave(&uses, |who| next.push(who.wrapping_sub(first) as usize));
        for place in next {
            let State::Waiting { blocked, .. } = &mut self.slots[place].state else { continue };
            *blocked -= 1;
            if *blocked == 0
                && let State::Waiting { step, .. } =
                    std::mem::replace(&mut self.slots[place].state, State::Running(None))
            {
                self.go_on(place, step, session);
            }
        }
    }

    /// The next thing to do, unless `limit` are being done already.
    pub fn work(&mut self, limit: usize) -> Option<(u64, Work)> {
        let work = if self.in_flight < limit { self.work.pop_front() } else { None };
        self.in_flight += usize::from(work.is_some());
        work
    }

    /// Whether another command may begin while no more than `limit` things are done at once. None is even read beside one that goes beside no
    /// other: what it says of the connection, such as the database, is not for that one.
    pub fn has_room(&self, limit: usize) -> bool {
        !self.is_apart && self.in_flight + self.work.len() < limit && self.slots.len() < limit
    }

    /// Appends the answers whose turn it is.
    pub fn answer(&mut self, out: &mut BytesMut) {
        while let Some(Slot { protocol, state: State::Done(reply), .. }) = self.slots.front() {
            reply.encode(*protocol, out);
            self.slots.pop_front();
            self.first = self.first.wrapping_add(1);
        }
    }

    /// Whether all is answered.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }
}

/// What a command puts there, if that is all that it does.
fn put(requests: &[Request], session: &Session) -> Option<Value> {
    let [Request { operation: Operation::Put { value, metadata: None, context: None, ttl_ms, .. }, .. }] = requests
    else {
        return None;
    };
    if *ttl_ms == Some(0) {
        return None;
    }
    let expires_ms = ttl_ms.map(|ttl_ms| session.wall_ms().saturating_add(ttl_ms));
    Some(Value { bytes: value.clone(), metadata: None, written_ms: 0, expires_ms })
}

/// What a read finds right after this was written; `None` if it was not.
fn seen(written: &Came, value: Value) -> Option<Answer> {
    let Ok(Answer::Written { context, replicas, .. }) = written else { return None };
    Some(Answer::Read { values: vec![value], context: Some(context.clone()), replicas: replicas.clone() })
}

fn use_of(request: &Request, is_alone: bool, session: &Session) -> (Key, Use) {
    let key = request.operation.key();
    let mints = || {
        let view = session.node.ring.load();
        let n = view.buckets.get(&key.bucket).n.unwrap_or(view.ring.replication);
        let mut owners = view.ring.owners(view.ring.partition_of(key)).take(n as usize);
        owners.any(|owner| owner.store == session.node.start.store)
    };
    let how = match &request.operation {
        _ if is_alone => Use::Alone,
        Operation::Get { .. } => Use::Read,
        // Forwarded to different owners, two writes would be concurrent.
        Operation::Put { .. } | Operation::Delete { .. } if mints() => Use::Write,
        Operation::Put { .. } | Operation::Delete { .. } | Operation::Merge { .. } => Use::Alone,
        Operation::Edit { .. } => Use::Edit,
    };
    (key.clone(), how)
}
