//! The priority of the engine's background threads.
//!
//! A flush occupies a core for a tenth of a second, and a compaction for seconds. Their priority is lower, so that
//! request threads preempt them. It is only slightly lower, because writes stall when they fall behind.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::{panic, thread};

/// At this niceness a worker gets a quarter of a contended core.
const NICENESS: i32 = 5;

static KEEPS_PRIORITY: AtomicBool = AtomicBool::new(false);

/// For a process that would be killed for changing a thread's priority.
pub fn keep_worker_priority() {
    KEEPS_PRIORITY.store(true, Relaxed);
}

/// Runs `open` so that the threads it starts have a lower priority. A thread inherits its creator's niceness.
pub fn with_low_priority<T: Send>(open: impl FnOnce() -> T + Send) -> T {
    let nicely = || {
        if !KEEPS_PRIORITY.load(Relaxed)
            && let Err(error) = rustix::process::nice(NICENESS)
        {
            log::warn!(
                "cannot lower the priority of the storage engine's workers, so compactions may delay requests: {error}"
            );
        }
        open()
    };
    thread::scope(|scope| scope.spawn(nicely).join()).unwrap_or_else(|panicked| panic::resume_unwind(panicked))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_started_in_it_are_nicer_and_the_caller_is_not() {
        let niceness = || rustix::process::getpriority_process(None).unwrap();
        let before = niceness();
        let worker = with_low_priority(|| thread::spawn(niceness));
        assert_eq!(worker.join().unwrap(), (before + NICENESS).min(19));
        assert_eq!(niceness(), before);
    }
}
