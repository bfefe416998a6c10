//! The bucket's time, and the limits on how long requests run.
//!
//! The time follows the leader's clock, and stands still while that is slightly behind, as after a change of leader. It
//! goes back to a clock that is further behind, but only after everything that has expired is deleted. A key or field
//! that was reported as expired therefore never returns.

use std::time::Duration;

use kv_core::allowance::{self, TimeLimit};
use kv_core::id::StoreId;
use kv_core::skew::APART_MS_MAX;

use super::abort::Abort;
use super::batch::Header;
use super::request::LeaderRequest;
use super::settings::Input;
use super::transaction::Transaction;

/// The largest difference between two clocks that both agree with the majority.
pub const SKEW_MS_MAX: u64 = 2 * APART_MS_MAX;

/// How long cleanup or the steps of requests run before others get a turn.
const TURN: Duration = Duration::from_millis(5);

/// Returns the time since some fixed moment.
pub type Stopwatch = Box<dyn Fn() -> Duration + Send + Sync>;

impl Header {
    /// Whether keys or fields may be stored that have expired.
    pub(super) fn has_expired_entries(&self) -> bool {
        self.deadlines > 0 && self.next_expiry_ms <= self.time_ms
    }
}

impl Transaction {
    /// Applies to the following steps.
    pub(super) fn set_input(&mut self, input: Input) {
        // A full disk needs exact records.
        if input.is_disk_full != self.input.is_disk_full {
            self.drop_resident();
        }
        self.input = input;
        self.input_at = self.elapsed();
        // A later batch of a sealed shard would tell an archive that the shard still had the bucket's keys then.
        if !self.header.is_closed {
            self.header.time_ms = self.header.time_ms.max(input.now_ms);
        }
    }

    /// Sets the time back if the clock was corrected. Returns `false` if cleanup must finish first.
    pub(super) fn follow_clock(&mut self) -> bool {
        if self.header.time_ms > self.input.now_ms + SKEW_MS_MAX && !self.cleanup.has_failed && !self.header.is_closed {
            if self.header.has_expired_entries() {
                return false;
            }
            self.header.time_ms = self.input.now_ms;
        }
        true
    }

    /// Milliseconds since 1970, for TTLs. It stands still during a transaction.
    pub fn now_ms(&self) -> u64 {
        self.header.time_ms
    }

    /// Like [`Transaction::now_ms`], but it keeps advancing.
    pub fn clock_ms(&self) -> u64 {
        self.now_ms().max(self.input.now_ms + (self.elapsed() - self.input_at).as_millis() as u64)
    }

    /// The end of a turn that begins now.
    pub fn turn_end(&self) -> Duration {
        self.elapsed() + TURN
    }

    /// Never true on an event loop, where the [`allowance`] is a tighter and cheaper limit.
    pub(super) fn is_past(&self, end: Duration) -> bool {
        !allowance::is_limited() && self.elapsed() > end
    }

    /// Stops all work for the step that begins now at the limit of a transaction, or once its origin has cancelled the
    /// request. An event loop needs no such limit.
    #[inline]
    pub(super) fn limit_step(&mut self, origin: StoreId, request: &LeaderRequest) -> Option<TimeLimit> {
        if allowance::is_limited() {
            return None;
        }
        let LeaderRequest { slot, attempt, .. } = *request;
        let settings = self.settings.clone();
        let deadline = self.elapsed() + settings.time_max();
        self.deadline = deadline;
        let is_over =
            move || (settings.stopwatch)() > deadline || settings.cancellations.contains(origin, slot, attempt);
        Some(TimeLimit::start(is_over))
    }

    /// Stops a part of the step at `end`, or with the step if that comes first.
    pub(super) fn limit_part(&self, end: Duration) -> TimeLimit {
        let settings = self.settings.clone();
        let end = end.min(self.deadline);
        TimeLimit::start(move || (settings.stopwatch)() > end)
    }

    pub(super) fn check_time(&self) -> Result<(), Abort> {
        Ok(allowance::check_time()?)
    }

    /// Since some fixed moment.
    pub fn elapsed(&self) -> Duration {
        (self.settings.stopwatch)()
    }
}
