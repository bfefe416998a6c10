//! Validates a listing request, turns it into replica scans, and builds the page from their results.

use bytes::Bytes;
use kv_core::id::Epoch;
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::listing::{Cursor, OwnerPage, PAGE_KEYS_MAX, Shortfall, live, merge};
use kv_core::request::{Failure, Value};
use kv_core::version::{Malformed, Object};
use kv_wire::list::{ListPage, ListRequest, Listed, Scan, Scanned, ScannedKey};
use kv_wire::message::{ReplicaError, ToReplica};

use crate::cluster::view::RingView;

/// What the primaries are asked for.
enum Stage {
    /// All keys of the range, tombstones included.
    Full,
    /// The keys that have a value.
    Values,
    /// The `names` in `values` that some primary left out, perhaps because it has a tombstone.
    Lookup { values: OwnerPage, names: Vec<Bytes> },
}

pub(super) struct PageRequest {
    pub request: ListRequest,
    /// Whether to include deleted and expired keys.
    deleted: bool,
    pub cursor: Cursor,
    stage: Stage,
}

impl PageRequest {
    pub fn check(
        mut request: ListRequest,
        deleted: bool,
        limits: &Limits,
        partitions: u32,
    ) -> Result<PageRequest, Failure> {
        let is_of_a_bucket = !request.bucket.is_empty();
        if is_of_a_bucket {
            limits.check_prefix(&request.bucket, &request.prefix)?;
        }
        let cursor = request.cursor.take().map(|cursor| Cursor::decode(&cursor, partitions));
        let cursor = cursor.transpose().map_err(|bad| Failure::Invalid(bad.to_string()))?.unwrap_or(Cursor::START);
        if let Some(name) = cursor.after.as_ref().filter(|_| is_of_a_bucket) {
            limits.check_prefix(&request.bucket, name)?;
        }
        request.keys_max = request.keys_max.clamp(1, PAGE_KEYS_MAX);
        Ok(PageRequest { request, deleted, cursor, stage: if deleted { Stage::Full } else { Stage::Values } })
    }

    /// The request to send to each primary.
    pub fn message(&self, id: u64, epoch: Epoch, deadline_ms: u32) -> ToReplica {
        let ListRequest { bucket, prefix, keys_max, values, .. } = self.request.clone();
        let Cursor { partition, after } = self.cursor.clone();
        let scan = Scan { partition, bucket, prefix, after, keys_max, values };
        match &self.stage {
            Stage::Full => ToReplica::Scan { id, epoch, deadline_ms, scan },
            Stage::Values => ToReplica::ScanValues { id, deadline_ms, scan },
            Stage::Lookup { names, .. } => ToReplica::ScanNames { id, deadline_ms, scan, names: names.clone() },
        }
    }

    /// Merges the primaries' pages. `now_ms` decides which values have expired. `None` if the primaries must be asked
    /// again, with the next [`PageRequest::message`].
    pub fn page(&mut self, view: &RingView, mut pages: Vec<OwnerPage>, now_ms: u64) -> Option<ListPage> {
        let PageRequest { request, deleted, cursor, stage } = self;
        let mut names = vec![];
        match stage {
            Stage::Full => {}
            Stage::Values => names = partly_listed(&pages),
            Stage::Lookup { values, .. } => pages.push(std::mem::take(values)),
        }
        let merged = merge(pages, request.keys_max as usize, view.buckets.settings(&request.bucket).conflict);
        names.retain(|name| find(&merged.entries, name).is_some_and(|object| !object.is_deleted(now_ms)));
        if !names.is_empty() {
            *stage = Stage::Lookup { values: merged, names };
            return None;
        }
        let partitions = view.ring.partitions();
        let next = cursor.advance(merged.end, partitions);
        let listed = |(name, object): (Bytes, Object)| {
            let key = Key::new(request.bucket.clone(), name.clone());
            let values = || Value::all(&object, now_ms);
            Listed {
                name,
                values: if request.values { values() } else { vec![] },
                context: request.values.then(|| object.context.encode(&key)),
            }
        };
        Some(ListPage {
            keys: match *deleted {
                true => merged.entries.into_iter().map(listed).collect(),
                false => live(merged.entries, now_ms).map(listed).collect(),
            },
            partitions_done: next.as_ref().map_or(partitions, |next| next.partition.0.into()),
            next: next.map(|next| next.encode()),
            partitions,
        })
    }

    pub fn not_covered(&self, view: &RingView, short: Shortfall) -> Failure {
        let missing = short.missing.into_iter().map(|(store, why)| (view.ring.node_of(store), why)).collect();
        Failure::NotCovered { partition: self.cursor.partition, needed: short.needed, owners: short.owners, missing }
    }
}

fn find<'a>(entries: &'a [(Bytes, Object)], name: &Bytes) -> Option<&'a Object> {
    entries.binary_search_by(|(other, _)| other.cmp(name)).ok().map(|index| &entries[index].1)
}

/// The names that are in some of the pages but not in all, sorted.
fn partly_listed(pages: &[OwnerPage]) -> Vec<Bytes> {
    let names = pages.iter().flat_map(|page| &page.entries).map(|(name, _)| name);
    let is_missing = |name: &&Bytes| pages.iter().any(|page| find(&page.entries, name).is_none());
    let mut names: Vec<Bytes> = names.filter(is_missing).cloned().collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Decodes a replica's scan result.
pub(super) fn owner_page(scanned: Scanned) -> Result<OwnerPage, ReplicaError> {
    let entry = |ScannedKey { name, object }: ScannedKey| Ok((name, Object::decode(&object.0)?));
    let entries: Result<Vec<_>, Malformed> = scanned.entries.into_iter().map(entry).collect();
    let entries = entries.map_err(|malformed| ReplicaError::Malformed(malformed.to_string()))?;
    Ok(OwnerPage { entries, end: scanned.end })
}
