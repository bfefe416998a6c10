//! An engine with an unreadable range.

use std::sync::OnceLock;

use bytes::Bytes;
use kv_storage::memory::MemoryEngine;
use kv_storage::{Batch, Engine, Ranges, Space, StorageError};

pub struct DamagedEngine {
    pub inner: MemoryEngine,
    /// Every read that reaches this key fails.
    pub damaged_key: OnceLock<Bytes>,
}

impl DamagedEngine {
    fn check_key(&self, key: &[u8]) -> Result<(), StorageError> {
        if self.damaged_key.get().is_some_and(|damaged| damaged == key) {
            return Err(StorageError::Corrupt { path: "table".into(), detail: "bad checksum".into(), stake: None });
        }
        Ok(())
    }
}

impl Ranges for DamagedEngine {
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let entries = self.inner.scan(space, prefix, after, limit)?;
        entries.iter().try_for_each(|(key, _)| self.check_key(key))?;
        Ok(entries)
    }
}

impl Engine for DamagedEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.check_key(key)?;
        self.inner.get(space, key)
    }

    fn apply(&self, batch: Batch) -> Result<(), StorageError> {
        self.inner.apply(batch)
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.inner.sync()
    }

    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError> {
        self.inner.snapshot()
    }

    fn disk_bytes(&self) -> u64 {
        self.inner.disk_bytes()
    }
}
