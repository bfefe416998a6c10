//! The state of a resharding: the `source` turns two views of a parent into changes, which its children adopt.
//!
//! A child is *closed* from its first step until the ring has made it serve the bucket. It keeps the versions and the
//! trees of its parent's records, and so their checksums. It builds its own expiry index and search indexes.

mod source;

use bytes::{Buf, Bytes};
use kv_core::collection::PageError;
use kv_core::id::Epoch;
use kv_core::msgpack;
use serde::{Deserialize, Serialize};

pub use self::source::{ChildChanges, Source, View, Work};
use super::batch::{Header, Totals};
use super::indexes::Definitions;
use super::{Abort, StoredRecord, Transaction, keys, strings};

/// The first byte of a change's key. A name follows the one, and a tree and a slot follow the other.
const RECORD: u8 = b'k';
const PAGE: u8 = b'p';

#[derive(Serialize, Deserialize)]
pub struct CopyStep {
    /// Identifies one run of a copier.
    pub attempt: u64,
    /// Counts the attempt's steps for this child. The first one empties it.
    pub sequence: u64,
    /// When the parent's phase began, as the copier knew it before it read the changes.
    pub epoch: Epoch,
    pub definitions: Option<Definitions>,
    /// Keys and values in turn, as [`strings`]. An empty value removes its key.
    #[serde(with = "kv_core::blob")]
    pub changes: Bytes,
    /// Whether the child has none of these records.
    pub are_new: bool,
    /// In the last step, the header of the parent that was sealed in `epoch`.
    pub sealed: Option<Header>,
}

#[derive(Serialize, Deserialize)]
pub enum CopyReply {
    Applied(Totals),
    /// Another attempt has taken over, or the child has lost steps.
    Superseded,
    /// The child may be serving the bucket, unless the ring has a later epoch for the parent.
    Final,
}

/// What the children's totals must add up to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RecordSums {
    pub keys: u64,
    pub expiring: u64,
    /// The XOR of the records' checksums.
    pub digest: u64,
}

impl RecordSums {
    pub fn add(&mut self, totals: &Totals) {
        self.keys += totals.keys;
        self.expiring += totals.expiring;
        self.digest ^= totals.digest ^ totals.indexes.digest;
    }
}

impl Transaction {
    /// Refuses all requests until a later epoch reopens the shard. Returns `false` if a later one has come first.
    pub(super) fn seal(&mut self, epoch: Epoch) -> bool {
        if epoch > self.header.closing {
            self.header.closing = epoch;
            self.header.is_closed = true;
        }
        self.header.is_closed && self.header.closing == epoch
    }

    pub(super) fn apply_copy(&mut self, step: CopyStep) -> Result<CopyReply, Abort> {
        self.depend_on_open_batch();
        let stored = self.layers.lock().get(&keys::copy_position())?;
        let last: Option<(u64, u64)> = stored.and_then(|stored| msgpack::decode(&stored).ok());
        // The first batch of a child closes it.
        let has_served = !self.header.is_closed && (self.header.batch.number > 0 || self.header.version > 0);
        if has_served {
            return Ok(CopyReply::Final);
        } else if last == Some((step.attempt, step.sequence)) {
            return Ok(CopyReply::Applied(self.header.totals));
        } else if step.epoch <= self.header.closing {
            return Ok(CopyReply::Final);
        } else if self.input.is_disk_full {
            return Err(Abort::DiskFull);
        }
        if step.sequence == 0 && last.is_none_or(|(attempt, _)| attempt != step.attempt) {
            self.flush()?;
            self.header.is_closed = true;
        } else if last != step.sequence.checked_sub(1).map(|previous| (step.attempt, previous)) {
            return Ok(CopyReply::Superseded);
        }

        if let Some(definitions) = step.definitions {
            self.set_definitions(definitions)?;
        }
        for (key, value) in strings::pairs(&step.changes) {
            match key.split_first() {
                Some((&RECORD, name)) => {
                    self.adopt_record(step.changes.slice_ref(name), step.changes.slice_ref(value), step.are_new)?
                }
                Some((&PAGE, mut numbers)) if numbers.len() == 2 * size_of::<u64>() => {
                    let tree = keys::tree(self.header.namespace, numbers.get_u64());
                    self.put(keys::page(&tree, numbers.get_u64()), value)?;
                }
                _ => return Err(PageError::Unreadable("a copied change is malformed".into()).into()),
            }
        }
        if let Some(parent) = step.sealed {
            self.adopt_header(&parent, step.epoch);
        }
        self.put(keys::copy_position(), msgpack::encode(&(step.attempt, step.sequence)))?;
        Ok(CopyReply::Applied(self.header.totals))
    }

    /// The copier adds and removes the pages itself.
    fn adopt_record(&mut self, name: Bytes, encoded: Bytes, is_new: bool) -> Result<(), Abort> {
        let old = if is_new { None } else { self.read_record(&name)? };
        let new = (!encoded.is_empty()).then(|| StoredRecord::decode(&name, encoded)).transpose()?;
        if old == new {
            return Ok(());
        }
        self.header.version = self.header.version.max(new.as_ref().map_or(0, |new| new.version));
        self.write_record(name.clone(), self.partition_of(&name), old, new)
    }

    fn adopt_header(&mut self, parent: &Header, epoch: Epoch) {
        let header = &mut self.header;
        header.closing = epoch;
        header.time_ms = header.time_ms.max(parent.time_ms);
        header.version = header.version.max(parent.version);
        header.events = parent.events;
        header.evicted = parent.evicted;
        // The child remembers none of these creations, so a `WATCH` of an absent key that precedes any of them fails.
        header.creations = parent.creations;
    }
}
