//! Sets of keys: those that an operator selects, and those that a command reports.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use kv_backup::gap::Gap;
use kv_cli_runtime::Name;
use kv_core::bucket::BucketMap;
use kv_core::key::Key;

const EXAMPLES_MAX: usize = 5;

#[derive(Clone, Default)]
pub struct Selection {
    /// `None` for all.
    pub buckets: Option<BTreeSet<Bytes>>,
    pub prefix: Bytes,
}

/// A number of keys, and the first ones.
#[derive(Default)]
pub struct Keys {
    pub count: u64,
    pub examples: Vec<Key>,
}

impl Selection {
    pub fn has_bucket(&self, bucket: &[u8]) -> bool {
        self.buckets.as_ref().is_none_or(|buckets| buckets.contains(bucket))
    }

    pub fn contains(&self, key: &Key) -> bool {
        key.name.starts_with(&self.prefix) && self.has_bucket(&key.bucket)
    }

    /// `configured` has the buckets that the gap's backup or cluster names.
    pub fn is_affected_by(&self, gap: &Gap, configured: &BucketMap) -> bool {
        match &self.buckets {
            Some(buckets) => buckets.iter().any(|bucket| gap.affects_bucket(bucket, configured)),
            None => gap.affects_keys(),
        }
    }
}

impl Keys {
    pub fn add(&mut self, key: &Key) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            // A clone would keep the key's whole page in memory.
            self.examples.push(Key::new(key.bucket.to_vec(), key.name.to_vec()));
        }
    }

    /// The examples without their bucket.
    pub fn names(&self) -> String {
        self.list(|key| Name::new(&key.name[..]).to_string())
    }

    fn list(&self, show: fn(&Key) -> String) -> String {
        let more = (self.count > self.examples.len() as u64).then(|| "...".into());
        Vec::from_iter(self.examples.iter().map(show).chain(more)).join(", ")
    }
}

impl fmt::Display for Keys {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.list(Key::to_string))
    }
}
