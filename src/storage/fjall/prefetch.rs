//! Reads a key ahead of its use, unless that takes much memory.

use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;

use lsm_tree::Error;

use super::store::Store;
use super::table_reader::{LARGE_BLOCK_BYTES, ReadMode};
use crate::{Prefetched, Space};

/// See [`crate::Engine::prefetch`].
pub(super) fn read(store: &Store, space: Space, key: &[u8], may_wait: bool) -> Option<Prefetched> {
    let get = || store.view.load().newest().get(space, key, ReadMode::Prefetch { may_wait });
    let found = if may_wait { store.read_stats.watch(get) } else { get() };
    match found {
        Ok(Some(value)) if value.len() > LARGE_BLOCK_BYTES => Some(Prefetched::TooLarge),
        Ok(value) => {
            store.read_stats.reads.fetch_add(1, Relaxed);
            Some(Prefetched::Value(value))
        }
        Err(Error::Io(error)) if error.kind() == ErrorKind::FileTooLarge => Some(Prefetched::TooLarge),
        Err(_) => {
            store.read_stats.on_disk_read();
            None
        }
    }
}
