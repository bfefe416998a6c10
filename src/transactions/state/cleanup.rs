//! The work that the leader does between requests, a little at a time: expiry, and deleting large collections.

use bytes::Bytes;

use super::batch::Header;
use super::keys;
use super::record::{Record, Value};
use super::transaction::{Abort, Transaction};

/// Each may be as large as a value.
const FIELDS_PER_STEP: usize = 8;

impl Transaction {
    /// Does some of the work that is [due](Header::cleanup_due_ms). `after` is the result of the previous call that
    /// was committed: the last entry of the expiry index that was due.
    pub(super) fn clean_up(&mut self, after: Bytes) -> Result<Bytes, Abort> {
        if self.header.discarded_trees > 0 {
            self.delete_pages()?;
        }
        if self.header.next_expiry_ms <= self.now_ms() { self.expire(after) } else { Ok(after) }
    }

    /// Schedules the deletion of all pages of a tree that no record refers to.
    pub(super) fn discard_tree(&mut self, tree: u64) -> Result<(), Abort> {
        let pages = keys::tree(self.header.namespace, tree);
        self.header.discarded_trees += 1;
        self.put([&keys::section(self.header.namespace, keys::DISCARDED)[..], &pages].concat(), pages)
    }

    fn delete_pages(&mut self) -> Result<(), Abort> {
        let (section, mut next) = (keys::section(self.header.namespace, keys::DISCARDED), Some(Bytes::new()));
        while let Some(after) = next {
            let trees;
            (trees, next) = self.scan(&section, &after)?;
            if let Some((key, deleted_until)) = trees.into_iter().next() {
                let (pages, end) = self.scan(&key[section.len()..], &deleted_until)?;
                pages.into_iter().try_for_each(|(page, _)| self.put(Bytes::copy_from_slice(&page), Bytes::new()))?;
                self.header.discarded_trees -= u64::from(end.is_none());
                return self.put(key, end.unwrap_or_default());
            }
        }
        self.header.discarded_trees = 0;
        Ok(())
    }

    fn expire(&mut self, after: Bytes) -> Result<Bytes, Abort> {
        let Header { namespace, next_expiry_ms, time_ms, .. } = self.header;
        let first = Bytes::from(keys::expiry(namespace, next_expiry_ms, b""));
        let from = if after.starts_with(&first) { after } else { first };
        let (pairs, end) = self.scan(&keys::section(namespace, keys::EXPIRY), &from)?;
        self.header.next_expiry_ms = end.as_ref().map_or(u64::MAX, |end| keys::parse_expiry(end).0);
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
        if let Some(Record { value: Value::Collection(mut hash), metadata, expires_ms }) = self.get(name)? {
            hash.remove_expired_fields(now_ms, FIELDS_PER_STEP)?;
            if !hash.has_expired_fields(now_ms) {
                self.notify(b'h', "hexpired", name)?;
            }
            self.set(
                name,
                (!hash.is_vacant()).then_some(Record { value: Value::Collection(hash), metadata, expires_ms }),
            )?;
        }
        Ok(self.stored(name)?.and_then(|record| record.deadline_ms()).is_none_or(|at_ms| at_ms > now_ms))
    }
}
