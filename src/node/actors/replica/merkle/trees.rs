//! The Merkle trees of a replica's partitions, kept equal to the durable records.
//!
//! A tree is built on first use, by scanning the partition in key order one page at a time. A write that becomes
//! durable meanwhile is applied only if its key is at or before the cursor, since the scan will reach the others. Once
//! the tree is complete, each durable change costs two additions. Trees are built one at a time, in request order. They
//! last until they are [invalidated](Trees::invalidate), and [survive a restart](super::log).
//!
//! A tree reflects what was written, which the disk may have lost since. So each partition is periodically *verified*:
//! a second tree is built by the same scan while the first keeps answering, and then replaces it. If the two differ,
//! anti-entropy compares the partition with its other primaries and finds the corrupt records by their leaves.
//!
//! Only the leaves are kept in memory. [`leaf_count`](kv_core::merkle::leaf_count) bounds their total size.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kv_core::id::Partition;
use kv_core::key::partition_of;
use kv_core::merkle::{Leaves, UNREADABLE};
use kv_core::transfer::Holding;
use kv_core::version::Clock;
use kv_storage::Engine;
use kv_wire::exchange::{LeavesAnswer, SumsAnswer};
use kv_wire::sizes::BucketSizes;
use serde::{Deserialize, Serialize};

use super::change::TreeChange;
use super::key_counts::KeyCounts;
use crate::actors::replica::cache::{CachedRecord, KeyCache};
use crate::actors::replica::walk::{Budget, Visited, Walk};

#[derive(Default)]
pub struct Trees {
    trees: BTreeMap<Partition, Tree>,
    /// The second trees of the partitions that are being verified.
    second: BTreeMap<Partition, Tree>,
    /// Incomplete trees, in request order.
    unfinished: VecDeque<(Partition, Purpose)>,
    /// The complete trees that need a checkpoint.
    unsaved: BTreeSet<Partition>,
    /// The partitions whose checkpoint must be removed.
    invalidated: BTreeSet<Partition>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    Build,
    Verify,
}

/// The findings of one page's scan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Findings {
    /// Stored keys of undecodable records.
    pub damaged: Vec<Bytes>,
    /// A partition with an unreadable range, whose keys are unknown.
    pub gap: Option<Partition>,
    /// A partition whose verification has finished, and the number of leaves that differed.
    pub verified: Option<(Partition, usize)>,
}

struct Tree {
    contents: TreeContents,
    coverage: Coverage,
    /// Whether the tree has changed since its last checkpoint.
    is_changed: bool,
    /// The scan skipped an unreadable range. Such a tree gets no checkpoint, which would hide that after a restart.
    has_gap: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TreeContents {
    pub leaves: Leaves,
    pub keys: u64,
    /// The total size of the keys and records.
    pub bytes: u64,
    pub key_counts: KeyCounts,
}

/// How much of its partition a tree covers.
enum Coverage {
    /// The keys up to the scan's cursor; `None` before the first page.
    UpTo(Option<Bytes>),
    Complete,
    Failed(String),
}

impl Trees {
    /// Returns a partition's leaves or the progress of its build, and starts a build if needed. A failed build is
    /// reported once; the next call starts another.
    pub fn leaves(&mut self, partition: Partition, leaf_count: usize) -> Result<LeavesAnswer, String> {
        let complete = |tree: &TreeContents| {
            LeavesAnswer::Whole(Holding { leaves: tree.leaves.clone(), keys: tree.keys, bytes: tree.bytes })
        };
        let tree = self.tree(partition, leaf_count)?;
        Ok(tree.map_or_else(|done_keys| LeavesAnswer::Building { done_keys }, complete))
    }

    /// Like [`Trees::leaves`], for the sums of some inner nodes.
    pub fn sums(
        &mut self,
        partition: Partition,
        leaf_count: usize,
        depth: u32,
        nodes: &[u32],
    ) -> Result<SumsAnswer, String> {
        let tree = self.tree(partition, leaf_count)?;
        let sums = |tree: &TreeContents| SumsAnswer::Whole(tree.leaves.sums(depth, nodes));
        Ok(tree.map_or_else(|done_keys| SumsAnswer::Building { done_keys }, sums))
    }

    /// The roots of the complete trees that are not being verified.
    pub fn roots(&self) -> BTreeMap<Partition, u128> {
        let complete = self.trees.iter().filter(|(_, tree)| matches!(tree.coverage, Coverage::Complete));
        let trusted = complete.filter(|(partition, _)| !self.second.contains_key(partition));
        trusted.map(|(partition, tree)| (*partition, tree.contents.leaves.root())).collect()
    }

    /// `None` until the tree is complete.
    pub fn key_counts(&mut self, partition: Partition, leaf_count: usize) -> Option<KeyCounts> {
        Some(self.tree(partition, leaf_count).ok()?.ok()?.key_counts.clone())
    }

    /// Adds a complete tree's share of some buckets, or of all. If it has too many to count those, it is built again.
    pub fn measure(
        &mut self,
        partition: Partition,
        leaf_count: usize,
        only: Option<&[&[u8]]>,
        sizes: &mut BucketSizes,
    ) {
        let Ok(Ok(TreeContents { key_counts, .. })) = self.tree(partition, leaf_count) else { return };
        key_counts.add_to(sizes, only);
        if let Some(buckets) = only.filter(|buckets| !buckets.iter().all(|bucket| key_counts.covers(bucket))) {
            self.second.entry(partition).or_insert_with(|| {
                self.unfinished.push_back((partition, Purpose::Verify));
                Tree::empty(leaf_count, KeyCounts::pinning(buckets.iter().copied()))
            });
        }
    }

    /// A complete tree, or the number of keys scanned so far.
    fn tree(&mut self, partition: Partition, leaf_count: usize) -> Result<Result<&TreeContents, u64>, String> {
        if let Some(Tree { coverage: Coverage::Failed(reason), .. }) = self.trees.get(&partition) {
            let reason = reason.clone();
            self.trees.remove(&partition);
            return Err(reason);
        }
        let tree = self.trees.entry(partition).or_insert_with(|| {
            self.unfinished.push_back((partition, Purpose::Build));
            Tree::empty(leaf_count, KeyCounts::default())
        });
        Ok(if matches!(tree.coverage, Coverage::Complete) { Ok(&tree.contents) } else { Err(tree.contents.keys) })
    }

    /// Starts verifying a partition, unless its tree is incomplete or already being verified.
    pub fn verify(&mut self, partition: Partition) {
        let Some(Tree { coverage: Coverage::Complete, contents, .. }) = self.trees.get(&partition) else {
            return;
        };
        self.second.entry(partition).or_insert_with(|| {
            self.unfinished.push_back((partition, Purpose::Verify));
            Tree::empty(contents.leaves.count(), KeyCounts::pinning(contents.key_counts.pinned()))
        });
    }

    /// Installs a recovered tree.
    pub fn adopt(&mut self, partition: Partition, contents: TreeContents) {
        self.trees.insert(partition, Tree { contents, coverage: Coverage::Complete, is_changed: true, has_gap: false });
        self.unsaved.insert(partition);
    }

    /// Makes a checkpoint due for each complete tree that has changed.
    pub fn begin_round(&mut self) {
        let due = self.trees.iter().filter(|(_, tree)| tree.is_changed && matches!(tree.coverage, Coverage::Complete));
        self.unsaved.extend(due.map(|(partition, _)| *partition));
    }

    /// Whether a checkpoint is due for a tree with at least this many keys.
    pub fn has_unsaved(&self, keys_min: u64) -> bool {
        self.unsaved.iter().any(|partition| self.trees[partition].contents.keys >= keys_min)
    }

    /// The caller must write the tree's checkpoint.
    pub fn next_unsaved(&mut self) -> Option<(Partition, &TreeContents)> {
        let mut due = std::iter::from_fn(|| self.unsaved.pop_first());
        let partition = due.find(|partition| !self.trees[partition].has_gap)?;
        let tree = self.trees.get_mut(&partition)?;
        debug_assert!(matches!(tree.coverage, Coverage::Complete), "a checkpoint must cover its whole partition");
        tree.is_changed = false;
        Some((partition, &tree.contents))
    }

    /// The caller must remove the partition's checkpoint.
    pub fn next_invalidated(&mut self) -> Option<Partition> {
        self.invalidated.pop_first()
    }

    /// The numbers of complete and of incomplete trees.
    pub fn count(&self) -> (usize, usize) {
        let complete = self.trees.values().filter(|tree| matches!(tree.coverage, Coverage::Complete)).count();
        (complete, self.trees.len() - complete)
    }

    pub fn is_unfinished(&self) -> bool {
        !self.unfinished.is_empty()
    }

    /// Scans one page for the oldest incomplete tree.
    pub fn scan_page(&mut self, engine: &dyn Engine, cache: &KeyCache, page: Budget) -> Findings {
        let mut found = Findings::default();
        let Some(&(partition, purpose)) = self.unfinished.front() else { return found };
        let trees = match purpose {
            Purpose::Build => &mut self.trees,
            Purpose::Verify => &mut self.second,
        };
        let Some(Tree { coverage: Coverage::UpTo(after), .. }) = trees.get(&partition) else {
            self.unfinished.pop_front();
            return found;
        };
        let after = after.clone();
        let Some(tree) = trees.get_mut(&partition) else { return found };
        let walk = Walk::new(engine, cache, partition);
        let read = walk.on(after, page, |key, record| {
            let record = CachedRecord::summarized(record);
            tree.contents.apply(&key, &TreeChange::new(&key, &CachedRecord::default(), &record));
            if record.summary().is_some_and(|summary| summary.clock == UNREADABLE) {
                found.damaged.push(key);
            }
            Visited::GoOn
        });
        tree.has_gap |= walk.met_damage();
        found.gap = walk.met_damage().then_some(partition);
        tree.coverage = match read {
            Ok(Some(last)) => Coverage::UpTo(Some(last)),
            Ok(None) => Coverage::Complete,
            Err(error) => Coverage::Failed(error.to_string()),
        };
        if !matches!(tree.coverage, Coverage::UpTo(_)) {
            self.unfinished.pop_front();
            if purpose == Purpose::Verify {
                found.verified = self.end_verification(partition);
            } else if matches!(tree.coverage, Coverage::Complete) {
                self.unsaved.insert(partition);
            }
        }
        found
    }

    /// The partition and position at which [`Trees::scan_page`] will continue.
    pub(crate) fn next_page(&self) -> Option<(Partition, Option<Bytes>)> {
        let &(partition, purpose) = self.unfinished.front()?;
        let trees = if purpose == Purpose::Build { &self.trees } else { &self.second };
        let Coverage::UpTo(after) = &trees.get(&partition)?.coverage else { return None };
        Some((partition, after.clone()))
    }

    /// Replaces the tree with the freshly built one.
    fn end_verification(&mut self, partition: Partition) -> Option<(Partition, usize)> {
        let second = self.second.remove(&partition).filter(|second| matches!(second.coverage, Coverage::Complete))?;
        let first = self.trees.get_mut(&partition).filter(|first| matches!(first.coverage, Coverage::Complete))?;
        let wrong = first.contents.leaves.differing(&second.contents.leaves).len();
        if wrong > 0 || second.has_gap {
            self.invalidated.insert(partition);
            self.unsaved.insert(partition);
        }
        *first = second;
        Some((partition, wrong))
    }

    /// Applies a change of a key's durable record.
    pub fn flushed(&mut self, key: &Bytes, before: &CachedRecord, after: &CachedRecord) {
        let Some(partition) = partition_of(key) else { return };
        for tree in [self.trees.get_mut(&partition), self.second.get_mut(&partition)].into_iter().flatten() {
            if tree.covers(key) {
                tree.contents.apply(key, &TreeChange::new(key, before, after));
                tree.is_changed = true;
            }
        }
    }

    /// Drops all trees, because a change may have been missed. Each is rebuilt on its next use.
    pub fn invalidate_all(&mut self) {
        self.invalidated.extend(self.trees.keys());
        *self = Trees { invalidated: std::mem::take(&mut self.invalidated), ..Trees::default() };
    }

    pub fn invalidate(&mut self, partition: Partition) {
        self.trees.remove(&partition);
        self.second.remove(&partition);
        self.unsaved.remove(&partition);
        self.invalidated.insert(partition);
    }

    /// The memory used by all leaves.
    pub fn bytes(&self) -> usize {
        let trees = self.trees.len() + self.second.len();
        trees * self.trees.first_key_value().map_or(0, |(_, tree)| tree.contents.leaves.bytes())
    }
}

impl Tree {
    fn empty(leaf_count: usize, key_counts: KeyCounts) -> Tree {
        let contents = TreeContents { leaves: Leaves::new(leaf_count), keys: 0, bytes: 0, key_counts };
        Tree { contents, coverage: Coverage::UpTo(None), is_changed: true, has_gap: false }
    }

    fn covers(&self, key: &Bytes) -> bool {
        match &self.coverage {
            Coverage::UpTo(last) => last.as_ref().is_some_and(|last| key <= last),
            Coverage::Complete => true,
            Coverage::Failed(_) => false,
        }
    }
}

impl TreeContents {
    pub(super) fn apply(&mut self, key: &Bytes, change: &TreeChange) {
        let [before, after] = change.counts;
        change.leaf.apply(&mut self.leaves);
        self.key_counts.resize(key, before.unwrap_or_default(), after.unwrap_or_default(), change.value_bytes);
        self.keys = (self.keys + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        self.bytes = self.bytes.saturating_add_signed(change.stored_bytes);
    }
}

/// The version of an encoded record, or [`UNREADABLE`].
pub fn version(record: Bytes) -> Clock {
    CachedRecord::found(Some(record)).summary().map_or(UNREADABLE, |held| held.clock)
}

#[cfg(test)]
mod tests;
