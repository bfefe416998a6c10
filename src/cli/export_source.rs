//! The source of an export: a running cluster or a backup.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::try_join_all;
use kv_client::{AnyContents, Client, ClientError, Listing, Page, TypedEntry, TypedValue, Value};
use kv_core::collection::patch::Segment;
use kv_core::collection::{Collection, PageResult, is_marker};
use kv_core::version::Object;
use kv_wire::message::Object as Encoded;

use crate::backup::folder;
use crate::backup::objects::{Chunk, Reader};
use crate::exit::CliError;
use crate::keys::Range;

/// How many large collections are read, and held in memory, at a time.
const COLLECTIONS_MAX: usize = 8;

pub enum Source {
    Cluster(Box<ClusterSource>),
    Backup(Box<BackupSource>),
}

pub struct ClusterSource {
    client: Client,
    bucket: Vec<u8>,
    listing: Listing<TypedEntry>,
    /// The rest of the listing's last page, and its progress.
    listed: VecDeque<TypedEntry>,
    partitions: (u32, u32),
}

pub struct BackupSource {
    folder: PathBuf,
    objects: Reader,
    /// The expected checksum of the objects.
    checksum: String,
    partitions: u32,
    bucket: Vec<u8>,
    prefix: Vec<u8>,
    now_ms: u64,
    /// The segments of the current key so far, joined.
    partial: Option<Segment>,
}

impl Source {
    pub fn cluster(client: &Client, range: &Range) -> Source {
        let (bucket, listing) =
            (range.bucket.as_ref().to_vec(), client.typed_entries(&range.bucket).prefix(&range.prefix));
        let (client, listed) = (client.clone(), VecDeque::new());
        Source::Cluster(Box::new(ClusterSource { client, bucket, listing, listed, partitions: (0, 0) }))
    }

    /// Lists the keys that were live in the backup and have not expired since.
    pub fn backup(folder: &Path, range: &Range) -> Result<Source, CliError> {
        let (manifest, objects) = folder::open(folder)?;
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
        let (bucket, prefix) = (range.bucket.as_ref().to_vec(), range.prefix.as_ref().to_vec());
        let (folder, partitions) = (folder.into(), manifest.partitions);
        let source = BackupSource {
            folder,
            objects,
            checksum: manifest.checksum,
            partitions,
            bucket,
            prefix,
            now_ms,
            partial: None,
        };
        Ok(Source::Backup(Box::new(source)))
    }

    pub async fn next_page(&mut self) -> Result<Option<Page<TypedEntry>>, CliError> {
        match self {
            Source::Cluster(source) => Ok(source.next_page().await?),
            Source::Backup(source) => {
                // Signals are delivered only while the runtime has control.
                tokio::task::yield_now().await;
                source.next_page()
            }
        }
    }
}

impl ClusterSource {
    async fn next_page(&mut self) -> Result<Option<Page<TypedEntry>>, ClientError> {
        if self.listed.is_empty() {
            let Some(page) = self.listing.next_page().await? else { return Ok(None) };
            (self.listed, self.partitions) = (page.items.into(), (page.partitions_done, page.partitions));
        }
        let mut incomplete = self.listed.iter().enumerate().filter(|(_, entry)| lacks_elements(entry));
        let end = incomplete.nth(COLLECTIONS_MAX).map_or(self.listed.len(), |(index, _)| index);
        let mut items: Vec<_> = self.listed.drain(..end).collect();
        try_join_all(items.iter_mut().filter(|entry| lacks_elements(entry)).map(|entry| self.complete(entry))).await?;
        // A key may have been deleted since it was listed.
        items.retain(|entry| !entry.values.is_empty());
        let (partitions_done, partitions) = self.partitions;
        Ok(Some(Page { items, partitions_done, partitions }))
    }

    async fn complete(&self, entry: &mut TypedEntry) -> Result<(), ClientError> {
        entry.values = self.client.get(&entry.key).bucket(&self.bucket).typed().await?.values;
        Ok(())
    }
}

fn lacks_elements(entry: &TypedEntry) -> bool {
    entry.values.iter().any(TypedValue::lacks_elements)
}

impl BackupSource {
    fn next_page(&mut self) -> Result<Option<Page<TypedEntry>>, CliError> {
        let objects = match self.objects.next().map_err(|error| CliError::file(&self.folder, error))? {
            None if self.objects.checksum() == self.checksum => return Ok(None),
            Some(Chunk::Intact(objects, _)) => objects,
            None | Some(Chunk::Corrupt) => {
                let advice = "the backup is corrupt or truncated; `kv-cli restore` restores the readable part, and \
                    `--check` reports its size";
                return Err(CliError::file(&self.folder, advice));
            }
        };
        let done = objects.last().map_or(0, |(key, _)| key.token().partition(self.partitions).0.into());
        let mut items = vec![];
        for (key, object) in objects {
            if key.bucket == self.bucket && key.name.starts_with(&self.prefix) {
                let values = self.values(&object);
                let values = values.map_err(|error| CliError::file(&self.folder, format!("{key}: {error}")))?;
                items.extend((!values.is_empty()).then(|| TypedEntry::new(key.name, values)));
            }
        }
        Ok(Some(Page { items, partitions_done: done, partitions: self.partitions }))
    }

    /// Empty if the key is deleted or expired, or has further segments.
    fn values(&mut self, Encoded(entry): &Encoded) -> PageResult<Vec<TypedValue>> {
        let Some(segment) = Segment::decode(entry) else {
            let values = Object::decode(entry).map(|object| Value::all(&object, self.now_ms)).unwrap_or_default();
            return values.into_iter().map(|value| self.decode(value)).collect();
        };
        match &mut self.partial {
            _ if segment.root.expires_ms.is_some_and(|at_ms| at_ms <= self.now_ms) => {}
            Some(partial) => partial.pages.extend(segment.pages),
            None => self.partial = Some(segment),
        }
        let complete = self.partial.take_if(|_| Segment::ends_key(entry));
        complete.into_iter().map(|segment| self.decode(segment.into_whole()?)).collect()
    }

    fn decode(&self, value: Value) -> PageResult<TypedValue> {
        if !is_marker(value.metadata.as_ref()) {
            return Ok(TypedValue::String(value));
        }
        let collection = Collection::from_whole(&value.bytes)?;
        let (written_ms, expires_ms) = (value.written_ms, collection.own_expiry(value.expires_ms));
        Ok(TypedValue::Collection {
            contents: Some(AnyContents::of(&collection, self.now_ms)?),
            written_ms,
            expires_ms,
        })
    }
}
