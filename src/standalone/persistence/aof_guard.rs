//! Keeps Redis from starting with an outdated AOF, or with none, after KV was killed.
//!
//! KV does not append to the AOF. While it runs, the AOF's manifest therefore names a missing file, whose name tells
//! the operator what to do. The manifest is a link into the store, so a copy without the store has no manifest, and
//! Redis loads the single AOF of that copy. Redis 6 knows no manifest.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::files::{self, Files, GUARD_MANIFEST, GUARD_TARGET};
use crate::directory::{Directory, sync};
use crate::error::{Result, in_file};

fn linked_aof(files: &Files) -> PathBuf {
    files.guard_folder().join(files.single_aof.file_name().unwrap_or_default())
}

/// The store must have all data of the files that are there.
pub fn place(files: &Files, directory: &Directory) -> Result<()> {
    files.move_aof_parts_aside()?;
    directory.write(GUARD_TARGET, GUARD_MANIFEST)?;
    if files.has_guard() && files.manifest.exists() {
        return Ok(());
    }
    let folder = files.guard_folder();
    fs::create_dir_all(&folder).map_err(in_file(&folder))?;
    let store = match directory.path.file_name() {
        Some(name) if !files.aof_directory.is_symlink() => Path::new("..").join(name),
        _ => directory.path.clone(),
    };
    remove_file(&files.manifest)?;
    symlink(store.join(GUARD_TARGET), &files.manifest).map_err(in_file(&files.manifest))?;
    refresh(files)?;
    sync(&files.aof_directory).map_err(in_file(&files.aof_directory))?;
    files.sync()
}

/// Call it when the single AOF has been replaced or moved away.
pub fn refresh(files: &Files) -> Result<()> {
    let link = linked_aof(files);
    remove_file(&link)?;
    if files.has_guard()
        && files.single_aof.exists()
        && let Err(error) = fs::hard_link(&files.single_aof, &link)
    {
        log::warn!("a copy of {} alone has no data: {error}", files.aof_directory.display());
    }
    Ok(())
}

/// Call it when the single AOF has every write, and no more can follow.
pub fn remove(files: &Files) -> Result<()> {
    if !files.has_guard() {
        return Ok(());
    }
    remove_file(&linked_aof(files))?;
    _ = fs::remove_dir(files.guard_folder());
    remove_file(&files.manifest)?;
    sync(&files.aof_directory).map_err(in_file(&files.aof_directory))?;
    // This fails if the directory has other files.
    _ = fs::remove_dir(&files.aof_directory);
    files.sync()
}

/// Fails if a new store would start without the AOF, although a copy of its directory is there.
pub fn check_copy(files: &Files) -> Result<()> {
    let link = linked_aof(files);
    if files.has_guard() && files::exists(&link)? && !files::exists(&files.single_aof)? {
        let single = files.single_aof.display();
        let directory = files.aof_directory.display();
        let advice = format!("To load it, move it to {single}. Otherwise move {directory} away");
        return Err(in_file(&link)(format!("this is the last AOF that KV wrote. {advice}")));
    }
    Ok(())
}

fn remove_file(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Err(in_file(path)(error))
        }
        _ => Ok(()),
    }
}
