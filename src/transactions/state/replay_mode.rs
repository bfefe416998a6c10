//! How requests run while a new node replays the append-only file of a Redis server, before it has clients or peers.
//!
//! Nothing expires, because a later command may extend a TTL that has passed by now. The clock itself runs as usual,
//! for relative TTLs and the times in streams. And Redis has run each command without limits, so those of a transaction
//! are raised. The log may then have entries that fit in no message, until [`crate::load::finish`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::settings::Settings;
use super::transaction::Transaction;

/// The storage engine must hold the log entry as one value.
const BYTES_MAX: usize = 1 << 30;
const SCRIPT_TIME_MAX: Duration = Duration::from_secs(3600);

/// All shards of a node share one.
#[derive(Clone, Default)]
pub struct ReplayMode(Arc<AtomicBool>);

impl ReplayMode {
    pub fn set(&self, is_on: bool) {
        self.0.store(is_on, Ordering::Relaxed);
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

impl Settings {
    /// [`Settings::bytes_max`], except in a replay.
    #[inline]
    pub fn current_bytes_max(&self) -> usize {
        if self.replay.is_on() { self.bytes_max.max(BYTES_MAX) } else { self.bytes_max }
    }

    /// [`Settings::script_time_max`], except in a replay.
    pub fn current_script_time_max(&self) -> Duration {
        if self.replay.is_on() { SCRIPT_TIME_MAX } else { self.script_time_max }
    }
}

impl Transaction {
    /// A key or field has expired if its deadline is at most this.
    #[inline]
    pub fn expired_until_ms(&self) -> u64 {
        if self.settings.replay.is_on() { 0 } else { self.now_ms() }
    }
}
