//! Checks, starts and cancels a resharding for an operator, and ends the hold of a bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kv_coordination::api::Session;
use kv_coordination::registry::{self, HoldDecision, ReshardStep};
use kv_core::id::StoreId;
use kv_core::request::Failure;
use kv_core::shard::ShardSpec;
use kv_node::runtime::env::now;
use kv_wire::group::ShardReport;
use kv_wire::resharding::{DiskNeed, ReshardCommand, ReshardPlan, ReshardRequest};
use tokio::time::{sleep, timeout};

use super::survey::Survey;
use crate::group::Group;
use crate::service::Transactions;

/// A replica takes this much more than its keys and values, for its log and for files that await compaction.
const DISK_PERCENT: u64 = 125;
const LEADER_POLL: Duration = Duration::from_millis(100);
const CANCELLED: &str = "it was cancelled";

fn refusal(bucket: &str, reason: &str) -> Failure {
    Failure::Invalid(format!("bucket '{bucket}' keeps its shards: {reason}"))
}

impl Transactions {
    pub(crate) async fn run_reshard(
        &self,
        ReshardRequest { bucket, command }: ReshardRequest,
    ) -> Result<ReshardPlan, Failure> {
        let run = async {
            let session = self.session().await;
            match command {
                ReshardCommand::Plan { shards, is_forced } => self.plan(&**session, &bucket, shards, is_forced).await,
                ReshardCommand::Start { shards, is_forced } => {
                    let plan = self.plan(&**session, &bucket, shards, is_forced).await?;
                    let began = registry::begin_resharding(&**session, &bucket, shards).await;
                    let began = began.map_err(|error| self.write_failure(error))?;
                    self.await_epoch(began).await;
                    Ok(ReshardPlan { began: Some(began), ..plan })
                }
                ReshardCommand::Cancel => self.cancel(&**session, &bucket).await,
                ReshardCommand::Adopt => self.end_hold(&**session, &bucket, HoldDecision::Adopt).await,
                ReshardCommand::Discard => self.end_hold(&**session, &bucket, HoldDecision::Discard).await,
            }
        };
        timeout(self.patience(), run).await.unwrap_or_else(|_| {
            let reason = "the coordination service did not answer in time; see `kv-cli status`".into();
            Err(if matches!(command, ReshardCommand::Plan { .. }) {
                self.unavailable(reason)
            } else {
                Failure::OutcomeUnknown(reason)
            })
        })
    }

    fn write_failure(&self, error: registry::Error) -> Failure {
        match error {
            registry::Error::Invalid { reason } => Failure::Invalid(reason),
            other => Failure::OutcomeUnknown(format!("{other}; `kv-cli status` shows whether it took effect")),
        }
    }

    async fn read_registry(&self, session: &dyn Session) -> Result<registry::View, Failure> {
        session.sync().await.map_err(|error| self.unavailable(error.to_string()))?;
        let view = registry::read(session).await.map_err(|error| self.unavailable(error.to_string()))?;
        self.await_epoch(view.ring.epoch).await;
        Ok(view)
    }

    async fn plan(
        &self,
        session: &dyn Session,
        bucket: &str,
        count: u16,
        is_forced: bool,
    ) -> Result<ReshardPlan, Failure> {
        let view = self.read_registry(session).await?;
        let children = view.plan_resharding(bucket, count).map_err(|error| Failure::Invalid(error.to_string()))?;
        let name = Bytes::from(bucket.to_owned());
        let parents = self.report_led_shards(&name).await?;
        // After a restart, the replicas know of earlier cross-slot transactions only once a leader has applied its log.
        let survey = self.survey(&name, true).await;
        let unavailable = |reason: &str| self.unavailable(format!("bucket '{bucket}' keeps its shards: {reason}"));
        if let Some(store) = survey.silent().next() {
            let node = self.node().ring.load().ring.node_of(store);
            return Err(unavailable(&format!("node {node} does not answer; start, reconnect or remove it")));
        } else if parents.iter().any(|parent| parent.group.leader.is_none()) {
            return Err(unavailable("a shard has no leader; see `kv-cli status`"));
        }
        let cross_slot = survey.states().map(|(_, state)| state.cross_slot).fold(0, u64::max);
        if cross_slot > 0 && !is_forced {
            let reason = format!(
                "{cross_slot} of its transactions, scripts or commands used several hash slots, which would then fail \
                 with CROSSSLOT. Give their keys a common hash tag, and then pass --force"
            );
            return Err(refusal(bucket, &reason));
        }
        let disks = self.disk_needs(&survey, &parents, &children);
        for DiskNeed { node, needed_bytes, available_bytes } in &disks {
            if let Some(available) = available_bytes.filter(|available| available < needed_bytes) {
                let reason = format!(
                    "node {node} needs {} MiB for the copy, but has only {} MiB beyond storage.disk_free_bytes_min; \
                     free some space or add a node",
                    needed_bytes.div_ceil(1 << 20),
                    available >> 20
                );
                return Err(refusal(bucket, &reason));
            }
        }
        Ok(ReshardPlan {
            shards_before: parents.len() as u16,
            keys: parents.iter().map(|parent| parent.group.keys).sum(),
            bytes: parents.iter().map(|parent| parent.group.bytes).sum(),
            disks,
            began: None,
        })
    }

    /// Gives new shards some time for their first election.
    async fn report_led_shards(&self, bucket: &Bytes) -> Result<Vec<ShardReport>, Failure> {
        let deadline = now() + self.patience() / 3;
        loop {
            let reports = join_all(self.shards(bucket)?.into_iter().map(Group::report)).await;
            if reports.iter().all(|report| report.group.leader.is_some()) || now() >= deadline {
                return Ok(reports);
            }
            sleep(LEADER_POLL).await;
        }
    }

    /// Assumes that the keys spread evenly over the slots of each parent.
    fn disk_needs(&self, survey: &Survey, parents: &[ShardReport], children: &[ShardSpec]) -> Vec<DiskNeed> {
        let factor = (children.len() / parents.len()).max(1);
        let mut needs = BTreeMap::<StoreId, u64>::new();
        for (parent, children) in parents.iter().zip(children.chunks(factor)) {
            for store in children.iter().flat_map(|child| &child.group.founders) {
                *needs.entry(*store).or_default() += parent.group.bytes * DISK_PERCENT / 100 / factor as u64;
            }
        }
        let ring = &self.node().ring.load().ring;
        let mut disks = Vec::from_iter(survey.states().filter_map(|(store, state)| {
            let needed_bytes = *needs.get(&store)?;
            Some(DiskNeed { node: ring.node_of(store), needed_bytes, available_bytes: state.available_bytes })
        }));
        disks.sort_unstable_by_key(|disk| disk.node);
        disks
    }

    async fn end_hold(
        &self,
        session: &dyn Session,
        bucket: &str,
        decision: HoldDecision,
    ) -> Result<ReshardPlan, Failure> {
        let ended = registry::end_hold(session, bucket, decision, self.node().env.wall_ms()).await;
        self.await_epoch(ended.map_err(|error| self.write_failure(error))?).await;
        Ok(ReshardPlan::default())
    }

    async fn cancel(&self, session: &dyn Session, bucket: &str) -> Result<ReshardPlan, Failure> {
        loop {
            let view = self.read_registry(session).await?;
            let specs = view.ring.shards(bucket);
            let Some(plan) = view.ring.reshardings().get(bucket).filter(|plan| plan.is_copying()) else {
                let reason = format!("bucket '{bucket}' has no resharding that can be cancelled");
                return Err(Failure::Invalid(reason));
            };
            let step = ReshardStep::TurnBack { reason: CANCELLED.into(), at_ms: self.node().env.wall_ms() };
            let result = registry::advance_resharding(session, bucket, specs, plan, &step).await;
            if result.map_err(|error| self.write_failure(error))? {
                self.read_registry(session).await?;
                let shards_before = specs.len() as u16;
                return Ok(ReshardPlan { shards_before, began: Some(plan.began), ..ReshardPlan::default() });
            }
        }
    }
}
