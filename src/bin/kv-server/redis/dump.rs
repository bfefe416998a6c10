//! Loads the RDB file at the first start. It only reads the files of Redis.

use std::path::{self, Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io, thread};

use kv_client::Builder;
use kv_import::dataset::Keys;
use kv_import::mapping::Mapping;
use kv_import::scheduler::Scheduler;
use kv_import::source::Source;
use kv_import::writer::WriteOptions;
use kv_import::{copy, rdb};
use kv_tooling::{CliError, Exit, Interrupt, MAX_IN_FLIGHT, Progress, block_on, count};
use tokio::sync::oneshot;

use super::directory::{Directory, STORE_RECORD};
use super::options::Options;
use super::{Result, in_file};

/// While this file exists, no Redis client has been served, so the data directory has only a part of a dump.
const MARKER: &str = "loading";

pub enum Dump {
    Absent,
    Ignored(PathBuf),
    Pending(PathBuf),
}

/// Call it before the node creates its data directory.
pub fn find(options: &Options, directory: &Directory) -> Result<Dump> {
    let data = directory.data();
    if directory.read(MARKER)?.is_some() {
        discard_partial_load(directory)?;
    }
    let had_store = directory.read(STORE_RECORD)?.is_some();
    let exists = fs::exists(&data).map_err(in_file(&data))?;
    // The directory may have been created or mounted before the first start.
    let has_data = exists && (had_store || !entries(&data).map_err(in_file(&data))?.is_empty());
    let has_lost_data = !exists && had_store;
    if has_lost_data && options.join.is_empty() && !options.has_new_disk {
        return Err(in_file(&data)("this node's data is missing. Put it back, or add --new-disk to start without it"));
    }
    let dump = path::absolute(&options.dump).map_err(in_file(&options.dump))?;
    // After `--new-disk`, a backup is restored, which would not replace the keys of an outdated dump.
    if has_data || has_lost_data || options.has_new_disk || !options.join.is_empty() {
        return Ok(if dump.exists() { Dump::Ignored(dump) } else { Dump::Absent });
    }
    let saved = last_change(&dump).map_err(in_file(&dump))?;
    for aof in [&options.persistence.aof_file, &options.persistence.aof_directory].map(|name| dump.with_file_name(name))
    {
        let appended = last_change(&aof).map_err(in_file(&aof))?;
        // With `appendonly yes`, Redis would load the AOF whatever its age.
        if appended.is_some() && (options.persistence.is_aof_enabled || appended >= saved) {
            return Err(in_file(&aof)(format!(
                "this append-only file (AOF) may have newer data than {}, and KV cannot read it. To import it, start \
                 Redis on it, send SHUTDOWN SAVE, move the AOF out of this directory, and start again",
                options.dump.display()
            )));
        }
    }
    if saved.is_none() {
        return Ok(Dump::Absent);
    }
    directory.write(MARKER, "")?;
    Ok(Dump::Pending(dump))
}

fn discard_partial_load(directory: &Directory) -> Result<()> {
    let data = directory.data();
    if directory.store_starts()? > 1 {
        return Err(in_file(&data)(format!(
            "a node has used this data after an incomplete load of the RDB file. To keep the data, remove the file \
             `{MARKER}` beside it. To load the RDB file again, remove the data"
        )));
    }
    for path in entries(&data).map_err(in_file(&data))? {
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.map_err(in_file(&path))?;
    }
    directory.remove(STORE_RECORD)?;
    directory.remove(MARKER)
}

/// Leaves out what a new file system has.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::exists(directory)? {
        return Ok(vec![]);
    }
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.ends_with("lost+found"));
    Ok(paths)
}

/// Of a file, or of the files in a directory. A broken link is an error.
fn last_change(path: &Path) -> io::Result<Option<SystemTime>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => Ok(None),
        Ok(metadata) if metadata.is_dir() => {
            fs::read_dir(path)?.try_fold(None, |last, entry| Ok(last.max(Some(entry?.metadata()?.modified()?))))
        }
        metadata => metadata?.modified().map(Some),
    }
}

impl Dump {
    pub async fn load(&self, directory: &Directory, client: Builder, databases: u32) -> Result<()> {
        let path = match self {
            Dump::Pending(path) if directory.read(MARKER)?.is_some() => path.clone(),
            Dump::Ignored(path) => {
                log::warn!("ignoring {}, which only the first start loads; see `kv-cli import`", path.display());
                return Ok(());
            }
            _ => return Ok(()),
        };
        let (mut sender, result) = oneshot::channel();
        thread::spawn(move || {
            let result = block_on(Box::pin(async {
                tokio::select! {
                    biased;
                    () = sender.closed() => Err(CliError::Interrupted(Exit::Terminated)),
                    result = import(&path, client, databases) => result,
                }
            }));
            _ = sender.send(result);
        });
        result.await.map_err(|error| error.to_string())?.map_err(|error| {
            format!(
                "{error}\nThe file is unchanged, and the next start loads it again. To go on without some of its \
                 keys, move it out of this directory, start, and run `kv-cli import` on it."
            )
        })?;
        directory.remove(MARKER)
    }
}

async fn import(path: &Path, client: Builder, databases: u32) -> std::result::Result<Exit, CliError> {
    log::info!("loading {}", path.display());
    let files = vec![(Source::open(path)?, path.into())];
    let (mut overview, read) = rdb::open(files, Mapping { database: None, bucket: None })?;
    if let Some(last) = overview.databases.last().filter(|last| **last >= databases) {
        return Err(CliError::file(path, format!("it has keys in database {last}; raise the directive databases")));
    }
    let options = WriteOptions { uses_commands: true, ..WriteOptions::default() };
    let mut scheduler = Scheduler::new(client.connect().await?, options, MAX_IN_FLIGHT).await;
    copy::prepare(&mut overview, &mut scheduler).await;
    let progress = &mut Progress::of_keys(overview.keys);
    let keys = Keys::spawn(read)?;
    let report = copy::copy(keys, overview.keys, &mut scheduler, progress, &mut Interrupt::ctrl_c()?).await?;
    if let Some(error) = report.source_error {
        return Err(error);
    }
    if !report.is_complete || report.tally.failed > 0 || !overview.libraries.is_complete() {
        return Err(CliError::file(path, "it was not loaded completely; the log names the keys and libraries"));
    }
    log::info!("loaded {} from {}", count(report.tally.keys, "key"), path.display());
    Ok(Exit::Done)
}
