//! An operator who keeps raising the number of shards of the transactional buckets during the faults, and cancels now
//! and then. The workloads' own invariants check the result. Afterwards every resharding must end by itself, and none
//! may have found a difference between a copy and its original.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kv::client::Client;
use kv_core::id::Epoch;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::resharding::{ReshardCommand, ReshardPhase, ReshardReport, ReshardRequest};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use super::large_values;
use crate::cluster::TRANSACTIONAL_DATABASE;
use crate::nemesis::Kind;
use crate::plan::Plan;
use crate::recorder::Recorder;

const POLL: Duration = Duration::from_millis(40);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a driver waits for a node that is down, twice.
const END_TIMEOUT: Duration = Duration::from_secs(130);
const SHARDS_MAX: usize = 12;
const PHASES: [ReshardPhase; 5] = [
    ReshardPhase::Copying,
    ReshardPhase::Following,
    ReshardPhase::Sealed,
    ReshardPhase::Retiring,
    ReshardPhase::TurnedBack,
];

pub fn labels() -> impl Iterator<Item = String> {
    PHASES.into_iter().map(label)
}

fn label(phase: ReshardPhase) -> String {
    format!("resharding: {phase:?}")
}

pub struct Resharder {
    seed: u64,
    duration: Duration,
    buckets: Vec<String>,
    /// The fault that must have taken its first snapshot before any resharding begins.
    awaited: Option<Kind>,
    recorder: Arc<Recorder>,
    seen: RefCell<BTreeSet<(Epoch, ReshardPhase)>>,
    difference: RefCell<Option<String>>,
}

impl Resharder {
    /// It leaves out the buckets whose transactions span hash slots.
    pub fn new(plan: &Plan, recorder: Arc<Recorder>) -> Resharder {
        let explored = plan.exploration.iter().flat_map(|exploration| &exploration.buckets);
        let mut buckets =
            Vec::from_iter(explored.filter(|(_, bucket)| bucket.transactions).map(|(name, _)| name.clone()));
        buckets.retain(|name| !plan.has_indexes || *name != large_values::bucket().0);
        if plan.transactions.is_some_and(|workload| workload.shards.is_some()) {
            // Its checks are the strictest.
            buckets.extend(vec![format!("db{TRANSACTIONAL_DATABASE}"); 3]);
        }
        Resharder {
            seed: plan.seed,
            duration: plan.duration(),
            buckets,
            awaited: Kind::METADATA_ROLLBACKS.into_iter().find(|kind| plan.temper.faults.contains(kind)),
            recorder,
            seen: RefCell::default(),
            difference: RefCell::default(),
        }
    }

    pub async fn run(&self, client: &Client) {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ 0x7265_7368);
        let end = Instant::now() + self.duration;
        while let Some(bucket) = self.buckets.choose(rng).filter(|_| Instant::now() < end) {
            sleep(POLL).await;
            if self.awaited.is_some_and(|kind| !self.recorder.counts().contains_key(&kind.label())) {
                continue;
            }
            let Some(reports) = self.observe(client).await else { continue };
            let running = reports.iter().find(|report| report.bucket == *bucket && is_running(report));
            let command = match running {
                Some(_) if rng.random_ratio(1, 100) => ReshardCommand::Cancel,
                None if rng.random_ratio(1, 8) => {
                    let Some(count) = count_shards(client, bucket).await else { continue };
                    let shards = count * [2, 2, 3].choose(rng).unwrap();
                    if shards > SHARDS_MAX {
                        continue;
                    }
                    ReshardCommand::Start { shards: shards as u16, is_forced: false }
                }
                _ => continue,
            };
            let request = ClientRequest::Reshard(ReshardRequest { bucket: bucket.clone(), command });
            let result = timeout(REQUEST_TIMEOUT, client.admin().request(None, request)).await;
            log::info!("resharder: {command:?} of {bucket}: {result:?}");
        }
    }

    async fn observe(&self, client: &Client) -> Option<Vec<ReshardReport>> {
        let response = timeout(REQUEST_TIMEOUT, client.admin().request(None, ClientRequest::Reshardings)).await;
        let Ok(Ok(ClientResponse::Reshardings(reports))) = response else { return None };
        for report in &reports {
            if self.seen.borrow_mut().insert((report.began, report.phase)) {
                self.recorder.count(label(report.phase));
            }
            if let Some(reason) = report.detail.as_ref().filter(|detail| detail.contains("differs from the original")) {
                self.difference.replace(Some(format!("bucket {}: {reason}", report.bucket)));
            }
        }
        Some(reports)
    }

    /// Call it when the cluster is healthy.
    pub async fn finish(&self, client: &Client) -> Result<(), String> {
        let deadline = Instant::now() + END_TIMEOUT;
        loop {
            let reports = self.observe(client).await;
            if reports.as_ref().is_some_and(|reports| !reports.iter().any(is_running)) {
                return self.difference.take().map_or(Ok(()), Err);
            } else if Instant::now() > deadline {
                return Err(format!("a resharding does not end: {reports:?}"));
            }
            sleep(5 * POLL).await;
        }
    }
}

fn is_running(report: &ReshardReport) -> bool {
    report.phase != ReshardPhase::TurnedBack
}

async fn count_shards(client: &Client, bucket: &str) -> Option<usize> {
    match timeout(REQUEST_TIMEOUT, client.admin().request(None, ClientRequest::ShardRoutes)).await {
        Ok(Ok(ClientResponse::ShardRoutes(routes))) => routes.get(bucket).map(Vec::len),
        _ => None,
    }
}
