//! The requests that their origins no longer wait for.
//!
//! A [cancellation](super::WaitMode::Cancel) joins the leader's queue behind the request that it cancels. It is
//! therefore also recorded here when it arrives, where a long request notices it while it runs.

use std::sync::Mutex;

use foldhash::HashMap;
use kv_core::id::StoreId;
use kv_core::sync::lock;

use super::request::Attempt;

/// The latest cancelled request of each slot of each origin.
#[derive(Default)]
pub struct Cancellations(Mutex<HashMap<(StoreId, u32), Attempt>>);

impl Cancellations {
    pub fn record(&self, origin: StoreId, slot: u32, attempt: Attempt) {
        let mut cancelled = lock(&self.0);
        let latest = cancelled.entry((origin, slot)).or_default();
        *latest = attempt.max(*latest);
    }

    /// A slot has one request at a time, so nobody waits for its earlier ones either.
    pub(super) fn contains(&self, origin: StoreId, slot: u32, attempt: Attempt) -> bool {
        lock(&self.0).get(&(origin, slot)).is_some_and(|latest| attempt.request() <= latest.request())
    }
}
