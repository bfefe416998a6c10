//! Decides at a start whether to load the files of Redis.
//!
//! A new store loads what Redis would. Later, a file that the store has neither loaded nor written is a restore or a
//! return from Redis. It replaces the store only if the last save has all of the store's data. The old store moves
//! aside, and moves back if the load does not complete.

use std::path::{Path, PathBuf};
use std::{fs, io};

use kv_client::Builder;
use kv_node::NodeHandle;

use super::directory::{Directory, STORE_RECORD, sync};
use super::error::{Result, in_file};
use super::options::Options;
use super::persistence::aof_guard;
use super::persistence::files::{Files, KEPT, OUTDATED, exists, unused_name, with_suffix};
use super::persistence::load::Source;
use super::persistence::record::{Fingerprint, KnownFile, RECORD, Record};
use super::persistence::saver::Saver;
use super::{access, databases};

/// While this file exists, no Redis client has been served, so the data directory has only a part of a dump. It holds
/// the name of the folder with the replaced store, if there is one.
const MARKER: &str = "loading";
/// The files that belong to a store, besides its data directory.
const STORE_FILES: [&str; 2] = [STORE_RECORD, RECORD];

pub enum Dump {
    /// There is nothing to load.
    Absent,
    Ignored(PathBuf),
    Pending(Source),
    /// Only the running node can tell whether it has had writes since its last save. If so, this is the error.
    Undecided(String),
}

/// Prepares the directory for the node. Call it before each run of the node.
pub fn prepare(options: &Options, directory: &Directory) -> Result<Dump> {
    let dump = find(options, directory)?;
    if !directory.has_store()? {
        databases::forget_applied(directory)?;
        directory.remove(access::APPLIED)?;
    }
    directory.prepare(options)?;
    if matches!(dump, Dump::Pending(_) | Dump::Undecided(_)) {
        directory.hide_certificate()?;
    } else {
        directory.publish_certificate()?;
    }
    Ok(dump)
}

pub fn find(options: &Options, directory: &Directory) -> Result<Dump> {
    let data = directory.data();
    if let Some(replaced) = directory.read(MARKER)? {
        undo_partial_load(directory, replaced.trim())?;
    }
    let had_store = directory.read(STORE_RECORD)?.is_some();
    if !had_store && !directory.has_store()? {
        directory.mark_as_migrated()?;
    }
    let exists = fs::exists(&data).map_err(in_file(&data))?;
    // The directory may have been created or mounted before the first start.
    let has_data = exists && (had_store || !entries(&data).map_err(in_file(&data))?.is_empty());
    let has_lost_data = !exists && had_store;
    let files = Files::of(options);
    if has_lost_data && options.join.is_empty() && !options.has_new_disk {
        let advice = if directory.is_migrated()? { dump_advice(directory, &files) } else { String::new() };
        return Err(in_file(&data)(format!(
            "this node's data is missing. Put it back, or add --new-disk to start without it{advice}"
        )));
    }
    // After `--new-disk`, a backup is restored, which would not replace the keys of an outdated dump.
    if !has_data && !has_lost_data && !options.has_new_disk && options.join.is_empty() {
        return first_start(options, directory, &files);
    }
    if !directory.is_migrated()? {
        return Ok(Dump::Absent);
    }
    let record = if has_data { Record::read(directory)? } else { None };
    if let Some(record) = record {
        return later_start(options, directory, &files, record);
    }
    record_as_outdated(directory, &files)?;
    Ok(if files.dump.exists() { Dump::Ignored(files.dump) } else { Dump::Absent })
}

/// Release 0.1.6 never updated the files of Redis. They move aside, so that no backup job and no Redis gets old data.
/// Call it once the start can no longer be refused.
pub fn migrate(options: &Options, directory: &Directory) -> Result<()> {
    if directory.is_migrated()? {
        return Ok(());
    }
    let files = Files::of(options);
    if let Err(error) = move_outdated_aside(&files, options.persistence.is_aof_enabled) {
        log::warn!("the files of Redis have old data until the next save: {error}");
    }
    // After a kill, a start would take a file that an old record lacks for a restore.
    directory.remove(RECORD)?;
    directory.mark_as_migrated()?;
    record_as_outdated(directory, &files)
}

fn move_outdated_aside(files: &Files, with_aof: bool) -> Result<()> {
    for path in [Some(&files.dump), with_aof.then_some(&files.single_aof)].into_iter().flatten() {
        if exists(path)? {
            let kept = unused_name(path, KEPT);
            fs::rename(path, &kept).map_err(in_file(path))?;
            log::warn!("release 0.1.6 did not update {}, so it was moved to {}", path.display(), kept.display());
        }
    }
    if with_aof {
        files.move_aof_parts_aside()?;
    }
    files.sync()
}

/// For files that are older than the store's data. The first save keeps them under another name.
fn record_as_outdated(directory: &Directory, files: &Files) -> Result<()> {
    let mut record = Record::new(directory);
    record.files = KnownFile::read_all(&files.existing()?)?;
    record.write(directory)
}

/// How to replace a lost store by its last dump, if there is one.
fn dump_advice(directory: &Directory, files: &Files) -> String {
    let store = directory.path.display();
    let outdated = with_suffix(&files.dump, OUTDATED);
    if files.dump.exists() {
        format!(". To load the last dump instead, move {store} away")
    } else if outdated.exists() {
        let dump = files.dump.display();
        format!(". To load the last dump instead, rename {} to {dump}, and move {store} away", outdated.display())
    } else {
        String::new()
    }
}

fn first_start(options: &Options, directory: &Directory, files: &Files) -> Result<Dump> {
    if options.persistence.is_aof_enabled {
        aof_guard::check_copy(files)?;
    }
    let source = choose_source(options, files, &files.existing()?)?;
    let mut record = Record::new(directory);
    record.data = Some(Fingerprint::default());
    record.write(directory)?;
    let Some(source) = source else { return Ok(Dump::Absent) };
    directory.write(MARKER, "")?;
    Ok(Dump::Pending(source))
}

fn later_start(options: &Options, directory: &Directory, files: &Files, mut record: Record) -> Result<Dump> {
    let mut unknown = files.existing()?;
    record.follow_copy(directory, &unknown)?;
    unknown.retain(|path| record.find(path).is_none());
    let Some(source) = choose_source(options, files, &unknown)? else { return Ok(Dump::Absent) };
    let is_single_node = options.join.is_empty();
    if is_single_node && record.current_after_start == Some(directory.store_starts()?) {
        move_store_aside(directory)?;
        return Ok(Dump::Pending(source));
    }
    let aof_note = match source {
        Source::Dump(_) if options.persistence.is_aof_enabled => " and the AOF",
        _ => "",
    };
    let refusal = format!(
        "{} is not the file that KV last loaded or wrote, and KV may have writes that no dump has. Nothing was \
         changed. Choose one:\n\
         - To keep KV's data, move away: {}\n\
         - To load Redis's data instead, move {}{aof_note} away. In a cluster, use `kv-cli import`",
        source.path().display(),
        Vec::from_iter(unknown.iter().map(|path| path.display().to_string())).join(" "),
        directory.path.display()
    );
    if is_single_node && record.data.is_some() { Ok(Dump::Undecided(refusal)) } else { Err(refusal) }
}

/// `unknown` are the files whose data the store does not have.
fn choose_source(options: &Options, files: &Files, unknown: &[PathBuf]) -> Result<Option<Source>> {
    let (dump, aof): (Vec<_>, Vec<_>) = unknown.iter().cloned().partition(|path| *path == files.dump);
    // With `appendonly yes`, Redis loads the AOF whatever its age.
    if !aof.is_empty() && options.persistence.is_aof_enabled {
        return Ok(Some(Source::Aof(files.aof_to_load()?)));
    }
    if files.is_newer_than_dump(&aof)? {
        return Err(in_file(&aof[0])(format!(
            "this append-only file (AOF) may have newer data than {}. To load it, add `appendonly yes`. Otherwise move \
             the AOF out of this directory",
            options.dump.display()
        )));
    }
    Ok(dump.into_iter().next().map(Source::Dump))
}

/// The rename of the data directory is the step that [`undo_partial_load`] goes by.
fn move_store_aside(directory: &Directory) -> Result<()> {
    let aside = unused_name(&directory.path.join("replaced"), "");
    let name = aside.file_name().unwrap_or_default().to_string_lossy();
    directory.write(MARKER, &name)?;
    fs::create_dir(&aside).map_err(in_file(&aside))?;
    for file in STORE_FILES {
        if let Some(text) = directory.read(file)? {
            directory.write(&format!("{name}/{file}"), &text)?;
        }
    }
    sync(&aside).map_err(in_file(&aside))?;
    fs::rename(directory.data(), aside.join("data")).map_err(|error| {
        let data = directory.data();
        format!("cannot move {} aside to load another dump: {error}; move its contents away", data.display())
    })?;
    sync(&aside).and_then(|()| sync(&directory.path)).map_err(in_file(&aside))?;
    directory.remove(STORE_RECORD)
}

fn undo_partial_load(directory: &Directory, replaced: &str) -> Result<()> {
    if replaced.is_empty() {
        discard_data(directory)?;
        return directory.remove(MARKER);
    }
    let aside = directory.path.join(replaced);
    let old_data = aside.join("data");
    // Otherwise the data directory is the old one: it has not moved yet, or has moved back already.
    if fs::exists(&old_data).map_err(in_file(&old_data))? {
        discard_data(directory)?;
        for file in STORE_FILES {
            if let Some(text) = directory.read(&format!("{replaced}/{file}"))? {
                directory.write(file, &text)?;
            }
        }
        fs::rename(&old_data, directory.data()).map_err(in_file(&old_data))?;
        sync(&aside).and_then(|()| sync(&directory.path)).map_err(in_file(&aside))?;
    }
    directory.remove(MARKER)?;
    for file in STORE_FILES {
        _ = fs::remove_file(aside.join(file));
    }
    _ = fs::remove_dir(&aside);
    Ok(())
}

fn discard_data(directory: &Directory) -> Result<()> {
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
    directory.remove(STORE_RECORD)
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

impl Dump {
    /// Returns whether it has loaded something.
    pub async fn load(
        &self,
        options: &Options,
        directory: &Directory,
        node: &NodeHandle,
        client: &Builder,
        saver: &Saver<'_>,
    ) -> Result<bool> {
        if let Dump::Ignored(path) = self {
            log::warn!("ignoring {}, which only the first start loads; see `kv-cli import`", path.display());
        }
        // After an in-process restart, the load may be complete.
        let (Dump::Pending(source), Some(replaced)) = (self, directory.read(MARKER)?) else { return Ok(false) };
        // The node has lost its disk and rejoined its cluster, whose keys the file would overwrite.
        if node.ring.load().ring.members().len() > 1 {
            log::warn!("ignoring {}, because this node has rejoined its cluster", source.path().display());
            record_as_outdated(directory, &Files::of(options))?;
            return directory.remove(MARKER).map(|()| false);
        }
        if matches!(source, Source::Aof(_)) && directory.store_starts()? > 1 {
            return Err(in_file(&directory.data())("the node has restarted while it loaded the AOF; remove this data"));
        }
        let load = async {
            let record = source.load(options, directory, node, client, saver).await?;
            // Once the marker is gone, a refused start could no longer return to the replaced store.
            if !replaced.is_empty() {
                databases::check_size(options, node, record.loaded_cache_limit).await?;
            }
            Ok::<_, String>(record)
        };
        let record = load.await.map_err(|error| {
            let alternative = match source {
                _ if !replaced.is_empty() => "To return to KV's earlier data, move the file away.",
                Source::Dump(_) if error.contains("invalid RDB file") => "Replace it with an intact copy.",
                Source::Dump(_) => {
                    "To go on without some of its keys, move it out of this directory, start, and run `kv-cli import` \
                     on it."
                }
                Source::Aof(_) => "If Redis loads it, send Redis SHUTDOWN SAVE and move the AOF away.",
            };
            format!("{error}\nThe file is unchanged, and the next start loads it again. {alternative}")
        })?;
        record.write(directory)?;
        directory.remove(MARKER)?;
        if !replaced.is_empty() {
            log::warn!("KV's earlier data is in {}, which you may delete", directory.path.join(replaced).display());
        }
        Ok(true)
    }
}
