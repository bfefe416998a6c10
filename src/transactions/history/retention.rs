//! Keeps the end of the Raft logs for the readers of their history.
//!
//! A reader asks every node for a size. The node stores that, because a restart or a new leader would otherwise
//! truncate the log before the reader is back. Followers truncate only as far as their leader has.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use kv_core::sync::lock;
use kv_node::groups::Services;
use kv_storage::{Batch, Space};
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

use crate::host::Task;
use crate::raft::storage::{seal, unseal};
use crate::raft::{Log, RaftReplica};

const KEY: &[u8] = b"kept-log";
/// How long a request lasts.
const LIFETIME_MS: u64 = 24 * 3_600_000;
/// How often the same request is stored again.
const STORE_INTERVAL_MS: u64 = 3_600_000;
/// A reader that has asked this recently still exists, so another one cannot lower its size.
const ACTIVE_MS: u64 = 60_000;
/// While a replica's disk is nearly full. It suffices for a reader that keeps up.
pub const FULL_DISK_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Request {
    bytes: u64,
    at_ms: u64,
}

#[derive(Default)]
struct Requests {
    latest: Request,
    stored: Request,
}

/// What the readers have asked of this node.
pub struct LogRetention(Mutex<Requests>);

impl LogRetention {
    /// An unreadable record costs a reader at most a new base.
    pub fn load(services: &Services) -> LogRetention {
        let sealed = services.engine.get(Space::Meta, KEY).ok().flatten();
        let stored = sealed.and_then(|sealed| unseal(&sealed).ok()).unwrap_or_default();
        LogRetention(Mutex::new(Requests { latest: stored, stored }))
    }

    /// For each bucket.
    pub fn bytes(&self, now_ms: u64) -> u64 {
        let latest = lock(&self.0).latest;
        if now_ms < latest.at_ms + LIFETIME_MS { latest.bytes } else { 0 }
    }

    /// Whether a reader has asked lately.
    pub fn is_in_use(&self, now_ms: u64) -> bool {
        now_ms < lock(&self.0).latest.at_ms + ACTIVE_MS
    }

    pub async fn request(&self, services: &Services, bytes: u64) {
        let request = Request { bytes, at_ms: services.node.env.wall_ms() };
        {
            let Requests { latest, stored } = &mut *lock(&self.0);
            if bytes < latest.bytes && request.at_ms.abs_diff(latest.at_ms) < ACTIVE_MS {
                return;
            }
            *latest = request;
            if stored.bytes == bytes && request.at_ms.abs_diff(stored.at_ms) < STORE_INTERVAL_MS {
                return;
            }
        }
        let mut batch = Batch::default();
        batch.put(Space::Meta, KEY, seal(&request));
        // After an error, the next request tries again.
        if services.gate.is_open() && services.write(batch).await.is_ok() {
            lock(&self.0).stored = request;
        }
    }
}

/// How far one leader may truncate its log.
#[derive(Default)]
pub struct TruncationLimit {
    index: Rc<Cell<Option<u64>>>,
    /// The size of all batches at the last checkpoint, and the kept size, that `index` was searched for.
    searched_for: Option<(u64, u64)>,
    search: Task,
}

impl TruncationLimit {
    /// The last entry that is not among the newest `bytes` of the log. It lags behind by up to a checkpoint.
    pub fn index(&mut self, replica: &Arc<RaftReplica>, bytes: u64) -> Option<u64> {
        let (checkpointed, total_bytes) = replica.machine.checkpointed()?;
        if self.searched_for != Some((total_bytes, bytes)) && !self.search.is_running() {
            self.searched_for = Some((total_bytes, bytes));
            let index = self.index.clone();
            let host = replica.storage.host.clone();
            let log = replica.log.clone();
            let search = move || last_entry_within(&log, checkpointed.index, total_bytes.checked_sub(bytes)?);
            self.search = Task::spawn(async move { index.set(host.background(search).await) });
        }
        self.index.get()
    }
}

/// The last entry until `last` at which all batches so far have at most `total_bytes`.
fn last_entry_within(log: &Log, last: u64, total_bytes: u64) -> Option<u64> {
    let is_within = |index: u64| {
        for index in index..=last {
            match log.entry(index) {
                Ok(Some(entry)) => match entry.payload {
                    EntryPayload::Normal(batch) => return batch.header.log_bytes <= total_bytes,
                    _ => continue,
                },
                // No reader can pass such an entry.
                _ => return true,
            }
        }
        false
    };
    let mut candidates = log.purged().map_or(0, |purged| purged + 1)..last + 1;
    while !candidates.is_empty() {
        let middle = candidates.start.midpoint(candidates.end);
        if is_within(middle) {
            candidates.start = middle + 1;
        } else {
            candidates.end = middle;
        }
    }
    candidates.start.checked_sub(1)
}
