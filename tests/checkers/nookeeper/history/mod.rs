//! The history of client calls and their responses.
//!
//! Events of all clients get increasing [`Place`]s, so ordering two events is one comparison. Each event's time is also
//! stored, for guarantees about time.

mod print;

use std::time::Duration;

use bytes::Bytes;
use kv_coordination::api::{Error, Read};
use kv_coordination::tree::{Content, CreateMode, Listing, Path, Refusal, Revision, SessionId, Stat};
use kv_coordination::watch::Watched;

/// Microseconds since the history began.
pub type Micros = u64;

/// The position of an event in the history.
pub type Place = usize;

/// One thread of control: it makes a call, waits for the response or abandons the call, and repeats.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClientId(pub u32);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WatchNumber(pub u32);

/// An index into the history's operations.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct OperationId(pub usize);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    Open { timeout: Duration },
    Renew,
    Close,
    Create { path: Path, data: Bytes, mode: CreateMode },
    Set { path: Path, data: Bytes, expected: Option<u64> },
    Delete { path: Path, expected: Option<u64> },
    Get { path: Path },
    Exists { path: Path },
    Children { path: Path },
    Sync,
    Watch { path: Path, watched: Watched, watch: WatchNumber },
    Changed { watch: WatchNumber },
}

impl Call {
    /// Whether it may change the tree.
    pub fn is_write(&self) -> bool {
        matches!(self, Call::Create { .. } | Call::Set { .. } | Call::Delete { .. })
    }

    /// The data that the call writes.
    pub fn data(&self) -> Option<&Bytes> {
        match self {
            Call::Create { data, .. } | Call::Set { data, .. } => Some(data),
            _ => None,
        }
    }

    pub fn path(&self) -> Option<&Path> {
        match self {
            Call::Create { path, .. }
            | Call::Set { path, .. }
            | Call::Delete { path, .. }
            | Call::Get { path }
            | Call::Exists { path }
            | Call::Children { path }
            | Call::Watch { path, .. } => Some(path),
            Call::Open { .. } | Call::Renew | Call::Close | Call::Sync | Call::Changed { .. } => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Opened { timeout: Duration },
    Done,
    Created { path: Path, stat: Stat },
    Set(Stat),
    Content(Read<Content>),
    Stat(Read<Option<Stat>>),
    Listing(Read<Listing>),
    Failed(Error),
}

/// How an operation ended, as seen by its caller.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// The caller is still waiting.
    Pending,
    /// The caller stopped waiting or crashed.
    Abandoned(Place),
    Answered(Place, Answer),
}

/// A call and its outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub client: ClientId,
    /// The session used. For [`Call::Open`], the session that was opened.
    pub session: Option<SessionId>,
    pub call: Call,
    pub invoked: Place,
    pub end: End,
}

impl Operation {
    /// The response and its position.
    pub fn answer(&self) -> Option<(Place, &Answer)> {
        match &self.end {
            End::Answered(place, answer) => Some((*place, answer)),
            End::Pending | End::Abandoned(_) => None,
        }
    }

    /// The position at which the operation was answered or abandoned.
    pub fn ended(&self) -> Option<Place> {
        match self.end {
            End::Pending => None,
            End::Abandoned(place) | End::Answered(place, _) => Some(place),
        }
    }

    /// The position of a successful response.
    pub fn succeeded(&self) -> Option<Place> {
        self.answer().filter(|(_, answer)| !matches!(answer, Answer::Failed(_))).map(|(place, _)| place)
    }

    /// The revision of an acknowledged write. Deletes do not return one.
    pub fn written(&self) -> Option<Revision> {
        match self.answer()?.1 {
            Answer::Created { stat, .. } | Answer::Set(stat) => Some(stat.modified),
            _ => None,
        }
    }

    /// The revision at which a read was served.
    pub fn read(&self) -> Option<Revision> {
        match self.answer()?.1 {
            Answer::Content(read) => Some(read.revision),
            Answer::Stat(read) => Some(read.revision),
            Answer::Listing(read) => Some(read.revision),
            _ => None,
        }
    }

    /// Whether the service reported that the operation definitely had no effect.
    pub fn surely_failed(&self) -> bool {
        match self.answer() {
            Some((_, Answer::Failed(error))) => !may_have_happened(error),
            _ => false,
        }
    }
}

/// Whether a write that failed with this error may still have been applied.
fn may_have_happened(error: &Error) -> bool {
    match error {
        Error::OutcomeUnknown { .. } | Error::Refused(Refusal::GivenUp { .. }) => true,
        Error::Refused(_) | Error::SessionExpired | Error::ConnectionLoss { .. } => false,
    }
}

/// A snapshot of one replica's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replica {
    pub name: String,
    /// The index of the last applied log entry.
    pub applied: u64,
    pub state: Bytes,
}

#[derive(Clone, Default, Debug)]
pub struct History {
    operations: Vec<Operation>,
    /// The time of each event, indexed by [`Place`].
    times: Vec<Micros>,
    replicas: Vec<Replica>,
    /// Human-readable notes on events in the service.
    notes: Vec<(Place, String)>,
}

impl History {
    /// Records the start of a call.
    pub fn invoke(&mut self, at: Micros, client: ClientId, session: Option<SessionId>, call: Call) -> OperationId {
        let invoked = self.place(at);
        self.operations.push(Operation { client, session, call, invoked, end: End::Pending });
        OperationId(self.operations.len() - 1)
    }

    /// Records a response.
    pub fn answer(&mut self, at: Micros, operation: OperationId, answer: Answer) {
        let place = self.place(at);
        self.operations[operation.0].end = End::Answered(place, answer);
    }

    /// Records the response that opened a session.
    pub fn opened(&mut self, at: Micros, operation: OperationId, session: SessionId, timeout: Duration) {
        self.answer(at, operation, Answer::Opened { timeout });
        self.operations[operation.0].session = Some(session);
    }

    /// Records that the caller stopped waiting. Does nothing if the operation has ended.
    pub fn abandon(&mut self, at: Micros, operation: OperationId) {
        if self.operations[operation.0].end == End::Pending {
            let place = self.place(at);
            self.operations[operation.0].end = End::Abandoned(place);
        }
    }

    /// Records a snapshot of a replica.
    pub fn replica(&mut self, replica: Replica) {
        self.replicas.push(replica);
    }

    /// Records an event in the service.
    pub fn note(&mut self, at: Micros, what: String) {
        let place = self.place(at);
        self.notes.push((place, what));
    }

    /// All operations, in invocation order.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub fn operation(&self, id: OperationId) -> &Operation {
        &self.operations[id.0]
    }

    /// All operations with their IDs.
    pub fn named(&self) -> impl Iterator<Item = (OperationId, &Operation)> {
        self.operations.iter().enumerate().map(|(index, operation)| (OperationId(index), operation))
    }

    pub fn replicas(&self) -> &[Replica] {
        &self.replicas
    }

    pub fn time(&self, place: Place) -> Micros {
        self.times[place]
    }

    /// The first position at or after `time`, or the end of the history.
    pub fn first_at(&self, time: Micros) -> Place {
        self.times.partition_point(|at| *at < time)
    }

    fn place(&mut self, at: Micros) -> Place {
        // A host that is being torn down has no clock.
        self.times.push(self.times.last().map_or(at, |last| at.max(*last)));
        self.times.len() - 1
    }
}
