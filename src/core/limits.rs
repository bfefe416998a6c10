//! Size limits for a single key. They apply when a request arrives or a write is minted; a merge is never refused.

use serde::{Deserialize, Serialize};

use super::key::Key;
use super::request::Failure;

/// Configured per node under `[limits]`. All nodes should use the same values.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// The length of a bucket's name.
    pub bucket_bytes_max: u32,
    pub key_bytes_max: u32,
    pub value_bytes_max: u32,
    /// The metadata of one value.
    pub metadata_bytes_max: u32,
    /// Live siblings of a key. A write that lowers the count is always accepted.
    pub siblings_max: u32,
    /// All siblings of a key together; enforced like `siblings_max`.
    pub object_bytes_max: u32,
    /// Entries in a key's version vector. Only a write whose causal context would add entries is refused.
    pub context_entries_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            bucket_bytes_max: 255,
            key_bytes_max: 4096,
            value_bytes_max: 1 << 20,
            metadata_bytes_max: 64 << 10,
            siblings_max: 100,
            object_bytes_max: 16 << 20,
            context_entries_max: 1000,
        }
    }
}

impl Limits {
    /// Refuses an empty or overlong bucket or key.
    pub fn check_key(&self, key: &Key) -> Result<(), Failure> {
        self.check_prefix(&key.bucket, &key.name)?;
        if key.name.is_empty() {
            return Err(Failure::Invalid("the key is empty; it must have at least one byte".into()));
        }
        Ok(())
    }

    /// Refuses an empty or overlong bucket, and a prefix that is longer than any key.
    pub fn check_prefix(&self, bucket: &[u8], prefix: &[u8]) -> Result<(), Failure> {
        within("bucket", bucket.len(), self.bucket_bytes_max)?;
        within("key", prefix.len(), self.key_bytes_max)?;
        if bucket.is_empty() {
            return Err(Failure::Invalid("the bucket name is empty; omit it to use 'default'".into()));
        }
        Ok(())
    }

    pub fn check_value(&self, value: &[u8], metadata: Option<&[u8]>) -> Result<(), Failure> {
        within("value", value.len(), self.value_bytes_max)?;
        within("metadata", metadata.map_or(0, <[u8]>::len), self.metadata_bytes_max)
    }
}

fn within(what: &'static str, have: usize, limit: u32) -> Result<(), Failure> {
    if have as u64 > limit as u64 {
        return Err(Failure::TooLarge { what: what.into(), bytes: have as u64, limit: limit as u64 });
    }
    Ok(())
}
