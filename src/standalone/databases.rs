//! Applies the directives that KV stores with the databases.
//!
//! A changed directive is applied at once, so a usual start needs no other node. An unchanged one is applied if a
//! [`restart`] has to undo a `CONFIG SET`.
//!
//! The databases have one [`shared`] limit and are created on demand. Release 0.1.6 gave each its own limit, and a
//! start migrates such a cluster. The cluster shows whether it has been migrated, by having `databases_on_demand`. The
//! directory cannot, because that of a node which joins an older cluster is new.

mod properties;
mod restart;
mod shared;

use std::time::Duration;

use kv_client::Builder;
use kv_node::NodeHandle;
use tokio::time::{sleep, timeout};

use self::properties::{await_lease, is_shared};
pub use self::properties::{bucket_of, forget_applied};
pub use self::restart::undo_config_set;
pub use self::shared::check_size;
use super::directory::Directory;
use super::error::Result;
use super::options::Options;

/// How long a start waits for the other nodes before it leaves the migration to [`migrate_cluster`].
const MIGRATION_WAIT: Duration = Duration::from_secs(5);
const MIGRATION_RETRY_DELAY: Duration = Duration::from_secs(1);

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
