//! The `ring` file: the last known ring, with which a node can serve when it starts without the coordination service.
//!
//! It is only a cache, so an unreadable file is logged and ignored.

use std::fs;
use std::io;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::disk;

pub(super) const FILE: &str = "ring";

const CHECKSUM_BYTES: usize = size_of::<u64>();

/// Replaces the file atomically. It is private because it includes the users.
pub(super) fn save(directory: &Path, ring: &[u8]) -> io::Result<()> {
    let content = [&xxh3_64(ring).to_be_bytes()[..], ring].concat();
    disk::replace_file_with_mode(directory, FILE, &content, 0o600)
}

pub(super) fn load(directory: &Path) -> Option<Vec<u8>> {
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
            content.drain(..CHECKSUM_BYTES);
            Some(content)
        }
        _ => {
            log::warn!("{} is damaged; ignoring the last known ring", path.display());
            None
        }
    }
}
