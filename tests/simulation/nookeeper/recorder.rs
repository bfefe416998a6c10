//! Records one history for all clients.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use kv::coordination::tree::SessionId;
use kv_checkers::nookeeper::history::{Answer, Call, ClientId, History, Micros, OperationId, Replica, WatchNumber};
use kv_test_support::lock::lock;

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
        let now = self.now();
        self.state().history.note(now, what);
    }

    /// The history so far.
    pub fn history(&self) -> History {
        self.state().history.clone()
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
        let now = self.recorder.now();
        self.recorder.state().history.answer(now, self.operation, answer);
    }

    /// Records the response that opened a session.
    pub fn opened(self, session: SessionId, timeout: Duration) {
        let now = self.recorder.now();
        self.recorder.state().history.opened(now, self.operation, session, timeout);
    }
}

impl Drop for Asked {
    fn drop(&mut self) {
        let now = self.recorder.now();
        self.recorder.state().history.abandon(now, self.operation);
    }
}
