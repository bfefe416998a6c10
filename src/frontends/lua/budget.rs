//! The limits of a script, and the meter that enforces them.
//!
//! Steps are the first limit, because they do not depend on the machine. Some steps take time in proportion to their
//! operands (comparing long strings, for example), so the thread's CPU time is a second limit. Wall time never stops a
//! script: a loaded machine must not cause failures.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A step is one VM instruction, or library work of a similar cost.
const STEPS_MAX: usize = 10_000_000;
/// An unoptimised build is 10 to 20 times slower.
const CPU_TIME_MAX: Duration = Duration::from_millis(if cfg!(debug_assertions) { 2000 } else { 150 });
const REPLY_BYTES_MAX: usize = 32 << 20;
/// The size of the Lua heap, including garbage.
pub(super) const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The largest string or array that a script may build. It bounds the time of one instruction.
pub(super) const OBJECT_BYTES_MAX: usize = 16 << 20;

/// Steps between two reads of the clock while all objects are small.
const CHECK_INTERVAL_MAX: usize = 100;
/// Bytes that the steps between two reads of the clock may visit.
const UNCHECKED_BYTES_MAX: usize = 2 << 20;

/// The limit that stopped a script.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Limit {
    #[error("the script was stopped after {STEPS_MAX} steps")]
    Steps,
    #[error("the script was stopped at its limit of CPU time")]
    Time,
    #[error(
        "not enough memory: the script needs more than {} MiB, or more than {} MiB for one string or array",
        MEMORY_BYTES_MAX >> 20,
        OBJECT_BYTES_MAX >> 20
    )]
    Memory,
    #[error("the script's reply is larger than {} MiB", REPLY_BYTES_MAX >> 20)]
    Reply,
    #[error("the script was stopped by an internal error")]
    Panic,
}

/// The resources left for the scripts of one command or transaction.
#[derive(Debug)]
pub struct Budget {
    pub(super) steps: usize,
    pub(super) cpu_time: Duration,
    pub(super) reply_bytes: usize,
    pub(super) is_exceeded: bool,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { steps: STEPS_MAX, cpu_time: CPU_TIME_MAX, reply_bytes: REPLY_BYTES_MAX, is_exceeded: false }
    }
}

impl Budget {
    /// For a first attempt on an event loop.
    pub fn brief() -> Budget {
        Budget { steps: STEPS_MAX / 50, cpu_time: CPU_TIME_MAX / 30, ..Budget::default() }
    }

    /// Without a limit on the steps.
    pub fn timed(cpu_time: Duration) -> Budget {
        Budget { steps: usize::MAX / 2, cpu_time, ..Budget::default() }
    }

    /// The steps that are left.
    pub fn steps(&self) -> usize {
        self.steps
    }

    /// Whether a limit has stopped a script.
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded
    }

    pub fn is_spent(&self) -> bool {
        self.check().is_err()
    }

    /// Fails if earlier scripts have used the budget up.
    pub(super) fn check(&self) -> Result<(), Limit> {
        match self {
            Budget { steps: 0, .. } => Err(Limit::Steps),
            Budget { cpu_time: Duration::ZERO, .. } => Err(Limit::Time),
            _ => Ok(()),
        }
    }
}

pub(super) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Like [`thread_cpu_time`], as of the last tick of [`wall_time`]. Its system call takes longer than a short script.
pub(super) fn coarse_cpu_time() -> Duration {
    thread_local! {
        static WALL_AND_CPU_TIME: Cell<(Duration, Duration)> = const { Cell::new((Duration::ZERO, Duration::ZERO)) };
    }
    let now = wall_time();
    if WALL_AND_CPU_TIME.get().0 != now {
        WALL_AND_CPU_TIME.set((now, thread_cpu_time()));
    }
    WALL_AND_CPU_TIME.get().1
}

/// This may be read at every step. Linux's coarse clock is several times cheaper, and a few milliseconds late at most.
fn wall_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::MonotonicCoarse)).unwrap_or_default()
}

/// Measures one run. Once a limit is exceeded, every later charge fails too.
#[derive(Default)]
pub(super) struct Meter {
    steps: Cell<usize>,
    reply_bytes: Cell<usize>,
    cpu_deadline: Cell<Duration>,
    /// The earliest time at which `cpu_deadline` can pass. Reading the CPU clock takes a system call; this does not.
    wall_deadline: Cell<Duration>,
    check_interval: Cell<usize>,
    unchecked_steps: Cell<usize>,
    exceeded: Cell<Option<Limit>>,
}

impl Meter {
    /// Starts a run, and returns the value of [`thread_cpu_time`] at which it will be stopped.
    pub fn start(&self, budget: &Budget) -> Duration {
        self.steps.set(budget.steps);
        self.reply_bytes.set(budget.reply_bytes);
        self.cpu_deadline.set(coarse_cpu_time() + budget.cpu_time);
        self.wall_deadline.set(wall_time() + budget.cpu_time);
        self.check_interval.set(CHECK_INTERVAL_MAX);
        self.exceeded.set(None);
        self.cpu_deadline.get()
    }

    /// Writes the remaining steps and reply bytes to `budget`.
    pub fn finish(&self, budget: &mut Budget) {
        (budget.steps, budget.reply_bytes) = (self.steps.get(), self.reply_bytes.get());
    }

    pub fn status(&self) -> Result<(), Limit> {
        match self.exceeded.get() {
            Some(limit) => Err(limit),
            None => Ok(()),
        }
    }

    /// Stops the run, and returns the first limit that it exceeded.
    pub fn stop(&self, limit: Limit) -> Limit {
        let first = self.exceeded.get().unwrap_or(limit);
        self.exceeded.set(Some(first));
        self.check_interval.set(1);
        first
    }

    #[inline]
    pub fn charge(&self, steps: usize) -> Result<(), Limit> {
        let left = self.steps.get().saturating_sub(steps);
        self.steps.set(left);
        if left == 0 {
            return Err(self.stop(Limit::Steps));
        }
        let unchecked = self.unchecked_steps.get() + steps;
        self.unchecked_steps.set(unchecked);
        if unchecked >= self.check_interval.get() { self.check_time() } else { self.status() }
    }

    pub fn charge_reply(&self, bytes: usize) -> Result<(), Limit> {
        self.reply_bytes.set(self.reply_bytes.get().checked_sub(bytes).ok_or_else(|| self.stop(Limit::Reply))?);
        self.charge(1)
    }

    pub fn check_time(&self) -> Result<(), Limit> {
        self.unchecked_steps.set(0);
        let now = wall_time();
        if now >= self.wall_deadline.get() {
            let left = self.cpu_deadline.get().checked_sub(thread_cpu_time()).ok_or_else(|| self.stop(Limit::Time))?;
            self.wall_deadline.set(now + left);
        }
        self.status()
    }

    /// Fails if a string of this size may not be built.
    pub fn check_size(&self, bytes: usize) -> Result<(), Limit> {
        if bytes > OBJECT_BYTES_MAX { Err(self.stop(Limit::Memory)) } else { Ok(()) }
    }

    pub fn check_interval(&self) -> usize {
        self.check_interval.get()
    }

    /// Any later step may visit a whole object of this size, so the larger it is, the more often the clock is read.
    pub fn expect_objects_of(&self, bytes: usize) {
        self.check_interval.set((UNCHECKED_BYTES_MAX / bytes.max(1)).min(self.check_interval.get()).max(1));
    }
}
