//! Writes the pages of a changed value, and deletes those of the value that it replaces.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_core::collection::patch::{self, PageId};
use kv_core::collection::{Collection, PageError, PageSource, is_reduction};
use kv_core::value::paged_string::{INLINE_BYTES_MAX, PageSink, PagedString, StringWriter};
use kv_core::value::{Record, Value};

use super::{Abort, Transaction};
use crate::state::{StoredRecord, keys};

/// The pages of a larger collection are deleted in the background. So are those of any value, once the transaction's
/// changes have this size.
const DELETE_BYTES_MAX: usize = 256 << 10;
/// Likewise for a string, which usually has far fewer pages.
const DELETE_STRING_BYTES_MAX: usize = 2 << 20;

/// The `tree` and the `value` of a [`StoredRecord`].
type StoredValue = (Option<u64>, Bytes);

impl PageSink for Transaction {
    type Error = Abort;

    fn put_string_page(&mut self, tree: &[u8], slot: u64, page: Bytes) -> Result<(), Abort> {
        self.put(keys::page(tree, slot), page)
    }
}

impl Transaction {
    pub(in crate::state) fn paged_string(&self, stored: &StoredRecord) -> Option<PagedString> {
        let root = stored.string_root()?;
        Some(PagedString::new(self.layers.clone(), keys::tree(self.header.namespace, stored.tree?), root))
    }

    /// Returns the record that the caller must write in place of `old`.
    pub(super) fn store_value(
        &mut self,
        old: Option<&StoredRecord>,
        new: Option<Record>,
    ) -> Result<Option<StoredRecord>, Abort> {
        let Some(Record { value, metadata, expires_ms }) = new else { return self.delete_tree(old, 0).map(|_| None) };
        let (tree, value) = match value {
            Value::String(string) => self.store_string(old, string)?,
            Value::PagedString(string) => {
                self.adds_data |= string.changed_bytes() > 0;
                (old.and_then(|old| old.tree), StringWriter(self).update(&string)?)
            }
            Value::Collection(collection) => self.store_collection(old, &collection)?,
        };
        Ok(Some(StoredRecord { checksum: 0, version: 0, expires_ms, tree, metadata, value }))
    }

    fn store_string(&mut self, old: Option<&StoredRecord>, string: Bytes) -> Result<StoredValue, Abort> {
        self.adds_data |= self.input.is_disk_full && old.is_none_or(|old| old.value != string);
        let emptied = self.delete_tree(old, string.len())?;
        if string.len() <= INLINE_BYTES_MAX {
            return Ok((None, string));
        }
        let tree = emptied.unwrap_or(self.next_version());
        let pages = keys::tree(self.header.namespace, tree);
        Ok((Some(tree), StringWriter(self).create(&pages, &string)?))
    }

    fn store_collection(&mut self, old: Option<&StoredRecord>, new: &Collection) -> Result<StoredValue, Abort> {
        let old_root = old.and_then(StoredRecord::root);
        // A new collection gets a new tree, because discarded branches may still occupy slots of the old one.
        let kept_tree = old_root.and(old).and_then(|old| old.tree).filter(|_| new.has_source() && new.is_paged());
        let mut removed = BTreeSet::new();
        match kept_tree {
            Some(_) => removed.extend(new.removed_branches()),
            None => _ = self.delete_tree(old, 0)?,
        }
        let tree = kept_tree.unwrap_or(self.next_version());
        let encoded = new.encode();
        self.adds_data |= self.input.is_disk_full && old_root.is_none_or(|old| !is_reduction(old, &encoded));
        self.replace_pages(tree, kept_tree.and(old_root), Some(&encoded), &removed)?;
        Ok((Some(tree), patch::root_of(&encoded)))
    }

    /// Returns the record's tree if that is certainly empty now. A string of `new_bytes` replaces the value.
    fn delete_tree(&mut self, record: Option<&StoredRecord>, new_bytes: usize) -> Result<Option<u64>, Abort> {
        let Some(record @ &StoredRecord { tree: Some(tree), .. }) = record else { return Ok(None) };
        if let Some(string) = self.paged_string(record) {
            // Discarded pages that the transaction has written would still count towards its size.
            let is_own = record.version > self.earlier_header.version;
            let is_small = string.bytes() <= DELETE_STRING_BYTES_MAX && self.bytes <= DELETE_BYTES_MAX;
            return match is_own || is_small || string.bytes() <= 2 * new_bytes {
                true => StringWriter(self).delete(&string).map(|()| Some(tree)),
                false => self.discard_tree(tree).map(|()| None),
            };
        }
        match patch::whole_bytes(&record.value) - record.value.len() {
            0 => {}
            bytes if bytes.max(self.bytes) > DELETE_BYTES_MAX => self.discard_tree(tree)?,
            _ => self.replace_pages(tree, Some(&record.value), None, &BTreeSet::new())?,
        }
        Ok(None)
    }

    /// The `removed` branches are deleted in the background.
    fn replace_pages(
        &mut self,
        tree: u64,
        old: Option<&Bytes>,
        new: Option<&Bytes>,
        removed: &BTreeSet<PageId>,
    ) -> Result<(), Abort> {
        let tree = self.tree_key(tree);
        let plan = patch::plan_except(old, new, removed, &|slot| self.layers.page(&tree, slot))?;
        if plan.is_incomplete {
            return Err(PageError::Corrupt.into());
        }
        removed.iter().try_for_each(|branch| self.discard_branch(&tree.name, *branch))?;
        let mut changes = plan.removals.into_iter().map(|slot| (slot, Bytes::new())).chain(plan.puts);
        changes.try_for_each(|(slot, page)| self.put(keys::page(&tree.name, slot), page))
    }
}
