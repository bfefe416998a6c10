//! Sets the properties of databases, and records in the directory which directives were applied.

use std::time::Duration;

use kv_client::Builder;
use kv_node::NodeHandle;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use tokio::time::sleep;

use crate::directory::Directory;
use crate::error::Result;

pub const POLL: Duration = Duration::from_millis(10);
pub const LIMIT: &str = "maxmemory";
pub const EVENTS: &str = "notify-keyspace-events";
/// Differs from every value, so that an interrupted change is completed or reverted.
pub const CHANGING: &str = "changing";

pub fn bucket_of(node: &NodeHandle, database: u32) -> String {
    node.ring.load().buckets.database_zero().bucket_of(database)
}

pub fn is_shared(node: &NodeHandle) -> bool {
    node.ring.load().buckets.databases().databases_on_demand > 0
}

pub async fn await_lease(node: &NodeHandle) {
    while !node.lease.is_held(node.env.boot_time()) {
        sleep(POLL).await;
    }
}

/// Call it if the data directory is new.
pub fn forget_applied(directory: &Directory) -> Result<()> {
    directory.remove(LIMIT)?;
    directory.remove(EVENTS)
}

/// `None` is the default value.
pub async fn apply_if_changed(
    directory: &Directory,
    name: &str,
    value: Option<String>,
    apply: impl Future<Output = Result<()>>,
) -> Result<()> {
    if directory.read(name)? == value {
        return Ok(());
    }
    directory.write(name, CHANGING)?;
    apply.await.map_err(|error| format!("cannot apply {name}: {error}"))?;
    value.map_or_else(|| directory.remove(name), |value| directory.write(name, &value))
}

pub async fn set(buckets: &[String], properties: &[(&str, String)], node: &NodeHandle, client: &Builder) -> Result<()> {
    if buckets.is_empty() {
        return Ok(());
    }
    await_lease(node).await;
    let client = client.clone().connect().await.map_err(|error| error.to_string())?;
    let mut last_epoch = None;
    for bucket in buckets {
        let properties = properties.iter().map(|(name, value)| (name.to_string(), value.clone())).collect();
        let answer = client.tree(TreeRequest::SetBucket { bucket: bucket.clone(), properties }).await;
        if let TreeAnswer::BucketSet { epoch, .. } = answer.map_err(|error| error.to_string())? {
            last_epoch = Some(epoch);
        }
    }
    while Some(node.ring.load().ring.epoch) < last_epoch {
        sleep(POLL).await;
    }
    Ok(())
}
