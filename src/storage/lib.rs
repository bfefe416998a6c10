//! Durable storage for byte strings.
//!
//! An [`Engine`] is an ordered map with a few key [`Space`]s, and knows nothing about versions. An *applied* write is
//! visible to reads and survives a process crash. A *synced* write also survives a power loss. The caller decides which
//! to wait for.
//!
//! A store's life cycle:
//!
//! 1. A [`home::Home`] is opened. On a real disk it locks the [`directory::DataDir`] and checks its identity. A
//!    directory that is another node's, of another format or corrupt is rejected unchanged.
//! 2. The home opens the engine. Everything visible after opening is durable: data that may not have been synced is
//!    rewritten first.
//! 3. One writer thread calls [`Engine::apply`] for each group of writes, and [`Engine::sync`] as the sync policy
//!    requires. Any thread may read.
//! 4. A clean shutdown closes the engine and lists its files in a marker, so that the next start detects a truncated or
//!    missing file.
//!
//! The engines are [`fjall`] for real disks and [`memory`] for simulation and tests. Both pass one conformance suite.
//!
//! Storage never merges, expires or compares values, and never deletes what it cannot read. It does not retry a failed
//! write: after a failed fsync the disk's contents are unknown, so the engine rejects writes until it is reopened.

use std::ops::Bound;

use bytes::Bytes;

mod access;
#[cfg(test)]
mod conformance;
pub mod directory;
pub mod disk;
mod error;
mod file_lock;
pub mod fjall;
pub mod home;
mod identity;
pub mod memory;
mod progress;
mod space;

pub use error::StorageError;
pub use identity::FORMAT_MAX;
pub use space::Space;

/// The maximum key length. Keys must not be empty.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

pub const VALUE_BYTES_MAX: usize = u32::MAX as usize;

/// Changes that are applied atomically.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Batch {
    /// In order; `None` removes the key. A later change of a key wins.
    pub changes: Vec<(Space, Bytes, Option<Bytes>)>,
}

impl Batch {
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.changes.push((space, key.into(), Some(value.into())));
    }

    pub fn remove(&mut self, space: Space, key: impl Into<Bytes>) {
        self.changes.push((space, key.into(), None));
    }

    /// The size of the keys and values.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(|(_, key, value)| key.len() + value.as_ref().map_or(0, Bytes::len)).sum()
    }

    fn check(&self) -> Result<(), StorageError> {
        for (space, key, value) in &self.changes {
            debug_assert!(space.may_have(key), "{} does not belong in {space:?}", key.escape_ascii());
            Batch::check_sizes(key, value.as_ref().map_or(0, Bytes::len))?;
        }
        Ok(())
    }

    fn check_sizes(key: &[u8], value_bytes: usize) -> Result<(), StorageError> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(StorageError::OutOfBounds { what: "key", bytes: key.len(), bytes_max: KEY_BYTES_MAX });
        }
        if value_bytes > VALUE_BYTES_MAX {
            return Err(StorageError::OutOfBounds { what: "value", bytes: value_bytes, bytes_max: VALUE_BYTES_MAX });
        }
        Ok(())
    }
}

/// The input of [`Engine::ingest`]: keys and values, in strictly ascending order of the keys.
pub type SortedEntries<'a> = &'a mut dyn Iterator<Item = (Bytes, Bytes)>;

/// The result of [`Ranges::scan_page`].
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ScanPage {
    pub entries: Vec<(Bytes, Bytes)>,
    /// The position to continue after, which need not be a key. `None` at the end of the range.
    pub next: Option<Bytes>,
}

/// The result of [`Engine::prefetch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Prefetched {
    Value(Option<Bytes>),
    /// The value, or one that is stored next to it, is too large to be read ahead of its use.
    TooLarge,
}

/// What an engine holds in memory, and how far its background work is behind.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct EngineUsage {
    pub memtable_bytes: u64,
    /// Flushed memtables that snapshots still need.
    pub snapshot_bytes: u64,
    pub block_cache_bytes: u64,
    /// The filters and indexes of tables that are kept outside the block cache.
    pub index_bytes: u64,
    /// Calls of [`Engine::get`].
    pub reads: u64,
    /// Those that were seen to wait for the disk.
    pub slow_reads: u64,
    /// Flushed tables that have not been compacted yet.
    pub backlog_bytes: u64,
    /// Above 0 the rate of writes is limited, and at 100 they stop.
    pub pressure_percent: u64,
    /// The batches that have waited for that limit.
    pub throttled_batches: u64,
    /// See [`Engine::damage`].
    pub is_damaged: bool,
}

/// Range scans over an engine or a snapshot. They may block on the disk.
pub trait Ranges: Send + Sync {
    /// Returns up to `limit` entries whose keys start with `prefix` and are greater than `after`, in order and from one
    /// snapshot. The size of values is not limited, so use `scan_page` wherever they may be large.
    fn scan(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError>;

    /// Reads one key. Unlike a scan, it need not read the older versions, which may be in a damaged block.
    fn lookup(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.scan(space, key, None, 1)?.pop().filter(|(found, _)| found == key).map(|(_, value)| value))
    }

    /// Like [`Ranges::scan`], but an engine that reads from a disk also limits the bytes, and the removed entries that
    /// it passes. A page may therefore be short or empty before the end of the range.
    fn scan_page(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        let entries = self.scan(space, prefix, after, limit)?;
        let next = entries.last().filter(|_| entries.len() == limit).map(|(key, _)| key.clone());
        Ok(ScanPage { entries, next })
    }

    /// Like [`Ranges::scan_page`], and ends with the entry that reaches `bytes_max`. Each scan begins with a search of
    /// every run of tables, so a long read should use this with a high `limit`.
    fn scan_bytes(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        (limit, bytes_max): (usize, usize),
    ) -> Result<ScanPage, StorageError> {
        let mut page = self.scan_page(space, prefix, after, limit.min(64))?;
        let mut sizes = page.entries.iter().map(|(key, value)| key.len() + value.len());
        let mut bytes = 0;
        if let Some(last) = sizes.position(|size| {
            bytes += size;
            bytes >= bytes_max
        }) {
            page.entries.truncate(last + 1);
            page.next = Some(page.entries[last].0.clone());
        }
        Ok(page)
    }

    /// Like [`Ranges::scan_page`], without the entries that corruption makes unreadable. It is slow, so use it only
    /// after a scan has failed.
    fn scan_readable(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        match self.scan_page(space, prefix, after, limit) {
            Err(StorageError::Corrupt { .. }) if limit > 1 => self.scan_readable(space, prefix, after, limit / 2),
            Err(StorageError::Corrupt { .. }) => {
                let reads = |place: &[u8]| self.scan(space, prefix, Some(place), 1).is_ok();
                Ok(ScanPage { entries: vec![], next: first_readable(prefix, after, &reads) })
            }
            page => page,
        }
    }
}

/// An ordered, durable map. All methods may block on the disk; do not call [`apply`](Engine::apply) or
/// [`sync`](Engine::sync) from an event loop.
///
/// Everything visible when the engine is opened is durable, so a replica may acknowledge a version from before its
/// start without another sync.
pub trait Engine: Ranges + 'static {
    /// Returns the last applied value, synced or not.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Applies a batch atomically, with respect to both readers and crashes.
    ///
    /// After [`StorageError::DiskFull`] or [`StorageError::OutOfBounds`] nothing was applied. After any other error the
    /// outcome is unknown: the batch may be present when the engine is reopened.
    fn apply(&self, batch: Batch) -> Result<(), StorageError>;

    /// Like [`Engine::apply`], but returns `None` and applies nothing if it might wait for a flush, a compaction or an
    /// fsync.
    fn try_apply(&self, _batch: &Batch) -> Option<Result<(), StorageError>> {
        None
    }

    /// Like [`Engine::apply`], but may use the disk space that the engine keeps free. It is for the few small batches
    /// that a node must store in order to serve reads.
    fn apply_from_reserve(&self, batch: Batch) -> Result<(), StorageError> {
        self.apply(batch)
    }

    /// Adds many entries much faster than batches would. Their keys must start with `prefix`, under which no key has
    /// ever been written. It is not atomic, and delays other writes while it ends.
    fn ingest(&self, space: Space, _prefix: &[u8], entries: SortedEntries) -> Result<(), StorageError> {
        for (key, value) in entries {
            self.apply(Batch { changes: vec![(space, key, Some(value))] })?;
        }
        Ok(())
    }

    /// Makes all applied batches durable. An error poisons the engine: it is read-only until it is reopened.
    fn sync(&self) -> Result<(), StorageError>;

    /// A consistent view of the applied data. Overwritten data keeps its disk space until the snapshot is dropped, but
    /// later writes add nothing to what it keeps.
    fn snapshot(&self) -> Result<Box<dyn Ranges>, StorageError>;

    /// A snapshot that may lack [`Space::Queues`], and so keeps less.
    fn snapshot_without_queues(&self) -> Result<Box<dyn Ranges>, StorageError> {
        self.snapshot()
    }

    /// Fails if the engine cannot write, for example after a background error that no call has reported.
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// The free space that the engine needs, given the configured `reserve_bytes`. Flushes and compactions may need
    /// more, or may have used part of the reserve. With less free space, apply only writes that free some.
    fn bytes_wanted(&self, reserve_bytes: u64) -> u64 {
        reserve_bytes
    }

    /// Reports that applied batches have overwritten or removed this many bytes of [`Space::Objects`], keys included.
    /// The engine may use it to decide when to reclaim their space.
    fn note_replaced(&self, _bytes: u64) {}

    /// Approximate disk usage. May walk a directory, so keep it off the request path.
    fn disk_bytes(&self) -> u64;

    /// Like [`Engine::get`], but returns `None` instead of waiting for the disk or failing.
    fn try_get(&self, space: Space, key: &[u8]) -> Option<Option<Bytes>> {
        if self.has_slow_reads() { None } else { self.get(space, key).ok() }
    }

    /// Like [`Engine::get`] or, unless it `may_wait`, [`Engine::try_get`]. It needs little memory whatever the size of
    /// the value, so many calls can run at once.
    fn prefetch(&self, space: Space, key: &[u8], may_wait: bool) -> Option<Prefetched> {
        let found = if may_wait { self.get(space, key).ok() } else { self.try_get(space, key) };
        found.map(Prefetched::Value)
    }

    /// Whether recent reads have needed the disk. An event loop should then leave scans to other threads.
    fn has_slow_reads(&self) -> bool {
        false
    }

    /// Whether a long series of writes should wait, before the throttle delays the writes of requests too. Compactions
    /// run at full speed while a caller keeps getting `true`.
    fn defer_bulk_write(&self) -> bool {
        false
    }

    /// Whether the disk had lost synced batches when the engine was opened, and may have kept a part of them.
    fn has_partial_batches(&self) -> bool {
        false
    }

    /// Names a file that is permanently damaged, once one is known. Such an engine eventually rejects all writes.
    fn damage(&self) -> Option<String> {
        None
    }

    /// Declares that no key with this prefix has ever been written. Until the engine is opened again, damage to the
    /// data written so far then does not affect reads within the prefix. No such prefix may begin with another.
    fn note_new_prefix(&self, _space: Space, _prefix: &[u8]) {}

    fn has_snapshots(&self) -> bool {
        false
    }

    fn usage(&self) -> EngineUsage {
        EngineUsage::default()
    }
}

/// Finds where to resume after [`Ranges::scan`] has hit [corruption](StorageError::Corrupt) directly after `after`.
/// Returns a position, usually not a key, after which scanning works, or `None` if the rest of the prefix is
/// unreadable.
///
/// The keys in the corrupt range are unknown, so this bisects the key space with one-entry scans, which `reads` runs.
fn first_readable(prefix: &[u8], after: Option<&[u8]>, reads: &dyn Fn(&[u8]) -> bool) -> Option<Bytes> {
    /// The search's resolution, in bytes beyond the length of the last readable key.
    const FINER: usize = 64;
    let from = after.unwrap_or(prefix).max(prefix);
    let length = from.len().max(prefix.len()) + FINER;
    let fill = |bytes: &[u8], with: u8| -> Vec<u8> {
        bytes.iter().copied().chain(std::iter::repeat(with)).take(length).collect()
    };
    let (mut damaged, mut readable) = (fill(from, 0), fill(prefix, u8::MAX));
    if !reads(&readable) {
        return None;
    }
    while let Some(between) = halfway(&damaged, &readable) {
        if reads(&between) { readable = between } else { damaged = between }
    }
    Some(readable.into())
}

/// The midpoint of two equally long strings; `None` if they are adjacent.
fn halfway(low: &[u8], high: &[u8]) -> Option<Vec<u8>> {
    let mut sum = vec![0u16; low.len()];
    let mut carry = 0;
    for i in (0..low.len()).rev() {
        sum[i] = u16::from(low[i]) + u16::from(high[i]) + carry;
        (sum[i], carry) = (sum[i] & 0xff, sum[i] >> 8);
    }
    let mut middle = Vec::with_capacity(low.len());
    for digit in sum {
        let whole = carry << 8 | digit;
        middle.push((whole / 2) as u8);
        carry = whole % 2;
    }
    (middle != low).then_some(middle)
}

type KeyRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The bounds of the keys that start with `prefix` and are greater than `after`. `None` if the range is empty, since
/// ordered maps panic on an inverted range.
fn key_range(prefix: &[u8], after: Option<&[u8]>) -> Option<KeyRange> {
    let start = match after {
        Some(after) if after >= prefix => Bound::Excluded(after.to_vec()),
        _ => Bound::Included(prefix.to_vec()),
    };
    // The end is the prefix up to its last byte below 255, with that byte incremented.
    let Some(raised) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return Some((start, Bound::Unbounded));
    };
    let mut end = prefix[..=raised].to_vec();
    end[raised] += 1;
    match &start {
        Bound::Excluded(after) if *after >= end => None,
        _ => Some((start, Bound::Excluded(end))),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;

    /// Short strings of extreme bytes, which often produce prefixes, neighbors and carries.
    fn edgy() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(254), Just(255)], 0..4)
    }

    struct Damaged {
        keys: Vec<Bytes>,
        damaged: std::ops::Range<usize>,
    }

    impl Ranges for Damaged {
        fn scan(
            &self,
            _: Space,
            prefix: &[u8],
            after: Option<&[u8]>,
            limit: usize,
        ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
            let Some(range) = key_range(prefix, after) else { return Ok(vec![]) };
            let found: Vec<usize> =
                (0..self.keys.len()).filter(|i| range.contains(&self.keys[*i].to_vec())).take(limit).collect();
            if found.iter().any(|i| self.damaged.contains(i)) {
                return Err(StorageError::corrupt(std::path::Path::new("memory"), "rotten"));
            }
            Ok(found.into_iter().map(|i| (self.keys[i].clone(), Bytes::new())).collect())
        }
    }

    proptest! {
        #[test]
        fn scanning_resumes_after_damage(
            names in proptest::collection::btree_set("[a-c]{1,6}", 3..40), at in any::<proptest::sample::Index>(), rotten in 1..6usize,
        ) {
            let keys: Vec<Bytes> = names.into_iter().map(|name| Bytes::from(format!("p/{name}"))).collect();
            let at = at.index(keys.len());
            let engine = Damaged { damaged: at..(at + rotten).min(keys.len()), keys };
            let before = at.checked_sub(1).map(|before| engine.keys[before].clone());
            let page = engine.scan_readable(Space::Objects, b"p/", before.as_deref(), 1).expect("damage is skipped");
            let behind = page.next.expect("the end can be read");
            let rest = engine.scan(Space::Objects, b"p/", Some(&behind), 100).expect("it can be read");
            let rest: Vec<Bytes> = rest.into_iter().map(|(key, _)| key).collect();
            prop_assert_eq!(&rest[..], &engine.keys[engine.damaged.end..]);
        }
    }

    proptest! {
        #[test]
        fn range_holds_exactly_what_follows_and_has_the_prefix(prefix in edgy(), after in proptest::option::of(edgy()), key in edgy()) {
            let wanted = key.starts_with(&prefix) && after.as_ref().is_none_or(|after| key > *after);
            let range = key_range(&prefix, after.as_deref());
            prop_assert_eq!(range.is_some_and(|range| range.contains(&key)), wanted);
        }
    }
}
