//! The interface of a file system or an object storage.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::BoxFuture;

/// The extension of a local file that is being written.
pub const PARTIAL: &str = "kv-partial";

pub type StoreFuture<'a, T> = BoxFuture<'a, io::Result<T>>;

/// Every operation sees the effects of those that finished before it began. [`io::ErrorKind::TimedOut`] means an
/// outage.
pub trait Store: Send + Sync {
    fn read(&self, path: PathBuf, range: Option<Range<u64>>) -> StoreFuture<'_, Bytes>;
    /// Creates a file atomically and durably.
    fn write(&self, path: PathBuf, content: Bytes) -> StoreFuture<'_, ()>;
    fn list(&self, path: PathBuf) -> StoreFuture<'_, Listing>;
    fn delete(&self, path: PathBuf) -> StoreFuture<'_, ()>;
    /// A name that is the same for every spelling of `path`.
    fn canonical_name(&self, path: &Path) -> String {
        path.display().to_string()
    }
    /// Removes a directory if it is empty.
    fn remove_directory(&self, _path: &Path) {}
}

#[derive(Default)]
pub struct Listing {
    pub directories: BTreeSet<String>,
    pub files: BTreeMap<String, FileInfo>,
}

pub struct FileInfo {
    pub bytes: u64,
    pub modified_ms: u64,
}
