//! Reads the list of a field's partitions and their codes, through the [`VectorCache`].

use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashMap;
use kv_core::allowance;
use kv_core::collection::{PageError, PageResult};

use super::code::Codes;
use super::kernels::ELEMENTS_PER_WORK_UNIT;
use super::{Head, code_key, partition_key};
use crate::entries::{self, Entries, field_key, first_u64, last_u64};
use crate::vector_cache::{FieldId, VectorCache};

/// A partition's ID, and whether it is retired.
const LISTED_BYTES: usize = size_of::<u64>() + 1;
const CODES_PER_PAGE: usize = 512;

#[derive(Clone)]
pub struct Partition {
    /// A hash of the centroid. A cached centroid therefore stays valid through rollbacks and changes of the leader.
    pub id: u64,
    pub is_retired: bool,
    pub centroid: Arc<[f32]>,
}

#[derive(Clone, Default)]
pub struct Directory {
    /// The value of its entry.
    pub(super) encoded: Vec<u8>,
    pub partitions: Vec<Partition>,
}

impl Directory {
    pub(super) fn new(partitions: Vec<Partition>) -> Directory {
        let mut encoded = Vec::with_capacity(partitions.len() * LISTED_BYTES);
        for partition in &partitions {
            encoded.extend(partition.id.to_be_bytes());
            encoded.push(partition.is_retired.into());
        }
        Directory { encoded, partitions }
    }

    pub fn read(entries: &mut dyn Entries, cache: &VectorCache, field: FieldId) -> PageResult<Arc<Directory>> {
        let encoded = entries.get(&field_key(entries::DIRECTORY, field.position, b""))?.unwrap_or_default();
        let cached = cache.directory(field).unwrap_or_default();
        if cached.encoded == encoded {
            return Ok(cached);
        }
        allowance::spend(cached.partitions.len() + encoded.len() / LISTED_BYTES)?;
        let known = HashMap::from_iter(cached.partitions.iter().map(|partition| (partition.id, &partition.centroid)));
        let mut partitions = vec![];
        for listed in encoded.as_chunks::<LISTED_BYTES>().0 {
            let id = first_u64(listed);
            let centroid = match known.get(&id) {
                Some(&centroid) => centroid.clone(),
                None => {
                    let key = partition_key(entries::CENTROID, field.position, id);
                    let stored = entries.get(&key)?.ok_or(PageError::Missing)?;
                    stored.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect()
                }
            };
            partitions.push(Partition { id, is_retired: listed[LISTED_BYTES - 1] != 0, centroid });
        }
        let directory = Arc::new(Directory::new(partitions));
        cache.insert_directory(field, directory.clone());
        Ok(directory)
    }

    pub fn bytes(&self) -> usize {
        let centroid_bytes = self.partitions.first().map_or(0, |first| size_of_val(&first.centroid[..]));
        self.partitions.len() * (LISTED_BYTES + size_of::<Partition>() + centroid_bytes)
    }

    pub(super) fn active(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(|partition| !partition.is_retired)
    }

    pub(super) fn find(&self, id: u64) -> PageResult<&Partition> {
        self.partitions.iter().find(|partition| partition.id == id).ok_or(PageError::Missing)
    }
}

/// Orders the partitions by the `distance` of their centroids from `vector`.
pub fn rank<'a>(
    partitions: impl Iterator<Item = &'a Partition>,
    vector: &[f32],
    distance: fn(&[f32], &[f32]) -> f32,
) -> PageResult<Vec<&'a Partition>> {
    let mut ranked = Vec::from_iter(partitions.map(|partition| (distance(vector, &partition.centroid), partition)));
    allowance::spend(ranked.len() * (2 + vector.len() / ELEMENTS_PER_WORK_UNIT))?;
    ranked.sort_unstable_by(|(left, _), (right, _)| left.total_cmp(right));
    Ok(ranked.into_iter().map(|(_, partition)| partition).collect())
}

/// The IDs and codes of up to about `limit` members that follow the ID `after`.
pub(super) fn read_members(
    entries: &mut dyn Entries,
    field: usize,
    partition: u64,
    after: u64,
    limit: usize,
) -> PageResult<Vec<(u64, Bytes)>> {
    let prefix = partition_key(entries::CODE, field, partition);
    let mut members = vec![];
    let mut next = Some(Bytes::from(code_key(field, partition, after)));
    while members.len() < limit
        && let Some(after) = next
    {
        let (page, end) = entries.scan(&prefix, &after, limit - members.len())?;
        members.extend(page.into_iter().map(|(key, code)| (last_u64(&key), code)));
        next = end;
    }
    Ok(members)
}

pub fn read_codes(
    entries: &mut dyn Entries,
    cache: &VectorCache,
    field: FieldId,
    partition: &Partition,
    head: &Head,
) -> PageResult<Arc<Codes>> {
    if let Some(codes) = cache.codes(field, partition.id, head.digest) {
        return Ok(codes);
    }
    let count = head.count as usize;
    let mut codes = Codes::with_capacity(count, partition.centroid.len());
    while codes.members.len() < count {
        let after = codes.members.last().map_or(0, |last| last.id);
        let limit = CODES_PER_PAGE.min(count - codes.members.len());
        let members = read_members(entries, field.position, partition.id, after, limit)?;
        if members.is_empty() {
            return Err(PageError::Missing);
        }
        for (id, code) in members {
            codes.push(id, &code);
        }
    }
    if codes.digest != head.digest {
        return Err(PageError::Corrupt);
    }
    let codes = Arc::new(codes);
    cache.insert_codes(field, partition.id, codes.clone());
    Ok(codes)
}
