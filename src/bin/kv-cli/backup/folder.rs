//! The backup directory.
//!
//! ```text
//! manifest.json   description of the backup
//! objects         every key with its siblings and causal context
//! ```
//!
//! The directory is written under a temporary name, fsynced and then renamed, so a backup is either complete or absent.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv::core::key::Key;
use tempfile::TempDir;

use super::manifest::{FORMAT, Manifest};
use super::objects::{Reader, Writer};
use crate::exit::CliError;

const MANIFEST: &str = "manifest.json";
const OBJECTS: &str = "objects";

/// A backup being written. Dropping it before `finish` deletes it.
pub struct BackupWriter {
    destination: PathBuf,
    folder: TempDir,
    objects: Writer,
}

impl BackupWriter {
    pub fn begin(destination: &Path) -> Result<BackupWriter, CliError> {
        if destination.symlink_metadata().is_ok() {
            return Err(CliError::file(destination, "already exists; choose another directory or delete it"));
        }
        let folder = tempfile::Builder::new().prefix(".kv-backup-").tempdir_in(parent(destination));
        let folder = folder.map_err(|error| CliError::file(parent(destination), error))?;
        let objects =
            Writer::create(&folder.path().join(OBJECTS)).map_err(|error| CliError::file(destination, error))?;
        Ok(BackupWriter { destination: destination.into(), folder, objects })
    }

    /// Returns the number of bytes written.
    pub fn add(&mut self, objects: Vec<(Key, Bytes)>) -> Result<u64, CliError> {
        self.objects.add(objects).map_err(|error| CliError::file(&self.destination, error))
    }

    /// Writes the manifest, fsyncs everything and renames the directory into place.
    pub fn finish(self, mut manifest: Manifest) -> Result<Manifest, CliError> {
        let BackupWriter { destination, folder, objects } = self;
        let finish = || {
            let written = objects.finish()?;
            (manifest.keys, manifest.bytes, manifest.checksum) = (written.keys, written.bytes, written.checksum);
            let mut file = File::create_new(folder.path().join(MANIFEST))?;
            serde_json::to_writer_pretty(&mut file, &manifest)?;
            file.write_all(b"\n")?;
            file.sync_all()?;
            File::open(folder.path())?.sync_all()?;
            fs::rename(folder.path(), &destination)?;
            // The temporary path no longer exists, so disable its cleanup.
            let _ = folder.keep();
            File::open(parent(&destination))?.sync_all()?;
            io::Result::Ok(manifest)
        };
        finish().map_err(|error| CliError::file(&destination, error))
    }
}

pub fn open(destination: &Path) -> Result<(Manifest, Reader), CliError> {
    let path = destination.join(MANIFEST);
    let text = fs::read(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => CliError::file(destination, "not a backup: manifest.json is missing"),
        _ => CliError::file(&path, error),
    })?;
    // Check the format first, because the rest of a newer manifest may not parse.
    let format = serde_json::from_slice::<serde_json::Value>(&text).map_err(|error| CliError::file(&path, error))?;
    if let Some(newer) = format["format"].as_u64().filter(|format| *format > u64::from(FORMAT)) {
        return Err(CliError::file(
            destination,
            format!("the backup has format {newer}; this kv-cli reads formats up to {FORMAT}"),
        ));
    }
    let manifest: Manifest = serde_json::from_slice(&text).map_err(|error| CliError::file(&path, error))?;
    let path = destination.join(OBJECTS);
    let objects = Reader::open(&path).map_err(|error| CliError::file(&path, error))?;
    Ok((manifest, objects))
}

fn parent(destination: &Path) -> &Path {
    destination.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
