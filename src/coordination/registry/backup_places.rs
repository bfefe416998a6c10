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
    /// Set by `kv-cli backup --follow`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ArchiveWindow>,
}

/// The newest period without a gap to which all transactional buckets can be restored, in Unix time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ArchiveWindow {
    /// `None` while there is no such period. `until_ms` is then the start of the first attempt.
    pub from_ms: Option<u64>,
    pub until_ms: u64,
}

/// The window of one place, for reports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ArchiveReport {
    pub place: String,
    #[serde(flatten)]
    pub window: ArchiveWindow,
    /// The time since the window's end.
    pub age_s: u64,
    pub length_s: u64,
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

    pub fn archives(&self, now_ms: u64) -> Vec<ArchiveReport> {
        let report = |(place, record): (&String, &BackupPlace)| {
            let window = record.archive?;
            // An end in the future is from before the clock was set back, and must not look current.
            let age_s = now_ms.abs_diff(window.until_ms) / 1000;
            let length_s = window.from_ms.map_or(0, |from_ms| window.until_ms.saturating_sub(from_ms) / 1000);
            Some(ArchiveReport { place: place.clone(), window, age_s, length_s })
        };
        self.places.iter().filter_map(report).collect()
    }
}

impl BackupPlace {
    pub fn new(added_ms: u64) -> BackupPlace {
        BackupPlace { added_ms, taken_ms: None, pruning_failed: false, archive: None }
    }

    pub fn age_s(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.taken_ms.unwrap_or(self.added_ms)) / 1000
    }
}
