//! The cluster's record of the places that hold a series of its backups.
//!
//! It is not part of [`LastBackup`](super::LastBackup), which the `kv-cli` of release 0.1.4 overwrites whole.

use std::collections::BTreeMap;

use kv_wire::boxed;
use serde::{Deserialize, Serialize};

use super::{Error, access, paths};
use crate::api::Session;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupPlaces {
    pub places: BTreeMap<String, BackupPlace>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupPlace {
    /// Unix time of the first attempt.
    pub added_ms: u64,
    /// Unix time of the newest complete backup.
    pub taken_ms: Option<u64>,
    /// Whether the last attempt to prune failed.
    pub pruning_failed: bool,
}

impl BackupPlaces {
    pub const PATH: &str = "/kv/backup-places";
    /// Bounds the znode and the number of time series.
    pub const PLACES_MAX: usize = 100;

    #[boxed]
    pub async fn read(session: &dyn Session) -> Result<BackupPlaces, Error> {
        let record = access::read(session, &paths::path(BackupPlaces::PATH)?).await?;
        Ok(record.map(|record| record.value).unwrap_or_default())
    }
}

impl BackupPlace {
    pub fn age_s(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.taken_ms.unwrap_or(self.added_ms)) / 1000
    }
}
