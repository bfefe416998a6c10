//! Records one history for all clients of the coordination service.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kv_checkers::nookeeper::history::{
    Answer, Call, ClientId, History, Micros, Operation, OperationId, Replica, WatchNumber,
};
use kv_coordination::tree::SessionId;

use crate::lock::lock;

/// Returns the microseconds since the run began. Must be monotonic.
pub type Clock = Box<dyn Fn() -> Micros + Send + Sync>;

pub struct Recorder {
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    history: History,
    clients: u32,
    writes: u64,
    watches: u32,
}

impl Recorder {
    pub fn new(clock: Clock) -> Arc<Recorder> {
        Arc::new(Recorder { clock, state: Mutex::default() })
    }

    pub fn now(&self) -> Micros {
        (self.clock)()
    }

    pub fn next_client(&self) -> ClientId {
        let mut state = self.state();
        state.clients += 1;
        ClientId(state.clients)
    }

    /// Returns data that no other write uses.
    pub fn next_data(&self) -> Bytes {
        let mut state = self.state();
        state.writes += 1;
        format!("w{}", state.writes).into()
    }

    pub fn next_watch(&self) -> WatchNumber {
        let mut state = self.state();
        state.watches += 1;
        WatchNumber(state.watches)
    }

    /// Records the start of a call. Dropping the result without a response marks the call as abandoned.
    pub fn invoke(self: &Arc<Self>, client: ClientId, session: Option<SessionId>, call: Call) -> Asked {
        let operation = self.state().history.invoke(self.now(), client, session, call);
        Asked { recorder: self.clone(), operation }
    }

    /// Records a snapshot of a replica.
    pub fn replica(&self, replica: Replica) {
        self.state().history.replica(replica);
    }

    /// Records an event in the service.
    pub fn note(&self, what: String) {
        self.state().history.note(self.now(), what);
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.state().history.clone()
    }

    /// The time of the first acknowledgement of a write sent at or after `after`.
    pub fn next_write(&self, after: Micros) -> Option<Micros> {
        let history = &self.state().history;
        let late = |operation: &&Operation| history.time(operation.invoked) >= after && operation.call.is_write();
        let answered = history.operations().iter().filter(late).filter_map(Operation::succeeded);
        answered.min().map(|place| history.time(place))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// A pending call.
pub struct Asked {
    recorder: Arc<Recorder>,
    operation: OperationId,
}

impl Asked {
    pub fn answered(self, answer: Answer) {
        self.recorder.state().history.answer(self.recorder.now(), self.operation, answer);
    }

    /// Records the response that opened a session.
    pub fn opened(self, session: SessionId, timeout: Duration) {
        self.recorder.state().history.opened(self.recorder.now(), self.operation, session, timeout);
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        self.recorder.state().history.abandon(self.recorder.now(), self.operation);
    }
}
