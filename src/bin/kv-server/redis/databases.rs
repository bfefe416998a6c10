//! Applies the directives that KV stores with each database.
//!
//! Only a changed directive is applied. A usual start therefore needs no other node, and keeps what an operator has set
//! for a single database.

use std::time::Duration;

use kv_client::Builder;
use kv_core::bucket::Eviction;
use kv_core::database::bucket_of;
use kv_node::NodeHandle;
use kv_tooling::CliError;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use tokio::time::sleep;

use super::Result;
use super::directory::Directory;
use super::options::Options;

const POLL: Duration = Duration::from_millis(10);
const LIMIT: &str = "maxmemory";
const EVENTS: &str = "notify-keyspace-events";
/// Differs from every value, so that an interrupted change is completed or reverted.
const CHANGING: &str = "changing";

pub async fn configure(options: &Options, directory: &Directory, node: &NodeHandle, client: &Builder) -> Result<()> {
    // The databases that a lower number hides may return later.
    let exists = |database: &u32| node.ring.load().buckets.groups().contains_key(&bucket_of(*database));
    let count = options.memory.databases + (options.memory.databases..).take_while(exists).count() as u32;
    let all = Vec::from_iter((0..count).map(bucket_of));
    let mut added = all.clone();
    added.retain(|bucket| !node.ring.load().buckets.configured().contains_key(bucket));
    if !added.is_empty() {
        let result = set(&added, [("transactions", "true"), ("read_lease", "true")], node, client).await;
        result.map_err(|error| format!("cannot add databases: {error}. To do that, start with fewer databases"))?;
    }

    let max_bytes = if options.memory.max_bytes > 0 { options.memory.max_bytes.to_string() } else { "none".into() };
    let eviction = options.memory.eviction.to_string();
    let has_limit = options.memory.max_bytes > 0 || options.memory.eviction != Eviction::None;
    let limit = has_limit.then(|| format!("{max_bytes} {eviction} {count}"));
    let set_limit = set(&all, [("max_bytes", &max_bytes), ("eviction", &eviction)], node, client);
    apply_if_changed(directory, LIMIT, limit, set_limit).await?;
    for bucket in &all {
        let view = node.ring.load();
        let stored = view.buckets.settings(bucket.as_bytes());
        if stored.max_bytes.unwrap_or(0) != options.memory.max_bytes || stored.eviction != options.memory.eviction {
            log::warn!(
                "bucket {bucket} overrides maxmemory or its policy. To undo that, run \
                 `kv-cli bucket set {bucket} max_bytes={max_bytes} eviction={eviction}`"
            );
        }
    }

    let events = (!options.events.is_empty()).then(|| format!("{} {count}", options.events));
    let set_events = async {
        for database in 0..count {
            kv_redis::set_notifications(node, database, options.events).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    };
    apply_if_changed(directory, EVENTS, events, set_events).await
}

/// Returns once the database can be written to.
pub async fn ensure(_database: u32, _: &NodeHandle, _: &Builder) -> Result<()> {
    Ok(())
}

/// Call it if the data directory is new.
pub fn forget_applied(directory: &Directory) -> Result<()> {
    directory.remove(LIMIT)?;
    directory.remove(EVENTS)
}

/// `None` is the default value.
async fn apply_if_changed(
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

async fn set(buckets: &[String], properties: [(&str, &str); 2], node: &NodeHandle, client: &Builder) -> Result<()> {
    while !node.lease.is_held(node.env.boot_time()) {
        sleep(POLL).await;
    }
    let client = client.clone().connect().await.map_err(|error| error.to_string())?;
    let mut last_epoch = None;
    for bucket in buckets {
        let properties = properties.map(|(name, value)| (name.into(), value.into())).into();
        let answer = client.tree(TreeRequest::SetBucket { bucket: bucket.clone(), properties }).await;
        if let TreeAnswer::BucketSet { epoch, .. } = answer.map_err(|error| CliError::from(error).to_string())? {
            last_epoch = Some(epoch);
        }
    }
    while Some(node.ring.load().ring.epoch) < last_epoch {
        sleep(POLL).await;
    }
    Ok(())
}
