//! Validates a listing request, turns it into replica scans, and builds the page from their results.

use crate::core::key::Key;
use crate::core::limits::Limits;
use crate::core::listing::{Cursor, OwnerPage, PAGE_KEYS_MAX, Shortfall, live, merge};
use crate::core::request::{Failure, Value};
use crate::core::version::{Malformed, Object};
use crate::node::view::RingView;
use crate::wire::list::{ListPage, ListRequest, Listed, Scan, Scanned, ScannedKey};
use crate::wire::message::ReplicaError;

pub(super) struct PageRequest {
    pub request: ListRequest,
    /// Whether to include deleted and expired keys.
    deleted: bool,
    pub cursor: Cursor,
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
        Ok(PageRequest { request, deleted, cursor })
    }

    /// The scan to send to each primary.
    pub fn scan(&self) -> Scan {
        let ListRequest { bucket, prefix, keys_max, values, .. } = self.request.clone();
        let Cursor { partition, after } = self.cursor.clone();
        Scan { partition, bucket, prefix, after, keys_max, values }
    }

    /// Merges the primaries' pages. `now_ms` decides which values have expired.
    pub fn page(self, view: &RingView, pages: Vec<OwnerPage>, now_ms: u64) -> ListPage {
        let PageRequest { request, deleted, cursor } = self;
        let conflict = view.buckets.get(&request.bucket).conflict;
        let merged = merge(pages, request.keys_max as usize, conflict);
        let partitions = view.ring.partitions();
        let next = cursor.advance(merged.end, partitions);
        let listed = |(name, object): (bytes::Bytes, Object)| {
            let key = Key::new(request.bucket.clone(), name.clone());
            let values = || Value::all(&object, now_ms);
            Listed {
                name,
                values: if request.values { values() } else { vec![] },
                context: request.values.then(|| object.context.encode(&key)),
            }
        };
        ListPage {
            keys: match deleted {
                true => merged.entries.into_iter().map(listed).collect(),
                false => live(merged.entries, now_ms).map(listed).collect(),
            },
            partitions_done: next.as_ref().map_or(partitions, |next| next.partition.0.into()),
            next: next.map(|next| next.encode()),
            partitions,
        }
    }

    pub fn not_covered(&self, view: &RingView, short: Shortfall) -> Failure {
        let missing = short.missing.into_iter().map(|(store, why)| (view.ring.node_of(store), why)).collect();
        Failure::NotCovered { partition: self.cursor.partition, needed: short.needed, owners: short.owners, missing }
    }
}

/// Decodes a replica's scan result.
pub(super) fn owner_page(scanned: Scanned) -> Result<OwnerPage, ReplicaError> {
    let entry = |ScannedKey { name, object }: ScannedKey| Ok((name, Object::decode(&object.0)?));
    let entries: Result<Vec<_>, Malformed> = scanned.entries.into_iter().map(entry).collect();
    let entries = entries.map_err(|malformed| ReplicaError::Malformed(malformed.to_string()))?;
    Ok(OwnerPage { entries, end: scanned.end })
}
