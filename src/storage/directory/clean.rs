//! The `clean` file: the clean-shutdown marker, which lists the engine's files and their lengths.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use kv_core::sort::ColdSort;
use xxhash_rust::xxh3::xxh3_64;

use super::{ENGINE, StorageError, disk};
use crate::fjall;

pub(super) const FILE: &str = "clean";

/// Writes the marker for start number `start`. The engine must be closed.
pub(super) fn mark(directory: &Path, start: u64) -> Result<(), StorageError> {
    let body = list_files(&directory.join(ENGINE), start)?;
    let marker = format!("{body}{:016x}\n", xxh3_64(body.as_bytes()));
    disk::replace_file(directory, FILE, marker.as_bytes())
        .map_err(|error| StorageError::io(&directory.join(FILE), error))
}

/// Whether start number `start` shut down cleanly. Fails if it did and the engine's files have changed since. A marker
/// that is missing, corrupt or from another start gives `false`. Files that the engine would ignore are ignored.
///
/// A changed journal can be salvaged, so it gives `false` here and fails the opening of the engine.
pub(super) fn check(directory: &Path, start: u64) -> Result<bool, StorageError> {
    let Some(then) = listed_files(directory, start) else { return Ok(false) };
    let engine = directory.join(ENGINE);
    let now = list_files(&engine, start)?;
    let (then, now): (BTreeSet<&str>, BTreeSet<&str>) = (then.lines().collect(), now.lines().collect());
    let is_needed = |line: &&str| !disk::is_litter(name(line)) && !fjall::is_dispensable(path(line));
    let changed = Vec::from_iter(then.difference(&now).copied().filter(is_needed));
    if let Some(gone) = changed.iter().find(|line| !fjall::is_journal(path(line))) {
        let detail =
            format!("a file has been removed or resized since the last clean shutdown (name and length: {gone:?})");
        return Err(StorageError::corrupt(&engine, detail));
    }
    match added_files(&then, &now)[..] {
        [] => {}
        [only] if changed.is_empty() => return Err(StorageError::Stray { path: engine.join(only) }),
        // A journal is preallocated, so an older one can have the listed length. Moving the added files away would then
        // let an older copy of the engine start.
        [first, ..] => return Err(StorageError::corrupt(&engine, describe_added(first))),
    }
    if !changed.is_empty() {
        fjall::cut::expect_lengths(&engine, &changed)?;
    }
    Ok(changed.is_empty())
}

/// The files that only the list `now` has, and that the engine would take for its own.
pub(super) fn added_files<'a>(then: &BTreeSet<&str>, now: &BTreeSet<&'a str>) -> Vec<&'a Path> {
    let listed = BTreeSet::from_iter(then.iter().map(|line| path(line)));
    now.iter().map(|line| path(line)).filter(|file| is_numbered(file) && !listed.contains(file)).collect()
}

pub(super) fn describe_added(file: &Path) -> String {
    format!("{} did not exist at the last clean shutdown, so files may come from an older copy", file.display())
}

/// What [`list_files`] returned at the shutdown of start number `start`, if that was clean.
pub(super) fn listed_files(directory: &Path, start: u64) -> Option<String> {
    const CHECKSUM_BYTES: usize = 17;
    let marker = fs::read(directory.join(FILE)).ok()?;
    let (body, checksum) = marker.split_at_checked(marker.len().checked_sub(CHECKSUM_BYTES)?)?;
    let is_intact = checksum == format!("{:016x}\n", xxh3_64(body)).as_bytes();
    (is_intact && body.starts_with(format!("start {start}\n").as_bytes())).then(|| String::from_utf8_lossy(body).into())
}

/// The marker without its checksum: the start number, then one line per file.
pub(super) fn list_files(engine: &Path, start: u64) -> Result<String, StorageError> {
    let mut files = Vec::new();
    if engine.exists() {
        disk::visit_all(engine, &mut |path, file| {
            let name = path.strip_prefix(engine).unwrap_or(path).display().to_string();
            files.push(format!("{name} {}\n", file.len()));
        })?;
    }
    files.cold_sort();
    Ok(format!("start {start}\n{}", files.concat()))
}

fn path(line: &str) -> &Path {
    Path::new(line.rsplit_once(' ').map_or(line, |(path, _)| path))
}

fn name(line: &str) -> &OsStr {
    path(line).file_name().unwrap_or_default()
}

/// Whether the engine would take a file for one of its own, which are numbered.
fn is_numbered(path: &Path) -> bool {
    let stem = path.file_stem().and_then(OsStr::to_str).unwrap_or_default();
    stem.strip_prefix('v').unwrap_or(stem).parse::<u64>().is_ok()
}
