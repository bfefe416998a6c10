//! Writes a backup as a plain directory.
//!
//! ```text
//! manifest.json   description of the backup, and the bucket properties
//! metadata.json   users and applications' znodes; optional
//! objects         every key with its siblings and causal context
//! ```

use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kv_cli_runtime::CliError;
use kv_core::key::Key;

use crate::manifest::{FORMAT, MANIFEST, Manifest, to_json};
use crate::metadata::{METADATA, Metadata};
use crate::objects::{OBJECTS, Writer};
use crate::staging::{Staging, create_private};

/// A backup being written. Dropping it before `finish` deletes it.
pub struct BackupWriter {
    destination: PathBuf,
    objects: Writer,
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
            io::Result::Ok(BackupWriter { destination: destination.into(), objects, staging })
        };
        begin().map_err(|error| CliError::file(destination, error))
    }

    /// Returns the number of bytes written.
    pub fn add(&mut self, objects: Vec<(Key, Bytes)>) -> Result<u64, CliError> {
        self.objects.add(objects).map_err(|error| CliError::file(&self.destination, error))
    }

    /// Completes the manifest, fsyncs everything and moves the directory into place.
    pub fn finish(self, mut manifest: Manifest, metadata: Option<&Metadata>) -> Result<Manifest, CliError> {
        let BackupWriter { destination, objects, staging } = self;
        manifest.format = FORMAT;
        let finish = || {
            let written = objects.finish()?;
            manifest.keys = written.keys;
            manifest.bytes = written.bytes;
            manifest.checksum = written.checksum;
            if let Some(metadata) = metadata {
                let text = to_json(metadata);
                write(&staging.content().join(METADATA), &text)?;
                manifest.metadata = Some(metadata.summary(&text));
            }
            write(&staging.content().join(MANIFEST), &to_json(&manifest))?;
            staging.commit()?;
            io::Result::Ok(manifest)
        };
        finish().map_err(|error| CliError::file(&destination, error))
    }
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = create_private(path)?;
    file.write_all(content)?;
    file.sync_all()
}
