//! The time that one command has for all its keys, on the client's node.
//!
//! The leader of a transactional bucket and the primary of a key have the same limit for what they run. Here it covers
//! the commands that make many requests, and the reads that this node evaluates.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::allowance::TimeLimit;
use kv_core::request::{Failure, time_limit};
use kv_core::sync::lock;
use kv_node::runtime::env::{Moment, now};

use super::connections::Inbox;

/// The failure of a read whose client has [gone](Inbox::is_abandoned). Only one that still reads its replies sees it.
pub fn abandoned() -> Failure {
    let reason = "the read was stopped, because the client has closed its side of the connection and the read took \
                  longer than timing.request_timeout_ms. Keep the connection open until the reply arrives";
    Failure::Invalid(reason.into())
}

#[derive(Clone)]
pub struct Budget {
    began: Moment,
    time_max: Duration,
    /// Set for a read. A write takes effect even if its client has gone.
    reader: Option<Arc<Inbox>>,
}

impl Budget {
    /// For a read that begins now.
    pub(super) fn new(time_max: Duration, reader: Arc<Inbox>) -> Budget {
        Budget { began: now(), time_max, reader: Some(reader) }
    }

    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// The same time, for a part that continues after the client has gone unless it is a read.
    pub fn for_part(self, is_read: bool) -> Budget {
        Budget { reader: self.reader.filter(|_| is_read), ..self }
    }

    /// Call it only where the command has had no effect yet, or can say which.
    pub fn check(&self) -> Result<(), Failure> {
        if self.reader.as_ref().is_some_and(|inbox| inbox.is_abandoned()) {
            return Err(abandoned());
        }
        if self.elapsed() > self.time_max { Err(time_limit()) } else { Ok(()) }
    }

    /// Runs a computation without side effects on this thread, which must be a worker.
    pub fn run<T>(self, work: impl FnOnce() -> T) -> Result<T, Failure> {
        // It may have waited for the thread.
        self.check()?;
        let budget = self.clone();
        let limit = TimeLimit::start(move || budget.check().is_err());
        let result = work();
        if limit.is_exceeded() { Err(self.check().err().unwrap_or_else(abandoned)) } else { Ok(result) }
    }
}

/// The budget that all work of a connection shares, while one command or transaction runs alone.
#[derive(Default)]
pub(super) struct SharedBudget(Mutex<Option<Budget>>);

impl SharedBudget {
    pub fn get(&self) -> Option<Budget> {
        lock(&self.0).clone()
    }

    pub fn set(&self, budget: Budget) -> BudgetScope<'_> {
        BudgetScope { shared: self, outer: lock(&self.0).replace(budget) }
    }
}

/// Dropping it ends the sharing.
pub struct BudgetScope<'a> {
    shared: &'a SharedBudget,
    /// That of the transaction, if the command is part of one.
    outer: Option<Budget>,
}

impl Drop for BudgetScope<'_> {
    fn drop(&mut self) {
        *lock(&self.shared.0) = self.outer.take();
    }
}
