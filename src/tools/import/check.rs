//! Measures a dataset, and finds the keys that the cluster would refuse.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use kv_backup::snapshot::Stored;
use kv_cli_runtime::text::bytes;
use kv_cli_runtime::{CliError, CliFuture, Name, Progress, count};
use kv_client::Client;
use kv_core::bucket::{BucketSettings, Buckets};
use kv_core::key::{Key, Token};
use kv_wire::capabilities::Capabilities;
use serde::Serialize;

use crate::databases::describe;
use crate::dataset::{Found, Keys};
use crate::entry::{Data, from_stored};
use crate::export::Origin;
use crate::export::source::Source;
use crate::size::{KeySize, RECORD_BYTES, StoredSize};

const LISTED_KEYS_MAX: u64 = 100;
/// A compaction writes its output before it deletes its input.
const COMPACTION_FACTOR: u64 = 2;

#[derive(Default, Serialize)]
pub struct Report {
    pub keys: u64,
    pub bytes: u64,
    /// For one replica of all keys.
    pub disk_bytes: u64,
    pub unsupported_keys: u64,
    pub problems: Vec<String>,
    pub notes: Vec<String>,
    /// The values that every node needs, by configuration key.
    pub settings: BTreeMap<&'static str, usize>,
    pub commands: Vec<String>,
}

/// What the import writes to one bucket.
#[derive(Default)]
pub struct Writes {
    pub size: StoredSize,
    /// Collected only if the bucket has a size limit.
    pub keys: HashSet<Token>,
}

impl Report {
    /// Returns the writes to each bucket.
    pub fn check_keys<'a>(
        &'a mut self,
        mut keys: Keys,
        buckets: &'a Buckets,
        node: &'a Capabilities,
        mut progress: Progress,
    ) -> CliFuture<'a, BTreeMap<Bytes, Writes>> {
        Box::pin(async move {
            let mut writes = BTreeMap::<Bytes, Writes>::new();
            while let Some((key, found)) = keys.next().await? {
                progress.count_key();
                let problem = match found {
                    Found::Value(value) => {
                        let settings = buckets.settings(&key.bucket);
                        let size = measure(&key, &value.data)?;
                        let written = writes.entry(key.bucket.clone()).or_default();
                        written.size.add(size.stored);
                        written.keys.extend(settings.max_bytes.map(|_| key.token()));
                        self.keys += 1;
                        self.bytes += (key.name.len() + value.data.bytes()) as u64;
                        self.check_key(&key, &size, settings, node)
                    }
                    Found::Skipped(reason) => Some(reason),
                    Found::Gone => None,
                };
                self.unsupported_keys += u64::from(problem.is_some());
                let listed = problem.filter(|_| self.unsupported_keys <= LISTED_KEYS_MAX);
                self.problems.extend(listed.map(|reason| format!("{}: {reason}", describe(&key))));
            }
            progress.end();
            if let more @ 1.. = self.unsupported_keys.saturating_sub(LISTED_KEYS_MAX) {
                self.problems.push(format!("{} cannot be imported", count(more, "more key")));
            }
            self.disk_bytes = COMPACTION_FACTOR * (self.bytes + RECORD_BYTES * self.keys);
            Ok(writes)
        })
    }

    /// Returns why the bucket would refuse the key now. The settings assume that it becomes transactional.
    fn check_key(&mut self, key: &Key, size: &KeySize, bucket: &BucketSettings, node: &Capabilities) -> Option<String> {
        let limits = &node.transactional;
        let KeySize { longest_string, largest_element, .. } = *size;
        self.require("limits.key_bytes_max", key.name.len(), limits.key_bytes_max);
        let exceeds_object = self.require("limits.object_bytes_max", largest_element, limits.object_bytes_max);
        let fits_ordinary = longest_string <= node.ordinary.value_bytes_max as usize
            && size.object_bytes_in(bucket) <= u64::from(node.ordinary.object_bytes_max);
        if self.require("limits.value_bytes_max", longest_string, limits.value_bytes_max) {
            Some(format!("it has a value of {longest_string} bytes, and the limit is {}", limits.value_bytes_max))
        } else if exceeds_object {
            Some(format!("it has an element of {largest_element} bytes, and the limit is {}", limits.object_bytes_max))
        } else if !fits_ordinary && !bucket.transactions {
            Some(format!("its {} fit only in a transactional bucket", bytes(size.object_bytes_in(bucket))))
        } else {
            limits.check_key(key).err().map(|failure| failure.to_string())
        }
    }

    /// Returns whether the setting is too low.
    pub fn require(&mut self, setting: &'static str, needed: usize, current: u32) -> bool {
        if needed > current as usize {
            let value = self.settings.entry(setting).or_default();
            *value = needed.next_power_of_two().max(*value);
        }
        needed > current as usize
    }
}

fn measure(key: &Key, data: &Data) -> Result<KeySize, CliError> {
    KeySize::of(key, data).map_err(|error| CliError::Usage(format!("{}: {error}", describe(key))))
}

pub fn size_of_other_keys<'a>(
    client: &'a Client,
    bucket: &'a Name,
    replaced: &'a HashSet<Token>,
) -> CliFuture<'a, StoredSize> {
    Box::pin(async move {
        let mut entries = Source::open(Origin::Cluster(client.clone()), bucket.clone().into(), Bytes::new()).await?;
        let mut size = StoredSize::default();
        while let Some(page) = entries.next_page().await? {
            for entry in page.items {
                let key = Key { bucket: bucket.clone().into(), name: entry.key };
                if !replaced.contains(&key.token()) {
                    for value in from_stored(Stored::Values(entry.values)) {
                        size.add(measure(&key, &value.data)?.stored);
                    }
                }
            }
        }
        Ok(size)
    })
}
