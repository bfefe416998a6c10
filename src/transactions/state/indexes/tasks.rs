//! Builds, updates and deletes entries between requests. The progress is replicated, so the next leader continues.

use std::cell::OnceCell;

use bytes::{Buf, Bytes};
use kv_core::collection::PageResult;
use kv_core::containment;
use kv_core::id::Partition;
use kv_search::{Document, Entries, Extractor};
use serde::{Deserialize, Serialize};

use super::catalog::Index;
use super::stored::{BUILD, DROP, PARTITION, TASKS, entry_key, task_key};
use crate::state::{Abort, StoredRecord, Transaction, keys};

const ENTRIES_PER_STEP: usize = 64;

/// Finds the tasks that abort the process, which cannot report that themselves.
pub trait TaskMonitor: Send + Sync {
    /// The indexes whose tasks must not run on this node.
    fn paused(&self) -> Vec<u64>;

    /// Also ends the previous document.
    fn begin_document(&self, index: u64, name: &[u8]);

    fn end_tasks(&self);
}

/// Some keys with the prefix and the type of an index.
pub(super) struct Keys {
    /// Each with its name.
    pub records: Vec<(Bytes, StoredRecord)>,
    pub next: Option<Bytes>,
}

/// Why the tasks add no entries until an operator or a client has made room.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Pause {
    BucketFull,
    DiskFull,
}

impl Transaction {
    /// Whether tasks must not add entries now.
    pub(in crate::state) fn lacks_room(&self) -> bool {
        self.input.is_disk_full || self.evictor.is_exceeded(&self.header.totals)
    }

    pub(in crate::state) fn index_pause(&self) -> Option<Pause> {
        if self.input.is_disk_full {
            return Some(Pause::DiskFull);
        }
        self.evictor.is_full(&self.header.totals).then_some(Pause::BucketFull)
    }

    /// Advances the task that follows `after`, so that all take turns. Returns the next `after`, which is empty at the
    /// end of a round.
    pub(in crate::state) fn run_index_task(&mut self, after: &[u8]) -> Result<Bytes, Abort> {
        containment::set_activity("an index task");
        let (found, end) = self.area(b"").scan(TASKS, after, ENTRIES_PER_STEP / 8)?;
        let is_last = found.len() <= 1 && end.is_none();
        let Some((key, progress)) = found.into_iter().next() else {
            return match end {
                None if after.is_empty() => Err(kv_core::collection::PageError::Missing.into()),
                end => Ok(end.unwrap_or_default()),
            };
        };
        let mut name = Bytes::copy_from_slice(&key[TASKS.len()..]);
        let id = name.get_u64();
        let next = match (name.get_u8(), self.catalog()?.by_id(id)) {
            (DROP, _) => self.delete_entries(id, &progress)?,
            (_, None) => None,
            _ if self.input.is_disk_full || self.is_paused(id) => return Ok(task_key(id, u8::MAX, b"").into()),
            (BUILD, _) if self.lacks_room() => return Ok(key),
            (BUILD, Some(index)) => self.build(&index, &progress)?,
            (PARTITION, Some(index)) => self.maintain_partition(&index, &name)?,
            (_, Some(index)) => match self.read_record(&name)?.filter(|record| index.has_type_of(record)) {
                // The outdated entries may be what fills the bucket. The task stays, so searches read the key itself.
                Some(_) if self.lacks_room() => return self.reindex(&index, &name, true, None).map(|()| key),
                record => self.reindex(&index, &name, true, record.as_ref()).map(|()| None)?,
            },
        };
        self.replace_entry(&key, Some(&progress), next.as_deref())?;
        Ok(if is_last { Bytes::new() } else { key })
    }

    pub(super) fn is_paused(&self, index: u64) -> bool {
        let has_tasks = self.header.totals.indexes.tasks > 0;
        has_tasks && self.settings.task_monitor.as_ref().is_some_and(|monitor| monitor.paused().contains(&index))
    }

    fn begin_document(&self, index: &Index, name: &[u8]) {
        if let Some(monitor) = &self.settings.task_monitor {
            monitor.begin_document(index.stored.id, name);
        }
    }

    fn delete_entries(&mut self, index: u64, after: &[u8]) -> Result<Option<Bytes>, Abort> {
        let (found, end) = self.entries(index).scan(b"", after, ENTRIES_PER_STEP)?;
        for (key, value) in found {
            self.replace_entry(&entry_key(index, &key), Some(&value), None)?;
            if self.bytes > self.entry_bytes_max() {
                return Ok(Some(key));
            }
        }
        Ok(end)
    }

    /// It also runs in a full bucket, because it adds only two centroids for a whole partition of vectors.
    fn maintain_partition(&mut self, index: &Index, task: &Bytes) -> Result<Option<Bytes>, Abort> {
        let cache = self.layers.lock().search.clone();
        let changes = kv_search::run_task(&mut self.entries(index.stored.id), index.target(&cache), task)?;
        let continues = changes.tasks.contains(task);
        self.apply_changes(index.stored.id, changes)?;
        Ok(continues.then(Bytes::new))
    }

    fn build(&mut self, index: &Index, after: &[u8]) -> Result<Option<Bytes>, Abort> {
        self.for_some_keys(index, after, |transaction, name, record| {
            transaction.reindex(index, name, false, Some(record))
        })
    }

    fn reindex(
        &mut self,
        index: &Index,
        name: &Bytes,
        may_have_entries: bool,
        record: Option<&StoredRecord>,
    ) -> Result<(), Abort> {
        if record.is_some() {
            self.begin_document(index, name);
        }
        self.update_entries(index, name, may_have_entries, record, &mut Extractor::new(&OnceCell::new()))
    }

    /// Deletes some of the index's documents that follow the position `after`, and returns the next position.
    pub fn delete_documents(&mut self, index: &Index, after: &[u8]) -> Result<Option<Bytes>, Abort> {
        self.use_all_slots()?;
        self.check_time()?;
        self.encode_all()?;
        self.for_some_keys(index, after, |transaction, name, record| {
            let Some(content) = transaction.live_content(record)? else { return Ok(()) };
            if Document::extract(&index.schema, name, &content)?.is_some_and(|document| document.is_ok()) {
                transaction.set(name, None)?;
                transaction.notify(b'g', "del", name)?;
            }
            transaction.encode_all()
        })
    }

    /// Whether a step that can end at any point should.
    pub fn has_used_turn(&self, end: std::time::Duration) -> bool {
        self.bytes > self.entry_bytes_max() / 8 || self.is_past(end)
    }

    fn for_some_keys(
        &mut self,
        index: &Index,
        after: &[u8],
        visit: impl Fn(&mut Transaction, &Bytes, &StoredRecord) -> Result<(), Abort>,
    ) -> Result<Option<Bytes>, Abort> {
        let turn_end = self.turn_end();
        let Keys { records, next } = self.keys_after(index, after)?;
        for (name, record) in records {
            visit(self, &name, &record)?;
            if self.has_used_turn(turn_end) || self.lacks_room() && self.has_grown()? {
                return Ok(Some(keys::record(self.header.namespace, self.partition_of(&name), &name).into()));
            }
        }
        Ok(next)
    }

    pub(super) fn keys_after(&self, index: &Index, after: &[u8]) -> PageResult<Keys> {
        let (pairs, end) = self.layers.lock().scan(&keys::section(self.header.namespace, keys::RECORD), after)?;
        let mut records = vec![];
        for (key, value) in pairs {
            let (_, name) = keys::parse_record(&key);
            if index.schema.covers(&name) {
                let record = StoredRecord::decode(&name, value)?;
                records.extend(index.has_type_of(&record).then(|| (Bytes::copy_from_slice(&name), record)));
            }
        }
        Ok(Keys { records, next: end.and_then(|end| self.skip_other_prefixes(index, end)) })
    }

    fn skip_other_prefixes(&self, index: &Index, after: Bytes) -> Option<Bytes> {
        let (partition, name) = keys::parse_record(&after);
        let key = |partition, name: &[u8]| Bytes::from(keys::record(self.header.namespace, partition, name));
        let later = index.schema.prefixes.iter().filter(|prefix| **prefix > name).min();
        Some(match later.map(|prefix| &prefix[..prefix.len().min(self.settings.limits.key_bytes_max as usize)]) {
            _ if index.schema.covers(&name) => after,
            // The prefix itself may be a name, so the position must precede it.
            Some([start @ .., last @ 1..=u8::MAX]) => {
                after.max(key(partition, &[start, &[last - 1, u8::MAX]].concat()))
            }
            Some(_) => after,
            None => key(Partition(partition.0.checked_add(1)?), b""),
        })
    }
}
