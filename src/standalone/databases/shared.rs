//! Databases like those of Redis: they share `maxmemory`, and cost nothing until their first write.

use kv_client::Builder;
use kv_core::key::DEFAULT_BUCKET;
use kv_node::NodeHandle;
use kv_redis::memory::{databases_in_use, totals};
use tokio::time::sleep;

use super::properties::{CHANGING, EVENTS, LIMIT, POLL, apply_if_changed, await_lease, bucket_of, is_shared, set};
use crate::directory::Directory;
use crate::error::Result;
use crate::options::Options;
use crate::options::memory::Limit;
use crate::persistence::record::Record;

/// Starts the directory's record of a directive, to tell it from that of release 0.1.6 with its separate limits.
const FOR_ALL: &str = "all";

pub async fn configure(options: &Options, directory: &Directory, node: &NodeHandle, client: &Builder) -> Result<()> {
    let applied = directory.read(LIMIT)?;
    let is_switching = !is_shared(node);
    let is_first_start = !is_switching && applied.as_deref().is_none_or(is_of_separate_databases);
    // Such a node has joined, or another one has switched the cluster. `CONFIG SET` may have changed the limit since.
    let is_in_cluster = !options.join.is_empty() || node.ring.load().ring.members().len() > 1;
    let keeps_limit = is_first_start && is_in_cluster;
    // Nothing has changed yet if this fails, so the next start checks again.
    if is_switching || is_first_start && !keeps_limit {
        let source_limit = Record::read(directory)?.and_then(|record| record.loaded_cache_limit);
        check_size(options, node, source_limit).await?;
    }

    let limit = options.memory.limit.properties();
    if node.ring.load().buckets.databases().databases_on_demand < options.memory.databases {
        let mut properties = vec![("databases_on_demand", options.memory.databases.to_string())];
        // One change sets both, because a start after an interrupted switch would keep the cluster's limit.
        if is_switching {
            properties.extend(limit.clone());
        }
        let result = set(&[DEFAULT_BUCKET.into()], &properties, node, client).await;
        result.map_err(|error| format!("cannot add databases: {error}. To do that, start with fewer databases"))?;
    }
    if let Some(separate) = applied.as_deref().filter(|applied| is_of_separate_databases(applied)) {
        remove_separate_limits(separate, node, client).await?;
    }

    let set_limit = async {
        if keeps_limit || (is_first_start || is_switching) && Limit::stored(node) == options.memory.limit {
            return Ok(());
        }
        // Both, because a new policy with the size of a `CONFIG SET` could evict what the directives protect.
        set(&[DEFAULT_BUCKET.into()], &limit, node, client).await
    };
    let [(_, max_bytes), (_, policy)] = &limit;
    apply_if_changed(directory, LIMIT, Some(format!("{FOR_ALL} {max_bytes} {policy}")), set_limit).await?;
    log_limits(options, node);

    let events = (!options.events.is_empty()).then(|| format!("{FOR_ALL} {}", options.events));
    let set_events = async {
        await_lease(node).await;
        kv_redis::set_all_notifications(node, options.events).await.map_err(|error| error.to_string())
    };
    apply_if_changed(directory, EVENTS, events, set_events).await
}

fn is_of_separate_databases(record: &str) -> bool {
    record != CHANGING && !record.starts_with(FOR_ALL)
}

/// Fails if applying the limit would evict keys that were loaded, or that had room in separate databases.
///
/// A full cache exceeds its limit between two evictions, and so does its dump. If that `source_limit` was no
/// higher, the keys were about to be evicted anyway.
pub async fn check_size(options: &Options, node: &NodeHandle, source_limit: Option<u64>) -> Result<()> {
    let Limit { max_bytes, policy } = options.memory.limit;
    if max_bytes == 0 {
        return Ok(());
    }
    let totals = loop {
        let totals = totals(node, |_| true).await;
        if !totals.is_partial {
            break totals;
        }
        sleep(POLL).await;
    };
    if totals.bytes <= max_bytes {
        return Ok(());
    }
    let problem = format!(
        "the databases have {} bytes of keys and values as KV counts them, and maxmemory is {max_bytes}",
        totals.bytes
    );
    let advice = format!("Raise maxmemory to at least {}mb", totals.bytes.div_ceil(1 << 20));
    let evicts = policy.order().can_evict(totals.expiring);
    if evicts && source_limit.is_some_and(|limit| limit <= max_bytes) {
        log::warn!("{problem}, so keys are evicted now");
        return Ok(());
    }
    if evicts {
        return Err(format!(
            "{problem}, so keys would be evicted at once. All keys have been kept. Choose one:\n\
             - {advice}. It limits all databases together\n\
             - To refuse writes instead, set maxmemory-policy noeviction\n\
             - To evict the keys, start with maxmemory 0, and then lower it with CONFIG SET"
        ));
    }
    log::warn!("{problem}, so writes that add data are refused. {advice}");
    Ok(())
}

/// Resets the limits that `record` has set. One that an operator has set for a single database stays.
async fn remove_separate_limits(record: &str, node: &NodeHandle, client: &Builder) -> Result<()> {
    let [max_bytes, eviction, _] = Vec::from_iter(record.split(' '))[..] else { return Ok(()) };
    let mut buckets = Vec::from_iter(databases_in_use(node).into_iter().map(|database| bucket_of(node, database)));
    buckets.retain(|bucket| {
        let view = node.ring.load();
        let stored = view.buckets.settings(bucket.as_bytes());
        stored.max_bytes == max_bytes.parse().ok() && stored.eviction.to_string() == eviction
    });
    let result = set(&buckets, &[("max_bytes", "none".into()), ("eviction", "none".into())], node, client).await;
    result.map_err(|error| format!("cannot remove the limit of each database: {error}"))
}

fn log_limits(options: &Options, node: &NodeHandle) {
    let view = node.ring.load();
    let limit = Limit::stored(node);
    if limit.max_bytes > 0 && limit == options.memory.limit {
        log::info!("maxmemory limits the keys and values of all databases together, with {}", limit.policy);
    }
    for bucket in databases_in_use(node).into_iter().map(|database| bucket_of(node, database)) {
        if view.buckets.settings(bucket.as_bytes()).max_bytes.is_some() {
            log::warn!(
                "bucket {bucket} overrides maxmemory with its own limit. To undo that, run \
                 `kv-cli bucket set {bucket} max_bytes=none eviction=none`"
            );
        }
    }
}
