//! Rejects all writes when free disk space falls below a minimum.
//!
//! Querying the file system costs as much as a small batch, so a result is reused until one of two limits is reached:
//!
//! - A fraction of the reserve has been written ([`UNCHECKED_DIVISOR`]). Background work amplifies that a few times,
//!   which still leaves most of the reserve.
//! - [`UNCHECKED_TIME`] has passed, since other programs and compactions fill the disk too. At 1 GB/s they write 100 MB
//!   in that time, less than half of the default reserve.
//!
//! Below the reserve every batch checks, so that writes resume as soon as there is space.

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kv_core::sync::lock;

use super::super::{StorageError, directory, disk};

/// The reserve divided by this may be written between two checks.
const UNCHECKED_DIVISOR: u64 = 16;

const UNCHECKED_TIME: Duration = Duration::from_millis(100);

/// What an essential batch must leave free. A write that meets a full disk would make the store read-only.
const ESSENTIAL_MARGIN_BYTES: u64 = 256 << 10;

/// Rejects a batch that may use the reserve, unless the disk has space for it or the `spare` file can give some up.
pub(super) fn admit_essential(path: &Path, bytes: u64) -> Result<(), StorageError> {
    let query = || disk::free_bytes(path).map_err(|error| StorageError::io(path, error));
    let needed = 2 * bytes + ESSENTIAL_MARGIN_BYTES;
    if query()? < needed
        && let Some(directory) = directory::containing(path)
    {
        directory::shrink_spare(directory, needed);
    }
    match query()? {
        bytes_free if bytes_free < needed => Err(StorageError::DiskFull { path: path.into(), bytes_free }),
        _ => Ok(()),
    }
}

pub(super) struct Reserve {
    bytes: u64,
    /// The last check, if it found enough space.
    last: Mutex<Option<SpaceCheck>>,
}

struct SpaceCheck {
    at: Instant,
    bytes_since: u64,
}

impl Reserve {
    pub fn new(bytes: u64) -> Reserve {
        Reserve { bytes, last: Mutex::new(None) }
    }

    /// Rejects a batch of this size if the disk of `path` has less than the reserve free.
    pub fn admit(&self, path: &Path, bytes: u64) -> Result<(), StorageError> {
        let query = || disk::free_bytes(path).map_err(|error| StorageError::io(path, error));
        match self.free_bytes_if_short(bytes, Instant::now(), query)? {
            Some(bytes_free) => Err(StorageError::DiskFull { path: path.into(), bytes_free }),
            None => Ok(()),
        }
    }

    /// Queries the free space if a check is due, and returns it if it is below the reserve.
    fn free_bytes_if_short(
        &self,
        bytes: u64,
        now: Instant,
        query: impl FnOnce() -> Result<u64, StorageError>,
    ) -> Result<Option<u64>, StorageError> {
        // Hold the lock during the query, so that concurrent callers share its result.
        let mut last = lock(&self.last);
        if let Some(last) = last.as_mut()
            && now.saturating_duration_since(last.at) < UNCHECKED_TIME
            && last.bytes_since.saturating_add(bytes) <= self.bytes / UNCHECKED_DIVISOR
        {
            last.bytes_since += bytes;
            return Ok(None);
        }
        // A failed query must not leave the previous result in place.
        *last = None;
        let bytes_free = query()?;
        if bytes_free < self.bytes {
            return Ok(Some(bytes_free));
        }
        *last = Some(SpaceCheck { at: now, bytes_since: bytes });
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVE: u64 = 1600;
    const SHARE: u64 = RESERVE / UNCHECKED_DIVISOR;

    /// Returns whether the batch queried the free space, and whether it was rejected.
    fn attempt(reserve: &Reserve, bytes: u64, now: Instant, free: u64) -> (bool, bool) {
        let mut checked = false;
        let short = reserve.free_bytes_if_short(bytes, now, || {
            checked = true;
            Ok(free)
        });
        (checked, short.unwrap().is_some())
    }

    #[test]
    fn checks_again_after_the_byte_or_time_limit() {
        let (reserve, start) = (Reserve::new(RESERVE), Instant::now());
        assert_eq!(attempt(&reserve, SHARE / 2, start, RESERVE), (true, false), "the first");
        assert_eq!(attempt(&reserve, SHARE / 2, start, 0), (false, false), "the share is not exceeded");
        assert_eq!(attempt(&reserve, 1, start, RESERVE), (true, false), "now it is");
        assert_eq!(attempt(&reserve, 1, start + UNCHECKED_TIME / 2, 0), (false, false), "at once");
        assert_eq!(attempt(&reserve, 1, start + UNCHECKED_TIME, RESERVE), (true, false), "later");
        assert_eq!(
            attempt(&reserve, SHARE + 1, start + UNCHECKED_TIME, 0),
            (true, true),
            "a large one looks for itself"
        );
    }

    #[test]
    fn checks_every_batch_while_the_disk_is_full() {
        let (reserve, start) = (Reserve::new(RESERVE), Instant::now());
        for _ in 0..3 {
            assert_eq!(attempt(&reserve, 1, start, RESERVE - 1), (true, true));
        }
        assert_eq!(attempt(&reserve, 1, start, RESERVE), (true, false), "resumes by itself");
        assert_eq!(attempt(&reserve, 1, start, RESERVE), (false, false));
    }

    #[test]
    fn a_failed_check_discards_the_previous_result() {
        let (reserve, start) = (Reserve::new(RESERVE), Instant::now());
        assert_eq!(attempt(&reserve, 1, start, RESERVE), (true, false));
        let failing = || Err(StorageError::Closed);
        assert!(reserve.free_bytes_if_short(1, start + UNCHECKED_TIME, failing).is_err());
        assert_eq!(attempt(&reserve, 1, start, 0), (true, true));
    }
}
