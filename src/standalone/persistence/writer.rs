//! Writes the dump and the AOF. Its methods block, so they run [on a thread](super::on_thread).
//!
//! The AOF is a copy of the dump: a file with a preamble and no commands, which every Redis from release 4 loads. It
//! cannot be a link, because Redis 6 appends to it.

use std::convert::Infallible;
use std::fs::{self, File};
use std::sync::Arc;

use kv_client::Builder;
use kv_core::bucket::MemoryPolicy;
use kv_import::export::dump::Contents;
use kv_import::export::rdb::{Version, finish_file};
use kv_import::original_server;
use kv_node::NodeHandle;
use kv_redis::persistence::groups;
use tokio::sync::{Mutex, RwLock, oneshot};

use super::aof_guard;
use super::files::{self, Files};
use super::lineage::Lineage;
use super::output::{self, Output, Pace, copy};
use super::record::{Fingerprint, KnownFile, Record};
use crate::directory::Directory;
use crate::error::{Result, in_file};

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
    pub node: NodeHandle,
    /// The ID of the store.
    pub store: String,
    /// See [`Settings::moves`](kv_redis::persistence::Settings::moves).
    pub moves: Arc<RwLock<()>>,
    /// Held while the files or the record change. A cancelled save may still be finishing.
    pub busy: Mutex<()>,
}

/// What a save knows before it takes its snapshots.
pub struct Request {
    /// It must have been read earlier, so that a concurrent write counts as unsaved.
    pub keys: Option<u64>,
    pub lineage: Lineage,
    pub targets: Targets,
    pub pace: Pace,
    /// See [`Job::Save`](kv_redis::persistence::Job::Save).
    pub opening: Option<oneshot::Sender<Infallible>>,
}

impl Writer {
    /// Returns the size.
    pub async fn save(&self, request: Request) -> Result<u64> {
        let _busy = self.busy.lock().await;
        let with_aof = request.targets.aof;
        let result = self.replace_files(request).await;
        self.files.remove_temporary(with_aof);
        result
    }

    async fn replace_files(&self, request: Request) -> Result<u64> {
        let Request { keys, lineage, targets: wanted, pace, opening } = request;
        let Files { dump, single_aof, .. } = &self.files;
        let mut record = self.record_for_save().await?;
        let contents = self.open(keys.is_some(), pace).await?;
        drop(opening);
        let data = keys.map(|keys| Fingerprint::new(keys, &contents.libraries));
        let new_dump = files::temporary(dump);
        let file = output::create(&new_dump).map_err(in_file(&new_dump))?;
        let newest = record.rdb_version;
        write_dump(contents, &file, pace, &mut record).await.map_err(in_file(&new_dump))?;
        if record.rdb_version != newest {
            // After a failure, the next save gives up the version again.
            _ = self.share_version(&record).await;
        }
        file.sync_all().map_err(in_file(&new_dump))?;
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
            aof_guard::refresh(&self.files)?;
        }

        // The data counts as saved only now that Redis would load the new files.
        record.forget_all_but(&self.files.existing()?);
        record.data = data;
        record.is_dump_outdated = !wanted.dump;
        record.write(&self.directory)?;
        Ok(bytes)
    }

    /// Writes a dump to a file without a name.
    pub async fn export(&self, keys: Option<u64>) -> Result<(File, u64)> {
        let folder = &self.directory.path;
        let contents = self.open(keys.is_some(), Pace::Background).await?;
        let file = tempfile::tempfile().map_err(in_file(folder))?;
        let mut record = self.record_for_save().await?;
        write_dump(contents, &file, Pace::Background, &mut record).await.map_err(in_file(folder))?;
        let length = file.metadata().map_err(in_file(folder))?.len();
        Ok((file, length))
    }

    /// Lets every node of a future cluster write for the server of the record.
    pub async fn share_version(&self, record: &Record) -> Result<()> {
        let client = self.client.clone().connect().await.map_err(|error| error.to_string())?;
        original_server::store(&client, record.rdb_version.map(Version)).await.map_err(|error| error.to_string())
    }

    async fn record_for_save(&self) -> Result<Record> {
        let mut record = self.record()?;
        if record.rdb_version.is_none() {
            let client = self.client.clone().connect().await.map_err(|error| error.to_string())?;
            let shared = original_server::read(&client).await.map_err(|error| error.to_string())?;
            record.rdb_version = shared.map(|version| version.0);
        }
        Ok(record)
    }

    /// `is_local` tells that the node's own replicas have every acknowledged write.
    async fn open(&self, is_local: bool, pace: Pace) -> Result<Contents> {
        let client = self.client.clone().connect().await.map_err(|error| error.to_string())?;
        let _moves = self.moves.write().await;
        let mut contents = if is_local {
            Contents::of_node(&client, || groups(&self.node)).await?
        } else {
            Contents::of_cluster(client, (pace == Pace::Background).then_some(self.node.config.node.id)).await?
        };
        let view = self.node.ring.load();
        let databases = view.buckets.databases();
        contents.cache_limit = databases.maxmemory.filter(|_| databases.maxmemory_policy != MemoryPolicy::Noeviction);
        Ok(contents)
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

    pub async fn guard_aof(&self) -> Result<()> {
        let _busy = self.busy.lock().await;
        aof_guard::place(&self.files, &self.directory)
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
            aof_guard::refresh(&self.files)?;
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

/// Gives up the version of the previous server once the data needs a newer one.
async fn write_dump(contents: Contents, file: &File, pace: Pace, record: &mut Record) -> Result<()> {
    let output = Output::buffered(file, pace).map_err(|error| error.to_string())?;
    let version = contents.write(output, record.rdb_version.map(Version)).await?;
    if record.rdb_version.take_if(|newest| version.0 > *newest).is_some() {
        log::warn!("the dump now has RDB version {}, which the previous server cannot load", version.0);
    }
    finish_file(version, file).map_err(|error| error.to_string())
}
