//! Writes that their caller applies itself, without the two thread hops of the disk writer.
//!
//! Those hops take longer than all the rest of a small write that waits for no fsync. But the operating system can
//! delay any write, and the caller's event loop would then answer nothing. So only a node without peers uses this, and
//! a slow write sends the following ones to the thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_config::SyncPolicy;
use kv_core::mutant;
use kv_storage::Batch;

use super::{Disk, Writer};
use crate::runtime::env::now;
use crate::stats::Latency;

/// A larger batch takes so long to compress that the thread's parallelism is worth its hops.
const BYTES_MAX: usize = 32 << 10;
const SLOW_WRITE: Duration = Duration::from_millis(20);
const PAUSE_AFTER_SLOW_WRITE: Duration = Duration::from_secs(5);

impl Disk {
    /// Makes the batch as durable as the sync policy requires, if that needs no wait. Otherwise the caller must submit
    /// the batch, which also reports a failure.
    pub fn try_write(&self, batch: &Batch) -> bool {
        // A queued batch must not be overtaken.
        if self.policy == SyncPolicy::Always || self.backlog.bytes.load(Ordering::Relaxed) > 0 {
            return false;
        }
        let Some(writer) = self.writer.upgrade() else { return false };
        writer.try_lock().is_ok_and(|mut writer| writer.try_write(batch))
    }
}

impl Writer {
    fn try_write(&mut self, batch: &Batch) -> bool {
        let began = now();
        let bytes = batch.bytes();
        if bytes > BYTES_MAX || began < self.direct_writes_from || !self.is_ready_for_direct_write() {
            return false;
        }
        if mutant!(SkipDirectWrite) {
            return true;
        }
        let Some(result) = self.engine.try_apply(batch) else { return false };
        let took = began.elapsed();
        if took > SLOW_WRITE {
            self.direct_writes_from = now() + PAUSE_AFTER_SLOW_WRITE;
        }
        match result {
            Ok(()) => {
                self.stats.measure(Latency::Disk, took);
                self.stats.delays.add_written(bytes);
                true
            }
            Err(error) if error.is_surely_unapplied() => false,
            Err(error) => {
                self.failed(error);
                false
            }
        }
    }

    fn is_ready_for_direct_write(&self) -> bool {
        // Only a write that passes through the thread makes it schedule the next fsync.
        let will_be_synced = self.is_sync_scheduled || self.policy == SyncPolicy::Never;
        will_be_synced
            && !self.is_finished
            && self.gate.is_open()
            && self.markers.borrow().is_empty()
            && self.format.as_ref().is_none_or(|format| format.is_current())
    }
}
