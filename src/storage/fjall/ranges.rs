//! Implements [`Ranges`] for the engine and its snapshots.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::{Error as LsmError, SeqNo};

use super::keyspaces::Keyspaces;
use super::store::Store;
use super::table_reader::ReadMode;
use super::view::{Reader, View};
use super::{FjallEngine, reading_failed};
use crate::{Ranges, ScanPage, Space, StorageError};

/// Reads from a [`View`].
pub(super) trait Viewed: Send + Sync {
    fn read<T>(&self, read: impl FnOnce(Reader) -> Result<T, LsmError>) -> Result<T, StorageError>;
}

impl Viewed for FjallEngine {
    fn read<T>(&self, read: impl FnOnce(Reader) -> Result<T, LsmError>) -> Result<T, StorageError> {
        let result = self.store.read_stats.watch(|| read(self.store.view.load().newest()));
        result.map_err(|error| reading_failed(&self.store.path, error))
    }
}

/// Keeps the memtables and tables that existed when it was taken, and no later ones.
pub(super) struct EngineSnapshot {
    path: PathBuf,
    view: Arc<View>,
    seqno: SeqNo,
    _spaces: Arc<Keyspaces>,
}

impl EngineSnapshot {
    pub fn new(store: &Store, view: Arc<View>) -> EngineSnapshot {
        EngineSnapshot { path: store.path.clone(), seqno: view.newest().seqno, view, _spaces: store.spaces.clone() }
    }
}

impl Viewed for EngineSnapshot {
    fn read<T>(&self, read: impl FnOnce(Reader) -> Result<T, LsmError>) -> Result<T, StorageError> {
        read(Reader { seqno: self.seqno, ..self.view.newest() }).map_err(|error| reading_failed(&self.path, error))
    }
}

macro_rules! ranges {
    ($($type:ty),*) => {$(
        impl Ranges for $type {
            fn scan(
                &self,
                space: Space,
                prefix: &[u8],
                after: Option<&[u8]>,
                limit: usize,
            ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
                self.read(|reader| reader.scan(space, prefix, after, limit))
            }

            fn lookup(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
                self.read(|reader| reader.get(space, key, ReadMode::Blocking))
            }

            fn scan_page(
                &self,
                space: Space,
                prefix: &[u8],
                after: Option<&[u8]>,
                limit: usize,
            ) -> Result<ScanPage, StorageError> {
                self.read(|reader| reader.page(space, prefix, after, limit))
            }

            fn scan_bytes(
                &self,
                space: Space,
                prefix: &[u8],
                after: Option<&[u8]>,
                (limit, bytes_max): (usize, usize),
            ) -> Result<ScanPage, StorageError> {
                self.read(|reader| Reader { bytes_max, ..reader }.page(space, prefix, after, limit))
            }

            fn scan_readable(
                &self,
                space: Space,
                prefix: &[u8],
                after: Option<&[u8]>,
                limit: usize,
            ) -> Result<ScanPage, StorageError> {
                self.read(|reader| Reader { skips_damage: true, ..reader }.page(space, prefix, after, limit))
            }
        }
    )*};
}

ranges!(FjallEngine, EngineSnapshot);
