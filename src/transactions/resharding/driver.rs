//! Takes the steps of a resharding that change the ring. The first live member drives them, and any node ends a seal
//! that has lasted too long.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kv_coordination::registry::{self, ReshardStep};
use kv_core::group::Phase;
use kv_core::id::Epoch;
use kv_core::mutant;
use kv_core::shard::{ReshardStage, Resharding, ShardSpec};
use kv_node::runtime::env::{Moment, now};
use tokio::time::timeout;

use super::survey::{CopyStage, Survey};
use crate::host::Host;
use crate::lifecycle::{is_driver, members};
use crate::service::Transactions;

const POLL: Duration = Duration::from_millis(100);
const SEALED_POLL: Duration = Duration::from_millis(4);
/// In request timeouts: how long the copiers may stand still, and how long the parents wait for a silent node.
const PATIENCE: u32 = 12;
const SEALS_MAX: u32 = 10;
/// Lets the requests through that a failed seal has delayed.
const REOPENED_TIME_MIN: Duration = Duration::from_secs(2);
/// Lets each node's requests for the parents begin, if any were about to.
const RETIRING_TIME_MIN: Duration = Duration::from_secs(1);
/// Lets an archiver read the parents' last batches.
const RETIRING_TIME_WITH_ARCHIVE: Duration = Duration::from_secs(10);

struct Driver {
    host: Arc<Host>,
    /// The plan and the epoch of the bucket's phase, and when this node first saw those.
    phase: ((Epoch, Epoch), Moment),
    /// The steps of each copier, and when they last changed.
    progress: Vec<(Option<u64>, Moment)>,
    /// Why the last step failed. A node without coordination would otherwise log that at every poll.
    last_error: Option<String>,
}

/// `host` is that of the bucket's first shard.
pub async fn drive(host: Arc<Host>) {
    let mut presence = host.services.presence.clone();
    let mut driver =
        Driver { host: host.clone(), phase: (Default::default(), now()), progress: vec![], last_error: None };
    loop {
        presence.mark_unchanged();
        let view = host.node().ring.load_full();
        let specs = view.buckets.shards(&host.bucket);
        let plan = view.buckets.resharding(&host.bucket);
        let Some(plan) = plan.filter(|plan| plan.is_running() && !view.buckets.is_held(&host.bucket)) else {
            drop(view);
            if presence.changed().await.is_err() {
                return;
            }
            continue;
        };
        if let Some(step) = driver.decide(plan, specs).await {
            driver.take(plan, specs, step).await;
        }
        let delay = if is_sealed(specs) { SEALED_POLL } else { POLL };
        if let Ok(Err(_)) = timeout(delay, presence.changed()).await {
            return;
        }
    }
}

fn is_sealed(specs: &[ShardSpec]) -> bool {
    specs.iter().all(|spec| spec.group.phase == Phase::Closing)
}

impl Driver {
    fn turn_back(&self, reason: String) -> Option<ReshardStep> {
        Some(ReshardStep::TurnBack { reason, at_ms: self.host.node().env.wall_ms() })
    }

    async fn decide(&mut self, plan: &Resharding, specs: &[ShardSpec]) -> Option<ReshardStep> {
        let phase = (plan.began, specs.first()?.group.since);
        if self.phase.0 != phase {
            self.phase = (phase, now());
            self.progress.clear();
        }
        let all = Transactions::of(self.host.node()).ok()?;
        let drives = is_driver(&self.host.services);
        if plan.is_copying() && is_sealed(specs) {
            // Requests wait for at most their timeout. A distant cluster needs more than a quarter of it.
            let limit = self.host.request_timeout() / 4 * plan.seals.min(3);
            if drives && self.are_checked(&all, plan, specs).await {
                return Some(ReshardStep::Swap);
            }
            return (self.phase.1.elapsed() > limit).then_some(ReshardStep::Reopen);
        } else if !drives {
            self.progress.clear();
            return None;
        }
        let survey = all.survey(&self.host.bucket, false).await;
        match plan.stage {
            ReshardStage::Copying(_) => self.decide_copying(&survey, plan, specs).await,
            _ => self.may_retire(&survey, phase.1).then_some(ReshardStep::Retire),
        }
    }

    /// Does not wait for the nodes that have no copier.
    async fn are_checked(&self, all: &Transactions, plan: &Resharding, parents: &[ShardSpec]) -> bool {
        let ask = async |store| (store, all.ask_state(store, &self.host.bucket, false).await);
        let mut answers = FuturesUnordered::from_iter(members(&self.host.services).into_iter().map(ask));
        let mut survey = Survey(Default::default());
        while let Some((store, state)) = answers.next().await {
            survey.0.insert(store, state);
            let is_checked = |parent: &ShardSpec| {
                survey.copies_of(plan, parent).any(|copy| copy.stage == CopyStage::Checked(parent.group.since))
            };
            if parents.iter().all(is_checked) || mutant!(SwapWithoutCheck) {
                return true;
            } else if parents.iter().all(|parent| survey.copies_of(plan, parent).next().is_some()) {
                break;
            }
        }
        false
    }

    async fn decide_copying(
        &mut self,
        survey: &Survey,
        plan: &Resharding,
        parents: &[ShardSpec],
    ) -> Option<ReshardStep> {
        let copies = Vec::from_iter(parents.iter().map(|parent| survey.copies_of(plan, parent).next()));
        if let Some(reason) = self.find_failure(survey, plan, parents).await {
            return self.turn_back(reason);
        }
        self.progress.resize(parents.len(), (None, now()));
        for (copy, known) in copies.iter().zip(&mut self.progress) {
            let steps = copy.map(|copy| copy.steps).max(Some(0));
            // A copier that keeps starting again does not advance.
            if steps != known.0 && steps > Some(1) {
                *known = (steps, now());
            }
        }
        let patience = PATIENCE * self.host.request_timeout();
        if self.progress.iter().any(|(_, changed_at)| changed_at.elapsed() > patience) {
            let obstacle = survey.obstacle(plan, parents).unwrap_or("the disks".into());
            return self.turn_back(format!("it waited {} s for {obstacle}", patience.as_secs()));
        }
        let is_ready = copies.iter().all(|copy| {
            copy.is_some_and(|copy| {
                copy.stage == CopyStage::Following { is_caught_up: true } && copy.waits_for.is_none()
            })
        });
        let has_rested = plan.seals == 0 || self.phase.1.elapsed() >= REOPENED_TIME_MIN;
        let are_active = parents.iter().all(|parent| parent.group.phase == Phase::Active);
        (is_ready && has_rested && are_active).then_some(ReshardStep::Seal)
    }

    async fn find_failure(&self, survey: &Survey, plan: &Resharding, parents: &[ShardSpec]) -> Option<String> {
        for copy in parents.iter().flat_map(|parent| survey.copies_of(plan, parent)) {
            if let CopyStage::Failed(reason) = &copy.stage {
                return Some(reason.clone());
            }
        }
        if let Some((store, _)) = survey.states().find(|(_, state)| state.is_disk_full) {
            return Some(format!("the disk of node {} is nearly full", self.host.node_of(store)));
        } else if plan.seals >= SEALS_MAX {
            return Some(format!(
                "{SEALS_MAX} attempts to swap the shards took too long; the nodes are slow or distant"
            ));
        }
        self.host.services.presence.borrow().as_ref()?.resharding_obstacle().map(String::from)
    }

    fn may_retire(&self, survey: &Survey, swapped: Epoch) -> bool {
        let host = &self.host;
        let has_archive = host.shared.log_retention.is_in_use(host.node().env.wall_ms());
        let time_min = if has_archive { RETIRING_TIME_WITH_ARCHIVE } else { RETIRING_TIME_MIN };
        let is_confirmed = survey.silent().next().is_none()
            && survey.states().all(|(_, state)| state.epoch >= swapped && !state.has_requests);
        let elapsed = self.phase.1.elapsed();
        elapsed >= time_min && (is_confirmed || elapsed >= PATIENCE * self.host.request_timeout())
    }

    async fn take(&mut self, plan: &Resharding, specs: &[ShardSpec], step: ReshardStep) {
        let bucket = self.host.bucket_name();
        let Some(session) = self.host.node().gateway.shared_session().load_full() else { return };
        let count = plan.count;
        let result = registry::advance_resharding(&**session, &bucket, specs, plan, &step).await;
        let error = result.as_ref().err().map(ToString::to_string);
        let is_repeated = error == self.last_error;
        self.last_error = error;
        match result {
            Ok(false) => {}
            Ok(true) => match step {
                ReshardStep::Seal => log::info!("bucket {bucket}: sealing its shards"),
                ReshardStep::Reopen => log::warn!("bucket {bucket}: the swap of its shards took too long; will retry"),
                ReshardStep::Swap => log::info!("bucket {bucket}: it now has {count} shards"),
                ReshardStep::Retire => log::info!("bucket {bucket}: deleting its former shards"),
                ReshardStep::TurnBack { reason, .. } => log::warn!("bucket {bucket}: it keeps its shards: {reason}"),
            },
            Err(_) if is_repeated => {}
            Err(error) => log::info!("bucket {bucket}: cannot update its resharding, will retry: {error}"),
        }
    }
}
