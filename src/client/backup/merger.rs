//! Merges the sorted pages of several snapshots, and decides which pages to read.
//!
//! Snapshots with the same Merkle root for a partition have the same versions of its keys, so only one of them is read.
//! A tree does not know of later damage to the disk: after any unreadable record, all snapshots are read.
//!
//! A node checks a partition against its root only at its end, and only if it was all readable. The snapshots are
//! therefore read again from the start of the current partition, to confirm the keys that were taken from it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use kv_core::bucket::Conflict;
use kv_core::collection::patch::Segment;
use kv_core::id::{NodeId, Partition};
use kv_core::key::Key;
use kv_core::transfer::Objects;
use kv_core::version::{Object, wall_ms};
use kv_wire::report::SnapshotRoots;

/// Each stored key with its encoded copies.
type Copies = BTreeMap<Bytes, (Key, Vec<Bytes>)>;

pub(super) struct Merger {
    pub sources: Vec<Source>,
    pub partitions: u32,
    pub unreadable: u64,
    /// The last stored key that has been taken.
    position: Bytes,
    missed: Option<MissedVersion>,
    /// The stored key of the last large collection, and the sources that have the chosen version of it.
    collection: (Bytes, Vec<usize>),
}

/// A snapshot of one node's ordinary buckets, or of one shard.
pub(super) struct Source {
    pub node: NodeId,
    pub snapshot: u64,
    /// Fetched but not yet returned, sorted by stored key.
    buffered: VecDeque<(Bytes, Key, Bytes)>,
    rest: Rest,
    coverage: Coverage,
}

/// Which partitions are read from a source.
#[derive(PartialEq, Eq)]
enum Coverage {
    All,
    /// Other sources provide the skipped partitions.
    Shared {
        skipped: BTreeSet<Partition>,
    },
    /// All, since an unreadable record. `was_skipped` refers to the partition that was current then.
    Rewound {
        was_skipped: bool,
    },
}

/// A replica has a version of a key that the backup has passed without it.
#[derive(Clone, Copy, Debug)]
pub(super) struct MissedVersion {
    pub node: NodeId,
}

/// The part of a snapshot that has not been fetched.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Rest {
    /// Everything after this cursor; `None` is the start.
    After(Option<Bytes>),
    Nothing,
}

impl Source {
    pub fn new(node: NodeId, snapshot: u64, start: Option<Bytes>) -> Source {
        Source { node, snapshot, buffered: VecDeque::new(), rest: Rest::After(start), coverage: Coverage::All }
    }

    pub fn may_be_read(&self) -> bool {
        self.rest != Rest::Nothing || self.is_shared()
    }

    pub fn has_roots(&self) -> bool {
        self.coverage != Coverage::All
    }

    fn is_shared(&self) -> bool {
        matches!(self.coverage, Coverage::Shared { .. })
    }

    fn skips(&self, partition: Partition) -> bool {
        matches!(&self.coverage, Coverage::Shared { skipped } if skipped.contains(&partition))
    }

    /// The cursor of the page that the merge waits for, if any.
    pub fn next_read(&self) -> Option<Option<Bytes>> {
        match &self.rest {
            Rest::After(after) if self.buffered.is_empty() => Some(after.clone()),
            _ => None,
        }
    }

    fn add(&mut self, page: Objects, partitions: u32) {
        let stored = |key: &Key| key.stored(key.token().partition(partitions));
        self.buffered.extend(page.objects.into_iter().map(|(key, object)| (stored(&key), key, object)));
        let next = page.next.and_then(|next| self.advance(next, partitions));
        self.rest = next.map_or(Rest::Nothing, |next| Rest::After(Some(next)));
    }

    /// Moves a cursor past the skipped partitions.
    fn advance(&self, cursor: Bytes, partitions: u32) -> Option<Bytes> {
        let current = partition_of(&cursor);
        if !self.skips(current) {
            return Some(cursor);
        }
        let mut later = (u32::from(current.0)..partitions).map(|number| Partition(number as u16));
        later.find(|partition| !self.skips(*partition)).map(beginning_of)
    }
}

impl Merger {
    pub fn new(sources: Vec<Source>, partitions: u32) -> Merger {
        let position = beginning_of(Partition(0));
        Merger { sources, partitions, unreadable: 0, position, missed: None, collection: Default::default() }
    }

    /// `roots` has an entry for each source.
    pub fn skip_duplicates(&mut self, roots: &[SnapshotRoots]) {
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for (index, roots) in roots.iter().enumerate() {
            roots.0.iter().for_each(|root| groups.entry(root).or_default().push(index));
        }
        let mut skipped = BTreeMap::<usize, BTreeSet<Partition>>::new();
        for ((partition, _), equal) in groups {
            // The nodes share the load in ranges, because a page does not end with its partition.
            let chosen = equal[usize::from(partition.0) * equal.len() / self.partitions as usize % equal.len()];
            for index in equal {
                skipped.entry(index).or_default().extend((index != chosen).then_some(*partition));
            }
        }
        for (index, skipped) in skipped {
            self.sources[index].coverage = Coverage::Shared { skipped };
        }
    }

    pub fn is_finished(&self) -> bool {
        self.missed.is_none()
            && self.sources.iter().all(|source| source.rest == Rest::Nothing && source.buffered.is_empty())
    }

    /// Takes the page of each [`Source::next_read`], in order.
    pub fn add(&mut self, pages: Vec<Objects>) {
        let is_damaged = pages.iter().any(|page| !page.unreadable.is_empty());
        for (source, page) in self.sources.iter_mut().filter(|source| source.next_read().is_some()).zip(pages) {
            // A shared source will read a damaged page again.
            if !source.is_shared() {
                self.unreadable += page.unreadable.len() as u64;
            }
            source.add(page, self.partitions);
        }
        let current = partition_of(&self.position);
        for source in self.sources.iter_mut().filter(|source| is_damaged && source.is_shared()) {
            let coverage = Coverage::Rewound { was_skipped: source.skips(current) };
            *source = Source { coverage, ..Source::new(source.node, source.snapshot, Some(beginning_of(current))) };
        }
    }

    /// Removes and groups the buffered copies up to the last key for which no source can have further copies. The
    /// result is empty while keys are being read again. An error is permanent.
    pub fn take_common(&mut self) -> Result<Copies, MissedVersion> {
        let ends = self.sources.iter().filter(|source| source.rest != Rest::Nothing);
        let end = ends.filter_map(|source| source.buffered.back()).map(|(stored, ..)| stored.clone()).min();
        let (mut taken, mut included, mut skipped) = (Copies::new(), BTreeSet::new(), vec![]);
        let mut segments = BTreeMap::new();
        for (index, source) in self.sources.iter_mut().enumerate() {
            let is_common = |buffered: &mut (Bytes, Key, Bytes)| end.as_ref().is_none_or(|end| buffered.0 <= *end);
            while let Some((stored, key, object)) = source.buffered.pop_front_if(is_common) {
                match source.coverage {
                    Coverage::Rewound { was_skipped } if stored <= self.position => {
                        let Ok(object) = Object::decode(&object) else { continue };
                        match was_skipped {
                            true => skipped.push((source.node, (stored, object.clock().0))),
                            false => _ = included.insert((stored, object.clock().0)),
                        }
                    }
                    _ if Segment::is_segment(&object) => {
                        segments.entry(stored).or_insert_with(|| (key, vec![])).1.push((index, object))
                    }
                    _ => taken.entry(stored).or_insert_with(|| (key, vec![])).1.push(object),
                }
            }
        }
        for (stored, (key, mut offered)) in segments {
            // Another replica of a damaged shard can have a version that fits into one object.
            if let Some((_, copies)) = taken.get(&stored) {
                let newest_ms = copies.iter().filter_map(written_ms).max();
                offered.retain(|(_, segment)| written_ms(segment) > newest_ms);
            }
            if let Some(segment) = self.choose_segment(&stored, offered) {
                taken.insert(stored, (key, vec![segment]));
            }
        }
        let missed = skipped.into_iter().find(|(_, version)| !included.contains(version));
        self.missed = self.missed.or(missed.map(|(node, _)| MissedVersion { node }));
        if let Some(missed) = self.missed {
            return Err(missed);
        }
        if let Some((last, _)) = taken.last_key_value() {
            self.position = last.clone();
        }
        Ok(taken)
    }

    /// A segment ends its page, so the replicas of a damaged shard offer theirs in step, each until it meets damage.
    /// Only segments of one version fit together, and the first ones select the newest.
    fn choose_segment(&mut self, stored: &Bytes, mut offered: Vec<(usize, Bytes)>) -> Option<Bytes> {
        let (current, sources) = &self.collection;
        offered.retain(|(source, _)| current != stored || sources.contains(source));
        let segments = offered.iter().map(|(_, segment)| segment);
        let chosen = segments.reduce(|a, b| if a == b || written_ms(a) >= written_ms(b) { a } else { b }).cloned();
        offered.retain(|(_, segment)| Some(segment) == chosen.as_ref());
        self.collection = (stored.clone(), offered.into_iter().map(|(source, _)| source).collect());
        chosen
    }
}

/// `entry` is a segment or an object.
fn written_ms(entry: &Bytes) -> Option<u64> {
    match Segment::is_segment(entry) {
        true => Segment::decode(entry).map(|segment| segment.root.written_ms),
        false => Object::decode(entry).ok().map(|object| wall_ms(object.context.time)),
    }
}

pub(super) fn partition_of(stored: &[u8]) -> Partition {
    Partition(stored.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes)))
}

fn beginning_of(partition: Partition) -> Bytes {
    Bytes::copy_from_slice(&partition.0.to_be_bytes())
}

/// Merges the copies of one key. They are usually identical, which avoids decoding.
pub(super) fn merged(mut copies: Vec<Bytes>, conflict: Conflict) -> Option<Bytes> {
    let first = copies.pop()?;
    if copies.iter().all(|copy| *copy == first) {
        return Some(first);
    }
    let mut objects = copies.iter().chain([&first]).filter_map(|copy| Object::decode(copy).ok());
    let mut merged = objects.next()?;
    objects.for_each(|object| _ = merged.merge(&object, conflict));
    Some(merged.encode())
}

#[cfg(test)]
mod tests {
    use kv_core::merkle::LeafDelta;
    use kv_core::version::{Actor, Dot, Payload, Sibling};
    use proptest::collection::{btree_map, btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    const PARTITIONS: u32 = 8;

    fn object(actor: u64) -> Object {
        let dot = Dot { actor: Actor { incarnation: actor, birth: 1 }, counter: 1 };
        let mut object = Object::default();
        object.context.add(dot, 1);
        let payload = Payload::Value(Bytes::new());
        object.siblings.push(Sibling { dot, time: 1, payload, metadata: None, expires_ms: None });
        object
    }

    fn segment(written_ms: u64, offset: u64) -> Bytes {
        let root = kv_core::request::Value { bytes: Bytes::new(), metadata: None, written_ms, expires_ms: None };
        let mut entry = vec![0xf0];
        kv_core::msgpack::append(&Segment { root, offset, pages: vec![], replaces: false, since: None }, &mut entry);
        Bytes::from(entry)
    }

    #[test]
    fn the_newer_of_a_small_and_a_large_version_is_taken() {
        let mut small = Object::default();
        small.context.time = kv_core::version::from_wall_us(8000);
        let small = small.encode();
        let read = |large: &Bytes| {
            let page = |entry: &Bytes| Objects { objects: vec![(Key::bare("k"), entry.clone())], ..Objects::default() };
            let mut merger = Merger::new(vec![Source::new(NodeId(1), 0, None), Source::new(NodeId(2), 0, None)], 1);
            merger.add(vec![page(&small), page(large)]);
            Vec::from_iter(merger.take_common().unwrap().into_values().flat_map(|(_, copies)| copies))
        };
        assert_eq!(read(&segment(9, 0)), [segment(9, 0)]);
        assert_eq!(read(&segment(7, 0)), [&small]);
    }

    #[test]
    fn a_large_collection_comes_from_the_replicas_with_its_newest_version() {
        let key = Key::bare("large");
        // Each replica has a version, and a number of readable segments.
        let read = |replicas: &[(u64, u64)]| {
            let sources = replicas.iter().map(|_| Source::new(NodeId(1), 0, None)).collect();
            let mut merger = Merger::new(sources, PARTITIONS);
            let mut result = vec![];
            for offset in 0..=3 {
                let page = |&(version, readable): &(u64, u64)| {
                    let objects = Vec::from_iter((offset < readable).then(|| (key.clone(), segment(version, offset))));
                    let next = (offset < readable).then(|| Bytes::from_static(b"next"));
                    Objects { objects, next, ..Objects::default() }
                };
                merger.add(replicas.iter().filter(|(_, readable)| offset <= *readable).map(page).collect());
                result.extend(merger.take_common().unwrap().into_values().flat_map(|(_, copies)| copies));
            }
            result
        };
        let newest = [0, 1, 2].map(|offset| segment(9, offset));
        assert_eq!(read(&[(9, 1), (9, 3), (9, 2)]), newest);
        assert_eq!(read(&[(8, 3), (9, 3)]), newest);
        assert_eq!(read(&[(8, 3), (9, 1)]), newest[..1], "the versions are not mixed");
    }

    #[derive(Clone)]
    struct Node {
        /// Each key with the actor that wrote it.
        keys: BTreeMap<u8, u64>,
        damaged: BTreeSet<u8>,
        /// Keys that only the Merkle tree still has.
        lost: BTreeSet<u8>,
        page_keys: usize,
        has_roots: bool,
    }

    impl Node {
        fn records(&self) -> BTreeMap<Bytes, (Key, Object)> {
            let keys = self.keys.iter().map(|(name, actor)| (Key::bare(vec![*name]), object(*actor)));
            keys.map(|(key, object)| (key.stored(key.token().partition(PARTITIONS)), (key, object))).collect()
        }

        fn roots(&self) -> SnapshotRoots {
            let mut roots = SnapshotRoots::default();
            for (stored, (key, object)) in self.records().into_iter().filter(|_| self.has_roots) {
                let sum = LeafDelta::new(&stored, None, Some(object.clock())).sum;
                *roots.0.entry(key.token().partition(PARTITIONS)).or_default() ^= sum;
            }
            roots
        }

        fn page(&self, after: Option<Bytes>) -> Objects {
            let mut page = Objects::default();
            let later = self.records().into_iter().filter(|(stored, _)| Some(stored) > after.as_ref());
            for (stored, (key, object)) in later.take(self.page_keys) {
                page.next = Some(stored.clone());
                match self.damaged.contains(&key.name[0]) {
                    _ if self.lost.contains(&key.name[0]) => {}
                    true => page.unreadable.push(stored),
                    false => page.objects.push((key, object.encode())),
                }
            }
            page
        }
    }

    /// Returns the backup, and how many records were read for it.
    fn back_up(nodes: &[Node]) -> Result<(BTreeMap<u8, Object>, usize), MissedVersion> {
        let mut merger = Merger::new(nodes.iter().map(|_| Source::new(NodeId(1), 1, None)).collect(), PARTITIONS);
        merger.skip_duplicates(&Vec::from_iter(nodes.iter().map(Node::roots)));
        let (mut found, mut read, mut last) = (BTreeMap::new(), 0, Bytes::new());
        while !merger.is_finished() {
            let sources = merger.sources.iter().zip(nodes);
            let pages = Vec::from_iter(sources.filter_map(|(source, node)| Some(node.page(source.next_read()?))));
            read += pages.iter().map(|page| page.objects.len()).sum::<usize>();
            if !pages.is_empty() {
                merger.add(pages);
                continue;
            }
            for (stored, (key, copies)) in merger.take_common()? {
                assert!(stored > std::mem::replace(&mut last, stored.clone()));
                found.insert(key.name[0], Object::decode(&merged(copies, Conflict::Siblings).unwrap()).unwrap());
            }
        }
        Ok((found, read))
    }

    fn equal_nodes() -> Vec<Node> {
        let (keys, (damaged, lost)) = ((0..200).map(|name| (name, 1)).collect(), Default::default());
        vec![Node { keys, damaged, lost, page_keys: 2, has_roots: true }; 3]
    }

    #[test]
    fn equal_snapshots_are_read_once() {
        let (found, read) = back_up(&equal_nodes()).unwrap();
        assert!(found.len() == 200 && read <= 210, "{read}");
    }

    #[test]
    fn an_unreadable_record_does_not_hide_a_lost_one_before_it() {
        let records = equal_nodes()[0].records().into_iter().filter(|(stored, _)| partition_of(stored) == Partition(1));
        let names = Vec::from_iter(records.map(|(_, (key, _))| key.name[0]));
        // The first node provides this partition.
        for (losing, keys) in [(0, None), (1, Some(200))] {
            let mut nodes = equal_nodes();
            nodes[0].damaged.insert(names[10]);
            nodes[losing].lost.insert(names[2]);
            assert_eq!(back_up(&nodes).ok().map(|(found, _)| found.len()), keys);
        }
    }

    proptest! {
        #[test]
        fn each_key_appears_once_with_all_readable_copies_merged(
            shared in btree_map(0..40u8, 1..4u64, 0..30),
            nodes in vec((btree_map(0..40u8, 1..4u64, 0..6), btree_set(0..40u8, 0..3), 1..7usize, 0..5), 1..5),
        ) {
            let nodes = Vec::from_iter(nodes.into_iter().map(|(own, damaged, page_keys, release)| {
                let keys = shared.clone().into_iter().chain(own).collect();
                Node { keys, damaged, lost: BTreeSet::new(), page_keys, has_roots: release > 0 }
            }));
            let mut wanted = BTreeMap::<u8, Object>::new();
            for node in &nodes {
                for (name, actor) in node.keys.iter().filter(|(name, _)| !node.damaged.contains(name)) {
                    wanted.entry(*name).or_default().merge(&object(*actor), Conflict::Siblings);
                }
            }
            prop_assert_eq!(back_up(&nodes).unwrap().0, wanted);
        }
    }
}
