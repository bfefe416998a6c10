//! Keeps Redis from starting with an outdated AOF, or with none, after KV was killed.
//!
//! KV does not append to the AOF. While it runs, the AOF's manifest therefore names a missing file, whose name tells
//! the operator what to do. The manifest is a link into the store, so a copy without the store has no manifest, and
//! Redis loads the single AOF of that copy. Redis 6 knows no manifest.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::files::{self, Files};
use crate::directory::{Directory, sync};
use crate::{Result, in_file};

/// In the store's directory.
const TARGET: &str = "aof-guard";
const MANIFEST: &str = "file KV-has-newer-data.Start-kv-server-and-stop-it-with-SHUTDOWN-SAVE seq 1 type b\n";

/// For a job that copies only the AOF's directory, this folder has the AOF too. With such a copy, Redis fails instead
/// of starting empty, because it cannot create its first file under this name.
fn folder(files: &Files) -> PathBuf {
    let name = files.single_aof.file_name().unwrap_or_default();
    files::with_suffix(&files.aof_directory.join(name), ".1.base.rdb")
}

fn linked_aof(files: &Files) -> PathBuf {
    folder(files).join(files.single_aof.file_name().unwrap_or_default())
}

/// False if another manifest was copied over it.
pub fn is_placed(files: &Files) -> bool {
    let is_own_link = fs::read_link(&files.manifest).is_ok_and(|target| target.ends_with(TARGET));
    is_own_link && !fs::read(&files.manifest).is_ok_and(|text| text != MANIFEST.as_bytes())
}

/// Whether this entry of the AOF's directory belongs to the guard.
pub fn has(files: &Files, path: &Path) -> bool {
    path == files.manifest && is_placed(files) || path == folder(files) && path.is_dir()
}

/// The store must have all data of the files that are there.
pub fn place(files: &Files, directory: &Directory) -> Result<()> {
    files.move_aof_parts_aside()?;
    directory.write(TARGET, MANIFEST)?;
    if is_placed(files) && files.manifest.exists() {
        return Ok(());
    }
    let folder = folder(files);
    fs::create_dir_all(&folder).map_err(in_file(&folder))?;
    let store = match directory.path.file_name() {
        Some(name) if !files.aof_directory.is_symlink() => Path::new("..").join(name),
        _ => directory.path.clone(),
    };
    remove_file(&files.manifest)?;
    symlink(store.join(TARGET), &files.manifest).map_err(in_file(&files.manifest))?;
    refresh(files)?;
    sync(&files.aof_directory).map_err(in_file(&files.aof_directory))?;
    files.sync()
}

/// Call it when the single AOF has been replaced or moved away.
pub fn refresh(files: &Files) -> Result<()> {
    let link = linked_aof(files);
    remove_file(&link)?;
    if is_placed(files)
        && files.single_aof.exists()
        && let Err(error) = fs::hard_link(&files.single_aof, &link)
    {
        log::warn!("a copy of {} alone has no data: {error}", files.aof_directory.display());
    }
    Ok(())
}

/// Call it when the single AOF has every write, and no more can follow.
pub fn remove(files: &Files) -> Result<()> {
    if !is_placed(files) {
        return Ok(());
    }
    remove_file(&linked_aof(files))?;
    _ = fs::remove_dir(folder(files));
    remove_file(&files.manifest)?;
    sync(&files.aof_directory).map_err(in_file(&files.aof_directory))?;
    // This fails if the directory has other files.
    _ = fs::remove_dir(&files.aof_directory);
    files.sync()
}

/// Fails if a new store would start without the AOF, although a copy of its directory is there.
pub fn check_copy(files: &Files) -> Result<()> {
    let link = linked_aof(files);
    if is_placed(files) && files::exists(&link)? && !files::exists(&files.single_aof)? {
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
