//! Storage errors.

use std::io;
use std::path::{Path, PathBuf};

use kv_core::id::{ClusterId, NodeId, StoreId};

use super::{access, disk, fjall};

/// A storage error.
///
/// A replica needs to know whether the write certainly did not happen ([`StorageError::is_surely_unapplied`]). Most
/// other variants arise at startup.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Free space is below the reserve. Nothing was written; reads continue.
    #[error("the disk of {} is full: {bytes_free} bytes are left; free some to resume writes", path.display())]
    DiskFull { path: PathBuf, bytes_free: u64 },
    /// The data of an older release must be rewritten before the store serves, and its copy does not fit.
    #[error(
        "{} has data of an older release, and rewriting it needs {} MiB of free disk space, but {} MiB are free. \
         No data was lost. Free more space or enlarge the disk, and start the node again",
        path.display(), bytes_needed.div_ceil(1 << 20), bytes_free >> 20
    )]
    NoSpaceToMigrate { path: PathBuf, bytes_needed: u64, bytes_free: u64 },
    /// A write or fsync has failed, so the disk's contents are unknown. Reads continue. `cause` is the first failure.
    #[error("a write to disk failed ({cause}), so the store is read-only until it is reopened")]
    Poisoned { cause: String },
    /// The engine was closed by a simulated crash.
    #[error("the engine is closed")]
    Closed,
    /// A key is empty, or a key or value is too long. Nothing was applied.
    #[error("a {what} of {bytes} bytes cannot be stored: the limit is {bytes_max} bytes, and a key must not be empty")]
    OutOfBounds { what: &'static str, bytes: usize, bytes_max: usize },
    /// Stored data is corrupt or missing.
    #[error("{} is damaged: {detail}{}", path.display(), stake.as_deref().unwrap_or_default())]
    Corrupt {
        /// The damaged file, or its directory if the engine does not name the file.
        path: PathBuf,
        detail: String,
        /// If the damage prevents opening the store: what the store holds and how to recover.
        stake: Option<String>,
    },
    /// An unrelated file in the engine's directory prevents it from starting. Nothing is damaged.
    #[error(
        "{} is not a KV file and prevents the storage engine from starting. Move it away, for example: mv {} /tmp/",
        path.display(), access::quote(path)
    )]
    Stray { path: PathBuf },
    /// Another process has locked the data directory.
    #[error("{} is in use by {}; stop it, or give this node a data directory of its own", path.display(), holder(*pid))]
    Held { path: PathBuf, pid: Option<u32> },
    /// The directory is not empty and was not created by KV. It was left unchanged.
    #[error(
        "{} is not a KV data directory: it is not empty (found {found:?}) and has no store.toml. Set data_dir to a new \
         or empty directory", path.display()
    )]
    Foreign { path: PathBuf, found: String },
    #[error("{} has format {found}; this version supports formats up to {known}. Use a newer version", path.display())]
    NewerFormat { path: PathBuf, found: u64, known: u64 },
    #[error(
        "{} has format {found}, which predates store IDs; this version needs format {known}. Keep the directory, which \
         holds that node's data. Serve it with the version that created it, and use a client to copy the data to new \
         nodes of this version", path.display()
    )]
    OlderFormat { path: PathBuf, found: u64, known: u64 },
    #[error("{} belongs to cluster {found:?}, not to {expected:?}; check data_dir and cluster", path.display())]
    OtherCluster { path: PathBuf, found: String, expected: String },
    #[error("{} belongs to node {found}, not to node {expected}; check data_dir and id", path.display())]
    OtherNode { path: PathBuf, found: NodeId, expected: NodeId },
    /// The store cannot join a cluster, because it already belongs to one.
    #[error(
        "{} holds store {store} of node {node} in cluster {name:?} ({cluster:?}); it cannot join another cluster or \
         change its ID", path.display()
    )]
    Belongs { path: PathBuf, store: StoreId, cluster: ClusterId, name: String, node: NodeId },
    /// The store has seen a later forced recovery of the coordination service than the caller has.
    #[error("{} has seen generation {known} of the coordination service; {given} is obsolete", path.display())]
    OlderGeneration { path: PathBuf, given: u32, known: u32 },
    /// The store cannot be quarantined while its engine is in use.
    #[error("{} cannot be quarantined: {handles} handles on its engine are open", path.display())]
    StillOpen { path: PathBuf, handles: usize },
    #[error("{} was created by engine {found:?}, not by {expected:?}; check engine", path.display())]
    OtherEngine { path: PathBuf, found: String, expected: String },
    /// The path no longer leads to the directory that this process has locked.
    #[error(
        "{} is no longer the directory that this node opened: a disk was mounted there, or it was moved; restart the \
         node", path.display()
    )]
    Covered { path: PathBuf },
    #[error("{} is not a directory", path.display())]
    NotADirectory { path: PathBuf },
    /// Permission was denied, or the file system is read-only.
    #[error("{} cannot be used: {source}; {}", path.display(), access::explain(path, source))]
    NotWritable { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl StorageError {
    /// Converts an I/O error on `path` to the most specific variant.
    pub(super) fn io(path: &Path, source: io::Error) -> StorageError {
        let path = path.to_path_buf();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                let bytes_free = disk::free_bytes(&path).unwrap_or(0);
                StorageError::DiskFull { path, bytes_free }
            }
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                StorageError::NotWritable { path, source }
            }
            io::ErrorKind::NotADirectory => StorageError::NotADirectory { path },
            _ => StorageError::Io { path, source },
        }
    }

    /// Like [`StorageError::io`], for a path whose absence is corruption.
    pub(super) fn missing_or_io(path: &Path, source: io::Error) -> StorageError {
        match source.kind() {
            io::ErrorKind::NotFound => StorageError::corrupt(path, "it is missing"),
            _ => StorageError::io(path, source),
        }
    }

    /// Converts a failure to open the coordination service's database.
    pub fn database(path: &Path, source: redb::DatabaseError) -> StorageError {
        match source {
            redb::DatabaseError::DatabaseAlreadyOpen => StorageError::Held { path: path.into(), pid: None },
            redb::DatabaseError::Storage(redb::StorageError::Io(source))
                if source.kind() != io::ErrorKind::InvalidData =>
            {
                StorageError::io(path, source)
            }
            other => StorageError::corrupt(path, other.to_string()),
        }
    }

    pub(super) fn corrupt(path: &Path, detail: impl Into<String>) -> StorageError {
        StorageError::Corrupt { path: path.to_path_buf(), detail: detail.into(), stake: None }
    }

    pub(super) fn is_journal_damage(&self) -> bool {
        matches!(self, StorageError::Corrupt { path, .. } if fjall::is_journal(path))
    }

    /// Adds recovery advice to corruption that prevents opening `directory`. `holds` describes the store in it.
    pub(super) fn at_stake(self, directory: &Path, holds: &str) -> StorageError {
        let StorageError::Corrupt { path, detail, stake: None } = self else { return self };
        let mib = disk::used_bytes(directory) >> 20;
        let (kept, quoted) = (directory.with_extension("damaged"), access::quote(directory));
        let remedy = match fjall::is_journal(&path) {
            true => "run kv-server salvage with this node's options, which keeps the readable writes".into(),
            false => format!(
                "if other nodes replicate the same partitions, they have the acknowledged writes: run mv {quoted} {}, \
                 then restart this node with --new-disk to copy the data from them. If it has the only copy, see \
                 \"A damaged store\" in docs/operations/recovery.md",
                access::quote(&kept)
            ),
        };
        let stake = format!(
            ". Do not delete {}: it holds {holds}, {mib} MiB. If a file was moved or changed while the node was \
             stopped, undo that. Do not replace files or folders with earlier copies, which lack later writes. \
             Otherwise, {remedy}",
            directory.display()
        );
        StorageError::Corrupt { path, detail, stake: Some(stake) }
    }

    /// Whether an [`apply`](super::Engine::apply) that failed with this error has no effect, even after a restart.
    pub fn is_surely_unapplied(&self) -> bool {
        matches!(self, StorageError::DiskFull { .. } | StorageError::OutOfBounds { .. })
    }
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or("another process".into(), |pid| format!("process {pid}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_errors_map_to_specific_variants() {
        let of = |kind: io::ErrorKind| StorageError::io(Path::new("/"), kind.into());
        assert!(matches!(of(io::ErrorKind::StorageFull), StorageError::DiskFull { .. }));
        assert!(matches!(of(io::ErrorKind::ReadOnlyFilesystem), StorageError::NotWritable { .. }));
        assert!(matches!(of(io::ErrorKind::PermissionDenied), StorageError::NotWritable { .. }));
        assert!(matches!(of(io::ErrorKind::NotADirectory), StorageError::NotADirectory { .. }));
        assert!(matches!(of(io::ErrorKind::TimedOut), StorageError::Io { .. }));
    }
}
