//! Finds the files that Redis would load, and moves them to other names.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use kv_import::aof::manifest;

use crate::directory::sync;
use crate::error::{Result, in_file};
use crate::options::Options;

/// In the store's directory.
pub const GUARD_TARGET: &str = "aof-guard";
pub const GUARD_MANIFEST: &str = "file KV-has-newer-data.Start-kv-server-and-stop-it-with-SHUTDOWN-SAVE seq 1 type b\n";
/// For a file that KV has not written.
pub const KEPT: &str = ".before-kv";
/// For a file that the save points can no longer update.
pub const OUTDATED: &str = ".outdated";
/// For a file with writes that the store has lost.
pub const BEFORE_LOSS: &str = ".before-loss";
const TEMPORARY: &str = ".kv-temp";

#[derive(Clone)]
pub struct Files {
    pub dump: PathBuf,
    /// The AOF of Redis 6. Later releases load it too, unless there is a manifest.
    pub single_aof: PathBuf,
    pub aof_directory: PathBuf,
    pub manifest: PathBuf,
}

impl Files {
    pub fn of(options: &Options) -> Files {
        let dump = options.dir.join(&options.dump);
        let aof_directory = dump.with_file_name(&options.persistence.aof_directory);
        Files {
            single_aof: dump.with_file_name(&options.persistence.aof_file),
            manifest: with_suffix(&aof_directory.join(&options.persistence.aof_file), ".manifest"),
            aof_directory,
            dump,
        }
    }

    /// The dump and all files of the AOF, as far as they exist.
    pub fn existing(&self) -> Result<Vec<PathBuf>> {
        let mut paths = vec![];
        for path in [&self.dump, &self.single_aof] {
            if exists(path)? {
                paths.push(path.clone());
            }
        }
        Ok([paths, self.aof_parts()?].concat())
    }

    /// For a job that copies only the AOF's directory, this folder has the AOF too. With such a copy, Redis fails
    /// instead of starting empty, because it cannot create its first file under this name.
    pub fn guard_folder(&self) -> PathBuf {
        let name = self.single_aof.file_name().unwrap_or_default();
        with_suffix(&self.aof_directory.join(name), ".1.base.rdb")
    }

    /// Whether the manifest is that of the [guard](super::aof_guard). False if another manifest was copied over it.
    pub fn has_guard(&self) -> bool {
        let is_own_link = fs::read_link(&self.manifest).is_ok_and(|target| target.ends_with(GUARD_TARGET));
        is_own_link && !fs::read(&self.manifest).is_ok_and(|text| text != GUARD_MANIFEST.as_bytes())
    }

    /// Whether this entry of the AOF's directory belongs to the guard.
    fn is_part_of_guard(&self, path: &Path) -> bool {
        path == self.manifest && self.has_guard() || path == self.guard_folder() && path.is_dir()
    }

    /// The manifest is first. Other servers may have their files in the same directory.
    fn aof_parts(&self) -> Result<Vec<PathBuf>> {
        if !exists(&self.aof_directory)? {
            return Ok(vec![]);
        }
        let name = self.single_aof.file_name().unwrap_or_default();
        let prefix = [name.as_encoded_bytes(), b"."].concat();
        let mut parts = vec![];
        for entry in fs::read_dir(&self.aof_directory).map_err(in_file(&self.aof_directory))? {
            let entry = entry.map_err(in_file(&self.aof_directory))?;
            if entry.file_name() == name || entry.file_name().as_encoded_bytes().starts_with(&prefix) {
                parts.push(entry.path());
            }
        }
        parts.retain(|path| !self.is_part_of_guard(path));
        parts.sort_by_key(|path| *path != self.manifest);
        Ok(parts)
    }

    /// The files with the data of the AOF, in order.
    pub fn aof_to_load(&self) -> Result<Vec<PathBuf>> {
        if self.has_guard() || !exists(&self.manifest)? {
            if exists(&self.single_aof)? {
                return Ok(vec![self.single_aof.clone()]);
            }
            return Err(in_file(&self.manifest)("it is missing, but other files of the AOF exist; put it back"));
        }
        let text = fs::read(&self.manifest).map_err(in_file(&self.manifest))?;
        let mut paths = vec![];
        for name in manifest::parse(&text).map_err(in_file(&self.manifest))? {
            let path = self.aof_directory.join(&name);
            // Redis writes the manifest before it moves a single file into the directory.
            let is_unmoved = self.single_aof.ends_with(&name) && !exists(&path)?;
            paths.push(if is_unmoved { self.single_aof.clone() } else { path });
        }
        Ok(paths)
    }

    /// Whether one of these files of the AOF has data that may be newer than the dump.
    pub fn is_newer_than_dump(&self, aof: &[PathBuf]) -> Result<bool> {
        let saved = if exists(&self.dump)? { Some(modified(&self.dump)?) } else { None };
        for path in aof.iter().filter(|path| **path != self.manifest) {
            if Some(modified(path)?) >= saved {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub fn has_aof_parts(&self) -> Result<bool> {
        Ok(!self.aof_parts()?.is_empty())
    }

    /// Without the manifest, which moves first, Redis loads the single file.
    pub fn move_aof_parts_aside(&self) -> Result<()> {
        let parts = self.aof_parts()?;
        if parts.is_empty() {
            return Ok(());
        }
        let kept = unused_name(&self.aof_directory, KEPT);
        fs::create_dir(&kept).map_err(in_file(&kept))?;
        for path in parts {
            if let Err(error) = fs::rename(&path, kept.join(path.file_name().unwrap_or_default())) {
                _ = fs::remove_dir(&kept);
                return Err(format!("cannot move {} to {}: {error}", path.display(), kept.display()));
            }
        }
        [&kept, &self.aof_directory].into_iter().try_for_each(|path| sync(path).map_err(in_file(path)))?;
        log::info!("the AOF of Redis is now in {}, which you may delete", kept.display());
        // This fails if the directory has other files.
        _ = fs::remove_dir(&self.aof_directory);
        self.sync()
    }

    /// Those of a save that has failed or was killed.
    pub fn remove_temporary(&self, with_aof: bool) {
        _ = fs::remove_file(temporary(&self.dump));
        if with_aof {
            _ = fs::remove_file(temporary(&self.single_aof));
        }
    }

    pub fn folder(&self) -> &Path {
        self.dump.parent().unwrap_or(Path::new("."))
    }

    pub fn sync(&self) -> Result<()> {
        sync(self.folder()).map_err(in_file(self.folder()))
    }
}

/// A broken link is an error, because its target may be on a disk that is not mounted.
pub fn exists(path: &Path) -> Result<bool> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => Ok(false),
        result => result.map(|_| true).map_err(in_file(path)),
    }
}

pub fn temporary(path: &Path) -> PathBuf {
    with_suffix(path, TEMPORARY)
}

/// Gives the file another name. If the file system has hard links, the old name remains until it is replaced.
pub fn keep(path: &Path) -> Result<()> {
    let kept = unused_name(path, KEPT);
    let result = fs::hard_link(path, &kept).or_else(|_| fs::rename(path, &kept));
    result.map_err(|error| format!("cannot keep {} as {}: {error}", path.display(), kept.display()))?;
    log::info!("KV has not written {}, and keeps it as {}, which you may delete", path.display(), kept.display());
    Ok(())
}

pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

/// The path with the suffix, and if necessary with a number.
pub fn unused_name(path: &Path, suffix: &str) -> PathBuf {
    let mut candidate = with_suffix(path, suffix);
    let mut number = 1;
    while candidate.symlink_metadata().is_ok() {
        number += 1;
        candidate = with_suffix(path, &format!("{suffix}.{number}"));
    }
    candidate
}

fn modified(path: &Path) -> Result<SystemTime> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).map_err(in_file(path))
}
