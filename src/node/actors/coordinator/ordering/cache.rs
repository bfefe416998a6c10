//! The versions that this coordinator's latest rounds have committed.

use std::collections::VecDeque;

use bytes::Bytes;
use kv_core::collection::merge::Counter;
use kv_core::hash::HashMap;
use kv_core::id::Epoch;
use kv_core::key::Key;
use kv_core::request::Value;
use kv_core::version::Timestamp;

use super::base::LocalVersion;
use crate::runtime::env::Moment;

/// Per coordinator.
const BYTES_MAX: usize = 32 << 20;
/// Approximate size of an entry without its key, context and value.
const ENTRY_BYTES: usize = 416;

#[derive(Clone, Copy)]
pub struct Claim {
    pub ballot: Timestamp,
    /// The partition's epoch. A claim does not carry over to other primaries.
    pub epoch: Epoch,
    pub made: Moment,
}

/// A version that a majority accepted.
pub struct Committed {
    pub context: Bytes,
    /// The claim that the version was written under and its value, if the next round may continue from them.
    pub retained: Option<(Claim, Option<Value>)>,
    /// Set if the next round may write a mergeable value without asking the local replica.
    pub(super) local: Option<LocalVersion>,
}

impl Committed {
    fn bytes(&self) -> usize {
        let value = self.retained.as_ref().and_then(|(_, value)| value.as_ref());
        let counter = self.local.as_ref().and_then(|local| local.counter.as_ref());
        self.context.len() + value.map_or(0, Value::weight) + counter.map_or(0, Counter::bytes)
    }
}

/// Bounded in bytes; evicts in order of insertion.
#[derive(Default)]
pub struct VersionCache {
    entries: HashMap<Key, Option<Committed>>,
    order: VecDeque<Key>,
    bytes: usize,
}

impl VersionCache {
    /// Every round takes its key's version out, so that none remains after a round that fails.
    pub fn take(&mut self, key: &Key) -> Option<Committed> {
        self.entries.get_mut(key)?.take().inspect(|version| self.bytes -= version.bytes())
    }

    pub fn put(&mut self, key: &Key, mut version: Committed) {
        // A slice would keep a whole network buffer alive.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        if let Some((_, Some(value))) = &mut version.retained {
            (value.bytes, value.metadata) = (copy(&value.bytes), value.metadata.as_ref().map(copy));
        }
        self.bytes += version.bytes();
        if let Some(entry) = self.entries.get_mut(key) {
            self.bytes -= entry.replace(version).map_or(0, |replaced| replaced.bytes());
        } else {
            let key = Key { bucket: copy(&key.bucket), name: copy(&key.name) };
            self.bytes += entry_bytes(&key);
            self.order.push_back(key.clone());
            self.entries.insert(key, Some(version));
        }
        while let Some(oldest) = self.order.pop_front_if(|_| self.bytes > BYTES_MAX) {
            let version = self.entries.remove(&oldest).flatten();
            self.bytes -= entry_bytes(&oldest) + version.map_or(0, |version| version.bytes());
        }
    }
}

fn entry_bytes(key: &Key) -> usize {
    ENTRY_BYTES + key.bucket.len() + key.name.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_version_is_evicted_at_the_byte_limit() {
        let (mut cache, context) = (VersionCache::default(), Bytes::from(vec![0; BYTES_MAX / 3]));
        for name in ["a", "a", "b", "c"] {
            cache.put(&Key::bare(name), Committed { context: context.clone(), retained: None, local: None });
        }
        let found = ["a", "b", "c", "c"].map(|name| cache.take(&Key::bare(name)).is_some());
        assert_eq!(found, [false, true, true, false]);
        assert_eq!(cache.bytes, 2 * entry_bytes(&Key::bare("b")));
    }
}
