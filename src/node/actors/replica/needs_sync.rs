//! Marks the partitions that need repair, because this store may be missing some of their data.
//!
//! A store that has lost data (to corruption, an exhausted hint budget or a restored backup) would answer "not found"
//! for it. So until anti-entropy has compared a marked partition with all other primaries, the store does not count
//! towards PR and PW for it and is not used as a transfer source. It still serves sloppy-quorum requests.
//!
//! Each mark has a number, so that a repair that began before the partition was marked again does not clear it.
//!
//! Marks are shared in memory and persisted with the data: the caller adds the change returned by [`NeedsSync::mark`]
//! or [`NeedsSync::clear`] to its next batch. If a power loss undoes a mark, its cause must be detected again. If it
//! undoes a removal, the cost is one redundant repair.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use bytes::Bytes;
use kv_core::anti_entropy::Mark;
use kv_core::id::Partition;
use kv_core::sync::lock;
use kv_storage::{Engine, Space, StorageError};

/// Followed by the partition number in two big-endian bytes.
const PREFIX: &[u8] = b"needs-sync/";

/// Enough to read the marks of all partitions in one scan.
const MARKS_MAX: usize = 1 << 16;

/// Why a partition needs repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Why {
    /// Storage found corrupt or missing data.
    Damage,
    /// A write was not kept for this store because a limit was reached.
    Overflow,
    /// Another store has seen writes by this store that this store does not have.
    Doubt,
}

impl Why {
    const ALL: [Why; 3] = [Why::Damage, Why::Overflow, Why::Doubt];

    fn word(self) -> &'static str {
        match self {
            Why::Damage => "damage",
            Why::Overflow => "overflow",
            Why::Doubt => "doubt",
        }
    }

    /// An unknown reason, written by a newer version, reads as [`Why::Doubt`].
    fn from_stored(word: &[u8]) -> Why {
        Why::ALL.into_iter().find(|why| why.word().as_bytes() == word).unwrap_or(Why::Doubt)
    }
}

impl Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// A storage change: key space, key, and the new value or `None` for a removal.
pub type Change = (Space, Bytes, Option<Bytes>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Marked {
    pub why: Why,
    /// Distinguishes this mark from earlier and later marks of the partition.
    pub number: Mark,
}

/// The marked partitions. Shared by a node's replicas and read for every reply.
#[derive(Debug, Default)]
pub struct NeedsSync {
    marks: ArcSwap<BTreeMap<Partition, Marked>>,
    last: AtomicU64,
    /// The partitions with an unreadable key range, which no repair removes.
    gaps: Mutex<BTreeSet<Partition>>,
}

impl NeedsSync {
    /// Loads the marks from the engine.
    ///
    /// # Errors
    /// Those of the engine.
    pub fn open(engine: &dyn Engine) -> Result<NeedsSync, StorageError> {
        let stored = engine.scan(Space::Meta, PREFIX, None, MARKS_MAX)?;
        let needs_sync = NeedsSync::default();
        for (key, word) in &stored {
            if let Some(partition) = partition_of(key) {
                let why = Why::from_stored(word);
                log::warn!(
                    "partition {partition} needs repair ({why}); anti-entropy will compare it with its other primaries"
                );
                // The mark is already persisted.
                let _ = needs_sync.mark(partition, why);
            }
        }
        Ok(needs_sync)
    }

    /// Stands in for marks that cannot be read.
    pub(crate) fn all(partitions: u32) -> NeedsSync {
        let marks = (0..partitions).map(|number| (Partition(number as u16), Marked { why: Why::Damage, number: 0 }));
        NeedsSync { marks: ArcSwap::from_pointee(marks.collect()), ..NeedsSync::default() }
    }

    /// Marks a partition with immediate effect. Returns the change to persist.
    ///
    /// [`Why::Damage`] stays until the repair, because it also keeps the store from serving outdated copies.
    pub fn mark(&self, partition: Partition, why: Why) -> Change {
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        let reason = |marks: &BTreeMap<Partition, Marked>| match marks.get(&partition) {
            Some(earlier) if earlier.why == Why::Damage => Why::Damage,
            _ => why,
        };
        let before = self.change(|marks| {
            let why = reason(marks);
            marks.insert(partition, Marked { why, number });
        });
        NeedsSync::change_for(partition, reason(&before))
    }

    pub(crate) fn change_for(partition: Partition, why: Why) -> Change {
        (Space::Meta, stored(partition), Some(Bytes::from_static(why.word().as_bytes())))
    }

    pub(crate) fn note_gap(&self, partition: Partition) {
        lock(&self.gaps).insert(partition);
    }

    pub(crate) fn gaps(&self) -> BTreeSet<Partition> {
        lock(&self.gaps).clone()
    }

    /// Clears a mark after a repair, unless the partition has been marked again. Returns the change to persist.
    pub fn clear(&self, partition: Partition, number: Mark) -> Option<Change> {
        let is_this = |marks: &BTreeMap<Partition, Marked>| marks.get(&partition).is_some_and(|m| m.number == number);
        let before = self.change(|marks| {
            if is_this(marks) {
                marks.remove(&partition);
            }
        });
        is_this(&before).then(|| (Space::Meta, stored(partition), None))
    }

    pub fn contains(&self, partition: Partition) -> bool {
        self.marks.load().contains_key(&partition)
    }

    pub fn list(&self) -> Arc<BTreeMap<Partition, Marked>> {
        self.marks.load_full()
    }

    /// Returns the marks before the change.
    fn change(&self, change: impl Fn(&mut BTreeMap<Partition, Marked>)) -> Arc<BTreeMap<Partition, Marked>> {
        self.marks.rcu(|marks| {
            let mut marks = BTreeMap::clone(marks);
            change(&mut marks);
            marks
        })
    }
}

fn stored(partition: Partition) -> Bytes {
    [PREFIX, &partition.0.to_be_bytes()].concat().into()
}

fn partition_of(stored: &[u8]) -> Option<Partition> {
    let bytes = stored.strip_prefix(PREFIX)?.try_into().ok()?;
    Some(Partition(u16::from_be_bytes(bytes)))
}

#[cfg(test)]
mod tests {
    use kv_storage::Batch;
    use kv_storage::memory::MemoryDisk;

    use super::*;

    #[test]
    fn marks_survive_a_restart() {
        let engine = MemoryDisk::new().open();
        let needs_sync = NeedsSync::open(&engine).unwrap();
        let (first, last) = (Partition(0), Partition(u16::MAX));
        let mut changes = vec![needs_sync.mark(first, Why::Damage), needs_sync.mark(last, Why::Overflow)];
        let number = needs_sync.list()[&first].number;
        changes.extend(needs_sync.clear(first, number));
        assert!(!needs_sync.contains(first) && needs_sync.contains(last));
        engine.apply(Batch { changes }).unwrap();

        let again = NeedsSync::open(&engine).unwrap();
        let marked: Vec<(Partition, Why)> =
            again.list().iter().map(|(partition, mark)| (*partition, mark.why)).collect();
        assert_eq!(marked, [(last, Why::Overflow)]);
    }

    #[test]
    fn a_mark_that_was_set_again_stays() {
        let (needs_sync, partition) = (NeedsSync::default(), Partition(3));
        let _ = needs_sync.mark(partition, Why::Damage);
        let first = needs_sync.list()[&partition].number;
        let _ = needs_sync.mark(partition, Why::Doubt);
        assert_eq!(needs_sync.clear(partition, first), None);
        assert!(needs_sync.contains(partition));
        assert!(needs_sync.clear(partition, needs_sync.list()[&partition].number).is_some());
        assert!(!needs_sync.contains(partition));
    }

    #[test]
    fn a_missed_write_does_not_hide_damage() {
        let needs_sync = NeedsSync::default();
        let partition = Partition(3);
        let damage = needs_sync.mark(partition, Why::Damage);
        assert_eq!(needs_sync.mark(partition, Why::Overflow).2, damage.2);
        assert_eq!(needs_sync.list()[&partition].why, Why::Damage);
    }

    #[test]
    fn an_unknown_reason_still_marks_the_partition() {
        let engine = MemoryDisk::new().open();
        let mut batch = Batch::default();
        batch.put(Space::Meta, stored(Partition(7)), &b"flood"[..]);
        batch.put(Space::Meta, &b"needs-sync/other"[..], &b"damage"[..]);
        engine.apply(batch).unwrap();
        let marks = NeedsSync::open(&engine).unwrap().list();
        assert_eq!(marks.iter().map(|(p, mark)| (*p, mark.why)).collect::<Vec<_>>(), [(Partition(7), Why::Doubt)]);
    }
}
