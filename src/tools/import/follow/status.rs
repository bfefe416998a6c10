//! The state that the follower's thread shares with its caller.

use std::sync::Mutex;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use kv_core::sync::lock;

#[derive(Default)]
pub struct Shared {
    pub status: Mutex<Status>,
    pub is_draining: AtomicBool,
    pub has_claim: AtomicBool,
}

#[derive(Clone, Copy, Default)]
pub enum Status {
    #[default]
    Connecting,
    /// The source may have lost data.
    Paused,
    Copying {
        copied: usize,
        keys: u64,
    },
    /// The cluster has every change from before `as_of`.
    Following {
        as_of: Instant,
        skipped: usize,
    },
}

impl Shared {
    /// Returns the previous status.
    pub fn set_status(&self, status: Status) -> Status {
        std::mem::replace(&mut lock(&self.status), status)
    }
}
