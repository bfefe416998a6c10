//! Adds one backup to a series.

use kv_cli_runtime::{CliError, note, now_ms};
use kv_core::id::ClusterId;

use crate::codec::Codec;
use crate::differential::Differ;
use crate::manifest::{FORMAT, Layout, MANIFEST, Manifest, to_json};
use crate::metadata::{METADATA, Metadata};
use crate::objects::{Entry, count_keys, entry_bytes};
use crate::parts::{Files, PartWriter};
use crate::place::Place;
use crate::series::{PendingBackup, Series};
use crate::stored::StoredBackup;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The place must have no backup.
    First,
    Full,
    Cheapest,
}

pub struct SeriesWriter {
    pub pending: PendingBackup,
    files: Files,
    parts: PartWriter,
    /// With the uncompressed size of the base.
    differ: Option<(Differ, u64)>,
    keys: u64,
    bytes: u64,
}

impl SeriesWriter {
    pub async fn begin(place: &Place, codec: &Codec, mode: Mode, new: &Manifest) -> Result<SeriesWriter, CliError> {
        let series = list_for_backup(place, codec, mode, Some(new.cluster_id)).await?;
        let is_full =
            series.last_manifest().is_none() || mode == Mode::Full || !can_continue(&series, place, codec, new).await?;
        if let Err(error) = series.delete_abandoned(new.cluster_id, now_ms()).await {
            note(format_args!("warning: cannot delete an unfinished backup: {error}"));
        }
        let pending = series.begin(new.cluster_id, is_full, now_ms()).await?;
        let mut differ = None;
        if let Some(directory) = pending.base.as_ref().map(|base| place.child(&base.name)) {
            let base = StoredBackup::without_base(directory.clone(), codec).await?;
            let base = base.ok_or_else(|| directory.error("it was deleted during the backup; run it again"))?;
            differ = Some((Differ::new(base.parts(), new.partitions), base.manifest.bytes));
        }
        let files = Files { directory: pending.directory.clone(), codec: codec.clone() };
        Ok(SeriesWriter { pending, parts: PartWriter::new(files.clone()), files, differ, keys: 0, bytes: 0 })
    }

    /// Returns the size of the entries.
    pub async fn add(&mut self, entries: Vec<Entry>) -> Result<u64, CliError> {
        let bytes = entries.iter().map(entry_bytes).sum();
        self.keys += count_keys(&entries);
        self.bytes += bytes;
        for entry in entries {
            match &mut self.differ {
                Some((differ, _)) => differ.add(entry, &mut self.parts).await?,
                None => self.parts.push(&entry.0, &entry.1).await?,
            }
        }
        self.parts.write_if_due().await?;
        Ok(bytes)
    }

    /// Why a full backup should replace this differential one.
    pub fn needs_full(&self, has_all_keys: bool) -> Option<String> {
        let (differ, base_bytes) = self.differ.as_ref()?;
        let full_bytes = if has_all_keys { self.bytes } else { self.bytes.max(*base_bytes) };
        differ.damage.clone().or((self.parts.bytes > full_bytes / 2).then(|| "most of the data has changed".into()))
    }

    /// Writes everything but the manifest, which it completes.
    pub async fn finish(&mut self, manifest: &mut Manifest, metadata: Option<&Metadata>) -> Result<(), CliError> {
        if let Some((differ, _)) = &mut self.differ {
            differ.advance(None, &mut self.parts).await?;
        }
        let layout = Layout { base: self.pending.base.clone(), ..self.parts.finish().await? };
        if let Some(metadata) = metadata {
            let stored = self.files.write(&layout.file_name(METADATA), to_json(metadata)).await?;
            manifest.metadata = Some(metadata.summary(&stored));
        }
        manifest.format = FORMAT;
        manifest.keys = self.keys;
        manifest.bytes = self.bytes;
        manifest.checksum = layout.checksum();
        manifest.layout = Some(layout);
        Ok(())
    }

    /// Best effort. A later backup deletes what remains.
    pub async fn discard(mut self) {
        self.parts.cancel().await;
        _ = self.pending.discard().await;
    }
}

/// Lists the series, and fails if it cannot take a backup of `cluster`.
pub async fn list_for_backup(
    place: &Place,
    codec: &Codec,
    mode: Mode,
    cluster: Option<ClusterId>,
) -> Result<Series, CliError> {
    if place.read(MANIFEST, None).await?.is_some() {
        return Err(place.error("it is a single backup, not a series; choose another place"));
    }
    let series = Series::list(place).await?;
    let reason = match series.last_manifest() {
        Some(_) if mode == Mode::First => "it already has a backup; add --series, or choose another place",
        // The schedule of a new, empty cluster would otherwise hide the backups of the lost one.
        Some(last) if cluster.is_some_and(|cluster| cluster != last.cluster_id) => {
            "it has the backups of another cluster; choose another place"
        }
        Some(last) if last.is_encrypted() && !codec.encrypts() && mode != Mode::Full => {
            "the series is encrypted; pass --key-file, or --full to end the encryption"
        }
        _ => return Ok(series),
    };
    Err(place.error(reason))
}

/// Whether a differential backup is possible. Fails with a wrong key, which a full backup would not notice.
async fn can_continue(series: &Series, place: &Place, codec: &Codec, new: &Manifest) -> Result<bool, CliError> {
    let Some((name, newest)) = series.newest().filter(|(_, newest)| newest.cluster_id == new.cluster_id) else {
        return Ok(false);
    };
    if let Some(previous) = StoredBackup::without_base(place.child(name), codec).await? {
        previous.parts().fill_if_readable().await?;
    }
    Ok(newest.is_encrypted() == codec.encrypts())
}
