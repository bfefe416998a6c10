//! Writes a backup of keys that are read from a stopped node.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use bytes::Bytes;
use kv_cli_runtime::{CliError, CliFuture, Interrupt, Name, Progress, count};
use kv_core::key::Key;
use kv_core::transfer::Objects;

use crate::codec::Codec;
use crate::differential::compare;
use crate::folder::BackupWriter;
use crate::gap::{Gap, Scope};
use crate::manifest::Manifest;
use crate::metadata::Metadata;
use crate::objects::{Entry, count_keys, entry_bytes};
use crate::place::Place;
use crate::series_writer::{Mode, SeriesWriter};

const CHUNK_BYTES: u64 = 1 << 20;
const CHUNK_ENTRIES: usize = 4096;
/// For each bucket.
const NAMED_KEYS_MAX: usize = 10;

/// Returns the page that follows a cursor, in the order of the stored keys.
pub type ReadPage = Box<dyn Fn(Option<Bytes>) -> Result<Objects, CliError>>;

pub struct Contents {
    /// Without the totals.
    pub manifest: Manifest,
    pub metadata: Metadata,
    pub sources: Vec<ReadPage>,
}

struct Cursor {
    read: ReadPage,
    entries: VecDeque<Entry>,
    /// `None` after the last page.
    next: Option<Option<Bytes>>,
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
            let Contents { mut manifest, metadata, sources } = contents;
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
    sources: Vec<ReadPage>,
    manifest: &mut Manifest,
    interrupt: &mut Interrupt,
    mut write: impl AsyncFnMut(Vec<Entry>) -> Result<u64, CliError>,
) -> Result<(), CliError> {
    let partitions = manifest.partitions;
    let mut lost = LostKeys::default();
    let mut progress = Progress::of_partitions();
    // Sorted by their first entries, from the last to the first.
    let mut cursors: Vec<Cursor> = vec![];
    let mut requeue = |cursors: &mut Vec<Cursor>, mut cursor: Cursor| -> Result<(), CliError> {
        cursor.fill(&mut lost)?;
        if let Some((key, _)) = cursor.entries.front() {
            let at = cursors.partition_point(|other| compare(&other.entries[0].0, key, partitions).is_ge());
            cursors.insert(at, cursor);
        }
        Ok(())
    };
    for read in sources {
        requeue(&mut cursors, Cursor { read, entries: VecDeque::new(), next: Some(None) })?;
    }
    let mut chunk = vec![];
    let mut chunk_bytes = 0;
    while let Some(mut cursor) = cursors.pop() {
        chunk_bytes += entry_bytes(&cursor.entries[0]);
        let partition = cursor.entries[0].0.token().partition(partitions);
        chunk.extend(cursor.entries.pop_front());
        requeue(&mut cursors, cursor)?;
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
    fn fill(&mut self, lost: &mut LostKeys) -> Result<(), CliError> {
        while self.entries.is_empty()
            && let Some(after) = self.next.take()
        {
            let page = (self.read)(after)?;
            for stored in &page.unreadable {
                lost.add(Key::from_stored(stored).map_or_else(|| Key::bare(stored.clone()), |(_, key)| key));
            }
            self.entries = page.objects.into();
            self.next = page.next.map(Some);
        }
        Ok(())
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
            manifest.add_gap(Gap { scope: Scope::Bucket { bucket: String::from_utf8_lossy(&bucket).into() }, reason });
        }
    }
}
