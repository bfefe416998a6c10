//! Applies the directives that KV stores with the databases.
//!
//! A changed directive is applied at once, so a usual start needs no other node. An unchanged one is applied if a
//! [`restart`] has to undo a `CONFIG SET`.
//!
//! The databases have one [`shared`] limit and are created on demand. Release 0.1.6 gave each its own limit, and a
//! start migrates such a cluster. The cluster shows whether it has been migrated, by having `databases_on_demand`. The
//! directory cannot, because that of a node which joins an older cluster is new.

mod restart;
mod shared;

use std::time::Duration;

use kv_cli_runtime::CliError;
use kv_client::Builder;
use kv_node::NodeHandle;
use kv_wire::tree::{TreeAnswer, TreeRequest};
use tokio::time::{sleep, timeout};

pub use self::restart::undo_config_set;
pub use self::shared::check_size;
use super::directory::Directory;
use super::error::Result;
use super::options::Options;

const POLL: Duration = Duration::from_millis(10);
/// How long a start waits for the other nodes before it leaves the migration to [`migrate_cluster`].
const MIGRATION_WAIT: Duration = Duration::from_secs(5);
const MIGRATION_RETRY_DELAY: Duration = Duration::from_secs(1);
const LIMIT: &str = "maxmemory";
const EVENTS: &str = "notify-keyspace-events";
/// Differs from every value, so that an interrupted change is completed or reverted.
const CHANGING: &str = "changing";

/// Call it after the first load, which `maxmemory` must not limit. Returns `false` if [`migrate_cluster`] must follow.
pub async fn configure(options: &Options, directory: &Directory, node: &NodeHandle, client: &Builder) -> Result<bool> {
    let is_alone = matches!(node.ring.load().ring.members(), [only] if only.store == node.start.store);
    if !is_alone && !is_shared(node) {
        let check = async {
            // Another node may have migrated the cluster while this one was down.
            await_lease(node).await;
            if is_shared(node) { Ok(()) } else { shared::check_size(options, node, None).await }
        };
        timeout(MIGRATION_WAIT, check).await.unwrap_or(Ok(()))?;
        if !is_shared(node) {
            return Ok(false);
        }
    }
    shared::configure(options, directory, node, client).await.map(|()| true)
}

/// The migration may need every member, but a node must serve without the others. Until it succeeds, each database
/// keeps its own limit.
pub async fn migrate_cluster(options: &Options, directory: &Directory, node: &NodeHandle, client: &Builder) {
    let mut delay = MIGRATION_RETRY_DELAY;
    loop {
        await_lease(node).await;
        let Err(error) = shared::configure(options, directory, node, client).await else { return };
        log::warn!("the databases keep the separate limits of release 0.1.6 for now: {error}");
        sleep(delay).await;
        delay = (2 * delay).min(60 * MIGRATION_RETRY_DELAY);
    }
}

/// Returns once the database can be written to.
pub async fn ensure(database: u32, node: &NodeHandle) -> Result<()> {
    kv_redis::memory::create_database(node, database).await.map_err(|error| error.to_string())
}

pub fn bucket_of(node: &NodeHandle, database: u32) -> String {
    node.ring.load().buckets.database_zero().bucket_of(database)
}

fn is_shared(node: &NodeHandle) -> bool {
    node.ring.load().buckets.databases().databases_on_demand > 0
}

async fn await_lease(node: &NodeHandle) {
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

async fn set(buckets: &[String], properties: &[(&str, &str)], node: &NodeHandle, client: &Builder) -> Result<()> {
    if buckets.is_empty() {
        return Ok(());
    }
    await_lease(node).await;
    let client = client.clone().connect().await.map_err(|error| error.to_string())?;
    let mut last_epoch = None;
    for bucket in buckets {
        let properties = properties.iter().map(|&(name, value)| (name.into(), value.into())).collect();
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
