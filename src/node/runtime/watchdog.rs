//! Detects stuck event loops and stuck requests.
//!
//! Each loop runs a heartbeat task, and any thread can ask which heartbeats have stopped. A loop can also be responsive
//! while its requests wait for something that never happens. The stages of a request that have a bounded duration are
//! therefore counted by a [`ProgressMonitor`]. Waiting in a queue is not, because overload may prolong it at will.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use kv_core::sync::lock;
use tokio::time::{Instant, sleep};

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const STAGE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Far above the delays of an overloaded loop, because a failed liveness probe gets the process killed.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// After the whole process was paused, all heartbeats are late. Healthy loops catch up within this time.
const RECHECK_AFTER: Duration = Duration::from_millis(250);

/// How long a stage may overrun its own timeout.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// Counts the operations in progress in two generations. A new generation begins once the previous one has ended.
#[derive(Debug, Default)]
pub struct ProgressMonitor {
    in_progress: [AtomicUsize; 2],
    current: AtomicUsize,
}

/// An operation in progress.
pub struct Tracked<'a>(&'a ProgressMonitor, usize);

impl ProgressMonitor {
    /// Returns the argument for [`Self::end`].
    pub fn begin(&self) -> usize {
        let generation = self.current.load(Relaxed);
        self.in_progress[generation].fetch_add(1, Relaxed);
        generation
    }

    pub fn end(&self, generation: usize) {
        self.in_progress[generation].fetch_sub(1, Relaxed);
    }

    pub fn track(&self) -> Tracked<'_> {
        Tracked(self, self.begin())
    }

    /// Returns whether a new generation could begin.
    fn advance(&self) -> bool {
        let previous = 1 - self.current.load(Relaxed);
        let has_ended = self.in_progress[previous].load(Relaxed) == 0;
        if has_ended {
            self.current.store(previous, Relaxed);
        }
        has_ended
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        self.0.end(self.1);
    }
}

struct Stage {
    name: &'static str,
    monitor: Weak<ProgressMonitor>,
    duration_max: Duration,
    /// A lower bound on the age of the oldest operation. It does not grow while the process is paused.
    oldest: Duration,
}

struct Heartbeat {
    name: String,
    last: Mutex<Instant>,
}

#[derive(Default)]
pub struct Watchdog {
    loops: Mutex<Vec<Weak<Heartbeat>>>,
    stages: Arc<Mutex<Vec<Stage>>>,
}

impl Watchdog {
    /// The task to spawn on an event loop. The loop is watched until the task is dropped.
    pub fn heartbeat(&self, name: String) -> impl Future<Output = ()> + use<> {
        let heartbeat = Arc::new(Heartbeat { name, last: Mutex::new(Instant::now()) });
        let mut watched = lock(&self.loops);
        watched.retain(|other| other.strong_count() > 0);
        watched.push(Arc::downgrade(&heartbeat));
        async move {
            loop {
                *lock(&heartbeat.last) = Instant::now();
                sleep(HEARTBEAT_INTERVAL).await;
            }
        }
    }

    /// Watches a stage whose operations end within `timeout`, until its monitor is dropped.
    pub fn watch(&self, name: &'static str, monitor: &Arc<ProgressMonitor>, timeout: Duration) {
        let (monitor, duration_max) = (Arc::downgrade(monitor), timeout + OVERDUE_AFTER);
        lock(&self.stages).push(Stage { name, monitor, duration_max, oldest: Duration::ZERO });
    }

    /// The task that checks the stages. One event loop runs it.
    pub(crate) fn check_stages(&self) -> impl Future<Output = ()> + use<> {
        let stages = self.stages.clone();
        async move {
            loop {
                sleep(STAGE_CHECK_INTERVAL).await;
                lock(&stages).retain_mut(|stage| {
                    let Some(monitor) = stage.monitor.upgrade() else { return false };
                    stage.oldest = if monitor.advance() { Duration::ZERO } else { stage.oldest + STAGE_CHECK_INTERVAL };
                    true
                });
            }
        }
    }

    /// The names of the loops and stages that are stuck.
    pub async fn stuck(&self) -> Vec<String> {
        if !self.late_loops().is_empty() {
            sleep(RECHECK_AFTER).await;
        }
        let mut stuck = self.late_loops();
        let is_overdue = |stage: &&Stage| stage.oldest > stage.duration_max;
        stuck.extend(lock(&self.stages).iter().filter(is_overdue).map(|stage| stage.name.into()));
        stuck
    }

    fn late_loops(&self) -> Vec<String> {
        let is_late = |heartbeat: &Arc<Heartbeat>| lock(&heartbeat.last).elapsed() > STUCK_AFTER;
        lock(&self.loops).iter().filter_map(Weak::upgrade).filter(is_late).map(|late| late.name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_stuck_request_is_noticed_among_many_that_succeed() {
        let (watchdog, monitor) = (Watchdog::default(), Arc::new(ProgressMonitor::default()));
        watchdog.watch("requests", &monitor, Duration::from_secs(5));
        tokio::spawn(watchdog.check_stages());
        // Overlapping requests of two seconds, so that the stage is never idle.
        let serve_for = async |seconds| {
            let mut previous = monitor.track();
            for _ in 0..seconds {
                let next = monitor.track();
                sleep(Duration::from_secs(1)).await;
                drop(std::mem::replace(&mut previous, next));
            }
            watchdog.stuck().await
        };
        assert!(serve_for(200).await.is_empty());
        let stuck = monitor.track();
        assert!(serve_for(60).await.is_empty());
        assert_eq!(serve_for(10).await, ["requests"]);
        drop(stuck);
        assert!(serve_for(1).await.is_empty());
    }
}
