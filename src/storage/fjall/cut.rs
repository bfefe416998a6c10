//! What a database records about the cuts of its journals.
//!
//! ```text
//! journal-cut       the cut that the node has yet to report
//! journal-lengths   the journals that have changed since a clean shutdown, and their lengths then
//! inconsistent      exists if the data has later batches without some earlier ones
//! cut/              copies of the data that was cut
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::home::JournalCut;
use crate::{StorageError, disk};

const REPORT: &str = "journal-cut";
const LENGTHS: &str = "journal-lengths";
const INCONSISTENT: &str = "inconsistent";
pub(super) const COPIES: &str = "cut";

/// The first line of a report. Any other means that fsynced writes are missing, so a damaged report does too.
const UNSYNCED: &str = "unsynced";

pub(crate) fn load(database: &Path) -> Result<Option<JournalCut>, StorageError> {
    Ok(read(database, REPORT)?.map(|report| {
        let (kind, detail) = report.split_once('\n').unwrap_or(("", "a journal was cut"));
        JournalCut { detail: detail.into(), lacks_synced_writes: kind != UNSYNCED }
    }))
}

/// Keeps an earlier report that is at least as serious.
pub(crate) fn record(database: &Path, cut: &JournalCut) -> Result<(), StorageError> {
    log::warn!("{}: {}", database.display(), cut.detail);
    if load(database)?.is_some_and(|earlier| earlier.lacks_synced_writes || !cut.lacks_synced_writes) {
        return Ok(());
    }
    let kind = if cut.lacks_synced_writes { "fsynced" } else { UNSYNCED };
    write(database, REPORT, format!("{kind}\n{}", cut.detail).as_bytes())
}

pub(crate) fn clear(database: &Path) -> Result<(), StorageError> {
    remove(database, REPORT)
}

pub(super) fn mark_inconsistent(database: &Path) -> Result<(), StorageError> {
    write(database, INCONSISTENT, &[])
}

pub(super) fn is_inconsistent(database: &Path) -> Result<bool, StorageError> {
    Ok(read(database, INCONSISTENT)?.is_some())
}

/// Keeps the database from opening until the journals are restored or salvaged. Each line is a name and a length.
pub(crate) fn expect_lengths(database: &Path, lines: &[&str]) -> Result<(), StorageError> {
    write(database, LENGTHS, lines.join("\n").as_bytes())
}

/// The journals that are missing or lack their expected length.
pub(super) fn resized_journals(database: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let lines = read(database, LENGTHS)?.unwrap_or_default();
    let expected = lines.lines().filter_map(|line| line.split_once(' '));
    let resized = expected.filter_map(|(name, length)| {
        let path = database.join(name);
        let is_intact = fs::metadata(&path).is_ok_and(|file| length.parse() == Ok(file.len()));
        (!is_intact).then_some(path)
    });
    Ok(resized.collect())
}

pub(super) fn clear_lengths(database: &Path) -> Result<(), StorageError> {
    remove(database, LENGTHS)
}

/// Durably stores what is about to be removed from `journal`, under an unused name.
pub(super) fn keep_copy(database: &Path, journal: &Path, content: &[u8]) -> Result<(), StorageError> {
    let folder = database.join(COPIES);
    let at_folder = |error| StorageError::io(&folder, error);
    fs::create_dir_all(&folder).and_then(|()| disk::sync_directory(database)).map_err(at_folder)?;
    let name = |copy: u32| format!("{copy}-{}", journal.file_name().unwrap_or_default().display());
    let mut copy = 1;
    while folder.join(name(copy)).try_exists().map_err(at_folder)? {
        copy += 1;
    }
    write(&folder, &name(copy), content)
}

pub(super) fn write(directory: &Path, name: &str, content: &[u8]) -> Result<(), StorageError> {
    disk::replace_file(directory, name, content).map_err(|error| StorageError::io(&directory.join(name), error))
}

fn read(database: &Path, name: &str) -> Result<Option<String>, StorageError> {
    Ok(disk::read_if_exists(&database.join(name))?.map(|content| String::from_utf8_lossy(&content).into()))
}

fn remove(database: &Path, name: &str) -> Result<(), StorageError> {
    let path = database.join(name);
    match fs::remove_file(&path).and_then(|()| disk::sync_directory(database)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(StorageError::io(&path, error)),
        _ => Ok(()),
    }
}
