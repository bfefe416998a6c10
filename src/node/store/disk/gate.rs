//! Says whether the store accepts writes.
//!
//! While the disk is nearly full it accepts only those that free space, such as deletes. After a failed write or fsync
//! it accepts none, because the disk's contents are unknown until a restart reads them. If the cause was a full disk,
//! the node restarts itself once there is space.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// Whether a store accepts writes.
#[derive(Debug, Default)]
pub struct Gate {
    failed: OnceLock<String>,
    is_rebuilding: AtomicBool,
    full: AtomicBool,
    /// Whether so little is free that the engine rejects deletes too.
    exhausted: AtomicBool,
    /// Whether the disk was full when the write failed.
    was_full: AtomicBool,
    /// Notified when such a disk has space again.
    room: Notify,
}

impl Gate {
    /// The reason why writes other than deletes are rejected, if they are.
    pub fn closed(&self) -> Option<String> {
        let full = || match self.exhausted.load(Ordering::Relaxed) {
            true => "its disk is full, so it accepts no writes, not even deletes, until space is freed",
            false => {
                "its disk is nearly full, so it accepts only deletes, removals of elements and TTL changes until \
                 space is freed (storage.disk_free_bytes_min)"
            }
        };
        self.failure().or_else(|| self.is_full().then(full).map(str::to_string))
    }

    /// The reason why all writes are rejected, if they are.
    pub fn failure(&self) -> Option<String> {
        let rebuilding = || "its store is damaged, and is about to be rebuilt from the other replicas".into();
        self.failed.get().cloned().or_else(|| self.is_rebuilding().then(rebuilding))
    }

    /// Makes the replicas reject all new writes, or accept them again.
    pub(crate) fn set_rebuilding(&self, is_rebuilding: bool) {
        self.is_rebuilding.store(is_rebuilding, Ordering::Relaxed);
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        self.is_rebuilding.load(Ordering::Relaxed)
    }

    /// Resolves when the store has failed because its disk was full, and the disk has space again.
    pub async fn can_be_reopened(&self) {
        self.room.notified().await;
    }

    /// Whether all writes are accepted.
    pub fn is_open(&self) -> bool {
        !self.has_failed() && !self.is_full() && !self.is_rebuilding()
    }

    /// Whether so little space is free that the engine rejects every ordinary batch.
    pub fn is_exhausted(&self) -> bool {
        self.exhausted.load(Ordering::Relaxed)
    }

    pub(super) fn set_exhausted(&self, is_exhausted: bool) {
        self.exhausted.store(is_exhausted, Ordering::Relaxed);
    }

    pub(super) fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// Whether a write or fsync has failed, leaving the disk's contents unknown.
    pub fn has_failed(&self) -> bool {
        self.failed.get().is_some()
    }

    /// The reason of that failure.
    pub(super) fn write_failure(&self) -> Option<&String> {
        self.failed.get()
    }

    pub(super) fn fail(&self, reason: String, was_full: bool) {
        if self.failed.set(reason).is_ok() {
            self.was_full.store(was_full, Ordering::Relaxed);
            let reason = self.failed.get().map_or("", String::as_str);
            log::error!("this replica rejects all writes: {reason}");
        }
    }

    pub(super) fn update_free_space(&self, bytes_free: u64, bytes_wanted: u64) {
        let full = bytes_free < bytes_wanted;
        if self.full.swap(full, Ordering::Relaxed) != full {
            let [free, wanted] = [bytes_free, bytes_wanted].map(|bytes| bytes >> 20);
            if full {
                log::warn!(
                    "the disk is nearly full ({free} MiB free): only removals are accepted until {wanted} MiB are free"
                );
            } else {
                log::warn!("the disk has free space again ({free} MiB)");
            }
        }
        if !full && self.has_failed() && self.was_full.load(Ordering::Relaxed) {
            self.room.notify_one();
        }
    }
}
