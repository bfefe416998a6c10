//! Detects stuck event loops. Each loop runs a heartbeat task, and any thread can ask which heartbeats have stopped.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Far above the delays of an overloaded loop, because a failed liveness probe gets the process killed.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// After the whole process was paused, all heartbeats are late. Healthy loops catch up within this time.
const RECHECK_AFTER: Duration = Duration::from_millis(250);

struct Heartbeat {
    name: String,
    last: Mutex<Instant>,
}

#[derive(Default)]
pub(crate) struct Watchdog(Mutex<Vec<Weak<Heartbeat>>>);

impl Watchdog {
    /// The task to spawn on an event loop. The loop is watched until the task is dropped.
    pub(crate) fn heartbeat(&self, name: String) -> impl Future<Output = ()> + use<> {
        let heartbeat = Arc::new(Heartbeat { name, last: Mutex::new(Instant::now()) });
        let mut watched = lock(&self.0);
        watched.retain(|other| other.strong_count() > 0);
        watched.push(Arc::downgrade(&heartbeat));
        async move {
            loop {
                *lock(&heartbeat.last) = Instant::now();
                sleep(HEARTBEAT_INTERVAL).await;
            }
        }
    }

    /// The names of the loops that are stuck.
    pub(crate) async fn stuck_loops(&self) -> Vec<String> {
        if self.late_loops().is_empty() {
            return vec![];
        }
        sleep(RECHECK_AFTER).await;
        self.late_loops()
    }

    fn late_loops(&self) -> Vec<String> {
        let is_late = |heartbeat: &Arc<Heartbeat>| lock(&heartbeat.last).elapsed() > STUCK_AFTER;
        lock(&self.0).iter().filter_map(Weak::upgrade).filter(is_late).map(|late| late.name.clone()).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
