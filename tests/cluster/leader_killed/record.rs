//! Records the operation history that all writers share.

use std::sync::Mutex;
use std::time::Instant;

use bytes::Bytes;
use kv_checkers::nookeeper::history::{Answer, Call, ClientId, History, Micros};
use kv_test_support::lock::lock;

pub struct Record {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    history: History,
    writes: u64,
}

impl Record {
    pub fn new() -> Record {
        Record { began: Instant::now(), state: Mutex::default() }
    }

    /// The time since recording began.
    pub fn now(&self) -> Micros {
        self.began.elapsed().as_micros() as Micros
    }

    /// Returns a value that is unique to one write.
    pub fn next_data(&self) -> Bytes {
        let mut state = lock(&self.state);
        state.writes += 1;
        format!("w{}", state.writes).into()
    }

    /// Records a call, which belongs to no session, and its result.
    pub async fn call(&self, client: ClientId, call: Call, answer: impl Future<Output = Answer>) -> Answer {
        let operation = lock(&self.state).history.invoke(self.now(), client, None, call);
        let answer = answer.await;
        lock(&self.state).history.answer(self.now(), operation, answer.clone());
        answer
    }

    /// Records an event such as a fault.
    pub fn note(&self, what: String) {
        lock(&self.state).history.note(self.now(), what);
    }

    pub fn look<T>(&self, at: impl FnOnce(&History) -> T) -> T {
        at(&lock(&self.state).history)
    }
}
