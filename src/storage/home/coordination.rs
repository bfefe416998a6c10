//! Opens `coordination.redb`, and records its commits in the [`progress`](crate::progress) file.
//!
//! Redb has no call for the number of a commit, so this module reads it from the file's header (redb 5,
//! `page_store/header.rs`). A header of another format counts as no commit, and is not checked.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::os::unix::fs::FileExt;
use std::path::Path;

use redb::backends::FileBackend;
use redb::{BackendError, Database, StorageBackend};

use crate::StorageError;
use crate::progress::Progress;

/// The page cache of the database. The service keeps its hot data in memory itself.
const CACHE_BYTES: usize = 8 << 20;

const MAGIC: &[u8] = b"redb";
const FLAGS_AT: usize = 9;
const PRIMARY_SLOT_FLAG: u8 = 1;
const SLOTS_AT: usize = 64;
const SLOT_BYTES: usize = 128;
const SLOT_FORMAT: u8 = 3;
const COMMIT_AT: usize = 104;
const HEADER_BYTES: usize = SLOTS_AT + 2 * SLOT_BYTES;

/// Opens or creates a database. An existing one is checked in full, so that corruption shows at startup, and must have
/// reached the commit `expected`.
pub(super) fn open(path: &Path, expected: u64, progress: Progress) -> Result<Database, StorageError> {
    let at_path = |error| StorageError::io(path, error);
    let exists = path.try_exists().map_err(at_path)?;
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path).map_err(at_path)?;
    if exists {
        check_commit(&file, path, expected)?;
    }
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    let opened = builder.create_with_backend(Recording { file: FileBackend::new(file), progress });
    opened.map_err(|error| StorageError::database(path, error))
}

/// Fails unless the database has reached the commit `expected`.
pub(crate) fn check_commit(file: &File, path: &Path, expected: u64) -> Result<(), StorageError> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact_at(&mut header, 0).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => StorageError::corrupt(path, "it is truncated"),
        _ => StorageError::io(path, error),
    })?;
    // After a crash, either slot may have the last complete commit.
    if let Some(found) = commit_in(&header, 0).max(commit_in(&header, 1))
        && found < expected
    {
        let detail =
            format!("it is older than the rest of the store (it has commit {found}, and had reached {expected})");
        return Err(StorageError::corrupt(path, detail));
    }
    Ok(())
}

fn commit_in(header: &[u8; HEADER_BYTES], slot: usize) -> Option<u64> {
    let slot = &header[SLOTS_AT + slot * SLOT_BYTES..];
    if !header.starts_with(MAGIC) || slot[0] != SLOT_FORMAT {
        return None;
    }
    slot[COMMIT_AT..].first_chunk().copied().map(u64::from_le_bytes)
}

#[derive(Debug)]
struct Recording {
    file: FileBackend,
    progress: Progress,
}

impl StorageBackend for Recording {
    fn sync_data(&self) -> Result<(), BackendError> {
        // Read first, so that the fsync covers this header.
        let mut header = [0; HEADER_BYTES];
        let is_read = self.file.read(0, &mut header).is_ok();
        self.file.sync_data()?;
        if is_read
            && let Some(commit) = commit_in(&header, (header[FLAGS_AT] & PRIMARY_SLOT_FLAG).into())
            && let Err(error) = self.progress.record_coordination_commit(commit)
        {
            log::debug!("cannot record the commit of the coordination database: {error}");
        }
        Ok(())
    }

    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.file.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.file.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.file.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An unknown header is not checked, so nothing else would show that an upgrade of redb has changed it.
    #[test]
    fn the_header_counts_the_commits() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let database = Database::create(file.path()).unwrap();
        let commit = || {
            database.begin_write().unwrap().commit().unwrap();
            let mut header = [0; HEADER_BYTES];
            file.as_file().read_exact_at(&mut header, 0).unwrap();
            commit_in(&header, (header[FLAGS_AT] & PRIMARY_SLOT_FLAG).into()).unwrap()
        };
        let first = commit();
        assert_eq!([commit(), commit()], [first + 1, first + 2]);
    }
}
