//! Operations in flight and when to look at them again.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::request::{Ask, Asker, PendingRequest, Requirements};
use crate::core::id::{Epoch, StoreId};
use crate::core::key::Key;
use crate::core::quorum::claim::ClaimMachine;
use crate::core::quorum::read::ReadMachine;
use crate::core::quorum::write::WriteMachine;
use crate::core::quorum::write_back::WriteBack;
use crate::core::request::{Answer, Failure, Kind};
use crate::core::ring::Route;
use crate::core::version::fence::Ballot;
use crate::node::admission::Room;
use crate::node::env::{Moment, now};

/// Why an operation is looked at without a message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Alarm {
    /// A replica is slower than usual.
    Hedge,
    /// Broken links may be back.
    Reconnected,
    /// Time is up.
    Deadline,
}

/// What every operation has.
pub struct Head {
    /// Whose key.
    pub key: Key,
    /// By what ring it goes.
    pub route: Arc<Route>,
    /// Who asked; taken when answered.
    pub asker: Option<Asker>,
    /// The memory that it takes, once it is answered and goes on all the same.
    pub room: Option<Lingering>,
    /// When it came.
    pub arrived: Moment,
    /// When time is up.
    pub deadline: Moment,
    /// When its first messages left.
    pub sent: Moment,
    /// Replicas that took long to answer, and how long.
    pub late: Vec<(StoreId, Duration)>,
    /// As in [`Ask`].
    pub is_ordered: bool,
}

/// The memory of an operation that has been answered and still waits for replicas.
pub struct Lingering {
    bytes: u64,
    _reservation: Option<Room>,
}

impl Head {
    pub fn new(key: Key, route: Arc<Route>, arrived: Moment, deadline: Moment) -> Head {
        Head { key, route, asker: None, room: None, arrived, deadline, sent: now(), late: vec![], is_ordered: false }
    }
}

/// One operation in flight.
pub struct Operation {
    /// What every operation has.
    pub head: Head,
    /// What it is.
    pub kind: OperationKind,
}

/// What an operation is.
pub enum OperationKind {
    /// A read.
    Read(ReadMachine),
    /// A write that this node coordinates.
    Write {
        /// Its quorum.
        machine: WriteMachine,
        /// As it was asked for, until it is minted.
        ask: Option<Box<Ask>>,
        /// The answer, once minted: context and siblings.
        minted: Option<(bytes::Bytes, u32)>,
        /// The merged object, encoded, for whoever is still to get it.
        object: bytes::Bytes,
        /// Whether it must meet no other write.
        alone: bool,
        /// Whether it may be written again if a newer one was before it: it is plain, and was not yet.
        again_if_met: bool,
        /// A replica that holds it and had one, if there is any.
        met: Option<StoreId>,
        /// When it is sent again, or was, because its links broke.
        again: Option<Moment>,
        /// Set if the write is a round's proposal.
        ballot: Option<Ballot>,
        /// Replicas that have reported the proposal as superseded.
        superseded: u8,
    },
    /// A write that another node coordinates.
    Forward {
        /// Who has it.
        to: StoreId,
        /// Others that could have it, should it not reach the first.
        others: Vec<StoreId>,
        /// What to send.
        ask: Box<Ask>,
    },
    /// A request in its key's queue, or in a round.
    Queued {
        ask: Box<Ask>,
        needs: Requirements,
        /// Whether a write that contains its effect has been started.
        is_written: bool,
    },
    /// A round's claim.
    Claim(ClaimMachine),
    /// The pause before a round is retried. It ends at the deadline.
    Backoff,
    /// A result that is held back until a majority stores the version behind it.
    WriteBack { machine: WriteBack, answer: Answer, failure: Option<Failure> },
    /// A write that has not begun, because this node's ring is older than that of somebody who was asked, or asks.
    Waiting {
        /// The age of its partition that is waited for.
        until: Epoch,
        /// What begins then.
        ask: Box<Ask>,
    },
}

impl OperationKind {
    /// A write that has no dot yet.
    pub fn write(machine: WriteMachine, ask: Option<Box<Ask>>, alone: bool) -> OperationKind {
        OperationKind::Write {
            machine,
            ballot: ask.as_ref().and_then(|ask| ask.ballot),
            superseded: 0,
            ask,
            minted: None,
            object: bytes::Bytes::new(),
            alone,
            again_if_met: false,
            met: None,
            again: None,
        }
    }

    /// Whether the operation's request is a read or a write.
    pub fn request_kind(&self) -> Kind {
        match self {
            Self::Forward { ask, .. } | Self::Waiting { ask, .. } | Self::Queued { ask, .. } => ask.kind(),
            Self::Read(_) | Self::WriteBack { .. } => Kind::Read,
            Self::Write { .. } | Self::Claim(_) | Self::Backoff => Kind::Write,
        }
    }

    /// The request of a write that was not minted here.
    pub fn into_ask(self) -> Option<Box<Ask>> {
        match self {
            Self::Write { ask, .. } => ask,
            Self::Forward { ask, .. } | Self::Waiting { ask, .. } | Self::Queued { ask, .. } => Some(ask),
            Self::Read(_) | Self::Claim(_) | Self::Backoff | Self::WriteBack { .. } => None,
        }
    }
}

/// All operations in flight, by number, and their alarms, by time.
///
/// Numbers rise, and operations end about in their order, as do their times: so both are kept in queues, in which each has its place.
#[derive(Default)]
pub struct Table {
    /// From the oldest in flight on; each at the distance of its number from the first.
    operations: VecDeque<Option<Box<Operation>>>,
    first: u64,
    /// Those of operations that began in their order. Some of them are over.
    deadlines: VecDeque<(Moment, u64)>,
    /// All other alarms.
    alarms: BTreeSet<(Moment, u64, Alarm)>,
    /// How many are answered and go on, and the bytes that they hold on to.
    lingering: usize,
    lingering_bytes: u64,
    last: u64,
}

impl Table {
    /// A number that no operation has had.
    pub fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Inserts an operation under a new number.
    pub fn add(&mut self, head: Head, kind: OperationKind) -> u64 {
        let id = self.number();
        self.insert(id, Operation { head, kind });
        id
    }

    /// Removes an operation that has had no effect, so that its request can start again.
    pub fn withdraw(&mut self, id: u64) -> Option<PendingRequest> {
        let Operation { head: Head { asker, arrived, deadline, .. }, kind } = *self.remove(id)?;
        Some(PendingRequest { asker: asker?, ask: kind.into_ask()?, arrived, deadline })
    }

    /// The request of a queued operation, unless it has timed out.
    pub fn queued(&self, id: u64) -> Option<&Ask> {
        match &self.operations.get(id.checked_sub(self.first)? as usize)?.as_ref()?.kind {
            OperationKind::Queued { ask, .. } => Some(ask),
            _ => None,
        }
    }

    /// Adds an operation; its deadline rings.
    pub fn insert(&mut self, id: u64, operation: Operation) {
        let deadline = operation.head.deadline;
        match self.deadlines.back() {
            Some((last, _)) if *last > deadline => _ = self.alarms.insert((deadline, id, Alarm::Deadline)),
            _ => self.deadlines.push_back((deadline, id)),
        }
        if let Some(room) = &operation.head.room {
            self.lingering += 1;
            self.lingering_bytes += room.bytes;
        }
        if self.operations.is_empty() {
            self.first = id;
        }
        while id < self.first {
            self.operations.push_front(None);
            self.first -= 1;
        }
        let place = (id - self.first) as usize;
        self.operations.resize_with(self.operations.len().max(place + 1), || None);
        self.operations[place] = Some(Box::new(operation));
    }

    /// An operation is answered, and may go on.
    pub fn linger(&mut self, id: u64, reservation: Option<Room>) {
        let Some(operation) = self.get(id) else { return };
        let bytes = match (&reservation, &operation.kind) {
            (Some(room), _) => room.bytes(),
            (None, OperationKind::Write { object, .. }) => object.len() as u64,
            (None, _) => 0,
        };
        operation.head.room = Some(Lingering { bytes, _reservation: reservation });
        self.lingering += 1;
        self.lingering_bytes += bytes;
    }

    /// The oldest operation that is answered, if there are more of these, or of their bytes.
    pub fn lingering_beyond(&self, operations: usize, bytes: u64) -> Option<u64> {
        if self.lingering <= operations && self.lingering_bytes <= bytes {
            return None;
        }
        let lingers = |operation: &Option<Box<Operation>>| operation.as_ref().is_some_and(|op| op.head.room.is_some());
        self.operations.iter().position(lingers).map(|place| self.first + place as u64)
    }

    /// An operation, if it is still in flight.
    pub fn get(&mut self, id: u64) -> Option<&mut Operation> {
        let place = id.checked_sub(self.first)? as usize;
        self.operations.get_mut(place)?.as_deref_mut()
    }

    /// Ends an operation.
    pub fn remove(&mut self, id: u64) -> Option<Box<Operation>> {
        let place = id.checked_sub(self.first)? as usize;
        let operation = self.operations.get_mut(place)?.take()?;
        if let Some(room) = &operation.head.room {
            self.lingering -= 1;
            self.lingering_bytes -= room.bytes;
        }
        while self.operations.pop_front_if(|operation| operation.is_none()).is_some() {
            self.first += 1;
        }
        // What is over rings for nobody, but would have the arbiter wake.
        while let Some((_, id)) = self.deadlines.front().copied()
            && self.get(id).is_none()
        {
            self.deadlines.pop_front();
        }
        Some(operation)
    }

    /// Gives an operation another number: replies to the old one find nothing.
    pub fn renumber(&mut self, id: u64) -> Option<u64> {
        let operation = self.remove(id)?;
        let number = self.number();
        self.insert(number, *operation);
        Some(number)
    }

    /// Rings at `at`.
    pub fn set_alarm(&mut self, at: Moment, id: u64, alarm: Alarm) {
        self.alarms.insert((at, id, alarm));
    }

    /// When the next alarm rings. Alarms of operations that are over may ring too.
    pub fn next_alarm(&self) -> Option<Moment> {
        let deadline = self.deadlines.front().map(|(at, _)| *at);
        deadline.into_iter().chain(self.alarms.first().map(|(at, ..)| *at)).min()
    }

    /// An alarm that is due.
    pub fn due(&mut self, now: Moment) -> Option<(u64, Alarm)> {
        if let Some((_, id)) = self.deadlines.pop_front_if(|(at, _)| *at <= now) {
            return Some((id, Alarm::Deadline));
        }
        let first = *self.alarms.first().filter(|(at, ..)| *at <= now)?;
        self.alarms.remove(&first);
        Some((first.1, first.2))
    }

    /// The numbers of all operations in flight.
    pub fn ids(&self) -> Vec<u64> {
        (self.first..).zip(&self.operations).filter_map(|(id, operation)| operation.is_some().then_some(id)).collect()
    }

    /// Operations that somebody waits for.
    pub fn unanswered(&self) -> usize {
        self.operations.iter().flatten().filter(|op| op.head.asker.is_some()).count()
    }
}
