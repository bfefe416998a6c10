//! Reports rebalance progress and repair marks to the coordination service.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_coordination::SharedSession;
use kv_coordination::registry::change::{report_arrived, report_drained, report_emptied, report_unsynced};
use kv_core::id::{Partition, StoreId};
use kv_core::ring::change::Marks;
use kv_core::sync::lock;
use tokio::time::sleep;

use super::agenda::Aged;

/// The destination of progress reports. Called on an event loop, so it must not block. Callers repeat their reports, so
/// one may be dropped.
pub trait Reports: Send + Sync {
    /// This store has durably copied everything that these partitions contained when their transfer began.
    fn arrived(&self, partitions: Vec<Aged>);

    /// This store has nothing left in these partitions that a primary could be missing.
    fn drained(&self, partitions: Vec<Aged>);

    /// This store, which is leaving in rebalance number `change`, is empty and accepts no more writes.
    fn emptied(&self, change: u64);

    /// The complete set of partitions in which this store may be missing writes.
    fn unsynced(&self, partitions: BTreeSet<Partition>);
}

/// The batching delay. Each write makes every node read the registry.
const GATHER: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Writes reports to the registry in batches.
#[derive(Clone)]
pub struct ToRegistry {
    session: SharedSession,
    store: StoreId,
    waiting: Arc<Mutex<PendingReports>>,
}

#[derive(Default)]
struct PendingReports {
    arrived: Marks,
    drained: Marks,
    /// `None` if unchanged.
    unsynced: Option<BTreeSet<Partition>>,
    emptied: Option<u64>,
    is_writing: bool,
}

type ReportBatch = (Marks, Marks, Option<BTreeSet<Partition>>, Option<u64>);

impl ToRegistry {
    /// Reports for `store`, using whichever session is current.
    pub fn new(session: SharedSession, store: StoreId) -> ToRegistry {
        ToRegistry { session, store, waiting: Arc::default() }
    }

    fn add(&self, add: impl FnOnce(&mut PendingReports)) {
        let mut waiting = lock(&self.waiting);
        add(&mut waiting);
        if !std::mem::replace(&mut waiting.is_writing, true) {
            let writer = self.clone();
            actix_rt::spawn(async move { writer.write().await });
        }
    }

    fn take(&self) -> Option<ReportBatch> {
        let mut waiting = lock(&self.waiting);
        let PendingReports { arrived, drained, unsynced, emptied, .. } = std::mem::take(&mut *waiting);
        let gathered = (arrived, drained, unsynced, emptied);
        waiting.is_writing = gathered != ReportBatch::default();
        waiting.is_writing.then_some(gathered)
    }

    /// Until the registry has this report, it takes the store for complete, and may let another copy be replaced.
    fn retry_unsynced(&self, partitions: Option<BTreeSet<Partition>>) {
        let has_node_stopped = Arc::strong_count(&self.waiting) == 1;
        let mut waiting = lock(&self.waiting);
        if waiting.unsynced.is_none() && !has_node_stopped {
            waiting.unsynced = partitions.filter(|partitions| !partitions.is_empty());
        }
    }

    async fn write(self) {
        loop {
            sleep(GATHER).await;
            let Some((arrived, drained, unsynced, emptied)) = self.take() else { return };
            let Some(session) = self.session.load_full() else {
                self.retry_unsynced(unsynced);
                continue;
            };
            for (marks, result) in [
                (&arrived, report_arrived(&**session, self.store, &arrived).await),
                (&drained, report_drained(&**session, self.store, &drained).await),
            ] {
                if let Err(error) = result {
                    log::info!("cannot report {} transferred partitions, will retry: {error}", marks.len());
                }
            }
            if let Some(partitions) = unsynced
                && let Err(error) = report_unsynced(&**session, self.store, &partitions).await
            {
                log::info!("cannot report that {} partitions need repair, will retry: {error}", partitions.len());
                sleep(RETRY_DELAY).await;
                self.retry_unsynced(Some(partitions));
            }
            if let Some(change) = emptied
                && let Err(error) = report_emptied(&**session, self.store, change).await
            {
                log::info!("cannot report that this store is empty, will retry: {error}");
            }
        }
    }
}

impl Reports for ToRegistry {
    fn arrived(&self, partitions: Vec<Aged>) {
        self.add(|waiting| waiting.arrived.extend(partitions));
    }

    fn drained(&self, partitions: Vec<Aged>) {
        self.add(|waiting| waiting.drained.extend(partitions));
    }

    fn emptied(&self, change: u64) {
        self.add(|waiting| waiting.emptied = Some(change));
    }

    fn unsynced(&self, partitions: BTreeSet<Partition>) {
        self.add(|waiting| waiting.unsynced = Some(partitions));
    }
}
