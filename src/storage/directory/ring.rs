//! The `ring` file: the last known ring, with which a node can serve when it starts without the coordination service.
//!
//! It is only a cache, so an unreadable or outdated file is logged and ignored.

use std::fs;
use std::io;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::disk;
use crate::progress::Progress;

pub(super) const FILE: &str = "ring";

const CHECKSUM_BYTES: usize = size_of::<u64>();

/// Replaces the file atomically. It is private because it includes the users.
pub(super) fn save(directory: &Path, ring: &[u8], previous: Option<&[u8]>, progress: &Progress) -> io::Result<()> {
    let checksum = xxh3_64(ring);
    // A crash may leave either version.
    progress.record_ring_checksums([previous.map_or(checksum, xxh3_64), checksum])?;
    progress.sync()?;
    let content = [&checksum.to_be_bytes()[..], ring].concat();
    disk::replace_file_with_mode(directory, FILE, &content, 0o600)?;
    progress.record_ring_checksums([checksum; 2])
}

/// `expected` has the checksums that the file may have, if they are known.
pub(super) fn load(directory: &Path, expected: Option<[u64; 2]>) -> Option<Vec<u8>> {
    let path = directory.join(FILE);
    let mut content = match fs::read(&path) {
        Ok(content) => content,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            log::warn!("{}: {error}; ignoring the last known ring", path.display());
            return None;
        }
    };
    match content.split_first_chunk::<CHECKSUM_BYTES>() {
        Some((checksum, ring)) if *checksum == xxh3_64(ring).to_be_bytes() => {
            if expected.is_some_and(|expected| !expected.contains(&u64::from_be_bytes(*checksum))) {
                log::warn!("{} is not the version that was saved last; ignoring it", path.display());
                return None;
            }
            content.drain(..CHECKSUM_BYTES);
            Some(content)
        }
        _ => {
            log::warn!("{} is damaged; ignoring the last known ring", path.display());
            None
        }
    }
}
