//! Asks all nodes what they know about a bucket's resharding.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::group::Phase;
use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::shard::{ReshardStage, Resharding, ShardSpec};
use kv_core::sync::lock;
use kv_storage::disk::free_bytes;
use kv_wire::resharding::{ReshardPhase, ReshardReport};
use serde::{Deserialize, Serialize};

use crate::lifecycle::members;
use crate::message::{Envelope, decode, encode};
use crate::service::Transactions;

pub const TIMEOUT: Duration = Duration::from_millis(500);
/// How long status shows why a resharding was turned back.
const REASON_SHOWN_MS: u64 = 24 * 3_600_000;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum CopyStage {
    #[default]
    Copying,
    Following {
        is_caught_up: bool,
    },
    /// The children are equal to the parent that was sealed in this epoch.
    Checked(Epoch),
    Failed(String),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CopyProgress {
    /// See [`Resharding::began`].
    pub plan: Epoch,
    pub stage: CopyStage,
    /// Changes as long as the copier gets anywhere.
    pub steps: u64,
    pub copied_keys: u64,
    pub copied_bytes: u64,
    pub total_keys: Option<u64>,
    pub is_throttled: bool,
    pub waits_for: Option<String>,
}

/// The answer to [`Envelope::Resharding`].
#[derive(Serialize, Deserialize)]
pub struct NodeState {
    pub epoch: Epoch,
    /// See [`kv_wire::resharding::DiskNeed::available_bytes`].
    pub available_bytes: Option<u64>,
    pub is_disk_full: bool,
    /// The bucket's transactions that have used several hash slots.
    pub cross_slot: u64,
    /// Whether any request of the node still waits for a shard that does not serve the bucket.
    pub has_requests: bool,
    /// Of the copiers that the node runs, by parent.
    pub copies: BTreeMap<u64, CopyProgress>,
}

/// The answers of the members whose stores are not lost.
pub struct Survey(pub BTreeMap<StoreId, Option<NodeState>>);

impl Survey {
    pub fn states(&self) -> impl Iterator<Item = (StoreId, &NodeState)> {
        self.0.iter().filter_map(|(store, state)| Some((*store, state.as_ref()?)))
    }

    pub fn silent(&self) -> impl Iterator<Item = StoreId> {
        self.0.iter().filter(|(_, state)| state.is_none()).map(|(store, _)| *store)
    }

    /// A parent can have a second copier for a moment, until that one learns that it is superseded.
    pub fn copies_of(&self, plan: &Resharding, parent: &ShardSpec) -> impl Iterator<Item = &CopyProgress> {
        let copies = self.states().filter_map(|(_, state)| state.copies.get(&parent.group.id));
        copies.filter(|copy| copy.plan == plan.began)
    }

    /// What keeps the copiers from advancing, if anything does.
    pub fn obstacle(&self, plan: &Resharding, parents: &[ShardSpec]) -> Option<String> {
        parents.iter().enumerate().find_map(|(index, parent)| match self.copies_of(plan, parent).next() {
            Some(copy) => copy.waits_for.clone(),
            None => Some(format!("a leader of the present shard {index}")),
        })
    }
}

impl Transactions {
    pub(crate) fn node_state(&self, bucket: &[u8], checks_disk: bool) -> NodeState {
        let node = self.node();
        let config = &node.config.node;
        let epoch = node.ring.load().ring.epoch;
        let serving = self.shards(bucket).unwrap_or_default();
        let free = (checks_disk && node.env.has_threads()).then(|| free_bytes(&config.data_dir).ok()).flatten();
        let copies = serving.iter().filter_map(|group| Some((group.id(), lock(&group.local).copy_progress.clone()?)));
        let gate = &self.services.gate;
        NodeState {
            epoch,
            available_bytes: free.map(|free| free.saturating_sub(config.storage.disk_free_bytes_min)),
            // A disk that fills up at once makes a write fail, which must not hide the cause.
            is_disk_full: gate.is_exhausted() || !gate.is_open() && !gate.has_failed(),
            cross_slot: serving.iter().map(|group| group.cross_slot_count()).sum(),
            has_requests: self.other_shards(bucket).iter().any(|group| group.client.tracker.has_requests()),
            copies: copies.collect(),
        }
    }

    /// One node's state, or `None` if it does not answer in time.
    pub(super) async fn ask_state(&self, store: StoreId, bucket: &Bytes, checks_disk: bool) -> Option<NodeState> {
        if store == self.services.store() {
            return Some(self.node_state(bucket, checks_disk));
        } else if !self.services.is_reachable(0, store) {
            return None;
        }
        let request = encode(&Envelope::Resharding { bucket: bucket.clone(), checks_disk });
        // Only a plan checks the disks, and an operator's command fails if a node is slow to answer it.
        let timeout = if checks_disk { TIMEOUT.max(self.patience() / 3) } else { TIMEOUT };
        decode(&self.services.call(0, store, request, timeout).await?).ok()
    }

    pub(super) async fn survey(&self, bucket: &Bytes, checks_disk: bool) -> Survey {
        let ask = async |store| (store, self.ask_state(store, bucket, checks_disk).await);
        Survey(join_all(members(&self.services).into_iter().map(ask)).await.into_iter().collect())
    }

    pub(crate) async fn report_reshardings(&self) -> Vec<ReshardReport> {
        let view = self.node().ring.load_full();
        let mut reports = vec![];
        for (bucket, plan) in view.buckets.reshardings() {
            let mut report = ReshardReport {
                bucket: bucket.clone(),
                began: plan.began,
                shards: plan.count,
                phase: ReshardPhase::Retiring,
                copied_keys: 0,
                total_keys: 0,
                copied_bytes: 0,
                is_throttled: false,
                detail: None,
            };
            match &plan.stage {
                ReshardStage::TurnedBack { at_ms, .. } if at_ms + REASON_SHOWN_MS < self.node().env.wall_ms() => {
                    continue;
                }
                ReshardStage::TurnedBack { reason, .. } => {
                    report.phase = ReshardPhase::TurnedBack;
                    report.detail = Some(reason.clone());
                }
                ReshardStage::Retiring(_) => {
                    let survey = self.survey(&bucket.clone().into(), false).await;
                    let silent: Option<NodeId> = survey.silent().next().map(|store| view.ring.node_of(store));
                    report.detail = silent.map(|node| format!("node {node}, which may have requests to repeat"));
                }
                ReshardStage::Copying(_) => {
                    let survey = self.survey(&bucket.clone().into(), false).await;
                    add_progress(&mut report, &survey, plan, view.buckets.shards(bucket.as_bytes()));
                }
            }
            reports.push(report);
        }
        reports
    }
}

fn add_progress(report: &mut ReshardReport, survey: &Survey, plan: &Resharding, parents: &[ShardSpec]) {
    let copies = Vec::from_iter(parents.iter().filter_map(|parent| survey.copies_of(plan, parent).next()));
    let has_all = copies.len() == parents.len();
    report.phase = if parents.iter().any(|parent| parent.group.phase == Phase::Closing) {
        ReshardPhase::Sealed
    } else if has_all && copies.iter().all(|copy| copy.stage != CopyStage::Copying) {
        ReshardPhase::Following
    } else {
        ReshardPhase::Copying
    };
    report.copied_keys = copies.iter().map(|copy| copy.copied_keys).sum();
    report.copied_bytes = copies.iter().map(|copy| copy.copied_bytes).sum();
    report.total_keys = copies.iter().map(|copy| copy.total_keys).sum::<Option<_>>().filter(|_| has_all).unwrap_or(0);
    report.is_throttled = copies.iter().any(|copy| copy.is_throttled);
    report.detail = survey.obstacle(plan, parents);
}
