//! Backups on a file system. Only their owner can read them.
//!
//! What root creates gets the owner of its parent directory, so that a schedule that runs as that user can build on it
//! and prune it.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, fchown};
use std::path::{self, Path, PathBuf};

use bytes::Bytes;
use kv_cli_runtime::run_blocking;
use rustix::fs::{Mode, OFlags, mkdirat, openat};
use rustix::process::geteuid;

use crate::staging::{create_private, parent, sync_parent};
use crate::store::{FileInfo, Listing, PARTIAL, Store, StoreFuture};

pub struct LocalStore;

impl Store for LocalStore {
    fn read(&self, path: PathBuf, range: Option<Range<u64>>) -> StoreFuture<'_, Bytes> {
        blocking(move || {
            let Some(range) = range else { return Ok(fs::read(path)?.into()) };
            let mut content = vec![0; (range.end - range.start) as usize];
            File::open(path)?.read_exact_at(&mut content, range.start)?;
            Ok(content.into())
        })
    }

    fn write(&self, path: PathBuf, content: Bytes) -> StoreFuture<'_, ()> {
        blocking(move || {
            // These are the series and the backup. A missing directory above them may be an unmounted volume.
            for directory in [2, 1].into_iter().filter_map(|level| path.ancestors().nth(level)) {
                match create_directory(directory) {
                    Err(_) if directory.is_dir() => {}
                    created => created.and_then(|()| sync_parent(directory))?,
                }
            }
            let partial = path.with_added_extension(PARTIAL);
            let mut file = create_file(&partial)?;
            file.write_all(&content)?;
            file.sync_all()?;
            fs::rename(partial, &path)?;
            sync_parent(&path)
        })
    }

    fn list(&self, path: PathBuf) -> StoreFuture<'_, Listing> {
        blocking(move || {
            let mut listing = Listing::default();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                let Ok(name) = entry.file_name().into_string() else { continue };
                let found = match entry.path().metadata() {
                    Err(error) if error.kind() == io::ErrorKind::NotFound || entry.path().is_symlink() => continue,
                    found => found?,
                };
                if !found.is_dir() {
                    let modified_ms = u64::try_from(found.mtime()).unwrap_or(0).saturating_mul(1000);
                    listing.files.insert(name, FileInfo { bytes: found.len(), modified_ms });
                } else if !entry.path().is_symlink() {
                    listing.directories.insert(name);
                }
            }
            Ok(listing)
        })
    }

    fn delete(&self, path: PathBuf) -> StoreFuture<'_, ()> {
        blocking(move || fs::remove_file(&path).and_then(|()| sync_parent(&path)))
    }

    fn canonical_name(&self, path: &Path) -> String {
        // The directory does not exist before its first backup.
        let in_parent = || Some(parent(path).canonicalize().ok()?.join(path.file_name()?));
        let real = path.canonicalize().ok().or_else(in_parent).or_else(|| path::absolute(path).ok());
        PathBuf::from_iter(real.as_deref().unwrap_or(path)).display().to_string()
    }

    fn remove_directory(&self, path: &Path) {
        _ = fs::remove_dir(path);
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    if !geteuid().is_root() {
        return DirBuilder::new().mode(0o700).create(path);
    }
    let parent = File::open(parent(path))?;
    mkdirat(&parent, path.file_name().unwrap_or_default(), Mode::RWXU)?;
    open_for_owner(&parent, path, OFlags::DIRECTORY).map(drop)
}

fn create_file(path: &Path) -> io::Result<File> {
    if !geteuid().is_root() {
        return create_private(path);
    }
    open_for_owner(&File::open(parent(path))?, path, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)
}

/// Works on descriptors, because the owner of `parent` could replace a path with a symbolic link.
fn open_for_owner(parent: &File, path: &Path, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(openat(parent, path.file_name().unwrap_or_default(), flags, Mode::RUSR | Mode::WUSR)?);
    let owner = parent.metadata()?;
    // Some network file systems refuse this. The other user's runs then skip this backup.
    _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
    Ok(file)
}

fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> StoreFuture<'static, T> {
    Box::pin(async { run_blocking(work).await? })
}
