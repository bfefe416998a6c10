//! Finds the last `FLUSHDB` or `FLUSHALL` that has deleted keys.
//!
//! Each shard runs its part of the command at a time of its own, and nothing in the logs connects the parts. Those of
//! one bucket are matched by the number of flushes before them, and those of different buckets by their time.

use std::collections::BTreeMap;

use kv_cli_runtime::CliError;
use kv_wire::history::Flush;

use crate::format::{Directory, Segment};
use crate::index::{Chain, Index};
use crate::replay::Damaged;

/// How long the command may take in a bucket, for example during a failover and with a retry.
const SHARDS_APART_MS_MAX: u64 = 300_000;
/// The flushes of two buckets that are closer than this count as one `FLUSHALL`.
const BUCKETS_APART_MS_MAX: u64 = 5_000;

#[derive(Clone, Copy)]
pub struct ShardFlush<'a> {
    pub chain: &'a Chain,
    pub flush: Flush,
}

/// The flushes around the last one with keys.
pub struct Flushes<'a> {
    found: Vec<ShardFlush<'a>>,
    pub last: Flush,
    has_unread: bool,
}

impl<'a> Flushes<'a> {
    /// `None` if no flush until `until_ms` has deleted a key of `bucket`, or of any bucket.
    pub async fn find(
        root: &Directory,
        index: &'a Index,
        bucket: Option<&str>,
        until_ms: u64,
    ) -> Result<Result<Option<Flushes<'a>>, Damaged>, CliError> {
        let chains = index.chains.iter().filter(|chain| bucket.is_none_or(|name| chain.manifest.shard.bucket == name));
        let mut files =
            Vec::from_iter(chains.flat_map(|chain| chain.with_flushes.iter().map(move |file| (chain, file))));
        files.sort_by_key(|(_, file)| file.end_ms);
        let mut found = vec![];
        let mut last: Option<Flush> = None;
        while let Some((chain, file)) =
            files.pop_if(|(_, file)| last.is_none_or(|last| file.end_ms + SHARDS_APART_MS_MAX >= last.time_ms))
        {
            let Some(Segment { flushes, .. }) = root.child(&chain.name).read_packed(&file.name).await? else {
                return Ok(Err(Damaged(file.name.clone())));
            };
            for flush in flushes {
                found.push(ShardFlush { chain, flush });
                if flush.had_keys && flush.time_ms <= until_ms && last.is_none_or(|last| order(last) < order(flush)) {
                    last = Some(flush);
                }
            }
        }
        Ok(Ok(last.map(|last| Flushes { found, last, has_unread: !files.is_empty() })))
    }

    /// The buckets that the command has emptied, each with its last part that had keys.
    pub fn buckets(&self) -> BTreeMap<&'a str, Flush> {
        let is_near =
            |flush: &Flush| flush.had_keys && flush.time_ms.abs_diff(self.last.time_ms) <= BUCKETS_APART_MS_MAX;
        let mut near = Vec::from_iter(self.found.iter().filter(|found| is_near(&found.flush)));
        // A flush after the requested time counts only in a bucket that has no other.
        near.sort_by_key(|found| (order(found.flush) <= order(self.last), order(found.flush)));
        near.into_iter().map(|found| (found.chain.manifest.shard.bucket.as_str(), found.flush)).collect()
    }

    /// The part of the bucket's flush in the shard of `chain`.
    pub fn in_shard(&self, chain: &Chain, of_bucket: Flush) -> Option<ShardFlush<'a>> {
        let distance_ms = |found: &ShardFlush| found.flush.time_ms.abs_diff(of_bucket.time_ms);
        let is_same_group = |other: &Chain| {
            other.manifest.shard == chain.manifest.shard && other.manifest.start.group == chain.manifest.start.group
        };
        let near =
            self.found.iter().filter(|found| is_same_group(found.chain) && distance_ms(found) <= SHARDS_APART_MS_MAX);
        near.min_by_key(|found| (found.flush.namespace != of_bucket.namespace, distance_ms(found))).copied()
    }

    /// Whether the archive may have a flush with keys before this time.
    pub fn has_any_before(&self, time_ms: u64) -> bool {
        self.has_unread || self.found.iter().any(|found| found.flush.had_keys && found.flush.time_ms < time_ms)
    }
}

fn order(flush: Flush) -> (u64, u64) {
    (flush.time_ms, flush.namespace)
}
