//! Keeps a bucket within `max_bytes` by deleting keys. Only the deletions are replicated.
//!
//! **LRU.** A key was last used when it was written, or at a later read that this leader remembers. A cursor cycles
//! through the records, and takes those that are as old as the oldest quarter of the partitions that it passed last.
//! Whole partitions are a fair sample, whereas neighbouring names often have the same age.
//!
//! **Volatile LRU** passes over the keys without a TTL. If most keys have none, the cursor cycles through the expiry
//! index instead, and each cycle is the sample for the next.
//!
//! **TTL.** The candidates are the start of the expiry index.

use std::collections::BTreeSet;

use bytes::Bytes;
use foldhash::HashMap;
use kv_core::bucket::EvictionOrder;
use kv_core::containment;
use kv_core::id::Partition;
use kv_core::shard::{Quota, Shard};
use kv_core::version::{Timestamp, wall_ms};
use xxhash_rust::xxh3::xxh3_64;

use super::abort::Abort;
use super::batch::Totals;
use super::keys;
use super::record::StoredRecord;
use super::transaction::Transaction;

/// Keys in each of the two generations of remembered reads, which then takes about 9 MB in all shards.
const READS_MAX: usize = 400_000;
const SAMPLE_KEYS: usize = 256;
const CANDIDATES_MAX: usize = 1024;
/// The totals then count records that the disk has lost.
const EMPTY_CYCLES_MAX: u32 = 16;
/// While the cursor finds nothing, requests may add one byte for this many that it passes.
const SCANNED_PER_ADDED_BYTE: u64 = 16;
/// The expiry index needs a lookup for each key, which costs about as much as passing this many records.
const RECORDS_PER_LOOKUP: u64 = 16;

/// A key's last use or its deadline, and its name.
type Candidate = (u64, Bytes);

#[derive(Default)]
pub(super) struct Evictor {
    quota: Option<Quota>,
    /// Whether the sizes of the other shards were read before a waiting request arrived.
    is_quota_stale: bool,
    /// Set if the quota is a part of `maxmemory`. Requests wait for a new quota while the database is larger, unless it
    /// can make room itself.
    overdraft_limit: Option<u64>,
    overdraft: u64,
    /// Of the last candidate.
    last_rank: u64,
    policy: EvictionOrder,
    /// Requests wait while the bucket is larger. After the limit was lowered, this follows the size down to it.
    ceiling: Option<u64>,
    /// The bucket then refuses new data instead.
    pub has_failed: bool,
    /// One that has changed since it was found is skipped.
    candidates: BTreeSet<Candidate>,
    /// `candidates` has every key with a TTL up to this entry of the expiry index.
    indexed_until: Candidate,
    /// By the hash of the name. The first generation is the newer one.
    reads: [HashMap<u64, Timestamp>; 2],
    sweep: Sweep,
}

#[derive(Default)]
struct Sweep {
    /// Whether the cursor is in the expiry index.
    is_in_index: bool,
    /// The stored key that the cursor has passed.
    after: Bytes,
    /// Of the last record. `None` until this cycle has found one.
    partition: Option<Partition>,
    /// A uniform sample of the last uses of the `seen` records.
    sample: Vec<Timestamp>,
    seen: u64,
    cutoff: Timestamp,
    empty_cycles: u32,
}

impl Sweep {
    /// Returns whether the record is old enough to evict. The policy may evict `keys` in all.
    fn visit(&mut self, partition: Partition, last_use: Timestamp, keys: u64, random: u64) -> bool {
        if self.partition.replace(partition) != Some(partition) && self.seen >= keys.clamp(1, SAMPLE_KEYS as u64) {
            self.sample.sort_unstable();
            (self.cutoff, self.seen) = (self.sample[self.sample.len() / 4], 0);
            self.sample.clear();
        }
        self.seen += 1;
        if self.sample.len() < SAMPLE_KEYS {
            self.sample.push(last_use);
        } else if let Some(slot) = self.sample.get_mut((random % self.seen) as usize) {
            *slot = last_use;
        }
        last_use <= self.cutoff
    }
}

impl Evictor {
    pub fn set_limit(&mut self, quota: Option<Quota>, policy: EvictionOrder, is_stale: bool) {
        if policy != self.policy {
            *self = Evictor { policy, ..Evictor::default() };
        }
        if std::mem::replace(&mut self.quota, quota) != quota {
            self.ceiling = None;
        }
        self.is_quota_stale = is_stale;
    }

    /// `overdraft` is the number of bytes by which a database may exceed its part of `maxmemory`.
    pub fn set_overdraft(&mut self, overdraft: Option<u64>, totals: &Totals) {
        self.overdraft = overdraft.unwrap_or(0);
        self.overdraft_limit = overdraft.zip(self.quota).map(|(overdraft, quota)| {
            // Requests must make progress after each wait, even if the other databases have made no room.
            let start = if self.is_quota_stale { quota.bytes_max } else { quota.bytes_max.max(totals.bytes) };
            start.saturating_add(overdraft)
        });
    }

    /// See [`kv_core::shard::Usage::next_rank_ms`].
    pub fn next_rank_ms(&self, totals: &Totals) -> Option<u64> {
        let rank = self.candidates.first().map_or(self.last_rank, |(rank, _)| *rank);
        let rank_ms = if self.policy.is_by_use() { wall_ms(rank) } else { rank };
        (self.can_evict(totals) && totals.keys > 0).then_some(rank_ms)
    }

    /// False while another shard has keys that should go first.
    fn has_turn(&self, totals: &Totals) -> bool {
        self.next_rank_ms(totals).zip(self.quota).is_some_and(|(rank_ms, quota)| rank_ms <= quota.rank_ms_max)
    }

    /// Whether a write would be refused, although its client may have made room in another shard, or whether
    /// other databases must evict first.
    #[inline]
    pub fn needs_quota(&self, totals: &Totals) -> bool {
        self.is_quota_stale && self.is_full(totals) || self.is_overdrawn(totals)
    }

    #[inline]
    fn is_overdrawn(&self, totals: &Totals) -> bool {
        self.overdraft_limit.is_some_and(|limit| totals.bytes > limit)
            && !self.has_turn(totals)
            && !self.is_full(totals)
    }

    /// Whether a pipeline that began at a size of `start` must pause, so that eviction can catch up.
    #[inline]
    pub fn has_outgrown(&self, start: u64, totals: &Totals) -> bool {
        self.overdraft_limit.is_some_and(|limit| totals.bytes > limit.max(start + self.overdraft))
    }

    pub fn is_exceeded(&self, totals: &Totals) -> bool {
        self.quota.is_some_and(|quota| totals.bytes > quota.bytes_max)
    }

    fn can_evict(&self, totals: &Totals) -> bool {
        !self.has_failed && self.policy.can_evict(totals.expiring)
    }

    pub fn is_full(&self, totals: &Totals) -> bool {
        let Some(quota) = self.quota else { return false };
        // An empty database cannot exceed its quota, although the others may have used up the limit.
        let lacks_room = totals.bytes > quota.bytes_max || self.overdraft_limit.is_some() && quota.bytes_max == 0;
        lacks_room && !self.can_evict(totals) && !quota.others_evict
    }

    pub fn is_due(&self, totals: &Totals) -> bool {
        self.is_exceeded(totals) && self.has_turn(totals)
    }

    /// Whether the next request must wait for eviction.
    pub fn is_behind(&mut self, totals: &Totals) -> bool {
        let Some(quota) = self.quota else { return false };
        let ceiling = self.ceiling.unwrap_or(u64::MAX).min(totals.bytes).max(quota.bytes_max);
        self.ceiling = Some(ceiling);
        totals.bytes > ceiling && self.has_turn(totals)
    }

    #[inline]
    pub fn records_reads(&self) -> bool {
        self.policy.is_by_use()
    }

    pub fn on_read(&mut self, name: &[u8], at: Timestamp, shard: Shard) {
        if self.reads[0].len() == shard.share_of(READS_MAX) {
            self.reads.swap(0, 1);
            self.reads[0].clear();
        }
        self.reads[0].insert(xxh3_64(name), at);
    }

    fn last_read(&self, name: &[u8]) -> Timestamp {
        let hash = xxh3_64(name);
        self.reads.iter().find_map(|reads| reads.get(&hash)).copied().unwrap_or(0)
    }

    /// Scanning the index from its start again would pass all the entries that have been deleted.
    pub fn on_deadline(&mut self, at_ms: u64, name: &[u8]) {
        if (at_ms, name) <= (self.indexed_until.0, &self.indexed_until.1) {
            self.candidates.insert((at_ms, Bytes::copy_from_slice(name)));
            if self.candidates.len() > CANDIDATES_MAX {
                self.candidates.pop_last();
                self.indexed_until = self.candidates.last().cloned().unwrap_or_default();
            }
        }
    }

    /// Call it once [`Transaction::evict`] has been committed.
    pub fn forget(&mut self, candidate: &Candidate) {
        self.candidates.remove(candidate);
        self.last_rank = candidate.0;
    }
}

impl Transaction {
    /// Deletes or skips the first candidate and returns it, or else looks for more.
    pub(super) fn evict(&mut self) -> Result<Option<Candidate>, Abort> {
        containment::set_activity("eviction");
        let policy = self.evictor.policy;
        let Some((rank, name)) = self.evictor.candidates.first().cloned() else {
            return if policy.is_by_use() { self.find_unused() } else { self.find_expiring() }.map(|()| None);
        };
        let last_read = self.evictor.last_read(&name);
        let current_rank = self.stored(&name)?.and_then(|record| match policy {
            EvictionOrder::Lru => Some(record.version.max(last_read)),
            EvictionOrder::VolatileLru => record.expires_ms.map(|_| record.version.max(last_read)),
            EvictionOrder::Ttl | EvictionOrder::None => record.expires_ms.and(record.deadline_ms()),
        });
        if current_rank == Some(rank) {
            self.set(&name, None)?;
            self.notify(b'e', "evicted", &name)?;
            self.header.evicted += 1;
            self.evictor.reads[0].remove(&xxh3_64(&name));
        }
        Ok(Some((rank, name)))
    }

    fn find_unused(&mut self) -> Result<(), Abort> {
        let totals = self.header.totals;
        let is_volatile = self.evictor.policy == EvictionOrder::VolatileLru;
        let eligible = if is_volatile { totals.expiring } else { totals.keys };
        let is_in_index = eligible < totals.keys / RECORDS_PER_LOOKUP;
        if is_in_index != self.evictor.sweep.is_in_index {
            self.evictor.sweep = Sweep { is_in_index, ..Sweep::default() };
        }
        let section = keys::section(self.header.namespace, if is_in_index { keys::EXPIRY } else { keys::RECORD });
        let (pairs, end) = self.scan(&section, &self.evictor.sweep.after)?;
        let mut scanned = 0;
        for (key, value) in pairs {
            let (partition, name, record) = if is_in_index {
                let (_, name) = keys::parse_expiry(&key);
                let Some(record) = self.stored(&name)? else { continue };
                (Partition(0), name, record)
            } else {
                let (partition, name) = keys::parse_record(&key);
                let record = StoredRecord::decode(&name, value)?;
                (partition, name, record)
            };
            let random = self.random();
            scanned += (name.len() + record.value.len()) as u64;
            if is_volatile && record.expires_ms.is_none() {
                continue;
            }
            let last_use = record.version.max(self.evictor.last_read(&name));
            if self.evictor.sweep.visit(partition, last_use, eligible, random) {
                self.evictor.candidates.insert((last_use, Bytes::copy_from_slice(&name)));
            }
        }
        let Evictor { sweep, candidates, ceiling, has_failed, .. } = &mut self.evictor;
        if let Some(ceiling) = ceiling.as_mut().filter(|_| candidates.is_empty()) {
            *ceiling += scanned / SCANNED_PER_ADDED_BYTE;
        }
        // Keys may have been written behind the cursor, so one empty cycle proves nothing.
        if end.is_none() {
            sweep.empty_cycles = if sweep.partition.take().is_none() { sweep.empty_cycles + 1 } else { 0 };
            *has_failed = sweep.empty_cycles == EMPTY_CYCLES_MAX;
        }
        sweep.after = Bytes::copy_from_slice(&end.unwrap_or_default());
        Ok(())
    }

    fn find_expiring(&mut self) -> Result<(), Abort> {
        let namespace = self.header.namespace;
        let (at_ms, name) = self.evictor.indexed_until.clone().max((self.header.next_expiry_ms, Bytes::new()));
        let (pairs, end) =
            self.scan(&keys::section(namespace, keys::EXPIRY), &keys::expiry(namespace, at_ms, &name))?;
        let parse = |key: &Bytes| keys::parse_expiry(&Bytes::copy_from_slice(key));
        self.evictor.has_failed = pairs.is_empty() && end.is_none();
        self.evictor.candidates.extend(pairs.iter().map(|(key, _)| parse(key)));
        self.evictor.indexed_until = end.as_ref().map_or((u64::MAX, Bytes::new()), parse);
        Ok(())
    }
}
