//! Updates the entries of a key in the transaction that changes it.

use std::cell::OnceCell;

use bytes::Bytes;
use kv_core::allowance;
use kv_core::collection::PageResult;
use kv_search::{Changes, Document, Entries, Extractor};

use super::catalog::Index;
use super::stored::{BUILD, OVERSIZED, PARTITION, UPDATE, entry_key, task_key};
use crate::state::{Abort, StoredRecord, Transaction, keys};

impl Transaction {
    /// For a document's entries in one index. A transaction that is larger leaves its other updates to tasks, so that
    /// indexes cannot make a delete exceed its limit.
    pub(super) fn entry_bytes_max(&self) -> usize {
        self.settings.bytes_max / 8
    }

    #[inline(never)]
    pub(in crate::state) fn update_indexes(
        &mut self,
        name: &Bytes,
        old: Option<&StoredRecord>,
        new: Option<&StoredRecord>,
    ) -> Result<(), Abort> {
        // A root has the hashes of its pages.
        if old.and_then(StoredRecord::root) == new.and_then(StoredRecord::root) {
            return Ok(());
        }
        // A request fails at its time limit. Cleanup and eviction must not fail, so they leave slow updates to tasks.
        let turn_end = (!allowance::is_bounded()).then(|| self.turn_end());
        let text = OnceCell::new();
        let mut extractor = Extractor::new(&text);
        for index in &self.catalog()?.indexes {
            allowance::spend(index.schema.prefixes.len())?;
            if !index.schema.covers(name) || !old.into_iter().chain(new).any(|record| index.has_type_of(record)) {
                continue;
            }
            let position = || keys::record(self.header.namespace, self.partition_of(name), name);
            if self.built_until(index)?.is_some_and(|built| built < position()) {
                continue;
            }
            self.check_time()?;
            if self.bytes > self.entry_bytes_max() || turn_end.is_some_and(|end| self.is_past(end)) {
                self.set_entry(&task_key(index.stored.id, UPDATE, name), Some(b""))?;
                continue;
            }
            let may_have_entries = old.is_some() || self.header.totals.indexes.tasks > 0;
            self.update_entries(index, name, may_have_entries, new, &mut extractor)?;
        }
        Ok(())
    }

    /// During a build, only the records up to this key have entries.
    pub(super) fn built_until(&self, index: &Index) -> PageResult<Option<Bytes>> {
        match self.header.totals.indexes.tasks {
            0 => Ok(None),
            _ => self.area(&task_key(index.stored.id, BUILD, b"")).get(b""),
        }
    }

    pub(super) fn update_entries(
        &mut self,
        index: &Index,
        name: &Bytes,
        may_have_entries: bool,
        record: Option<&StoredRecord>,
        extractor: &mut Extractor,
    ) -> Result<(), Abort> {
        let id = index.stored.id;
        let record = record.filter(|record| index.has_type_of(record));
        let extract = |record| extractor.extract(&index.schema, name, &self.content_of(record)?);
        let mut document = record.map(extract).transpose()?.flatten();
        let exceeds_limit = |document: &Document| !document.fits(&index.schema, self.entry_bytes_max());
        let is_oversized = document.take_if(|result| result.as_ref().is_ok_and(exceeds_limit)).is_some();
        if is_oversized && !index.stored.has_oversized {
            self.note_oversized(id)?;
        }
        if is_oversized || index.stored.has_oversized && may_have_entries {
            self.set_entry(&entry_key(id, &[OVERSIZED, name].concat()), is_oversized.then_some(b""))?;
        }
        let cache = self.layers.lock().search.clone();
        let changes = kv_search::update(&mut self.entries(id), index.target(&cache), name, may_have_entries, document)?;
        self.apply_changes(id, changes)
    }

    pub(super) fn apply_changes(&mut self, id: u64, changes: Changes) -> Result<(), Abort> {
        for change in changes.entries {
            self.header.totals.bytes = self.header.totals.bytes.saturating_add_signed(change.growth());
            self.replace_entry(&entry_key(id, &change.key), change.old.as_deref(), change.new.as_deref())?;
        }
        for task in changes.tasks {
            self.set_entry(&task_key(id, PARTITION, &task), Some(b""))?;
        }
        Ok(())
    }
}
