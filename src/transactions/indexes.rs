//! Keeps the index definitions of a bucket's shards equal.
//!
//! A change takes effect in the first shard, and the client's node then copies all its definitions to the others. If
//! that is interrupted, the next change repeats it, and so does a search that finds different definitions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kv_core::access::Grants;
use kv_core::bucket::QuorumSize;
use kv_core::request::{Failure, Kind, Options};
use kv_node::runtime::env::now;
use kv_wire::index::{IndexChange, IndexReport, IndexUsage};
use serde::de::DeserializeOwned;

use crate::group::Group;
use crate::service::Transactions;
use crate::state::indexes::Definitions;
use crate::state::native::NativeStep;

/// Monitoring must also work while the cluster is impaired.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn definitions(shards: &[Arc<Group>]) -> Result<Definitions, Failure> {
    run_in_first(shards, &NativeStep::ReadIndexes, Kind::Read).await
}

async fn run_in_first<T: DeserializeOwned>(shards: &[Arc<Group>], step: &NativeStep, kind: Kind) -> Result<T, Failure> {
    let options = Options { r: (kind == Kind::Read).then_some(QuorumSize::Quorum), ..Options::default() };
    let mut first = shards[0].clone();
    loop {
        match first.run_with(step, kind, &options, None).await {
            Err(failure) if let Some(successors) = first.successors(&failure) => first = successors[0].clone(),
            result => return result.map(|(reply, _)| reply),
        }
    }
}

/// The inner error is the Redis reply of a change that had no effect.
pub async fn change(
    shards: &[Arc<Group>],
    change: IndexChange,
    grants: Option<Grants>,
) -> Result<Result<(), String>, Failure> {
    let step = NativeStep::ChangeIndex(change.into(), grants);
    let result: Result<(), String> = run_in_first(shards, &step, Kind::Write).await?;
    match complete_change(shards).await {
        Err(failure) if result.is_ok() => Err(failure),
        _ => Ok(result),
    }
}

/// Copies a change that has taken effect in the first shard.
pub async fn complete_change(shards: &[Arc<Group>]) -> Result<(), Failure> {
    let reason = "the change is made, but a shard has not confirmed it; the next search or change completes it once \
                  every shard has a leader";
    synchronize(shards).await.map_err(|_| Failure::OutcomeUnknown(reason.into()))
}

pub async fn synchronize(shards: &[Arc<Group>]) -> Result<(), Failure> {
    let host = &shards[0].host;
    // A resharding may have ended since the caller found the shards.
    let mut shards = Transactions::of(host.node())?.shards(&host.bucket)?;
    while shards.len() > 1 {
        let step = NativeStep::CopyIndexes(definitions(&shards).await?);
        let results = join_all(shards[1..].iter().map(|shard| shard.run_step::<()>(&step, None))).await;
        match results.into_iter().collect() {
            Err(failure) if let Some(successors) = shards[0].successors(&failure) => shards = successors,
            result => return result,
        }
    }
    Ok(())
}

/// Empty if the first shard does not answer.
pub(crate) async fn reports(shards: Vec<Arc<Group>>) -> Vec<IndexReport> {
    let first = usage(&shards[0]).await;
    let others = if first.is_empty() { vec![] } else { join_all(shards[1..].iter().map(usage)).await };
    let report = |(name, usage): (String, IndexUsage)| {
        let usage = others.iter().try_fold(usage, |mut total, shard| {
            total.include(shard.iter().find(|(own, _)| *own == name)?.1);
            Some(total)
        });
        IndexReport { bucket: shards[0].host.bucket_name(), name, usage }
    };
    first.into_iter().map(report).collect()
}

async fn usage(shard: &Arc<Group>) -> Vec<(String, IndexUsage)> {
    shard.run_step(&NativeStep::MeasureIndexes, Some(now() + REPORT_TIMEOUT)).await.unwrap_or_default()
}
