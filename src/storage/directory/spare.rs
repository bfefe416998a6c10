//! The `spare` file, which reserves the disk space that a node needs to start.
//!
//! Other programs may fill the disk completely, but a starting node must write its start number and open its engine and
//! coordination database. It then deletes this file. The next start with enough free space recreates it.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use super::disk;

pub(super) const FILE: &str = "spare";

/// Several times what a start writes.
const BYTES: u64 = 4 << 20;

/// The file is created only if this many times its size is free.
const ROOM: u64 = 16;

/// Whether the disk has enough space for a start in `directory`, which need not exist.
pub fn has_room(directory: &Path) -> bool {
    let free = directory.ancestors().find_map(|path| disk::free_bytes(path).ok());
    free.is_none_or(|free| free >= BYTES)
}

/// Deletes the file if the start needs its space.
pub(super) fn give_up(directory: &Path) {
    if !has_room(directory) && fs::remove_file(directory.join(FILE)).is_ok() {
        log::warn!("the disk of {} is full; deleted the spare file to make space for startup", directory.display());
    }
}

/// Frees at least `bytes` for a running node, if that leaves half of the file for the next start.
pub(crate) fn shrink(directory: &Path, bytes: u64) {
    let shrunk = File::options().write(true).open(directory.join(FILE)).and_then(|file| {
        match file.metadata()?.len().checked_sub(2 * bytes) {
            Some(left) if left >= BYTES / 2 => file.set_len(left).and_then(|()| file.sync_all()),
            _ => Ok(()),
        }
    });
    if let Err(error) = shrunk {
        log::debug!("cannot shrink the spare file of {}: {error}", directory.display());
    }
}

/// Creates the file if it is missing or shrunk, and there is enough space.
pub(super) fn keep(directory: &Path) {
    let path = directory.join(FILE);
    let is_whole = fs::metadata(&path).is_ok_and(|file| file.len() >= BYTES);
    if is_whole || disk::free_bytes(directory).is_ok_and(|free| free < ROOM * BYTES) {
        return;
    }
    let made = File::create(&path)
        .and_then(|file| fallocate(&file, FallocateFlags::empty(), 0, BYTES).map_err(io::Error::from));
    if let Err(error) = made {
        // Not every file system supports fallocate.
        log::debug!("{}: {error}", path.display());
        let _ = fs::remove_file(path);
    }
}
