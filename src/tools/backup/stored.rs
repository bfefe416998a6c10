//! Opens and reads a backup of any format.

use std::path::{Path, PathBuf};

use kv_cli_runtime::{CliError, note};

use crate::codec::Codec;
use crate::differential::Overlay;
use crate::gap::{Gap, describe_gaps};
use crate::losses;
use crate::manifest::{Layout, MANIFEST, Manifest, checksum};
use crate::metadata::{METADATA, Metadata};
use crate::objects::{Chunk, FileReader};
use crate::parts::{Files, PartReader};
use crate::place::Place;
use crate::series::member_names;

pub struct StoredBackup {
    pub manifest: Manifest,
    files: Files,
    base: Option<Box<StoredBackup>>,
    /// For messages.
    pub path: PathBuf,
}

pub enum Reader {
    Plain { file: Box<FileReader>, checksum: String },
    Parts(Box<Overlay>),
}

impl StoredBackup {
    /// `path` is a backup, or a series whose newest backup is wanted.
    pub async fn open(path: &Path, codec: &Codec) -> Result<StoredBackup, CliError> {
        let place = Place::open(path)?;
        let mut backup = match StoredBackup::without_base(place.clone(), codec).await? {
            Some(backup) => backup,
            None => StoredBackup::newest(&place, codec).await?,
        };
        losses::warn(&backup.manifest.losses);
        if let Some(name) = backup.manifest.base() {
            let base = StoredBackup::without_base(backup.directory().sibling(name), codec).await?;
            let missing = format!("this differential backup needs the full backup {name} beside it, which is missing");
            let base = base.ok_or_else(|| backup.directory().error(missing))?;
            // The number of partitions determines the order in which the two are merged.
            let origin = |manifest: &Manifest| (manifest.cluster_id, manifest.partitions);
            if origin(&base.manifest) != origin(&backup.manifest) || base.manifest.base().is_some() {
                return Err(backup.directory().error(format!("its manifest does not match that of its base, {name}")));
            }
            backup.base = Some(base.into());
        }
        Ok(backup)
    }

    /// A backup that may lack keys is chosen only if there is no other.
    async fn newest(series: &Place, codec: &Codec) -> Result<StoredBackup, CliError> {
        let mut incomplete = None;
        for name in member_names(series).await?.iter().rev() {
            let Some(backup) = StoredBackup::without_base(series.child(name), codec).await? else { continue };
            if backup.manifest.gaps.iter().any(Gap::affects_keys) {
                incomplete.get_or_insert(backup);
                continue;
            }
            losses::check_newest(series, name, &backup.manifest).await?;
            match incomplete {
                Some(newer) => note(format_args!(
                    "warning: reading the newest backup with all keys, {name}; {} is newer, but incomplete",
                    newer.directory().path.display()
                )),
                None => note(format_args!("note: reading the newest backup, {name}")),
            }
            return Ok(backup);
        }
        incomplete
            .ok_or_else(|| series.error("not a backup: manifest.json is missing, and it contains no complete backup"))
    }

    /// Fails if the backup has a gap that `matters`.
    pub fn check_complete(&self, matters: impl Fn(&Gap) -> bool) -> Result<(), CliError> {
        match describe_gaps(self.manifest.gaps.iter().filter(|gap| matters(gap))) {
            Some(gaps) => Err(CliError::file(&self.path, format!("the backup {gaps}"))),
            None => Ok(()),
        }
    }

    pub async fn without_base(directory: Place, codec: &Codec) -> Result<Option<StoredBackup>, CliError> {
        let Some(text) = directory.read(MANIFEST, None).await? else { return Ok(None) };
        let manifest = Manifest::parse(&text).map_err(|reason| directory.error(reason))?;
        if manifest.is_encrypted() && !codec.encrypts() {
            return Err(directory.error("the backup is encrypted; pass its key with --key-file"));
        }
        let codec = if manifest.is_encrypted() { codec.clone() } else { Codec::default() };
        Ok(Some(StoredBackup { manifest, path: directory.path.clone(), files: Files { directory, codec }, base: None }))
    }

    pub fn directory(&self) -> &Place {
        &self.files.directory
    }

    /// Reads and verifies the users and znodes, if the backup has them.
    pub async fn metadata(&self) -> Result<Option<Metadata>, CliError> {
        let Some(summary) = &self.manifest.metadata else { return Ok(None) };
        let name = self.manifest.layout.as_ref().map_or(METADATA.into(), |layout| layout.file_name(METADATA));
        let text = match self.manifest.layout {
            Some(_) => self.files.read(&name, &summary.checksum).await?,
            None => self.directory().read(&name, None).await?.filter(|text| checksum(text) == summary.checksum),
        };
        text.and_then(|text| serde_json::from_slice(&text).ok()).map(Some).ok_or_else(|| {
            self.directory().child(&name).error(
                "the file is missing, truncated or corrupt; nothing was restored. To restore only the keys, add \
                 --data-only",
            )
        })
    }

    /// Its own parts, without those of its base.
    pub fn parts(&self) -> PartReader {
        PartReader::new(self.files.clone(), self.manifest.layout.clone().unwrap_or_default())
    }

    pub async fn objects(&self) -> Result<Reader, CliError> {
        if self.manifest.layout.is_none() {
            let file = FileReader::open(self.directory().clone()).await?.into();
            return Ok(Reader::Plain { file, checksum: self.manifest.checksum.clone() });
        }
        let empty = || PartReader::new(self.files.clone(), Layout::default());
        let base = self.base.as_deref().map_or_else(empty, StoredBackup::parts);
        Ok(Reader::Parts(Overlay::new(base, self.parts(), self.manifest.partitions).into()))
    }
}

impl Reader {
    pub async fn next(&mut self) -> Result<Option<Chunk>, CliError> {
        match self {
            Reader::Plain { file, .. } => file.next().await,
            Reader::Parts(overlay) => overlay.next().await,
        }
    }

    /// Valid at the end, or after a corrupt chunk.
    pub fn damage(&self) -> Option<&str> {
        match self {
            Reader::Plain { file, checksum } => (file.checksum() != *checksum).then_some("the checksum differs"),
            Reader::Parts(overlay) => overlay.damage.as_deref(),
        }
    }
}
