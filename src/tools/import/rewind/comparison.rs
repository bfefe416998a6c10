//! Finds the keys whose values differ between a backup and a cluster. Both are sorted, so one pass needs no index.

use std::cmp::Ordering;

use bytes::Bytes;
use kv_backup::differential::compare;
use kv_backup::gap::Gap;
use kv_backup::snapshot::{Decoder, Stored, has_expired};
use kv_backup::stored::StoredBackup;
use kv_cli_runtime::{CliError, CliFuture, Progress};
use kv_client::Client;
use kv_core::collection::patch::Segment;
use kv_core::key::Key;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::keys::{Keys, Selection};
use super::side::{ClusterReader, Side, Source};
use crate::compare::are_equal;
use crate::entry::{Value, from_stored};

/// What makes a key equal to the backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Action {
    Change,
    Restore,
    Delete,
}

/// Follows the nodes' clocks, which decide what has expired and label the archive. It is never ahead of them.
#[derive(Clone, Copy)]
pub struct ClusterClock {
    read_ms: u64,
    read_at: Instant,
}

pub struct Comparison {
    stored: Side,
    live: Side,
    partitions: u32,
    backup_keys: u64,
    last_different: Option<Key>,
    progress: Progress,
    pub clock: ClusterClock,
    /// The keys that both sides have with the same values.
    pub equal: u64,
    /// The backup's keys whose deadlines have passed, unless the cluster has the same versions.
    pub expired: u64,
}

pub(super) struct Difference {
    pub key: Key,
    pub action: Action,
    pub wanted: Version,
    pub found: Version,
}

/// A key on one side.
#[derive(Default)]
pub(super) struct Version {
    /// Its object or its last segment. Empty if the side does not know the key.
    pub entry: Bytes,
    /// Empty if it is deleted or expired.
    pub values: Vec<Value>,
}

impl Action {
    pub fn verb(self) -> &'static str {
        match self {
            Action::Change => "change",
            Action::Restore => "restore",
            Action::Delete => "delete",
        }
    }
}

impl ClusterClock {
    /// When the snapshots had been taken.
    pub fn read_at(&self) -> Instant {
        self.read_at
    }

    pub fn now_ms(&self) -> u64 {
        self.read_ms + self.read_at.elapsed().as_millis() as u64
    }
}

impl Comparison {
    /// Takes snapshots of the cluster. The caller must [`close`](Comparison::close) the result.
    pub async fn start(client: &Client, backup: &StoredBackup, selection: &Selection) -> Result<Comparison, CliError> {
        let stored = Source::Backup { reader: backup.objects().await?, is_damaged: false };
        let snapshots = client.admin().backup_of(selection.buckets.as_ref()).await?;
        let read_ms = snapshots.snapshots().iter().map(|snapshot| snapshot.taken_ms).min();
        let read_ms = read_ms.ok_or_else(CliError::unexpected_response)?;
        let live_partitions = snapshots.partitions();
        let partitions = live_partitions.max(backup.manifest.partitions);
        let live = Source::Cluster(ClusterReader::start(snapshots));
        Ok(Comparison {
            stored: Side::new(stored, selection.clone(), backup.manifest.partitions, partitions)?,
            live: Side::new(live, selection.clone(), live_partitions, partitions)?,
            partitions,
            backup_keys: backup.manifest.keys,
            last_different: None,
            progress: Progress::of_comparison(),
            clock: ClusterClock { read_ms, read_at: Instant::now() },
            equal: 0,
            expired: 0,
        })
    }

    pub async fn close(&mut self) {
        self.progress.end();
        if let Source::Cluster(reader) = &mut self.live.source {
            // An error that matters has already ended the comparison.
            _ = reader.close().await;
        }
    }

    /// Reads to the end, and returns the keys that both sides have with different values.
    pub fn conflicts(&mut self) -> CliFuture<'_, Keys> {
        Box::pin(async move {
            let mut conflicts = Keys::default();
            while let Some(Difference { key, action, .. }) = self.next().await? {
                if action == Action::Change {
                    conflicts.add(&key);
                }
            }
            Ok(conflicts)
        })
    }

    /// Valid at the end. Keys may be missing from a damaged backup.
    pub(super) fn is_backup_damaged(&self) -> bool {
        matches!(self.stored.source, Source::Backup { is_damaged: true, .. })
    }

    /// Valid at the end.
    pub(super) fn cluster_gaps(&self) -> &[Gap] {
        if let Source::Cluster(reader) = &self.live.source { &reader.gaps } else { &[] }
    }

    pub(super) async fn next(&mut self) -> Result<Option<Difference>, CliError> {
        loop {
            let key = match (self.stored.peek(), self.live.peek()) {
                (Some(stored), Some(live)) if stored == live => {
                    self.skip_identical().await?;
                    continue;
                }
                (Some((stored, _)), Some((live, _))) => match compare(stored, live, self.partitions) {
                    Ordering::Greater => live.clone(),
                    _ => stored.clone(),
                },
                _ => {
                    self.fill().await?;
                    match (self.stored.peek(), self.live.peek()) {
                        (None, None) => return Ok(None),
                        (Some((key, _)), None) | (None, Some((key, _))) => key.clone(),
                        _ => continue,
                    }
                }
            };
            if let Some(difference) = self.compare_key(key).await? {
                return Ok(Some(difference));
            }
        }
    }

    async fn fill(&mut self) -> Result<(), CliError> {
        self.stored.fill().await?;
        self.live.fill().await?;
        let position = self.stored.entries_read;
        self.progress.advance(position, self.backup_keys, position - self.progress.keys(), 0);
        Ok(())
    }

    /// The first segment of a large collection has the root of its hash tree, and so decides for all.
    async fn skip_identical(&mut self) -> Result<(), CliError> {
        self.equal += 1;
        self.live.pop();
        if let Some((key, entry)) = self.stored.pop()
            && !Segment::ends_key(&entry)
        {
            while self.stored.pop_of(&key).await?.is_some() {}
            while self.live.pop_of(&key).await?.is_some() {}
        }
        Ok(())
    }

    async fn compare_key(&mut self, key: Key) -> Result<Option<Difference>, CliError> {
        // A key that came out of order would seem to be missing from the other side, and be deleted.
        if self.last_different.replace(key.clone()).is_some_and(|last| compare(&last, &key, self.partitions).is_ge()) {
            return Err(CliError::Usage(format!("cannot compare the backup with the cluster: {key} is out of order")));
        }
        let now_ms = self.clock.now_ms();
        let wanted = match take_version(&mut self.stored, &key, now_ms).await {
            // Some of its segments were in a corrupt chunk.
            Err(_) if self.is_backup_damaged() => {
                while self.stored.pop_of(&key).await?.is_some() {}
                Version::default()
            }
            taken => taken?,
        };
        let found = take_version(&mut self.live, &key, now_ms).await?;
        let action = match (wanted.values.is_empty(), found.values.is_empty()) {
            (true, true) => None,
            (true, false) => Some(Action::Delete),
            (false, true) => Some(Action::Restore),
            (false, false) if are_equal(&wanted.values, &found.values, now_ms) => {
                self.equal += 1;
                None
            }
            (false, false) => Some(Action::Change),
        };
        self.expired += u64::from(wanted.values.is_empty() && has_expired(&wanted.entry, now_ms));
        Ok(action.map(|action| Difference { key, action, wanted, found }))
    }
}

async fn take_version(side: &mut Side, key: &Key, now_ms: u64) -> Result<Version, CliError> {
    let mut decoder = Decoder::default();
    let mut stored: Option<Stored> = None;
    let mut version = Version::default();
    while let Some(entry) = side.pop_of(key).await? {
        stored = decoder.decode(key, &entry, now_ms)?;
        version.entry = entry;
    }
    version.values = stored.map_or_default(from_stored);
    Ok(version)
}
