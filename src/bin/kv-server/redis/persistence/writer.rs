//! Writes the dump and the AOF. Its methods block, so they run [on a thread](super::on_thread).
//!
//! The AOF is a copy of the dump: a file with a preamble and no commands, which every Redis from release 4 loads. It
//! cannot be a link, because Redis 6 appends to it.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::sync::Arc;

use kv_cli_runtime::Progress;
use kv_client::Builder;
use kv_core::id::NodeId;
use kv_import::export::Origin;
use kv_import::export::rdb::{RdbBody, RdbExport, Version};
use tokio::sync::{Mutex, RwLock};

use super::files::{self, Files};
use super::lineage::Lineage;
use super::output::{Output, Pace, copy};
use super::record::{Fingerprint, KnownFile, Record};
use crate::redis::directory::Directory;
use crate::redis::{Result, in_file};

/// The files that a save replaces.
#[derive(Clone, Copy)]
pub struct Targets {
    pub dump: bool,
    pub aof: bool,
}

pub struct Writer {
    pub directory: Arc<Directory>,
    pub files: Files,
    pub client: Builder,
    pub node: NodeId,
    /// The ID of the store.
    pub store: String,
    /// See [`Settings::moves`](kv_redis::persistence::Settings::moves).
    pub moves: Arc<RwLock<()>>,
    /// Held while the files or the record change. A cancelled save may still be finishing.
    pub busy: Mutex<()>,
}

impl Writer {
    /// `keys` must have been read before the call, so that a concurrent write counts as unsaved. Returns the size.
    pub async fn save(&self, keys: Option<u64>, lineage: Lineage, targets: Targets, pace: Pace) -> Result<u64> {
        let _busy = self.busy.lock().await;
        let result = self.replace_files(keys, lineage, targets, pace).await;
        self.files.remove_temporary(targets.aof);
        result
    }

    async fn replace_files(&self, keys: Option<u64>, lineage: Lineage, wanted: Targets, pace: Pace) -> Result<u64> {
        let Files { dump, single_aof, .. } = &self.files;
        let mut record = self.record()?;
        let new_dump = files::temporary(dump);
        let mut output = Output::create(&new_dump, pace).map_err(in_file(&new_dump))?;
        let data = Fingerprint::read(keys, &self.client).await?;
        let mut body = self.encode(&mut record, pace).await?;
        body.write_file(&mut output).and_then(|()| Output::finish(output)).map_err(in_file(&new_dump))?;
        drop(body);
        let mut targets = if wanted.dump { vec![dump] } else { vec![] };
        if wanted.aof {
            let new_aof = files::temporary(single_aof);
            copy(&new_dump, &new_aof, pace).map_err(in_file(&new_aof))?;
            targets.push(single_aof);
        }

        // The record learns of the new files first. After a kill, a start would otherwise take them for a restore.
        let mut bytes = 0;
        for target in &targets {
            let mut known = KnownFile::read(&files::temporary(target))?;
            known.writer = Some(self.store.clone());
            bytes = known.bytes();
            record.files.push(known);
        }
        record.lineage = lineage;
        record.write(&self.directory)?;
        for target in targets {
            if files::exists(target)? && !record.is_written_by(target, &self.store) {
                files::keep(target)?;
                self.files.sync()?;
            }
            fs::rename(files::temporary(target), target).map_err(in_file(target))?;
        }
        self.files.sync()?;
        if wanted.aof {
            self.files.move_aof_parts_aside()?;
        }

        // The data counts as saved only now that Redis would load the new files.
        record.forget_all_but(&self.files.existing()?);
        record.data = data;
        record.is_dump_outdated = !wanted.dump;
        record.write(&self.directory)?;
        Ok(bytes)
    }

    /// Writes a dump to a file without a name.
    pub async fn export(&self) -> Result<(File, u64)> {
        let mut body = self.encode(&mut self.record()?, Pace::Background).await?;
        let mut write = || -> io::Result<(File, u64)> {
            let mut output = BufWriter::new(tempfile::tempfile()?);
            body.write_file(&mut output)?;
            let file = output.into_inner()?;
            let length = file.metadata()?.len();
            Ok((file, length))
        };
        write().map_err(in_file(&self.directory.path))
    }

    /// Gives up the version of the previous server once the data needs a newer one.
    async fn encode(&self, record: &mut Record, pace: Pace) -> Result<RdbBody> {
        let body = self.encode_as(record.rdb_version.map(Version), pace).await?;
        if record.rdb_version.take_if(|newest| body.version.0 > *newest).is_some() {
            log::warn!("the dump now has RDB version {}, which the previous server cannot load", body.version.0);
        }
        Ok(body)
    }

    async fn encode_as(&self, version: Option<Version>, pace: Pace) -> Result<RdbBody> {
        let client = self.client.clone().connect().await.map_err(|error| error.to_string())?;
        let export = RdbExport { origin: Origin::Cluster(client), bucket: None, prefix: b"", version };
        let moves = self.moves.write().await;
        let resume_moves = Box::new(move || drop(moves));
        let serving = (pace == Pace::Background).then_some(self.node);
        export.encode_in_server(serving, resume_moves, &mut Progress::hidden()).await.map_err(|error| error.to_string())
    }

    /// Whether the store has had no write since its last load or save.
    pub async fn is_unchanged(&self, keys: Option<u64>) -> Result<bool> {
        let _busy = self.busy.lock().await;
        let data = Fingerprint::read(keys, &self.client).await?;
        Ok(data.is_some() && data == self.record()?.data)
    }

    /// Whether all functions of the last save are gone, as after a salvage of the coordination service, which has them.
    pub async fn has_lost_functions(&self, keys: Option<u64>) -> Result<bool> {
        if !self.record()?.data.is_some_and(|saved| saved.has_libraries()) {
            return Ok(false);
        }
        Ok(Fingerprint::read(keys, &self.client).await?.is_some_and(|current| !current.has_libraries()))
    }

    /// Whether the files that Redis would load are those of the last save.
    pub fn has_own_files(&self, with_aof: bool) -> Result<bool> {
        let record = self.record()?;
        let Files { dump, single_aof, .. } = &self.files;
        if record.is_dump_outdated || !record.is_written_by(dump, &self.store) {
            return Ok(false);
        }
        // An AOF from an earlier save is outdated if `appendonly` was off meanwhile.
        let is_copy = record.find(single_aof).zip(record.find(dump)).is_some_and(|(aof, dump)| aof.is_copy_of(dump));
        Ok(!with_aof || is_copy && !self.files.has_aof_parts()?)
    }

    /// Call it when no client can write any more.
    pub async fn mark_as_current(&self) -> Result<()> {
        let _busy = self.busy.lock().await;
        let mut record = self.record()?;
        record.current_after_start = Some(self.directory.store_starts()?);
        record.write(&self.directory)
    }

    /// Renames the files, so that a backup job fails instead of copying old data.
    pub async fn move_aside(&self, with_aof: bool) -> Result<()> {
        let _busy = self.busy.lock().await;
        let mut record = self.record()?;
        let Files { dump, single_aof, .. } = &self.files;
        for path in [Some(dump), with_aof.then_some(single_aof)].into_iter().flatten() {
            if !files::exists(path)? {
                continue;
            }
            let aside = match record.is_written_by(path, &self.store) {
                true => files::with_suffix(path, files::OUTDATED),
                false => files::unused_name(path, files::KEPT),
            };
            fs::rename(path, &aside).map_err(in_file(path))?;
            log::warn!("{} is outdated, and was moved to {}", path.display(), aside.display());
        }
        if with_aof {
            self.files.move_aof_parts_aside()?;
        }
        self.files.sync()?;
        record.forget_all_but(&self.files.existing()?);
        record.write(&self.directory)
    }

    /// Renames the files, so that no save replaces them, and so that putting one back counts as a restore.
    pub async fn keep_after_loss(&self) -> Result<()> {
        let _busy = self.busy.lock().await;
        let mut record = self.record()?;
        for path in [&self.files.dump, &self.files.single_aof] {
            if record.is_written_by(path, &self.store) {
                let kept = files::unused_name(path, files::BEFORE_LOSS);
                fs::rename(path, &kept).map_err(in_file(path))?;
                log::warn!(
                    "the store may have lost writes that its last save has, so that file is now {}. To add its keys, \
                     run `kv-cli import --skip-existing` on it",
                    kept.display()
                );
            }
        }
        self.files.sync()?;
        record.forget_all_but(&self.files.existing()?);
        record.lineage = Lineage::default();
        record.data = None;
        record.write(&self.directory)
    }

    pub fn record(&self) -> Result<Record> {
        Ok(Record::read(&self.directory)?.unwrap_or_else(|| Record::new(&self.directory)))
    }
}
