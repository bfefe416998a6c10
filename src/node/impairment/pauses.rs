//! Measures how long the process cannot run, because of a CPU limit, swapping or its hypervisor.
//!
//! An otherwise idle thread adds up how late it wakes. An event loop could not tell that from its own work.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use rand::RngExt;

use crate::cluster::view::SharedRing;
use crate::runtime::env::{Env, Purpose, now};
use crate::stats::Stats;

/// A fixed interval could stay in step with the period of a CPU limit.
const SLEEP_MS: Range<u64> = 10..90;
/// Pauses count only in comparison with other nodes.
const SINGLE_NODE_SLEEP: Duration = Duration::from_secs(1);
/// Selects a random stream that nothing else uses.
const PLACE: u64 = 1 << 63;

/// Runs until it is cancelled.
pub(crate) async fn measure_pauses(env: Env, stats: Arc<Stats>, ring: SharedRing) {
    let mut rng = env.rng(PLACE, Purpose::Pick);
    let mut next_sleep = move || Duration::from_millis(rng.random_range(SLEEP_MS));
    while !env.has_threads() {
        let due = now() + next_sleep();
        tokio::time::sleep_until(due).await;
        stats.delays.add_pause(due.elapsed());
    }
    let (_running, cancelled) = channel::<()>();
    let measure = move || {
        loop {
            let sleep = if ring.load().ring.members().len() > 1 { next_sleep() } else { SINGLE_NODE_SLEEP };
            let due = now() + sleep;
            if cancelled.recv_timeout(sleep) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            stats.delays.add_pause(due.elapsed());
        }
    };
    match std::thread::Builder::new().name("kv-pauses".into()).spawn(measure) {
        Ok(_) => std::future::pending().await,
        Err(error) => log::warn!("cannot start the thread that detects pauses of this process: {error}"),
    }
}
