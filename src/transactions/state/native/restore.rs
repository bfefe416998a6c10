//! Writes the keys of a backup or an import. A restore leaves a key that exists unchanged, unless its segments say
//! otherwise.
//!
//! The pages of a collection that arrives in [segments](Segment) go to a tree that no record refers to, and the last
//! segment writes the record. The progress is replicated, so a restore continues after a failover or an interruption.

use bytes::{Bytes, BytesMut};
use kv_core::bucket::Conflict;
use kv_core::collection::patch::{PageCursor, Segment};
use kv_core::collection::{self, AnyContents, Collection, PageError};
use kv_core::key::Key;
use kv_core::request::{self, Failure};
use kv_core::value::Record;
use kv_core::version::Object;
use kv_core::{allowance, msgpack};
use kv_wire::restore::EncodedKey;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Error, encode, version_in};
use crate::state::{Abort, StoredRecord, Transaction, keys};

/// A collection whose first segments have arrived.
#[derive(Serialize, Deserialize)]
struct Staged {
    tree: u64,
    root_hash: u64,
    cursor: PageCursor,
}

/// Returns whether the key keeps the value that it had.
pub fn restore(key: &Key, entry: &Bytes, conflict: Conflict, transaction: &mut Transaction) -> Result<bool, Error> {
    allowance::spend(entry.len()).map_err(Abort::from)?;
    let exists = transaction.stored(&key.name)?.is_some();
    if let Some(segment) = Segment::decode(entry) {
        let keeps_value = exists && !segment.replaces;
        return add_segment(key, segment, transaction).map(|()| keeps_value);
    }
    if !exists && let Some(record) = record_of(entry, conflict, transaction.now_ms())? {
        transaction.set(&key.name, Some(record))?;
    }
    Ok(exists)
}

/// Returns whether it has written the key. It leaves every case that needs an explanation to a request for that key.
pub fn import(key: EncodedKey, replaces: bool, transaction: &mut Transaction) -> Result<bool, Error> {
    let EncodedKey { name, value, is_collection, expires_ms } = key;
    allowance::spend(value.len()).map_err(Abort::from)?;
    // No element is larger than its collection.
    transaction.settings.limits.check_value(&value, None)?;
    let now_ms = transaction.now_ms();
    let is_expired = expires_ms.is_some_and(|at_ms| at_ms <= now_ms);
    if is_expired || transaction.is_full() || !replaces && transaction.stored(&name)?.is_some() {
        return Ok(false);
    }
    let record = match is_collection {
        true => collection_record(&value, expires_ms, now_ms)?,
        false => Some(Record::string(value, None, expires_ms)),
    };
    let Some(record) = record else { return Ok(false) };
    transaction.set(&name, Some(record))?;
    Ok(true)
}

fn record_of(object: &Bytes, conflict: Conflict, now_ms: u64) -> Result<Option<Record>, Failure> {
    let values = request::Value::all(&Object::decode(object).map_err(|error| malformed(error.0))?, now_ms);
    if values.len() > 1 && conflict == Conflict::Siblings {
        return Err(Failure::Siblings { count: values.len() as u32 });
    }
    let Some(request::Value { bytes, metadata, expires_ms, .. }) = values.into_iter().next() else { return Ok(None) };
    if !collection::is_marker(metadata.as_ref()) {
        return Ok(Some(Record::string(bytes, metadata, expires_ms)));
    }
    collection_record(&bytes, expires_ms, now_ms)
}

fn collection_record(whole: &Bytes, expires_ms: Option<u64>, now_ms: u64) -> Result<Option<Record>, Failure> {
    let original = Collection::from_whole(whole).map_err(malformed)?;
    if original.is_plain_root() {
        return Ok(Some(Record { value: original.into(), metadata: None, expires_ms }));
    }
    let mut copy = AnyContents::of(&original, now_ms).and_then(|live| live.to_collection()).map_err(malformed)?;
    let expires_ms = copy.stored_expiry(original.own_expiry(expires_ms));
    Ok((!copy.is_vacant()).then_some(Record { value: copy.into(), metadata: None, expires_ms }))
}

/// A refusal does not roll the transaction back, so all checks precede the first change.
fn add_segment(key: &Key, segment: Segment, transaction: &mut Transaction) -> Result<(), Error> {
    let Segment { root: request::Value { bytes: root, expires_ms, .. }, offset, pages, replaces, since } = segment;
    let (name, namespace, root_hash) = (&key.name, transaction.header.namespace, xxh3_64(&root));
    let staged_key = keys::staged(namespace, name);
    let mut earlier = read_staged(&staged_key, transaction)?;
    // A client repeats the last segment if the response was lost.
    let is_repeated = |stored: &StoredRecord| offset > 0 && earlier.is_none() && stored.value == root;
    let stored = transaction.stored(name)?;
    let keeps_stored = stored.as_ref().is_some_and(|stored| !replaces || is_repeated(stored));
    let expected_version = version_in(since.as_ref(), key, transaction.settings.group)?;
    let has_changed = since.is_some() && !keeps_stored && expected_version != stored.map_or(0, |it| it.version);
    if keeps_stored || has_changed || !replaces && expires_ms.is_some_and(|at_ms| at_ms <= transaction.now_ms()) {
        if let Some(Staged { tree, .. }) = earlier {
            transaction.discard_tree(tree)?;
            transaction.put(staged_key, Bytes::new())?;
        }
        if has_changed {
            return Err(Failure::BadContext("the key has changed since it was read; nothing was written".into()).into());
        }
        return Ok(());
    }
    if transaction.input.is_disk_full {
        return Err(Abort::DiskFull.into());
    }
    let version = transaction.next_version();
    let mut staged = match earlier.take_if(|earlier| earlier.root_hash == root_hash) {
        Some(staged) => staged,
        None => Staged { tree: version, root_hash, cursor: PageCursor::start(&root).map_err(malformed)? },
    };
    let repeated = staged.cursor.offset.checked_sub(offset).ok_or_else(|| {
        Failure::Invalid(format!("{key} was not restored: an earlier segment is missing; restore all of them in order"))
    })?;
    let pages = pages.into_iter().skip(repeated as usize);
    let pages = pages.map(|page| staged.cursor.advance(&page).map(|slot| (slot, page)));
    let pages = pages.collect::<Result<Vec<_>, _>>().map_err(malformed)?;

    // No other collection may get the same tree.
    transaction.header.version = version;
    earlier.into_iter().try_for_each(|other| transaction.discard_tree(other.tree))?;
    let (tree, mut progress) = (keys::tree(namespace, staged.tree), BytesMut::new());
    pages.into_iter().try_for_each(|(slot, page)| transaction.put(keys::page(&tree, slot), page))?;
    if staged.cursor.is_done() {
        let tree = Some(staged.tree);
        let record = StoredRecord { checksum: 0, version: 0, expires_ms, tree, metadata: None, value: root };
        if replaces {
            transaction.set(name, None)?;
        }
        transaction.insert_stored(name, record)?;
    } else {
        encode(&staged, &mut progress);
    }
    Ok(transaction.put(staged_key, progress.freeze())?)
}

fn read_staged(key: &[u8], transaction: &Transaction) -> Result<Option<Staged>, Abort> {
    let stored = transaction.layers.lock().get(key)?;
    stored.map(|stored| msgpack::decode(&stored).map_err(|_| PageError::Corrupt.into())).transpose()
}

fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::Invalid(format!("the object is malformed: {reason}"))
}
