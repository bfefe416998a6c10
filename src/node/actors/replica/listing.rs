//! Reads one page of a key listing.
//!
//! The scans of one page form a consistent snapshot: only this replica writes these keys, and the cache supplies the
//! durable record of any key with a write in flight. Unlike a [`Walk`](super::Walk), a listing fails on corrupt data.

use bytes::Bytes;
use kv_core::listing::{PAGE_BYTES_MAX, PAGE_KEYS_MAX, outline};
use kv_core::version::{Object, Record};
use kv_storage::{ScanPage, Space};
use kv_wire::list::{Scan, Scanned, ScannedKey};
use kv_wire::message::{self, ReplicaError};

use super::records::RecordStore;
use super::turn::{malformed, unreadable};

pub(super) fn read_page(records: &RecordStore, scan: &Scan) -> Result<Scanned, ReplicaError> {
    let prefix = scan.stored(&scan.prefix);
    let name_at = prefix.len() - scan.prefix.len();
    let mut page = Page::new(scan);
    let mut after = scan.after.as_ref().map(|after| scan.stored(after));
    loop {
        let ScanPage { entries: found, next: until } =
            records.engine().scan_bytes(Space::Objects, &prefix, after.as_deref(), page.room()).map_err(unreadable)?;
        let durable = records.cache().durable_among(found, &prefix, after.as_deref(), until.as_deref());
        for (key, record) in durable {
            if page.is_full() {
                return Ok(page.end());
            }
            page.add(key.slice(name_at..), record)?;
        }
        match until {
            None => return Ok(Scanned { entries: page.entries, end: None }),
            Some(_) if page.is_full() => return Ok(page.end()),
            until => after = until,
        }
    }
}

pub(super) struct Page {
    entries: Vec<ScannedKey>,
    values: bool,
    keys_max: usize,
    keys: usize,
    last: Option<Bytes>,
    bytes: usize,
}

impl Page {
    pub fn new(scan: &Scan) -> Page {
        let keys_max = scan.keys_max.clamp(1, PAGE_KEYS_MAX) as usize;
        Page { entries: vec![], values: scan.values, keys_max, keys: 0, last: None, bytes: 0 }
    }

    pub fn is_full(&self) -> bool {
        self.keys >= self.keys_max || self.bytes >= PAGE_BYTES_MAX
    }

    /// The keys and bytes that still fit, and at least one of each.
    pub fn room(&self) -> (usize, usize) {
        ((self.keys_max - self.keys).max(1), PAGE_BYTES_MAX.saturating_sub(self.bytes).max(1))
    }

    pub fn add(&mut self, name: Bytes, record: Bytes) -> Result<(), ReplicaError> {
        self.keys += 1;
        self.bytes += name.len() + record.len();
        let (_, mut object) = Record::split(&record).map_err(malformed)?;
        if !self.values {
            object = outline(Object::decode(&object).map_err(malformed)?).encode();
        }
        self.entries.push(ScannedKey { name: name.clone(), object: message::Object(object) });
        self.last = Some(name);
        Ok(())
    }

    pub fn end(self) -> Scanned {
        Scanned { entries: self.entries, end: self.last }
    }

    pub fn until(self, end: Option<Bytes>) -> Scanned {
        Scanned { entries: self.entries, end }
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::Partition;

    use super::*;

    fn page(keys_max: u32) -> Page {
        let (bucket, prefix) = (Bytes::from_static(b"b"), Bytes::new());
        Page::new(&Scan { partition: Partition(0), bucket, prefix, after: None, keys_max, values: true })
    }

    fn record(bytes: usize) -> Bytes {
        vec![0; bytes].into()
    }

    #[test]
    fn a_page_ends_at_its_byte_or_key_limit() {
        let mut by_bytes = page(1000);
        by_bytes.add(Bytes::from_static(b"a"), record(PAGE_BYTES_MAX * 3)).unwrap();
        assert!(by_bytes.is_full());
        let mut by_keys = page(2);
        by_keys.add(Bytes::from_static(b"a"), record(9)).unwrap();
        assert!(!by_keys.is_full());
        by_keys.add(Bytes::from_static(b"b"), record(9)).unwrap();
        assert!(by_keys.is_full());
        let scanned = by_keys.end();
        assert_eq!((scanned.entries.len(), scanned.end), (2, Some(Bytes::from_static(b"b"))));
        assert!(!page(0).is_full(), "a page has room for a key at least");
    }
}
