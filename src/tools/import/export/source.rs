//! The source of a JSON export: a running cluster or a backup.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use futures_util::future::try_join_all;
use kv_backup::gap::Gap;
use kv_backup::snapshot::{Snapshot, Stored, read_whole};
use kv_cli_runtime::{CliError, CliFuture};
use kv_client::{Client, ClientError, Listing, Page, TypedEntry, TypedValue};
use kv_core::key::Key;

use super::Origin;

/// How many large collections are read, and held in memory, at a time.
const COLLECTIONS_MAX: usize = 8;

pub enum Source {
    Cluster(Box<ClusterSource>),
    /// With a filter of the keys.
    Snapshot(Box<Snapshot>, Box<dyn Fn(&Key) -> bool>),
}

pub struct ClusterSource {
    client: Client,
    bucket: Bytes,
    listing: Listing<TypedEntry>,
    /// The rest of the listing's last page, and its progress.
    listed: VecDeque<TypedEntry>,
    partitions: (u32, u32),
    /// The keys that are read from a snapshot after the listing.
    oversized: BTreeSet<Key>,
}

impl Source {
    /// Of a backup, it lists the keys that were live then, even if they have expired since.
    pub fn open(origin: Origin<'_>, bucket: Bytes, prefix: Bytes) -> CliFuture<'_, Source> {
        Box::pin(async move {
            Ok(match origin {
                Origin::Cluster(client) => Source::Cluster(Box::new(ClusterSource {
                    listing: client.typed_entries(&bucket).prefix(prefix),
                    client,
                    bucket,
                    listed: VecDeque::new(),
                    partitions: (0, 0),
                    oversized: BTreeSet::new(),
                })),
                Origin::Backup(backup) => {
                    let filter = move |key: &Key| key.bucket == bucket && key.name.starts_with(&prefix);
                    let mut snapshot = Snapshot::open(backup, Gap::affects_keys).await?;
                    snapshot.now_ms = backup.manifest.taken_ms;
                    Source::Snapshot(snapshot.into(), Box::new(filter))
                }
            })
        })
    }

    pub fn next_page(&mut self) -> CliFuture<'_, Option<Page<TypedEntry>>> {
        Box::pin(async move {
            loop {
                match self {
                    Source::Cluster(source) => match source.next_page().await? {
                        None if !source.oversized.is_empty() => {
                            let snapshot = Snapshot::take(&source.client).await?;
                            let keys = source.oversized.clone();
                            *self = Source::Snapshot(snapshot.into(), Box::new(move |key| keys.contains(key)));
                        }
                        page => return Ok(page),
                    },
                    Source::Snapshot(snapshot, filter) => {
                        let Some(page) = snapshot.next_page(&*filter).await? else { return Ok(None) };
                        let entry = |(key, stored): (Key, Stored)| match stored.into_values(snapshot.now_ms) {
                            Ok(values) => Ok(TypedEntry::new(key.name, values)),
                            Err(error) => Err(CliError::Usage(format!("{key}: {error}"))),
                        };
                        let Page { items, partitions_done, partitions } = page;
                        let items = items.into_iter().map(entry).collect::<Result<_, _>>()?;
                        return Ok(Some(Page { items, partitions_done, partitions }));
                    }
                }
            }
        })
    }
}

impl ClusterSource {
    async fn next_page(&mut self) -> Result<Option<Page<TypedEntry>>, ClientError> {
        if self.listed.is_empty() {
            let Some(page) = self.listing.next_page().await? else { return Ok(None) };
            self.listed = page.items.into();
            self.partitions = (page.partitions_done, page.partitions);
        }
        let mut incomplete = self.listed.iter().enumerate().filter(|(_, entry)| lacks_elements(entry));
        let end = incomplete.nth(COLLECTIONS_MAX).map_or(self.listed.len(), |(index, _)| index);
        let mut items: Vec<_> = self.listed.drain(..end).collect();
        let reads = items.iter_mut().filter(|entry| lacks_elements(entry)).map(|entry| self.complete(entry));
        let oversized = try_join_all(reads).await?;
        self.oversized.extend(oversized.into_iter().flatten());
        // A key may have been deleted since it was listed.
        items.retain(|entry| !entry.values.is_empty());
        let (partitions_done, partitions) = self.partitions;
        Ok(Some(Page { items, partitions_done, partitions }))
    }

    /// Returns the key if it is oversized.
    async fn complete(&self, entry: &mut TypedEntry) -> Result<Option<Key>, ClientError> {
        let key = Key::new(self.bucket.clone(), entry.key.clone());
        let values = read_whole(&self.client, &key).await?;
        let oversized = values.is_none().then_some(key);
        entry.values = values.unwrap_or_default();
        Ok(oversized)
    }
}

fn lacks_elements(entry: &TypedEntry) -> bool {
    entry.values.iter().any(TypedValue::lacks_elements)
}
