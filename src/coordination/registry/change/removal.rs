//! The setting for automatic removal of nodes that are down.

use kv_wire::boxed;

use super::super::access::{self, ATTEMPTS_MAX, WriteOutcome};
use super::super::error::Error;
use super::super::paths;
use super::super::records::ClusterRecord;
use crate::api::Session;

/// Sets how long a node must be down to be removed. `None` disables automatic removal.
#[boxed]
pub async fn set_auto_remove_after(session: &dyn Session, after_ms: Option<u64>) -> Result<(), Error> {
    let path = paths::path(paths::CLUSTER)?;
    session.sync().await?;
    for _ in 0..ATTEMPTS_MAX {
        let cluster = access::read::<ClusterRecord>(session, &path).await?.ok_or(Error::NotFounded)?;
        if cluster.value.auto_remove_after_ms == after_ms {
            return Ok(());
        }
        let new = ClusterRecord { auto_remove_after_ms: after_ms, ..cluster.value };
        if access::write(session, vec![access::set(path.clone(), &new, &cluster.stat)?]).await? == WriteOutcome::Applied
        {
            return Ok(());
        }
    }
    Err(Error::Contended { path: paths::CLUSTER })
}
