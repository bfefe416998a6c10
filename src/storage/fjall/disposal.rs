//! Frees the space of deleted files gradually, like RocksDB's `bytes_max_delete_chunk`.
//!
//! With `mount -o discard`, freeing blocks stalls every fsync: 60 MB was measured to take 50 ms, and a compaction
//! deletes several tables at once. A deleted file keeps its blocks while it is open, so this module keeps it open and
//! truncates it in steps.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::mem;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Limits the open descriptors. Further files are freed at once.
const HELD_MAX: usize = 64;
/// Each poll frees the backlog divided by one of these, and at least [`BYTES_MIN`].
const PART: u64 = 1024;
const PART_URGENT: u64 = 128;
const BYTES_MIN: u64 = 256 << 10;

/// Files that fjall has deleted or will delete.
#[derive(Default)]
pub(super) struct Disposal {
    held: Vec<(PathBuf, File)>,
    /// Each with its remaining length.
    deleted: VecDeque<(File, u64)>,
}

impl Disposal {
    /// Opens a file before fjall deletes it. One that cannot be opened is freed at once.
    pub fn hold(&mut self, path: PathBuf) {
        if self.held.len() + self.deleted.len() < HELD_MAX
            && let Ok(file) = OpenOptions::new().write(true).open(&path)
        {
            self.held.push((path, file));
        }
    }

    /// Truncates the oldest deleted file by one step. Call it every few milliseconds.
    pub fn poll(&mut self, is_space_short: bool) {
        for (path, file) in mem::take(&mut self.held) {
            let is_named = path.exists();
            match file.metadata() {
                Ok(found) if found.nlink() == 0 => self.deleted.push_back((file, found.len())),
                Ok(_) if is_named => self.held.push((path, file)),
                // The file has another hard link, such as in a backup, and must not be truncated.
                _ => {}
            }
        }
        let divisor = if is_space_short || self.deleted.len() >= HELD_MAX / 2 { PART_URGENT } else { PART };
        let part = (self.deleted.iter().map(|(_, bytes)| bytes).sum::<u64>() / divisor).max(BYTES_MIN);
        if let Some((file, bytes)) = self.deleted.front_mut() {
            *bytes = bytes.saturating_sub(part);
            if file.set_len(*bytes).is_err() || *bytes == 0 {
                self.deleted.pop_front();
            }
        }
    }

    pub fn is_busy(&self) -> bool {
        !self.deleted.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn deleted_files_are_truncated_in_steps_unless_hard_linked() {
        let dir = tempfile::tempdir().unwrap();
        let [deleted, linked, backup] = ["1.jnl", "2", "backup"].map(|name| dir.path().join(name));
        let bytes = 3 * BYTES_MIN + 1;
        [&deleted, &linked].into_iter().for_each(|path| fs::write(path, vec![1; bytes as usize]).unwrap());
        fs::hard_link(&linked, &backup).unwrap();
        let still_open = File::open(&deleted).unwrap();
        let len = || still_open.metadata().unwrap().len();

        let mut disposal = Disposal::default();
        [&deleted, &linked].into_iter().for_each(|path| disposal.hold(path.clone()));
        disposal.poll(false);
        assert_eq!((len(), disposal.held.len(), disposal.is_busy()), (bytes, 2, false), "nothing is deleted yet");

        [&deleted, &linked].into_iter().for_each(|path| fs::remove_file(path).unwrap());
        for left in [2 * BYTES_MIN + 1, BYTES_MIN + 1, 1, 0] {
            disposal.poll(false);
            assert_eq!((len(), disposal.held.len(), disposal.is_busy()), (left, 0, left > 0));
        }
        assert_eq!(fs::metadata(&backup).unwrap().len(), bytes);
    }
}
