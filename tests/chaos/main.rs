//! The promises, checked against real processes while a nemesis strikes them: `make chaos MINUTES=10`.
//!
//! Five nodes on real disks, behind a [`network`] that can be cut, held and delayed, serve a [`workload`] of reads, writes and deletes,
//! sloppy and strict. From a seed the [`schedule`] says what goes wrong and when; the [`nemesis`] does it: kills, pauses, wiped
//! stores, full disks, splits, cuts, deaf and slow ways. After each round there is [`peace`]: faults are over, clients rest, and the
//! cluster must become whole by itself. At the end every key is read and looked at on every node, and the invariants of the simulation
//! judge what clients saw: nothing acknowledged is lost, nothing covered came back, no value came from nowhere, no strict read was
//! stale, the owners hold the same and nobody else holds anything. (What only a store can tell, such as its dots, stays to the
//! simulation.)
//!
//! A second run strikes one node at a time, and measures how long [`callers`] wait who ask another node.
//!
//! `KV_CHAOS_MINUTES` is the length, less than half a minute by default. `KV_CHAOS_SEED` is the seed, by default always the same for
//! the short form and at random for another length. It fixes the faults; what a real machine makes of them is new each time.

mod callers;
mod disk;
mod figures;
#[path = "../simulation/history/mod.rs"]
mod history;
#[path = "../simulation/invariants/mod.rs"]
mod invariants;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/linearizability.rs"]
mod linearizability;
mod nemesis;
mod network;
mod peace;
#[path = "../support/process.rs"]
mod process;
mod recorder;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/resp.rs"]
mod redis;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/redis_model.rs"]
mod redis_model;
mod run;
mod schedule;
mod workload;

use std::time::Duration;

/// Long enough for a wipe and half a dozen other faults.
const SHORT: Duration = Duration::from_secs(20);
/// Its seed.
const SHORT_SEED: u64 = 3;

fn setting<T: std::str::FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

/// The seed and the length of a run.
fn plan() -> (u64, Duration) {
    let minutes: Option<f64> = setting("KV_CHAOS_MINUTES");
    let length = minutes.map_or(SHORT, |minutes| Duration::from_secs_f64(60.0 * minutes));
    // A test that is run on every change should fail for the change, not for its luck.
    let otherwise = if minutes.is_some() { u64::from(rand::random::<u32>()) } else { SHORT_SEED };
    (setting("KV_CHAOS_SEED").unwrap_or(otherwise), length)
}

#[tokio::test]
async fn promises_hold() {
    let (seed, length) = plan();
    run::run(seed, length).await;
}

#[tokio::test]
async fn callers_find_another_node() {
    let (seed, length) = plan();
    callers::run(seed, length).await;
}
