//! Reads the properties and the state of a cluster's buckets.

use std::time::Duration;

use bytes::Bytes;
use kv_cli_runtime::{CliError, CliFuture, Name};
use kv_client::{Client, Listing};
use kv_coordination::registry::Policies;
use kv_core::bucket::{BucketMap, BucketSettings, Buckets};
use kv_core::database::{DatabaseZero, database_number};
use kv_core::id::Epoch;
use kv_wire::bucket::{POLICIES_PATH, ReportedBuckets};
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tree::{BucketsReport, TreeAnswer, TreeRequest};

use crate::members::{ask_all, ring_report};
use crate::tree::Tree;

const APPLIED_WITHIN: Duration = Duration::from_secs(2);

pub async fn report(client: &Client) -> Result<BucketsReport, CliError> {
    match client.tree(TreeRequest::Buckets).await? {
        TreeAnswer::Buckets(report) => Ok(report),
        _ => Err(CliError::unexpected_response()),
    }
}

pub async fn read(client: &Client) -> Result<(BucketsReport, Buckets), CliError> {
    let report = report(client).await?;
    let configured = complete(Tree { client, sync: true }, &report.buckets).await?;
    Ok((report, Buckets::resolve(configured)))
}

/// All properties of the buckets in a report. Only a node of release 0.1.7 must be asked again.
pub async fn complete(tree: Tree<'_>, buckets: &ReportedBuckets) -> Result<BucketMap, CliError> {
    if buckets.is_complete {
        return Ok(buckets.settings.clone());
    }
    let policies = tree.read::<Policies>(POLICIES_PATH).await?.unwrap_or_default().value;
    Ok(buckets.iter().map(|(name, basic)| (name.clone(), policies.complete(name, basic.clone()))).collect())
}

/// As a node has it now, which the client's own ring may not. Any user may ask this, and the node needs no majority to
/// answer.
pub async fn database_zero(client: &Client) -> Result<DatabaseZero, CliError> {
    let report = ring_report(client).await?;
    Ok(Buckets::resolve(complete(Tree { client, sync: false }, &report.buckets).await?).database_zero())
}

/// The properties of a bucket, if it is transactional.
pub fn transactional(client: &Client, name: impl AsRef<[u8]>) -> Option<BucketSettings> {
    let name = str::from_utf8(name.as_ref()).ok()?;
    client.ring().buckets.get(name).filter(|bucket| bucket.transactions).cloned()
}

/// Creates those of the buckets that are unused Redis databases, so that [`transactional`] knows them.
pub async fn create_databases(client: &Client, names: impl IntoIterator<Item = String>) -> Result<(), CliError> {
    let is_known = |name: &String| client.ring().buckets.contains_key(name);
    let mut unknown = Vec::from_iter(names);
    unknown.retain(|name| database_number(name.as_bytes()).is_some() && !is_known(name));
    if unknown.is_empty() {
        return Ok(());
    }
    let (_, buckets) = read(client).await?;
    unknown.retain(|name| buckets.is_transactional(name.as_bytes()));
    for name in unknown.iter().filter(|name| buckets.is_unused_database(name.as_bytes())) {
        client.set_bucket(name.as_str(), [("transactions", "true")]).await?;
    }
    let until_known = async {
        while let Some(name) = unknown.iter().find(|name| !is_known(name)) {
            // An answer with a later epoch makes the client fetch the ring.
            _ = client.get("0").bucket(name.as_bytes()).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    _ = tokio::time::timeout(APPLIED_WITHIN, until_known).await;
    Ok(())
}

pub fn next_keys(listing: &mut Listing<Bytes>) -> CliFuture<'_, Option<Vec<Name>>> {
    Box::pin(async { Ok(listing.next_page().await?.map(|page| page.items.into_iter().map(Name::new).collect())) })
}

pub async fn is_empty(client: &Client, bucket: &[u8]) -> Result<bool, CliError> {
    let mut listing = client.keys(bucket);
    while let Some(keys) = next_keys(&mut listing).await? {
        if !keys.is_empty() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Waits for the nodes that answer. A key keeps the mode that it is created with, so the caller's next write must not
/// reach a node before the change does.
pub async fn await_applied(client: &Client, epoch: Epoch) {
    _ = tokio::time::timeout(APPLIED_WITHIN, until_applied(client, epoch)).await;
}

async fn until_applied(client: &Client, epoch: Epoch) {
    let is_behind = |answer: &_| matches!(answer, Ok(Inspection::Ring(report)) if report.ring.epoch < epoch);
    while ask_all(client, Inspect::Ring).await.is_ok_and(|answers| answers.iter().any(|(_, a)| is_behind(a))) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
