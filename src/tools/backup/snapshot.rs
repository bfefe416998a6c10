//! Reads the live values of a backup, or of new snapshots of a cluster. Unlike a listing, it handles keys of any size.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kv_admin::buckets::transactional;
use kv_cli_runtime::page_file::PageFile;
use kv_cli_runtime::{CliError, CliFuture, key_names, now_ms, run_blocking};
use kv_client::{AnyContents, Backup, Client, ClientError, Failure, Page, TypedValue, Value};
use kv_core::collection::patch::{PageCursor, Segment};
use kv_core::collection::{Collection, PageError, PageResult, PagedCollection, is_marker};
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::version::Object;

use crate::gap::{Gap, describe_gaps};
use crate::objects::Chunk;
use crate::source::keep_during;
use crate::stored::{Reader, StoredBackup};

pub struct Snapshot {
    source: Source,
    partitions: u32,
    /// Decides what has expired.
    pub now_ms: u64,
    /// The wanted keys so far that were left out for that reason.
    pub expired: u64,
    decoder: Decoder,
}

/// Turns the entries of a backup into values.
#[derive(Default)]
pub struct Decoder {
    /// The segments of the current key so far.
    partial: Option<(PageCursor, Arc<PageFile>)>,
}

enum Source {
    Cluster(Box<Backup>),
    Folder { path: PathBuf, objects: Reader, gaps: Vec<Gap> },
}

pub enum Stored {
    /// Siblings, newest first.
    Values(Vec<TypedValue>),
    Large {
        collection: PagedCollection,
        written_ms: u64,
        expires_ms: Option<u64>,
    },
}

impl Snapshot {
    /// Needs the admin permission.
    pub fn take(client: &Client) -> CliFuture<'_, Snapshot> {
        Box::pin(async move {
            let backup = client.admin().backup_despite_loss(&[], &[]).await?;
            let partitions = backup.partitions();
            Ok(Snapshot::new(Source::Cluster(backup.into()), partitions))
        })
    }

    /// Reading fails after the last page if the backup has a gap that `matters`.
    pub async fn open(backup: &StoredBackup, matters: fn(&Gap) -> bool) -> Result<Snapshot, CliError> {
        let gaps = backup.manifest.gaps.iter().filter(|gap| matters(gap)).cloned().collect();
        let source = Source::Folder { path: backup.path.clone(), objects: backup.objects().await?, gaps };
        Ok(Snapshot::new(source, backup.manifest.partitions))
    }

    fn new(source: Source, partitions: u32) -> Snapshot {
        Snapshot { source, partitions, now_ms: now_ms(), expired: 0, decoder: Decoder::default() }
    }

    /// See [`kv_client::BackupAdmin::shrink_pages_of`].
    pub async fn shrink_pages_of(&self, node: NodeId) -> Result<(), ClientError> {
        match &self.source {
            Source::Cluster(backup) => backup.admin().shrink_pages_of(node).await,
            Source::Folder { .. } => Ok(()),
        }
    }

    pub fn next_page<'a>(&'a mut self, wants: &'a dyn Fn(&Key) -> bool) -> CliFuture<'a, Option<Page<(Key, Stored)>>> {
        Box::pin(async move {
            let Some(objects) = self.source.next_objects().await? else { return Ok(None) };
            let partitions_done = objects.last().map_or(0, |(key, _)| key.token().partition(self.partitions).0.into());
            let mut items = vec![];
            for (key, entry) in objects.into_iter().filter(|(key, _)| wants(key)) {
                match self.decoder.decode(&key, &entry, self.now_ms)? {
                    Some(stored) => items.push((key, stored)),
                    None => self.expired += u64::from(has_expired(&entry, self.now_ms)),
                }
            }
            Ok(Some(Page { items, partitions_done, partitions: self.partitions }))
        })
    }

    /// Runs work that may take longer than the nodes keep an idle snapshot.
    pub async fn run_slow<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, CliError> {
        let work = run_blocking(work);
        let result = match &mut self.source {
            Source::Cluster(backup) => keep_during(backup, work).await?,
            Source::Folder { .. } => work.await,
        };
        result.map_err(CliError::Runtime)
    }
}

/// Whether an entry ends a key that has values, and all their deadlines have passed.
pub fn has_expired(entry: &Bytes, now_ms: u64) -> bool {
    if Segment::is_segment(entry) {
        let is_expired = |segment: Segment| segment.root.expires_ms.is_some_and(|at_ms| at_ms <= now_ms);
        return Segment::ends_key(entry) && Segment::decode(entry).is_some_and(is_expired);
    }
    Object::decode(entry).is_ok_and(|object| object.is_deleted(now_ms) && !object.is_deleted(0))
}

impl Decoder {
    /// `None` if the key is deleted or expired, or has further segments.
    pub fn decode(&mut self, key: &Key, entry: &Bytes, now_ms: u64) -> Result<Option<Stored>, CliError> {
        self.decode_entry(entry, now_ms).map_err(|error| CliError::Usage(format!("{}: {error}", key_names::show(key))))
    }

    fn decode_entry(&mut self, entry: &Bytes, now_ms: u64) -> PageResult<Option<Stored>> {
        let Some(Segment { root, offset, pages, .. }) = Segment::decode(entry) else {
            let values = Value::all(&Object::decode(entry).map_err(|_| PageError::Corrupt)?, now_ms);
            let values =
                values.into_iter().map(|value| Decoder::decode_value(value, now_ms)).collect::<PageResult<Vec<_>>>()?;
            return Ok((!values.is_empty()).then_some(Stored::Values(values)));
        };
        if root.expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return Ok(None);
        }
        // The backup of a damaged shard can have only the first segments of the previous collection.
        let (mut cursor, file) = match self.partial.take().filter(|_| offset > 0) {
            Some(partial) => partial,
            None => (PageCursor::start(&root.bytes)?, PageFile::create()?),
        };
        pages.iter().try_for_each(|page| file.store(cursor.advance(page)?, page))?;
        if !Segment::ends_key(entry) {
            self.partial = Some((cursor, file));
            return Ok(None);
        }
        let collection = PagedCollection { root: root.bytes, pages: file };
        let expires_ms = collection.open()?.own_expiry(root.expires_ms);
        Ok(Some(Stored::Large { collection, written_ms: root.written_ms, expires_ms }))
    }

    fn decode_value(value: Value, now_ms: u64) -> PageResult<TypedValue> {
        if !is_marker(value.metadata.as_ref()) {
            return Ok(TypedValue::String(value));
        }
        // Without the copy, the elements would keep a whole part of the backup in memory.
        let collection = Collection::from_whole(&Bytes::copy_from_slice(&value.bytes))?;
        let written_ms = value.written_ms;
        let expires_ms = collection.own_expiry(value.expires_ms);
        let contents = Some(AnyContents::of(&collection, now_ms)?);
        Ok(TypedValue::Collection { contents, written_ms, expires_ms })
    }
}

impl Source {
    async fn next_objects(&mut self) -> Result<Option<Vec<(Key, Bytes)>>, CliError> {
        let (path, objects, gaps) = match self {
            Source::Cluster(backup) => return next_of_cluster(backup).await,
            Source::Folder { path, objects, gaps } => (path, objects, gaps),
        };
        // Signals are delivered only while the runtime has control.
        tokio::task::yield_now().await;
        match (objects.next().await?, objects.damage()) {
            (None, None) => match describe_gaps(&*gaps) {
                Some(gaps) => {
                    Err(CliError::file(path, format!("the backup {gaps}; `kv-cli restore` restores the rest")))
                }
                None => Ok(None),
            },
            (Some(Chunk::Intact(objects, _)), _) => Ok(Some(objects)),
            (_, damage) => Err(CliError::file(
                path,
                format!(
                    "the backup is corrupt or truncated: {}; `kv-cli restore` restores the readable part, and \
                     `--check` reports its size",
                    damage.unwrap_or("a chunk is malformed")
                ),
            )),
        }
    }
}

async fn next_of_cluster(backup: &mut Backup) -> Result<Option<Vec<(Key, Bytes)>>, CliError> {
    if let Some(page) = backup.next_page().await? {
        return Ok(Some(page.objects));
    }
    match describe_gaps(&Vec::from_iter(backup.admin().incomplete_buckets().into_iter().map(Gap::from))) {
        Some(gaps) => Err(CliError::Usage(format!("the cluster's snapshot {gaps}; fix what `kv-cli status` reports"))),
        None => Ok(None),
    }
}

impl Stored {
    /// Reads a large collection into memory.
    pub fn into_values(self, now_ms: u64) -> PageResult<Vec<TypedValue>> {
        match self {
            Stored::Values(values) => Ok(values),
            Stored::Large { collection, written_ms, expires_ms } => {
                let contents = Some(AnyContents::of(&collection.open()?, now_ms)?);
                Ok(vec![TypedValue::Collection { contents, written_ms, expires_ms }])
            }
        }
    }
}

/// Reads a key with its elements. `None` if it may be too large for one message, so that it needs a [`Snapshot`].
pub async fn read_whole(client: &Client, key: &Key) -> Result<Option<Vec<TypedValue>>, ClientError> {
    match client.get(&key.name).bucket(&key.bucket).typed().await {
        Err(ClientError::Failure(Failure::Invalid(_))) if transactional(client, &key.bucket).is_some() => {
            client.get(&key.name).bucket(&key.bucket).without_elements().await.map(|_| None)
        }
        read => Ok(Some(read?.values)),
    }
}
