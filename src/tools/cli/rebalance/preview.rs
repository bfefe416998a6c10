//! Fetches the staged plan and adds an explanation and a size estimate.

use std::time::Duration;

use kv_admin::members::{ask_all, ring_report};
use kv_cli_runtime::CliError;
use kv_core::ring::assign::Explanation;
use kv_wire::change::PlanReport;
use kv_wire::group::ShardMove;
use kv_wire::report::Inspect;
use tokio::time::sleep;

use super::client::RebalanceClient;
use super::estimate::partition_bytes;
use super::placement;
use crate::shards::planned_moves;

/// Attempts to fetch the plan and the ring at the same epoch. A node may learn of a new ring slightly late.
const ATTEMPTS: u32 = 10;
const RETRY_DELAY: Duration = Duration::from_millis(200);

pub struct Preview {
    pub plan: PlanReport,
    pub shards: Vec<ShardMove>,
    /// `None` during a rebalance, because the plan starts from its result, or if the ring kept changing.
    pub explanation: Option<Explanation>,
    /// Estimated size of one partition replica. `None` if no node reported its size.
    pub partition_bytes: Option<u64>,
}

impl Preview {
    /// Estimates the size of `partitions` partition replicas.
    pub fn bytes(&self, partitions: usize) -> Option<u64> {
        Some(self.partition_bytes?.saturating_mul(partitions as u64))
    }
}

pub async fn preview(changes: &RebalanceClient) -> Result<Preview, CliError> {
    // A user without the monitoring permission gets a plan without sizes.
    let partition_bytes = partition_bytes(
        &changes.client.ring().ring,
        &ask_all(&changes.client, Inspect::Status).await.unwrap_or_default(),
    );
    let mut attempts = 1..=ATTEMPTS;
    loop {
        let plan = changes.plan().await?;
        let ring = ring_report(&changes.client).await?.ring;
        let is_last = attempts.next().is_none();
        let explanation =
            (plan.running.is_none() && plan.epoch == ring.epoch).then(|| placement::planned(&plan, &ring)).flatten();
        if explanation.is_some() || plan.running.is_some() || is_last {
            return Ok(Preview { plan, shards: planned_moves(&changes.client).await?, explanation, partition_bytes });
        }
        sleep(RETRY_DELAY).await;
    }
}
