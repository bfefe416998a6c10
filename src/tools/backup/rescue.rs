//! Writes a backup of keys that are read without a cluster: from a stopped node, or from a replayed archive.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use bytes::Bytes;
use kv_cli_runtime::{CliError, CliFuture, Interrupt, Name, Progress, count, note};
use kv_core::key::Key;
use kv_core::transfer::Objects;

use crate::codec::Codec;
use crate::differential::compare;
use crate::folder::BackupWriter;
use crate::gap::{Gap, Scope};
use crate::manifest::Manifest;
use crate::metadata::Metadata;
use crate::objects::{Chunk, Entry, count_keys, entry_bytes};
use crate::place::Place;
use crate::series_writer::{Mode, SeriesWriter};
use crate::stored::{Reader, StoredBackup};

const CHUNK_BYTES: u64 = 1 << 20;
const CHUNK_ENTRIES: usize = 4096;
/// For each bucket.
const NAMED_KEYS_MAX: usize = 10;

/// Returns the page that follows a cursor, in the order of the stored keys.
pub type ReadPage = Box<dyn Fn(Option<Bytes>) -> Result<Objects, CliError>>;

pub type BucketFilter = Box<dyn Fn(&[u8]) -> bool>;

pub struct Contents {
    /// Without the totals.
    pub manifest: Manifest,
    pub metadata: Metadata,
    pub sources: Vec<ReadPage>,
    pub other_keys: Option<OtherKeys>,
}

/// The keys that some buckets have in another backup.
pub struct OtherKeys {
    pub backup: StoredBackup,
    pub objects: Reader,
    pub includes: BucketFilter,
    /// Printed if there are any.
    pub found_note: String,
}

struct Cursor {
    source: Source,
    entries: VecDeque<Entry>,
}

enum Source {
    /// With the cursor of the next page, which is `None` after the last.
    Pages(ReadPage, Option<Option<Bytes>>),
    Backup(Box<OtherKeys>),
}

/// The number and the first names of the keys that exist but cannot be read, by bucket.
#[derive(Default)]
struct LostKeys(BTreeMap<Bytes, (u64, Vec<String>)>);

/// Has the same form as for `kv-cli backup`: a plain directory, unless it is encrypted or in object storage.
pub enum Destination {
    Plain(Box<BackupWriter>, PathBuf),
    Series(Place, Codec),
}

impl Destination {
    pub fn begin(place: Place, codec: Codec) -> Result<Destination, CliError> {
        if place.is_local() && !codec.encrypts() {
            return Ok(Destination::Plain(BackupWriter::begin(&place.path)?.into(), place.path));
        }
        Ok(Destination::Series(place, codec))
    }

    /// Returns the manifest and the backup's directory. After an error, there is no backup.
    pub fn write(self, contents: Contents) -> CliFuture<'static, (Manifest, PathBuf)> {
        Box::pin(async move {
            let Contents { mut manifest, metadata, sources, other_keys } = contents;
            let sources = sources.into_iter().map(|read| Source::Pages(read, Some(None)));
            let sources = sources.chain(other_keys.map(|keys| Source::Backup(keys.into()))).collect();
            let interrupt = &mut Interrupt::listen()?;
            match self {
                Destination::Plain(mut writer, path) => {
                    copy(sources, &mut manifest, interrupt, async |chunk| writer.add(chunk)).await?;
                    Ok((writer.finish(manifest, Some(&metadata))?, path))
                }
                Destination::Series(place, codec) => {
                    let mut writer = SeriesWriter::begin(&place, &codec, Mode::First, &manifest).await?;
                    let mut written = copy(sources, &mut manifest, interrupt, async |it| writer.add(it).await).await;
                    if written.is_ok() {
                        written = writer.finish(&mut manifest, Some(&metadata)).await;
                    }
                    if let Err(error) = written {
                        writer.discard().await;
                        return Err(error);
                    }
                    writer.pending.commit(&manifest).await?;
                    Ok((manifest, place.path.join(&writer.pending.name)))
                }
            }
        })
    }
}

/// Merges the sources in the order of a backup. The segments of a collection have one key, so they stay together.
async fn copy(
    sources: Vec<Source>,
    manifest: &mut Manifest,
    interrupt: &mut Interrupt,
    mut write: impl AsyncFnMut(Vec<Entry>) -> Result<u64, CliError>,
) -> Result<(), CliError> {
    let partitions = manifest.partitions;
    let mut lost = LostKeys::default();
    let mut progress = Progress::of_partitions();
    // Sorted by their first entries, from the last to the first.
    let mut cursors: Vec<Cursor> = vec![];
    let requeue = |cursors: &mut Vec<Cursor>, cursor: Cursor| {
        if let Some((key, _)) = cursor.entries.front() {
            let at = cursors.partition_point(|other| compare(&other.entries[0].0, key, partitions).is_ge());
            cursors.insert(at, cursor);
        }
    };
    for source in sources {
        let mut cursor = Cursor { source, entries: VecDeque::new() };
        interrupt.cancels(cursor.fill(&mut lost)).await?;
        if let Source::Backup(keys) = &cursor.source
            && !cursor.entries.is_empty()
        {
            note(&keys.found_note);
            // The age of these keys decides whether a restore could resurrect deleted ones.
            manifest.taken_ms = manifest.taken_ms.min(keys.backup.manifest.taken_ms);
        }
        requeue(&mut cursors, cursor);
    }
    let mut chunk = vec![];
    let mut chunk_bytes = 0;
    while let Some(mut cursor) = cursors.pop() {
        chunk_bytes += entry_bytes(&cursor.entries[0]);
        let partition = cursor.entries[0].0.token().partition(partitions);
        chunk.extend(cursor.entries.pop_front());
        if cursor.entries.is_empty() {
            interrupt.cancels(cursor.fill(&mut lost)).await?;
        }
        requeue(&mut cursors, cursor);
        if cursors.is_empty() || chunk_bytes >= CHUNK_BYTES || chunk.len() >= CHUNK_ENTRIES {
            let keys = count_keys(&chunk);
            manifest.longest_names.get_or_insert_default().include(&chunk);
            let bytes = interrupt.cancels(write(std::mem::take(&mut chunk))).await?;
            progress.advance(partition.0.into(), partitions.into(), keys, bytes);
            chunk_bytes = 0;
            interrupt.check().await?;
        }
    }
    progress.end();
    lost.report(manifest);
    Ok(())
}

impl Cursor {
    async fn fill(&mut self, lost: &mut LostKeys) -> Result<(), CliError> {
        while self.entries.is_empty() {
            let entries = match &mut self.source {
                Source::Pages(read, next) => {
                    let Some(after) = next.take() else { break };
                    let page = read(after)?;
                    for stored in &page.unreadable {
                        lost.add(Key::from_stored(stored).map_or_else(|| Key::bare(stored.clone()), |(_, key)| key));
                    }
                    *next = page.next.map(Some);
                    page.objects
                }
                Source::Backup(keys) => {
                    let Some(entries) = keys.next().await? else { break };
                    entries
                }
            };
            self.entries = entries.into();
        }
        Ok(())
    }
}

impl OtherKeys {
    async fn next(&mut self) -> Result<Option<Vec<Entry>>, CliError> {
        match (self.objects.next().await?, self.objects.damage()) {
            (None, None) => Ok(None),
            (Some(Chunk::Intact(mut entries, _)), _) => {
                entries.retain(|(key, _)| (self.includes)(&key.bucket));
                Ok(Some(entries))
            }
            (_, damage) => Err(self.backup.directory().error(format!(
                "the backup is corrupt or truncated: {}. With --bucket, a transactional bucket does not need it",
                damage.unwrap_or("a chunk is malformed")
            ))),
        }
    }
}

impl LostKeys {
    fn add(&mut self, key: Key) {
        let (keys, names) = self.0.entry(Bytes::copy_from_slice(&key.bucket)).or_default();
        *keys += 1;
        if names.len() < NAMED_KEYS_MAX {
            names.push(Name::new(&key.name[..]).argument());
        }
    }

    fn report(self, manifest: &mut Manifest) {
        for (bucket, (keys, names)) in self.0 {
            manifest.unreadable += keys;
            let more = if keys > names.len() as u64 { ", ..." } else { "" };
            let reason = format!("a part of {} is unreadable: {}{more}", count(keys, "key"), names.join(", "));
            manifest
                .gaps
                .push(Gap { scope: Scope::Bucket { bucket: String::from_utf8_lossy(&bucket).into() }, reason });
        }
    }
}
