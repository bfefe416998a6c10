//! Reads the ordinary buckets of a stopped node, including its fallback copies.

use bytes::{Buf, Bytes};
use kv_core::bucket::Buckets;
use kv_core::transfer::Objects;
use kv_core::version::{Object, Payload, Record};
use kv_storage::{Ranges, Space};

use super::archivist::put_whole;
use crate::groups::BackupSource;

const PAGE_KEYS_MAX: usize = 1024;
/// A single large object may exceed it.
const PAGE_BYTES_MAX: usize = 1 << 20;

pub struct StoredObjects {
    pub store: Box<dyn Ranges>,
    pub buckets: Buckets,
}

impl BackupSource for StoredObjects {
    fn read(&self, after: Option<Bytes>, _: bool) -> Result<Objects, String> {
        let scanned = self.store.scan_bytes(Space::Objects, &[], after.as_deref(), (PAGE_KEYS_MAX, PAGE_BYTES_MAX));
        let scanned = scanned.map_err(|error| error.to_string())?;
        let mut page = Objects { next: scanned.next, ..Objects::default() };
        let mut bytes = 0;
        let invalid = Record::invalidated(&[]);
        for (stored, mut record) in scanned.entries {
            // The node has marked the record if it could not read a page, of which a journal may have another copy.
            while record.starts_with(&invalid) {
                record.advance(invalid.len());
            }
            let count = page.objects.len();
            put_whole(&*self.store, &mut page, stored.clone(), &record);
            bytes += page.objects.get(count).map_or(0, |(_, object)| object.len());
            if bytes >= PAGE_BYTES_MAX {
                page.next = Some(stored);
                break;
            }
        }
        // These are from before the bucket became transactional. A value is kept, because the ring may be outdated.
        page.objects.retain(|(key, object)| !(self.buckets.is_transactional(&key.bucket) && is_deleted(object)));
        Ok(page)
    }
}

fn is_deleted(object: &Bytes) -> bool {
    Object::decode(object)
        .is_ok_and(|object| object.siblings.iter().all(|sibling| sibling.payload == Payload::Tombstone))
}
