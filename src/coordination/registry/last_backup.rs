//! The cluster's record of its newest complete backup.

use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::{CLUSTER, ClusterRecord, Error, access, paths};
use crate::api::Session;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LastBackup {
    /// Unix time of the backup's earliest snapshot.
    pub taken_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct BackupAge {
    pub exists: bool,
    /// Without a backup, this is the age of the cluster.
    pub age_s: u64,
}

impl LastBackup {
    pub const PATH: &str = "/kv/last-backup";
}

impl BackupAge {
    #[boxed]
    pub async fn read(session: &dyn Session, now_ms: u64) -> Result<Option<BackupAge>, Error> {
        let since = |exists, then_ms| BackupAge { exists, age_s: now_ms.saturating_sub(then_ms) / 1000 };
        match access::read::<LastBackup>(session, &paths::path(LastBackup::PATH)?).await {
            Ok(Some(last)) => return Ok(Some(since(true, last.value.taken_ms))),
            Ok(None) | Err(Error::Malformed { .. }) => {}
            Err(error) => return Err(error),
        }
        let cluster = access::read::<ClusterRecord>(session, &paths::path(CLUSTER)?).await?;
        Ok(cluster.map(|cluster| since(false, cluster.value.made_ms)))
    }
}
