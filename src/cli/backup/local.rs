//! Backups on a file system. Only their owner can read them.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::place::{FileInfo, Listing, Store, StoreFuture};
use crate::staging::{create_private, sync_parent};

/// The extension of a file that is being written.
pub const PARTIAL: &str = "kv-partial";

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
                match DirBuilder::new().mode(0o700).create(directory) {
                    Err(_) if directory.is_dir() => {}
                    created => created.and_then(|()| sync_parent(directory))?,
                }
            }
            let partial = path.with_added_extension(PARTIAL);
            let mut file = create_private(&partial)?;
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
                let (Ok(name), Ok(found)) = (entry.file_name().into_string(), entry.path().metadata()) else {
                    continue;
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

    fn remove_directory(&self, path: &Path) {
        _ = fs::remove_dir(path);
    }
}

fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> StoreFuture<'static, T> {
    Box::pin(async { tokio::task::spawn_blocking(work).await? })
}
