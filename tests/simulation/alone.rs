//! Serializes simulation runs and aligns their task IDs, so that they are deterministic.
//!
//! When a host crashes, its runtime drops its tasks in an order that depends on their IDs, and their connections close
//! in that order. Task IDs are process-wide, so a run must not overlap another run, and must start from an ID that
//! gives the same order.

use std::sync::{Mutex, MutexGuard};

use kv_test_support::lock::lock;
use tokio::runtime::Builder;

/// A multiple of the number of shards in a tokio runtime's task list.
const LISTS: u64 = 64;

/// Returns a guard to hold for the whole run.
pub fn alone() -> MutexGuard<'static, ()> {
    static RUNNING: Mutex<()> = Mutex::new(());
    let alone = lock(&RUNNING);
    let runtime = Builder::new_current_thread().build().expect("a runtime");
    let number = || runtime.spawn(async {}).id().to_string().parse::<u64>().expect("a number");
    while !number().is_multiple_of(LISTS) {}
    alone
}
