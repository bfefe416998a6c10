//! Reads the properties and the state of a cluster's buckets.

use std::time::Duration;

use bytes::Bytes;
use kv_client::{Client, Listing};
use kv_core::bucket::{BucketSettings, Buckets};
use kv_core::id::Epoch;
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tree::{BucketsReport, TreeAnswer, TreeRequest};

use crate::compat::read_extensions;
use crate::exit::CliError;
use crate::members::ask_all;
use crate::name::Name;
use crate::runtime::CliFuture;
use crate::tree::Tree;

const APPLIED_WITHIN: Duration = Duration::from_secs(2);

pub async fn read(client: &Client) -> Result<(BucketsReport, Buckets), CliError> {
    let TreeAnswer::Buckets(report) = client.tree(TreeRequest::Buckets).await? else {
        return Err(CliError::unexpected_response());
    };
    let configured = read_extensions(Tree { client, sync: true }).await?.join_report(&report.buckets);
    Ok((report, Buckets::resolve(configured)))
}

/// The properties of a bucket, if it is transactional.
pub fn transactional(client: &Client, name: impl AsRef<[u8]>) -> Option<BucketSettings> {
    let ring = client.ring();
    let (_, bucket) = ring.buckets.iter().find(|(other, _)| other.as_bytes() == name.as_ref())?;
    Some(bucket.decode()).filter(|bucket| bucket.transactions)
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
