//! The backup directory.
//!
//! ```text
//! manifest.json   description of the backup, and the bucket properties
//! metadata.json   users and applications' znodes; optional
//! objects         every key with its siblings and causal context
//! ```

use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv_core::key::Key;
use xxhash_rust::xxh3::xxh3_64;

use super::manifest::{FORMAT, Manifest, MetadataSummary, format_of};
use super::metadata::Metadata;
use super::objects::{Reader, Writer};
use crate::exit::CliError;
use crate::staging::{Staging, create_private};

const MANIFEST: &str = "manifest.json";
const METADATA: &str = "metadata.json";
const OBJECTS: &str = "objects";

/// A backup being written. Dropping it before `finish` deletes it.
pub struct BackupWriter {
    destination: PathBuf,
    objects: Writer,
    format: u32,
    staging: Staging,
}

impl BackupWriter {
    pub fn begin(destination: &Path) -> Result<BackupWriter, CliError> {
        if destination.symlink_metadata().is_ok() {
            return Err(CliError::file(destination, "already exists; choose another directory or delete it"));
        }
        let begin = || {
            let staging = Staging::begin(destination, ".kv-backup-")?;
            DirBuilder::new().mode(0o700).create(staging.content())?;
            let objects = Writer::create(&staging.content().join(OBJECTS))?;
            io::Result::Ok(BackupWriter { destination: destination.into(), objects, format: 0, staging })
        };
        begin().map_err(|error| CliError::file(destination, error))
    }

    /// Returns the number of bytes written.
    pub fn add(&mut self, objects: Vec<(Key, Bytes)>) -> Result<u64, CliError> {
        self.format = objects.iter().map(|(_, object)| format_of(object)).fold(self.format, u32::max);
        self.objects.add(objects).map_err(|error| CliError::file(&self.destination, error))
    }

    /// Completes the manifest, fsyncs everything and moves the directory into place.
    pub fn finish(self, mut manifest: Manifest, metadata: Option<&Metadata>) -> Result<Manifest, CliError> {
        let BackupWriter { destination, objects, format, staging } = self;
        manifest.format = manifest.format.max(format);
        let finish = || {
            let written = objects.finish()?;
            (manifest.keys, manifest.bytes, manifest.checksum) = (written.keys, written.bytes, written.checksum);
            if let Some(metadata) = metadata {
                let checksum = write_json(&staging.content().join(METADATA), metadata)?;
                let (users, znodes) = (metadata.users.by_name.len(), metadata.znodes.len());
                manifest.metadata = Some(MetadataSummary { users, znodes, checksum });
            }
            write_json(&staging.content().join(MANIFEST), &manifest)?;
            staging.commit()?;
            io::Result::Ok(manifest)
        };
        finish().map_err(|error| CliError::file(&destination, error))
    }
}

/// Returns the file's checksum.
fn write_json(path: &Path, document: &impl serde::Serialize) -> io::Result<String> {
    let mut text = serde_json::to_vec_pretty(document)?;
    text.push(b'\n');
    let mut file = create_private(path)?;
    file.write_all(&text)?;
    file.sync_all()?;
    Ok(checksum(&text))
}

fn checksum(content: &[u8]) -> String {
    format!("{:016x}", xxh3_64(content))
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

/// Reads and verifies the users and znodes, if the backup has them.
pub fn read_metadata(destination: &Path, manifest: &Manifest) -> Result<Option<Metadata>, CliError> {
    let Some(summary) = &manifest.metadata else { return Ok(None) };
    let path = destination.join(METADATA);
    let read = || {
        let text = fs::read(&path)?;
        if checksum(&text) != summary.checksum {
            return Err(io::Error::other("the file is truncated or corrupt"));
        }
        Ok(Some(serde_json::from_slice(&text)?))
    };
    read().map_err(|error| {
        CliError::file(&path, format!("{error}; nothing was restored. To restore only the keys, add --data-only"))
    })
}
