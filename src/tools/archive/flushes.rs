//! Finds the last `FLUSHDB` or `FLUSHALL` that has deleted keys.
//!
//! Each shard runs its part of the command at a time of its own, and nothing in the logs connects the parts. They are
//! matched by their time, and within a bucket also by the number of flushes before them.

use std::collections::BTreeMap;

use kv_cli_runtime::CliError;
use kv_wire::history::Flush;

use crate::format::{Directory, Segment};
use crate::index::{Chain, Index};
use crate::replay::Damaged;

/// How long the command may take in a bucket, for example during a failover and with a retry.
const SHARDS_APART_MS_MAX: u64 = 300_000;
/// How far apart two consecutive parts of one command usually are at most. After a longer pause, the earlier buckets
/// count as another command, because an operator can still undo that one, but not take a restore back.
const PARTS_APART_MS_MAX: u64 = 500;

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
        let mut earlier = Vec::from_iter(self.found.iter().filter(|found| order(found.flush) <= order(self.last)));
        earlier.sort_by_key(|found| order(found.flush));
        let mut buckets = BTreeMap::new();
        let mut by_group = BTreeMap::new();
        let mut next_ms = self.last.time_ms;
        for ShardFlush { chain, flush } in earlier.into_iter().rev() {
            // Two chains of a shard can have the same flush.
            let is_other_command = by_group.entry(chain.manifest.start.group).or_insert(*flush) != flush;
            if is_other_command || flush.time_ms + PARTS_APART_MS_MAX < next_ms {
                break;
            }
            next_ms = flush.time_ms;
            if flush.had_keys {
                buckets.entry(chain.manifest.shard.bucket.as_str()).or_insert(*flush);
            }
        }
        buckets
    }

    /// The part of the bucket's flush in the shard of `chain`.
    pub fn in_shard(&self, chain: &Chain, of_bucket: Flush) -> Option<ShardFlush<'a>> {
        let distance_ms = |found: &ShardFlush| found.flush.time_ms.abs_diff(of_bucket.time_ms);
        let is_same_group = |other: &Chain| {
            other.manifest.shard == chain.manifest.shard && other.manifest.start.group == chain.manifest.start.group
        };
        let near =
            self.found.iter().filter(|found| is_same_group(found.chain) && distance_ms(found) <= SHARDS_APART_MS_MAX);
        // The numbers differ between shards after a flush that reached only some of them.
        let rank = |found: &&ShardFlush| {
            let distance_ms = distance_ms(found);
            (distance_ms > PARTS_APART_MS_MAX, found.flush.namespace != of_bucket.namespace, distance_ms)
        };
        near.min_by_key(rank).copied()
    }

    /// Whether the archive may have a flush with keys before this time.
    pub fn has_any_before(&self, time_ms: u64) -> bool {
        self.has_unread || self.found.iter().any(|found| found.flush.had_keys && found.flush.time_ms < time_ms)
    }
}

fn order(flush: Flush) -> (u64, u64) {
    (flush.time_ms, flush.namespace)
}
