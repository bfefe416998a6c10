//! A three-node cluster that short tests use in turn, because starting one takes longer than they do.
//!
//! Each test gets a Redis database that no other test has used; in other buckets it needs key names of its own. It must
//! inject no fault and change no setting. The cluster stops when a test fails, when it is idle, and at exit.

use std::ops::Deref;
use std::sync::Once;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, MutexGuard};

use crate::nodes::Nodes;

const IDLE_MAX: Duration = Duration::from_secs(15);
/// The last of the default `resp.databases`.
const DATABASE_MAX: u32 = 15;

/// The nodes between two turns, and when the last turn ended.
type Idle = Option<(Nodes, Instant)>;

static IDLE: Mutex<Idle> = Mutex::const_new(None);

/// One test's turn on the shared cluster.
pub struct SharedNodes {
    nodes: Option<Nodes>,
    idle: MutexGuard<'static, Idle>,
}

impl Nodes {
    /// Waits for a turn on the shared cluster. [`Nodes::connect`] then selects the test's own database.
    pub async fn shared() -> SharedNodes {
        static CLEANUP: Once = Once::new();
        CLEANUP.call_once(|| {
            thread::spawn(stop_when_idle);
            // SAFETY: `atexit` only stores the pointer, and the function lives as long as the process.
            assert_eq!(unsafe { libc::atexit(stop_at_exit) }, 0);
        });
        let mut idle = IDLE.lock().await;
        let mut nodes = match idle.take().filter(|(nodes, _)| nodes.database < DATABASE_MAX) {
            Some((nodes, _)) => nodes,
            None => Nodes::start(3).await,
        };
        nodes.database += 1;
        SharedNodes { nodes: Some(nodes), idle }
    }
}

impl Deref for SharedNodes {
    type Target = Nodes;

    fn deref(&self) -> &Nodes {
        self.nodes.as_ref().unwrap()
    }
}

impl Drop for SharedNodes {
    fn drop(&mut self) {
        // A failed test drops the nodes instead, which prints their logs.
        if !thread::panicking() {
            *self.idle = self.nodes.take().map(|nodes| (nodes, Instant::now()));
        }
    }
}

fn stop_when_idle() {
    loop {
        thread::sleep(IDLE_MAX / 3);
        let mut idle = IDLE.blocking_lock();
        drop(idle.take_if(|(_, since)| since.elapsed() > IDLE_MAX));
    }
}

extern "C" fn stop_at_exit() {
    // Blocking needs thread-local storage, which the exiting thread has already lost.
    _ = thread::spawn(|| *IDLE.blocking_lock() = None).join();
}
