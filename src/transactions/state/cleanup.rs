//! The work that the leader does between requests, a little at a time: expiry, and deleting discarded pages.
//!
//! A scan of the storage engine passes all deleted entries in its range, so no scan here repeats a long range.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use kv_core::collection::patch::{self, PageId};
use kv_core::collection::{Kind, PageError};
use kv_core::containment;
use kv_core::value::{Record, Value};
use kv_core::version::wall_ms;

use super::abort::Abort;
use super::batch::Header;
use super::keys;
use super::transaction::Transaction;

/// Each may be as large as a value.
const FIELDS_PER_STEP: usize = 8;
const PENDING_ENTRIES_PER_STEP: usize = 64;
/// After this long without a write, expiry looks further ahead, so that the leader wakes less often.
const IDLE_MS: u64 = 10_000;

/// The positions of the scans. A new leader starts them again.
#[derive(Clone, Default)]
pub(super) struct Cleanup {
    /// The last entry of the expiry index that was due.
    expired_until: Bytes,
    /// The last discarded tree or branch that was deleted.
    deleted_until: Bytes,
    pub has_failed: bool,
    /// The last index task that had its turn.
    pub index_task: Bytes,
    /// Whether any task has had an effect in the current round of turns.
    pub has_index_progress: bool,
    /// After a failure, or while the disk is full or behind, the index tasks pause until then.
    pub index_tasks_due_ms: u64,
}

impl Cleanup {
    /// After the time has gone back, new entries can precede the position.
    pub fn on_deadline(&mut self, at_ms: u64) {
        if !self.expired_until.is_empty() && at_ms <= keys::parse_expiry(&self.expired_until).0 {
            self.expired_until.clear();
        }
    }
}

impl Transaction {
    /// Does some of the work that is [due](Header::cleanup_due_ms). Returns the positions that hold after the commit.
    pub(super) fn clean_up(&mut self) -> Result<Cleanup, Abort> {
        containment::set_activity("expiry");
        let mut next = self.cleanup.clone();
        if self.header.discarded_trees > 0 {
            next.deleted_until = self.delete_pages(next.deleted_until)?;
        }
        if self.header.has_expired_entries() {
            next.expired_until = self.expire(next.expired_until)?;
        }
        Ok(next)
    }

    /// Schedules the deletion of all pages of a tree that no record refers to.
    pub(super) fn discard_tree(&mut self, tree: u64) -> Result<(), Abort> {
        let pages = keys::tree(self.header.namespace, tree);
        self.header.discarded_trees += 1;
        self.put(keys::discarded(self.header.namespace, &pages), pages)
    }

    /// Schedules the deletion of a branch page and of all pages below it.
    pub(super) fn discard_branch(&mut self, tree: &[u8], PageId { slot, hash }: PageId) -> Result<(), Abort> {
        self.header.discarded_trees += 1;
        self.put(keys::discarded(self.header.namespace, &keys::page(tree, slot)), hash.to_be_bytes())
    }

    /// Works on the first discarded tree or branch that follows `start`, and returns the next `start`.
    fn delete_pages(&mut self, start: Bytes) -> Result<Bytes, Abort> {
        let (section, mut next) = (keys::section(self.header.namespace, keys::DISCARDED), Some(start.clone()));
        while let Some(after) = next {
            let discarded;
            (discarded, next) = self.scan(&section, &after)?;
            let Some((key, value)) = discarded.into_iter().next() else { continue };
            let (key, pages) = (Bytes::copy_from_slice(&key), &key[section.len()..]);
            if let Some((tree, slot)) = keys::parse_page(pages) {
                let hash = (&value[..]).try_get_u64().map_err(|_| PageError::Corrupt)?;
                self.delete_branch(tree, PageId { slot, hash })?;
            } else if let Some(deleted_until) = self.delete_some_pages(pages, &value)? {
                return self.put(key, deleted_until).map(|()| after);
            }
            self.header.discarded_trees -= 1;
            return self.put(key.clone(), Bytes::new()).map(|()| key);
        }
        if start.is_empty() {
            self.header.discarded_trees = 0;
        }
        Ok(Bytes::new())
    }

    /// Returns the page to continue after, if any.
    fn delete_some_pages(&mut self, tree: &[u8], after: &[u8]) -> Result<Option<Bytes>, Abort> {
        let (pages, end) = self.scan(tree, after)?;
        pages.into_iter().try_for_each(|(page, _)| self.put(page, Bytes::new())).map(|()| end)
    }

    fn delete_branch(&mut self, tree: &[u8], branch: PageId) -> Result<(), Abort> {
        let key = keys::page(tree, branch.slot);
        // The page is gone if its whole tree has been discarded since.
        let Some(page) = self.layers.lock().get(&key)? else { return Ok(()) };
        for (child, is_leaf) in patch::children(&branch.verify(Some(page))?)? {
            match is_leaf {
                true => self.put(keys::page(tree, child.slot), Bytes::new())?,
                false => self.discard_branch(tree, child)?,
            }
        }
        self.put(key, Bytes::new())
    }

    fn expire(&mut self, after: Bytes) -> Result<Bytes, Abort> {
        let Header { namespace, next_expiry_ms, time_ms, version, .. } = self.header;
        let first = Bytes::from(keys::expiry(namespace, next_expiry_ms, b""));
        let (low_bytes, window_end_ms) = window(next_expiry_ms, time_ms, time_ms > wall_ms(version) + IDLE_MS);
        let prefix = first.slice(..first.len() - low_bytes);
        let from = if after.starts_with(&first) { after } else { first };
        let (pairs, end) = self.scan(&prefix, &from)?;
        self.header.next_expiry_ms = end.as_ref().map_or(window_end_ms, |end| keys::parse_expiry(end).0);
        for (at_ms, name) in pairs.iter().map(|(key, _)| keys::parse_expiry(key)) {
            if at_ms > time_ms || self.bytes > self.settings.batch_bytes_max() || !self.expire_key(&name)? {
                self.header.next_expiry_ms = self.header.next_expiry_ms.min(at_ms);
                return Ok(from);
            }
        }
        Ok(end.filter(|_| self.header.next_expiry_ms <= time_ms).unwrap_or(from))
    }

    /// Returns whether nothing of the key is left to expire now.
    fn expire_key(&mut self, name: &Bytes) -> Result<bool, Abort> {
        let now_ms = self.now_ms();
        // Reading an expired key deletes it.
        if let Some(Record { value: Value::Collection(collection), metadata, expires_ms }) = self.get(name)? {
            let mut collection = Arc::unwrap_or_clone(collection);
            let is_hash = collection.kind() == Kind::Hash;
            collection.remove_garbage(now_ms, if is_hash { FIELDS_PER_STEP } else { PENDING_ENTRIES_PER_STEP })?;
            if is_hash && !collection.has_garbage(now_ms) {
                self.notify(b'h', "hexpired", name)?;
            }
            let value = (!collection.is_vacant()).then(|| collection.into());
            self.set(name, value.map(|value| Record { value, metadata, expires_ms }))?;
        }
        Ok(self.stored(name)?.and_then(|record| record.deadline_ms()).is_none_or(|at_ms| at_ms > now_ms))
    }
}

/// The part of the expiry index to scan: the times that differ from `from_ms` only in some low bytes. Returns their
/// number and the end of the range, which is at most 256 ms in the future, or 65 s if the bucket is idle.
fn window(from_ms: u64, now_ms: u64, is_idle: bool) -> (usize, u64) {
    let end_ms = |low_bytes: usize| (from_ms | ((1 << (8 * low_bytes)) - 1)) + 1;
    let past = (2..size_of::<u64>()).rfind(|low_bytes| end_ms(*low_bytes) <= now_ms);
    let low_bytes = past.unwrap_or(if is_idle { 2 } else { 1 });
    (low_bytes, end_ms(low_bytes))
}
