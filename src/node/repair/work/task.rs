//! The scheduling and retry state of one background task.

use std::fmt::Debug;
use std::time::Duration;

use kv_core::backoff::Backoff;
use kv_core::id::{Epoch, Partition};
use kv_core::transfer::{Candidate, Whom, Work};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Identifies a task.
pub trait Id: Copy + Ord + Debug {
    fn partition(&self) -> Partition;

    /// The epoch of the partition's last ownership change.
    fn since(&self) -> Epoch;

    /// The store whose disk the task loads most.
    fn burdens(&self) -> Whom;
}

/// A job that contains a [`Work`] state machine.
pub trait AsWork {
    fn work(&mut self) -> &mut dyn Work;
}

/// A job with its scheduling state. Times are measured from the actor's start.
#[derive(Debug)]
pub struct Task<I, J> {
    pub id: I,
    pub job: J,
    /// Whether the task may run. False for a transfer whose source is not currently usable.
    pub is_wanted: bool,
    /// Why the task is blocked.
    pub waiting: Option<String>,
    /// The earliest time at which the objects that it will store can have been read.
    pub read_at: Duration,
    /// The store that its last read addressed.
    pub(super) read_from: Whom,
    is_under_way: bool,
    /// When its first step started.
    pub begun: Option<Duration>,
    not_before: Duration,
    idle_since: Duration,
    /// Consecutive failures.
    pub failures: u32,
}

impl<I: Id, J> Task<I, J> {
    pub fn new(id: I, job: J, now: Duration) -> Task<I, J> {
        Task {
            id,
            job,
            is_wanted: true,
            waiting: None,
            read_at: now,
            read_from: Whom::Own,
            is_under_way: false,
            begun: None,
            not_before: now,
            idle_since: now,
            failures: 0,
        }
    }

    /// The task's scheduling entry, if it may run and has no step in flight.
    pub fn candidate(&self) -> Option<Candidate<I>> {
        (self.is_wanted && !self.is_under_way).then(|| Candidate {
            id: self.id,
            burdens: self.id.burdens(),
            is_begun: self.begun.is_some(),
            not_before: self.not_before,
            idle_since: self.idle_since,
        })
    }

    /// The store that the step in flight loads.
    pub fn busy(&self) -> Option<Whom> {
        self.is_under_way.then(|| self.id.burdens())
    }

    /// The earliest time of its next step, if it may run and has no step in flight.
    pub fn wakes_at(&self) -> Option<Duration> {
        (self.is_wanted && !self.is_under_way).then_some(self.not_before)
    }

    pub fn begins_step(&mut self, now: Duration) {
        self.begun.get_or_insert(now);
        self.is_under_way = true;
    }

    /// Records a successful step.
    pub fn ends_step(&mut self, now: Duration) {
        (self.is_under_way, self.idle_since, self.failures, self.waiting) = (false, now, 0, None);
    }

    /// Records a failed step, to be retried with backoff.
    pub fn repeats_step(&mut self, now: Duration, reason: String) {
        let pause = BACKOFF.delay(self.failures);
        self.failures += 1;
        (self.is_under_way, self.idle_since, self.not_before) = (false, now, now + pause);
        self.waiting = Some(reason);
    }

    /// Schedules the step to be repeated shortly, without counting a failure.
    pub fn asks_again(&mut self, now: Duration, reason: String) {
        (self.is_under_way, self.idle_since, self.not_before) = (false, now, now + BACKOFF.delay(0));
        self.waiting = Some(reason);
    }

    /// Replaces the job and restarts after a backoff.
    pub fn begins_again(&mut self, job: J, now: Duration, reason: String) {
        self.job = job;
        self.repeats_step(now, reason);
    }

    /// Why the task is blocked. An idle task with no reason of its own reports `otherwise`.
    pub fn waits_for(&self, otherwise: Option<&str>) -> Option<String> {
        let idles = || otherwise.filter(|_| !self.is_under_way).map(String::from);
        self.waiting.clone().or_else(idles)
    }
}
