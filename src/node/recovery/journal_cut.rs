//! Starts a store whose journal has ended early.
//!
//! What is readable may be the only copy, so the node keeps the store. But it may have acknowledged more, so its
//! partitions need repair, and its replicas of shards do not vote again.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use kv_coordination::registry::change::confirm_unsynced;
use kv_coordination::registry::losses::LossRecord;
use kv_core::id::{Epoch, Partition};
use kv_core::recovery::{Copies, Inventory};
use kv_core::request::Failure;
use kv_core::{msgpack, mutant};
use kv_storage::home::{Home, JournalCut};
use kv_storage::{Batch, Engine, Space, StorageError};
use serde::{Deserialize, Serialize};

use crate::NodeHandle;
use crate::actors::replica::needs_sync::{NeedsSync, Why};
use crate::cluster::bootstrap::lock;
use crate::cluster::view::RingView;

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// When the store last found that it had lost fsynced writes.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct LastCut {
    pub start: u64,
    pub epoch: Epoch,
}

impl LastCut {
    /// In [`Space::Meta`].
    pub const KEY: &[u8] = b"last-journal-cut";
}

/// Opens the engine. With the only copy of some data, an operator must decide to continue without the lost writes.
pub(crate) fn open_engine(home: &mut dyn Home, view: &RingView) -> Result<Arc<dyn Engine>, StorageError> {
    let store = home.identity().store;
    let engine = match home.open_engine() {
        Err(error) if home.can_salvage() && !mutant!(ReplaceCutStore) && !mutant!(RefuseCutStore) => {
            let copies = Copies::of(Inventory::of_ring(&view.ring, view.buckets.clone()));
            if let Some(set) = copies.last_copy_on(store) {
                log::error!("this node has the only copy of {}; `kv-server salvage` keeps what is readable", set.id);
                return Err(error);
            }
            home.salvage()?;
            home.open_engine()?
        }
        opened => opened?,
    };
    if let Some(cut) = home.journal_cut().filter(|cut| cut.lacks_synced_writes && !mutant!(TrustCutStore)) {
        log::error!("{}; this node keeps what is readable, and gets the rest from the other replicas", cut.detail);
        let partitions = (0..view.ring.partitions()).map(|number| Partition(number as u16));
        let own = partitions.filter(|partition| view.ring.slice(*partition).named().any(|named| *named == store));
        let mut batch = Batch { changes: own.map(|partition| NeedsSync::change_for(partition, Why::Damage)).collect() };
        let last = LastCut { start: home.identity().start, epoch: view.ring.epoch };
        batch.put(Space::Meta, LastCut::KEY, msgpack::encode(&last));
        engine.apply(batch)?;
        engine.sync()?;
    }
    Ok(engine)
}

/// Records the cut in the coordination service. The data directory remembers it until then.
pub(crate) async fn report(node: NodeHandle, cut: JournalCut, home: Weak<Mutex<Box<dyn Home>>>) {
    let id = node.config.node.id;
    let description = format!("Node {id} may have lost its latest writes ({})", cut.detail);
    node.publish_loss(&format!("node-{id}"), description).await;
    node.inner.store.has_unreported_cut.send_replace(false);
    let clear = move || home.upgrade().map_or(Ok(()), |home| lock(&home).clear_journal_cut());
    if let Err(error) = node.env.workers().read(clear).await {
        log::warn!("the next start will report the damaged journal again: {error}");
    }
}

/// Reports whether this store opened whole, whenever the replacement of another node's old copy depends on it.
pub(crate) async fn confirm_marks(node: NodeHandle) {
    let store = &node.inner.store;
    let mut presence = store.presence.clone();
    let own = node.start.store;
    while presence.wait_for(|latest| latest.as_ref().is_some_and(|all| all.must_confirm_marks(own))).await.is_ok() {
        let marked = store.needs_sync.list().keys().copied().collect();
        if let Some(session) = node.gateway.shared_session().load_full()
            && let Err(error) = confirm_unsynced(&**session, node.start, &marked).await
        {
            log::debug!("cannot confirm which partitions need repair, will retry: {error}");
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl NodeHandle {
    /// A backup must not begin earlier, because only the record keeps it from pruning the complete ones.
    pub(crate) async fn await_cut_report(&self) -> Result<(), Failure> {
        let mut has_cut = self.inner.store.has_unreported_cut.subscribe();
        let reported = has_cut.wait_for(|has_cut| !has_cut);
        match tokio::time::timeout(self.config.node.timing.request_timeout() / 2, reported).await {
            Ok(_) => Ok(()),
            Err(_) => Err(self.unavailable("it must first report a damaged journal to the coordination service")),
        }
    }

    /// Resolves once the coordination service has the record.
    pub async fn publish_loss(&self, name: &str, description: String) {
        let record = LossRecord { description, since_ms: self.env.wall_ms() };
        loop {
            if let Some(session) = self.gateway.shared_session().load_full()
                && record.publish(&**session, name).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
