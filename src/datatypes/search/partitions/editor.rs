//! Computes the changes of one field's partitions, for a write or a step of a task.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_core::{allowance, msgpack, mutant};
use xxhash_rust::xxh3::xxh3_64;

use super::code;
use super::directory::{Directory, Partition};
use super::kernels::{ELEMENTS_PER_WORK_UNIT, squared_distance};
use super::{Drain, Head, State, code_key, location_prefix, partition_key};
use crate::entries::{self, Entries, field_key, first_u64, vector_hash};
use crate::update::{Change, Changes};
use crate::vector::VectorType;
use crate::vector_cache::{FieldId, VectorCache};

/// A partition is merged into others when deletes leave this fraction of its limit. Splits aim for much larger ones.
const SHRUNK_DIVISOR: u64 = 32;

/// A vector that has a code.
pub(super) struct CodedVector {
    pub id: u64,
    pub rotated: Vec<f32>,
    location_key: Vec<u8>,
}

pub(crate) struct Editor<'a> {
    pub(super) entries: &'a mut dyn Entries,
    pub(super) cache: &'a VectorCache,
    pub(super) field: FieldId,
    pub(super) kind: &'a VectorType,
    pub(super) directory: Arc<Directory>,
    /// The stored and the current value of each head that has been read.
    heads: BTreeMap<u64, (Option<Bytes>, Option<Head>)>,
    /// The stored and the current value of each other entry that has changed.
    changes: BTreeMap<Vec<u8>, [Option<Bytes>; 2]>,
    /// The partitions that need a task.
    pub(super) scheduled: Vec<u64>,
}

impl<'a> Editor<'a> {
    pub fn new(
        entries: &'a mut dyn Entries,
        cache: &'a VectorCache,
        field: FieldId,
        kind: &'a VectorType,
    ) -> PageResult<Editor<'a>> {
        let directory = Directory::read(entries, cache, field)?;
        let heads = BTreeMap::new();
        Ok(Editor { entries, cache, field, kind, directory, heads, changes: BTreeMap::new(), scheduled: vec![] })
    }

    /// Adds the packed vectors of a document.
    pub fn insert(&mut self, id: u64, packed: &[u8]) -> PageResult<()> {
        let Some(vector) = self.prepare(id, packed)? else {
            self.change(self.uncoded_key(id), None, Some(Bytes::new()));
            return Ok(());
        };
        let target = self.nearest_of_all(&vector)?;
        self.add_member(&vector, &target)
    }

    /// Without any partition, the vector becomes the centroid of a new one.
    pub(super) fn nearest_of_all(&mut self, vector: &CodedVector) -> PageResult<Partition> {
        let found = nearest(self.directory.active(), &vector.rotated)?.cloned();
        Ok(found.unwrap_or_else(|| self.create(&vector.rotated, State::Settled)))
    }

    /// `packed` must be what was inserted for the document.
    pub fn remove(&mut self, id: u64, packed: &[u8]) -> PageResult<()> {
        if self.kind.to_floats(packed).is_none() {
            self.change(self.uncoded_key(id), Some(Bytes::new()), None);
            return Ok(());
        }
        if mutant!(KeepDeletedCode) {
            return Ok(());
        }
        let location_key = self.location_key(id, packed);
        let partition = first_u64(&self.entries.get(&location_key)?.ok_or(PageError::Missing)?);
        let code = self.stored_code(partition, id)?;
        self.remove_member(location_key, id, partition, code)?;
        if self.head(partition)?.state == State::Settled && self.is_too_small(partition)? {
            self.head(partition)?.state = State::Shrunk;
            self.scheduled.push(partition);
        }
        Ok(())
    }

    pub fn finish(mut self, out: &mut Changes) {
        for (partition, (stored, head)) in std::mem::take(&mut self.heads) {
            let key = partition_key(entries::HEAD, self.field.position, partition);
            self.change(key, stored, head.map(|head| msgpack::encode(&head).into()));
        }
        for (key, [old, new]) in self.changes {
            if old != new {
                out.entries.push(Change { key, old, new });
            }
        }
        for partition in self.scheduled {
            let task = Bytes::from([&[self.field.position as u8][..], &partition.to_be_bytes()].concat());
            if !out.tasks.contains(&task) {
                out.tasks.push(task);
            }
        }
    }

    /// `old` is the current value.
    fn change(&mut self, key: Vec<u8>, old: Option<Bytes>, new: Option<Bytes>) {
        self.changes.entry(key).or_insert([old, None])[1] = new;
    }

    fn uncoded_key(&self, id: u64) -> Vec<u8> {
        field_key(entries::UNCODED, self.field.position, &id.to_be_bytes())
    }

    fn location_key(&self, id: u64, packed: &[u8]) -> Vec<u8> {
        [&location_prefix(self.field.position, packed)[..], &id.to_be_bytes()].concat()
    }

    fn prepare(&self, id: u64, packed: &[u8]) -> PageResult<Option<CodedVector>> {
        let Some(floats) = self.kind.to_floats(packed) else { return Ok(None) };
        allowance::spend(floats.len() / 4)?;
        Ok(Some(CodedVector { id, rotated: code::rotate(floats), location_key: self.location_key(id, packed) }))
    }

    /// Reads the whole vector of a partition's member.
    pub(super) fn read_vector(&mut self, id: u64) -> PageResult<CodedVector> {
        let key = entries::vector_key(self.field.position, id / self.kind.block_ids(), id);
        let packed = self.entries.get(&key)?.ok_or(PageError::Missing)?;
        self.prepare(id, &packed)?.ok_or(PageError::Corrupt)
    }

    pub(super) fn stored_code(&mut self, partition: u64, id: u64) -> PageResult<Bytes> {
        self.entries.get(&code_key(self.field.position, partition, id))?.ok_or(PageError::Missing)
    }

    pub(super) fn head(&mut self, partition: u64) -> PageResult<&mut Head> {
        let (_, head) = match self.heads.entry(partition) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let stored = self.entries.get(&partition_key(entries::HEAD, self.field.position, partition))?;
                let head = stored.as_deref().map(Head::decode).transpose()?;
                unknown.insert((stored, head))
            }
        };
        head.as_mut().ok_or(PageError::Missing)
    }

    pub(super) fn is_too_small(&mut self, partition: u64) -> PageResult<bool> {
        let count = self.head(partition)?.count;
        let has_others = self.directory.active().any(|other| other.id != partition);
        Ok(count == 0 || has_others && count <= (self.kind.partition_size as u64).div_ceil(SHRUNK_DIVISOR))
    }

    pub(super) fn add_member(&mut self, vector: &CodedVector, to: &Partition) -> PageResult<()> {
        let code = code::encode(&vector.rotated, &to.centroid);
        let head = self.head(to.id)?;
        head.count += 1;
        head.digest ^= vector_hash(vector.id, &code);
        if head.count == head.limit + 1 {
            self.scheduled.push(to.id);
        }
        self.change(code_key(self.field.position, to.id, vector.id), None, Some(code.into()));
        self.change(vector.location_key.clone(), None, Some(Bytes::copy_from_slice(&to.id.to_be_bytes())));
        Ok(())
    }

    /// The first half of a move to another partition.
    pub(super) fn take_member(&mut self, vector: &CodedVector, from: u64, code: Bytes) -> PageResult<()> {
        self.remove_member(vector.location_key.clone(), vector.id, from, code)
    }

    fn remove_member(&mut self, location_key: Vec<u8>, id: u64, from: u64, code: Bytes) -> PageResult<()> {
        let head = self.head(from)?;
        head.count = head.count.checked_sub(1).ok_or(PageError::Corrupt)?;
        head.digest ^= vector_hash(id, &code);
        self.change(code_key(self.field.position, from, id), Some(code), None);
        self.change(location_key, Some(Bytes::copy_from_slice(&from.to_be_bytes())), None);
        Ok(())
    }

    pub(super) fn create(&mut self, centroid: &[f32], state: State) -> Partition {
        let encoded = encode_centroid(centroid);
        let mut id = xxh3_64(&encoded);
        // Equal vectors can give two partitions the same centroid.
        while self.directory.find(id).is_ok() {
            id = xxh3_64(&[&encoded[..], &id.to_be_bytes()].concat());
        }
        let partition = Partition { id, is_retired: false, centroid: centroid.into() };
        let head = Head { count: 0, digest: 0, limit: self.kind.partition_size as u64, state };
        self.heads.insert(id, (None, Some(head)));
        self.change(partition_key(entries::CENTROID, self.field.position, id), None, Some(encoded));
        self.edit_directory(|partitions| partitions.push(partition.clone()));
        partition
    }

    pub(super) fn retire(&mut self, id: u64, drain: Drain) -> PageResult<()> {
        self.head(id)?.state = State::Retired(drain);
        self.edit_directory(|partitions| {
            for partition in partitions {
                partition.is_retired |= partition.id == id;
            }
        });
        self.scheduled.push(id);
        Ok(())
    }

    /// The partition must be empty, and its head must have been read.
    pub(super) fn delete(&mut self, partition: &Partition) {
        if let Some((_, head)) = self.heads.get_mut(&partition.id) {
            *head = None;
        }
        let key = partition_key(entries::CENTROID, self.field.position, partition.id);
        self.change(key, Some(encode_centroid(&partition.centroid)), None);
        self.edit_directory(|partitions| partitions.retain(|other| other.id != partition.id));
    }

    fn edit_directory(&mut self, edit: impl FnOnce(&mut Vec<Partition>)) {
        let value = |directory: &Directory| match &directory.encoded[..] {
            [] => None,
            encoded => Some(Bytes::copy_from_slice(encoded)),
        };
        let old = value(&self.directory);
        let mut partitions = self.directory.partitions.clone();
        edit(&mut partitions);
        self.directory = Directory::new(partitions).into();
        self.change(field_key(entries::DIRECTORY, self.field.position, b""), old, value(&self.directory));
    }
}

fn encode_centroid(centroid: &[f32]) -> Bytes {
    centroid.iter().flat_map(|element| element.to_le_bytes()).collect()
}

/// Members belong to the nearest centroid by Euclidean distance, whatever the field's metric, because that gives their
/// codes the least error.
pub(super) fn nearest<'a>(
    partitions: impl Iterator<Item = &'a Partition>,
    vector: &[f32],
) -> PageResult<Option<&'a Partition>> {
    let mut best = None;
    let mut best_distance = f32::INFINITY;
    let mut count = 0;
    for partition in partitions {
        let distance = squared_distance(vector, &partition.centroid);
        if distance < best_distance {
            best = Some(partition);
            best_distance = distance;
        }
        count += 1;
    }
    allowance::spend(count * vector.len() / ELEMENTS_PER_WORK_UNIT)?;
    Ok(best)
}
