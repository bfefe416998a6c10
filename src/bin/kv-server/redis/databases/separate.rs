//! The databases of release 0.1.6: each has its own limit, and gets its group at the start.

use kv_client::Builder;
use kv_core::bucket::Eviction;
use kv_core::key::DEFAULT_BUCKET;
use kv_node::NodeHandle;

use super::{Directory, EVENTS, LIMIT, Options, Result, apply_if_changed, bucket_of, is_shared, set};

/// Each is a Raft group, which runs even while it is empty.
const DATABASES_MAX: u32 = 256;

/// Includes the databases that a lower number hides, which may return later.
fn count(options: &Options, node: &NodeHandle) -> u32 {
    let exists = |database: &u32| node.ring.load().buckets.groups().contains_key(&bucket_of(node, *database));
    options.memory.databases + (options.memory.databases..).take_while(exists).count() as u32
}

/// What the directory records once the limit has been applied.
pub fn record(options: &Options, node: &NodeHandle) -> Option<String> {
    let memory = &options.memory;
    let has_limit = memory.max_bytes > 0 || memory.policy.eviction() != Eviction::None;
    has_limit.then(|| format!("{} {} {}", memory.limit(), memory.policy.eviction(), count(options, node)))
}

pub async fn configure(options: &Options, directory: &Directory, node: &NodeHandle, client: &Builder) -> Result<()> {
    let memory = &options.memory;
    if memory.databases > DATABASES_MAX {
        return Err(format!(
            "the behavior of release 0.1.6 allows at most {DATABASES_MAX} databases. Lower the directive \
             databases, or add `kv-behavior redis`"
        ));
    }
    let count = count(options, node);
    let all = Vec::from_iter((0..count).map(|database| bucket_of(node, database)));
    let mut added = all.clone();
    added.retain(|bucket| !node.ring.load().buckets.configured().contains_key(bucket));
    let result = set(&added, &[("transactions", "true")], node, client).await;
    result.map_err(|error| format!("cannot add databases: {error}. To do that, start with fewer databases"))?;
    if is_shared(node) {
        let reset = [("databases_on_demand", "0"), ("maxmemory", "none"), ("maxmemory_policy", "noeviction")];
        let result = set(&[DEFAULT_BUCKET.into()], &reset, node, client).await;
        result.map_err(|error| format!("cannot return to the behavior of release 0.1.6: {error}"))?;
    }

    let max_bytes = memory.limit();
    let eviction = memory.policy.eviction().to_string();
    let properties = [("max_bytes", &*max_bytes), ("eviction", &eviction)];
    apply_if_changed(directory, LIMIT, record(options, node), set(&all, &properties, node, client)).await?;
    if memory.max_bytes > 0 {
        log::info!("maxmemory limits the keys and values of each database, with eviction={eviction}");
    }
    for bucket in &all {
        let view = node.ring.load();
        let stored = view.buckets.settings(bucket.as_bytes());
        if stored.max_bytes.unwrap_or(0) != memory.max_bytes || stored.eviction != memory.policy.eviction() {
            log::warn!(
                "bucket {bucket} overrides maxmemory or its policy. To undo that, run \
                 `kv-cli bucket set {bucket} max_bytes={max_bytes} eviction={eviction}`"
            );
        }
    }

    let events = (!options.events.is_empty()).then(|| format!("{} {count}", options.events));
    apply_if_changed(directory, EVENTS, events, set_events(options, node, count)).await
}

async fn set_events(options: &Options, node: &NodeHandle, count: u32) -> Result<()> {
    for database in 0..count {
        kv_redis::set_notifications(node, database, options.events).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}
