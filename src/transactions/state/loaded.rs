//! Builds the map of a new shard without a transaction, for a [load](crate::load).

use bytes::Bytes;
use kv_core::collection::patch::{self, PageCursor, Segment};
use kv_core::collection::{PageError, PageResult, PagedCollection};
use kv_core::key::Token;
use kv_core::value::paged_string::{INLINE_BYTES_MAX, PageSink, StringWriter};
use kv_core::version::Timestamp;
use kv_wire::restore::EncodedKey;
use serde::{Deserialize, Serialize};

use super::transaction::PLACEHOLDER;
use super::{Abort, Header, StoredRecord, Totals, Transaction, keys};

/// Takes a key of the map and its value, in any order.
pub type EntrySink<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> PageResult<()>;

/// What the [`Header`] must say about the entries.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Loaded {
    pub namespace: u64,
    pub totals: Totals,
    version: Timestamp,
    deadlines: u64,
    next_expiry_ms: u64,
}

/// Each name may be added once.
pub struct StateBuilder {
    bucket: Bytes,
    partitions: u32,
    pub loaded: Loaded,
}

struct Pages<'a, 's>(&'a mut EntrySink<'s>);

impl PageSink for Pages<'_, '_> {
    type Error = PageError;

    fn put_string_page(&mut self, tree: &[u8], slot: u64, page: Bytes) -> PageResult<()> {
        if page.is_empty() { Ok(()) } else { self.0(&keys::page(tree, slot), &page) }
    }
}

impl StateBuilder {
    /// The keys get the versions that follow `version`.
    pub fn new(bucket: Bytes, partitions: u32, namespace: u64, version: Timestamp) -> StateBuilder {
        let loaded = Loaded { namespace, totals: Totals::default(), version, deadlines: 0, next_expiry_ms: u64::MAX };
        StateBuilder { bucket, partitions, loaded }
    }

    pub fn bucket(&self) -> &Bytes {
        &self.bucket
    }

    pub fn add(&mut self, key: EncodedKey, mut sink: EntrySink) -> PageResult<()> {
        let EncodedKey { name, value, is_collection, expires_ms } = key;
        if !is_collection && value.len() <= INLINE_BYTES_MAX {
            return self.add_record(&name, value, false, expires_ms, sink);
        }
        let root = if is_collection {
            let root = patch::root_of(&value);
            if root.len() < value.len() {
                let tree = self.next_tree();
                let pages = patch::plan(None, Some(&value), &|_| Ok(None))?.puts;
                pages.iter().try_for_each(|(slot, page)| sink(&keys::page(&tree, *slot), page))?;
            }
            root
        } else {
            StringWriter(&mut Pages(&mut sink)).create(&self.next_tree(), &value)?
        };
        self.add_record(&name, root, true, expires_ms, sink)
    }

    /// `expires_ms` is the key's own expiry.
    pub fn add_large(
        &mut self,
        name: &[u8],
        collection: &PagedCollection,
        expires_ms: Option<u64>,
        sink: EntrySink,
    ) -> PageResult<()> {
        let tree = self.next_tree();
        let mut started = None;
        for segment in collection.segments(expires_ms, false, None)? {
            let Segment { root, pages, .. } = Segment::decode(&segment?).ok_or(PageError::Corrupt)?;
            let (cursor, _) = match &mut started {
                Some(started) => started,
                None => started.insert((PageCursor::start(&root.bytes)?, root)),
            };
            pages.iter().try_for_each(|page| sink(&keys::page(&tree, cursor.advance(page)?), page))?;
        }
        let (_, root) = started.ok_or(PageError::Corrupt)?;
        self.add_record(name, root.bytes, true, root.expires_ms, sink)
    }

    /// A tree has the number of its record's first version.
    fn next_tree(&self) -> Bytes {
        keys::tree(self.loaded.namespace, self.loaded.version + 1)
    }

    fn add_record(
        &mut self,
        name: &[u8],
        value: Bytes,
        has_tree: bool,
        expires_ms: Option<u64>,
        sink: EntrySink,
    ) -> PageResult<()> {
        let loaded = &mut self.loaded;
        loaded.version += 1;
        let tree = has_tree.then_some(loaded.version);
        let mut record = StoredRecord { checksum: 0, version: loaded.version, expires_ms, tree, metadata: None, value };
        let partition = Token::of(&self.bucket, name).partition(self.partitions);
        let entry = record.to_entry(loaded.namespace, partition, name);
        loaded.totals.count(name, &record, 1);
        if let Some(at_ms) = record.deadline_ms() {
            loaded.deadlines += 1;
            loaded.next_expiry_ms = loaded.next_expiry_ms.min(at_ms);
            sink(&keys::expiry(loaded.namespace, at_ms, name), PLACEHOLDER)?;
        }
        sink(entry.key(), entry.value())
    }
}

impl Transaction {
    /// Like a flush, which moves on to a namespace that has entries already.
    pub(super) fn install(&mut self, loaded: Loaded) -> Result<(), Abort> {
        let Loaded { namespace, totals, version, deadlines, next_expiry_ms } = loaded;
        self.flush()?;
        let version = version.max(self.header.version);
        self.header = Header { namespace, totals, version, deadlines, next_expiry_ms, ..self.header };
        self.cleanup.on_deadline(next_expiry_ms);
        Ok(())
    }
}
