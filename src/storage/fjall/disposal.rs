//! Frees the space of deleted files gradually, like RocksDB's `bytes_max_delete_chunk`.
//!
//! With `mount -o discard`, freeing blocks stalls every fsync: 60 MB was measured to take 50 ms, and a compaction
//! deletes several tables at once. A deleted file keeps its blocks while it is open, so this module keeps it open and
//! truncates it in steps. Until then its pages would displace live data from the page cache, so they are evicted first.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::mem;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::descriptors;

/// A file is truncated to multiples of this. Each truncation has a fixed cost, and one within a block rewrites that.
const STEP_BYTES: u64 = 512 << 10;
/// What a poll evicts from the page cache, besides what it may free.
const EVICTION_BYTES: u64 = 4 << 20;
/// An urgent poll frees the backlog divided by this.
const URGENT_DIVISOR: u64 = 64;

struct HeldFile {
    path: PathBuf,
    file: File,
    /// Known once the file is deleted.
    bytes: u64,
    /// How much of its beginning may be in the page cache, once it is no longer used.
    cached_bytes: Option<u64>,
}

/// Tables and journals that have been deleted or will be.
#[derive(Default)]
pub(super) struct Disposal {
    held: Vec<HeldFile>,
    deleted: VecDeque<HeldFile>,
    /// What earlier polls were allowed to free and have not.
    credit_bytes: u64,
}

impl Disposal {
    /// Opens a file before it is deleted. One that cannot be opened, or exceeds the limit, is freed at once.
    pub fn hold(&mut self, path: PathBuf) {
        if self.held.len() + self.deleted.len() < descriptors::for_disposal()
            && let Ok(file) = OpenOptions::new().write(true).open(&path)
        {
            self.held.push(HeldFile { path, file, bytes: 0, cached_bytes: None });
        }
    }

    /// Holds a new journal. The earlier ones are complete, and only a restart would read them.
    pub fn hold_journal(&mut self, path: PathBuf) {
        for earlier in self.held.iter_mut().filter(|held| held.path.parent() == path.parent()) {
            earlier.cached_bytes = earlier.cached_bytes.or_else(|| Some(earlier.file.metadata().ok()?.len()));
        }
        self.hold(path);
    }

    /// Frees about `bytes`, or more if space or descriptors are running out. Call it every few milliseconds.
    pub fn poll(&mut self, bytes: u64, is_space_short: bool) {
        self.find_deleted();
        let is_urgent = is_space_short || self.deleted.len() >= descriptors::for_disposal() / 2;
        let bytes = bytes + if is_urgent { STEP_BYTES + self.backlog_bytes() / URGENT_DIVISOR } else { 0 };
        self.evict(EVICTION_BYTES + bytes);
        self.credit_bytes += bytes;
        while let Some(oldest) = self.deleted.front_mut() {
            let rest = oldest.bytes.saturating_sub(self.credit_bytes).next_multiple_of(STEP_BYTES);
            if rest > 0 && rest >= oldest.bytes {
                return;
            }
            self.credit_bytes -= mem::replace(&mut oldest.bytes, rest) - rest;
            if oldest.file.set_len(rest).is_err() || rest == 0 {
                self.deleted.pop_front();
            }
        }
        self.credit_bytes = 0;
    }

    fn find_deleted(&mut self) {
        // After a `stat`, the next write gets a new timestamp, which the journal's fsync may have to store.
        for held in self.held.extract_if(.., |held| rustix::fs::access(&held.path, rustix::fs::Access::EXISTS).is_err())
        {
            // A file that has another hard link, such as in a backup, must not be truncated.
            if let Some(bytes) = held.file.metadata().ok().filter(|found| found.nlink() == 0).map(|found| found.len()) {
                self.deleted.push_back(HeldFile { bytes, cached_bytes: held.cached_bytes.or(Some(bytes)), ..held });
            }
        }
    }

    fn evict(&mut self, bytes: u64) {
        if let Some(held) = self.held.iter_mut().chain(&mut self.deleted).rfind(|held| held.cached_bytes > Some(0)) {
            let rest = held.cached_bytes.unwrap_or(0).saturating_sub(bytes);
            let _ = rustix::fs::fadvise(&held.file, rest, None, rustix::fs::Advice::DontNeed);
            held.cached_bytes = Some(rest);
        }
    }

    /// The space of the deleted files.
    pub fn backlog_bytes(&self) -> u64 {
        self.deleted.iter().map(|held| held.bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_shortage_of_space_overrides_the_rate() {
        let (file, mut disposal) = (tempfile::NamedTempFile::new().unwrap(), Disposal::default());
        file.as_file().set_len(STEP_BYTES).unwrap();
        disposal.hold(file.path().into());
        drop(file);
        for (is_space_short, left) in [(false, STEP_BYTES), (true, 0)] {
            disposal.poll(0, is_space_short);
            assert_eq!(disposal.backlog_bytes(), left);
        }
    }

    #[test]
    fn deleted_files_are_truncated_in_steps_unless_hard_linked() {
        let dir = tempfile::tempdir().unwrap();
        let [deleted, linked, backup] = ["1.jnl", "2", "backup"].map(|name| dir.path().join(name));
        let bytes = 3 * STEP_BYTES - 1;
        [&deleted, &linked].into_iter().for_each(|path| fs::write(path, vec![1; bytes as usize]).unwrap());
        fs::hard_link(&linked, &backup).unwrap();
        let still_open = File::open(&deleted).unwrap();
        let len = || still_open.metadata().unwrap().len();

        let mut disposal = Disposal::default();
        [&deleted, &linked].into_iter().for_each(|path| disposal.hold(path.clone()));
        disposal.poll(bytes, false);
        assert_eq!((len(), disposal.held.len(), disposal.backlog_bytes()), (bytes, 2, 0), "nothing is deleted yet");

        [&deleted, &linked].into_iter().for_each(|path| fs::remove_file(path).unwrap());
        for left in [bytes, 2 * STEP_BYTES, 2 * STEP_BYTES, STEP_BYTES, STEP_BYTES, 0] {
            disposal.poll(STEP_BYTES / 2, false);
            assert_eq!((len(), disposal.held.len(), disposal.backlog_bytes()), (left, 0, left));
        }
        assert_eq!(fs::metadata(&backup).unwrap().len(), bytes);
    }
}
