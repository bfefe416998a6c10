//! The node's part when the embedded coordination service has continued from old volume snapshots.
//!
//! The Raft replica usually notices that its log contradicts the leader's. It cannot if it had not yet stored that its
//! last entries were committed, or if a snapshot replaces its log. The last known ring is therefore checked too. In
//! both cases the node restarts without that ring, keeps its keys, and publishes a loss record.

use std::time::Duration;

use kv_coordination::api::Session;
use kv_coordination::nookeeper::Nookeeper;
use kv_coordination::registry::losses::LossRecord;
use kv_coordination::{Membership, SharedSession, registry};
use kv_core::id::NodeId;
use kv_core::mutant;
use tokio::time::sleep;

use crate::runtime::env::Env;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Whether `current`, which was read after a sync, cannot be `known` or a successor of it.
pub(super) fn contradicts(known: &Membership, current: &Membership) -> bool {
    if mutant!(IgnoreDivergedMetadata) {
        return false;
    }
    let stores = |ring: &Membership| Vec::from_iter(ring.members.iter().map(|member| member.store));
    // A saved ring may omit its slices.
    let has_other_slices = !known.slices.is_empty() && known.slices != current.slices;
    current.epoch < known.epoch
        || current.epoch == known.epoch && (has_other_slices || stores(known) != stores(current))
}

pub(crate) async fn publish_loss(session: &dyn Session, node: NodeId, now_ms: u64) -> Result<(), registry::Error> {
    let description = format!(
        "node {node} discarded cluster metadata that the voters no longer had, probably because they were restored \
         from volume snapshots; later changes to members, buckets and users are lost, and later transactions may be"
    );
    LossRecord { description, since_ms: now_ms }.publish(session, &format!("metadata-{node}")).await
}

/// Publishes the loss if the Raft replica has discarded its history. Must run on the coordination thread.
pub(super) async fn report_discarded_history(nookeeper: Nookeeper, session: SharedSession, node: NodeId, env: Env) {
    // An unreadable mark counts as set.
    if matches!(nookeeper.has_discarded_history(), Ok(false)) {
        return;
    }
    loop {
        if let Some(session) = session.load_full() {
            match publish_loss(&**session, node, env.wall_ms()).await {
                Ok(()) => break,
                Err(error) => log::info!("cannot report the discarded cluster metadata yet, retrying: {error}"),
            }
        }
        sleep(RETRY_DELAY).await;
    }
    if let Err(error) = nookeeper.clear_discarded_history() {
        log::warn!("the next start will report the discarded cluster metadata again: {error}");
    }
}
