//! Counts open snapshots.
//!
//! Fjall drops old versions only when the next memtable fills, so an idle store would keep compacted tables for ever.
//! Dropping them earlier is safe only while no snapshot is open.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

use ::fjall::{Database, SeqNo};

#[derive(Clone, Default)]
pub(super) struct Snapshots(Arc<AtomicUsize>);

/// Must be created before a snapshot is opened and dropped after it is closed.
pub(super) struct ReadGuard(Arc<AtomicUsize>);

impl Snapshots {
    pub fn begin(&self) -> ReadGuard {
        self.0.fetch_add(1, Ordering::SeqCst);
        // Either `unread_before` counts this snapshot, or the snapshot sees everything published before that call.
        fence(Ordering::SeqCst);
        ReadGuard(self.0.clone())
    }

    /// A sequence number below which no replaced data can be read any more; `None` while a snapshot is open.
    pub fn unread_before(&self, database: &Database) -> Option<SeqNo> {
        let published = database.visible_seqno();
        fence(Ordering::SeqCst);
        (self.0.load(Ordering::SeqCst) == 0).then_some(published)
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}
