//! Publishes a copier's progress, and tells the parent's replicas which log it needs and how fast they may write.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kv_core::id::Epoch;
use kv_core::sync::lock;
use kv_node::runtime::env::now;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::pacing::Pacing;
use super::survey::{CopyProgress, CopyStage};
use crate::group::Group;
use crate::host::STATUS_TIMEOUT;
use crate::message::Message;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// After this long without a heartbeat, the leader starts a copier of its own.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

/// From a copier to the replicas of its parent, of which any may lead.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct CopierHeartbeat {
    /// The copier needs the log after this entry.
    pub position: u64,
    /// See [`Pacing::write_rate_max`].
    pub write_rate_max: Option<u64>,
}

impl Group {
    pub(crate) fn on_copier_heartbeat(&self, heartbeat: CopierHeartbeat) {
        lock(&self.local).copier = Some((heartbeat, now()));
        self.host.write_rate_max.store(heartbeat.write_rate_max.unwrap_or(0), Ordering::Relaxed);
    }

    /// `None` unless some node runs a copier.
    pub(crate) fn live_copier(&self) -> Option<CopierHeartbeat> {
        let mut local = lock(&self.local);
        if local.copier.take_if(|(_, at)| at.elapsed() > HEARTBEAT_TIMEOUT).is_some() {
            self.host.write_rate_max.store(0, Ordering::Relaxed);
        }
        local.copier.map(|(heartbeat, _)| heartbeat)
    }

    /// The plan in which this group is a parent whose keys are being copied.
    pub(crate) fn copied_in(&self) -> Option<Epoch> {
        let view = self.host.node().ring.load();
        let plan = view.buckets.resharding(&self.host.bucket).filter(|plan| plan.is_copying())?;
        self.host.serving_spec_in(&view).map(|_| plan.began)
    }
}

/// What the copier's two tasks share. Dropping it withdraws the copier's progress.
pub(super) struct Status {
    pub parent: Arc<Group>,
    pub progress: RefCell<CopyProgress>,
    pub pacing: RefCell<Pacing>,
    pub position: Cell<u64>,
}

impl Status {
    pub fn publish(&self) -> CopierHeartbeat {
        let write_rate_max = self.pacing.borrow().write_rate_max;
        let progress = CopyProgress { is_throttled: write_rate_max.is_some(), ..self.progress.borrow().clone() };
        lock(&self.parent.local).copy_progress = Some(progress);
        let heartbeat = CopierHeartbeat { position: self.position.get(), write_rate_max };
        self.parent.on_copier_heartbeat(heartbeat);
        heartbeat
    }

    pub fn set_stage(&self, stage: CopyStage) {
        self.progress.borrow_mut().stage = stage;
        self.publish();
    }

    pub async fn send_heartbeats<T>(&self) -> T {
        let host = &self.parent.host;
        loop {
            let heartbeat = self.publish();
            for store in host.targets().into_iter().filter(|store| *store != host.store()) {
                drop(host.call(store, Message::Copying(heartbeat), STATUS_TIMEOUT));
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
    }
}

impl Drop for Status {
    fn drop(&mut self) {
        let mut local = lock(&self.parent.local);
        local.copy_progress = None;
        local.copier = None;
        self.parent.host.write_rate_max.store(0, Ordering::Relaxed);
    }
}
