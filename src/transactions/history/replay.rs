//! Builds a shard's state from the pages of its history, in a scratch engine and without a node.
//!
//! Each batch must name its predecessor, and the result must match the digest that the leader computed. So a missing
//! or foreign page causes an error, and never another state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::PageResult;
use kv_core::mutant;
use kv_node::groups::BackupSource;
use kv_storage::{Engine, Space, StorageError};
use kv_wire::history::{BaseCursor, Flush, Position};
use kv_wire::index::IndexDefinition;

use super::base::{self, BaseEntries};
use super::batches::TimedBatch;
use crate::backup::{LostKeys, ObjectReader};
use crate::message::decode;
use crate::raft::snapshot::Snapshot;
use crate::raft::storage::Area;
use crate::raft::types::Checkpoint;
use crate::state::{Batch, Header, SKEW_MS_MAX, apply_delta, describe_damage, keys, strings};

/// The changes that are collected in memory, so that a value that changes often is written once.
const CHANGES_BYTES_MAX: usize = 32 << 20;
const CHANGE_OVERHEAD_BYTES: usize = 96;
const WRITE_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// After the batches with this time or an earlier one.
    Time(u64),
    /// Just before the flush, including the writes that share its batch.
    BeforeFlush(Flush),
}

#[derive(Debug)]
pub enum ReplayError {
    /// The pages are not the history of one shard.
    Inconsistent(String),
    Scratch(String),
    /// A batch ran well before the target time by its own clock, but follows that time in the log.
    RepeatedTime {
        own_ms: u64,
        logged_ms: u64,
    },
}

impl From<StorageError> for ReplayError {
    fn from(error: StorageError) -> ReplayError {
        ReplayError::Scratch(error.to_string())
    }
}

pub struct Replay {
    engine: Arc<dyn Engine>,
    prefix: Vec<u8>,
    target: Target,
    header: Header,
    /// An empty value removes its key.
    changes: BTreeMap<Bytes, Bytes>,
    changes_bytes: usize,
    /// The batch of [`Target::BeforeFlush`], once it is reached.
    flushing: Option<Batch>,
}

impl Replay {
    /// Each replay in an engine needs another `number`.
    pub fn new(engine: Arc<dyn Engine>, number: u64, target: Target) -> Replay {
        Replay {
            engine,
            prefix: number.to_be_bytes().into(),
            target,
            header: Header::default(),
            changes: BTreeMap::new(),
            changes_bytes: 0,
            flushing: None,
        }
    }

    /// Takes [`kv_wire::history::BasePage::entries`]. Without any, the replay starts before the shard's first batch.
    pub fn add_base(&mut self, page: &Bytes) -> Result<(), ReplayError> {
        let BaseEntries { header, pairs } = decode(page).map_err(ReplayError::Inconsistent)?;
        self.header = header;
        Ok(self.write(strings::pairs(&pairs))?)
    }

    /// Takes [`kv_wire::history::BatchPage::batches`], and skips those that it has. Returns whether it has stopped at
    /// the target.
    pub fn add_batches(&mut self, page: &Bytes) -> Result<bool, ReplayError> {
        for TimedBatch { time_ms, batch } in decode::<Vec<TimedBatch>>(page).map_err(ReplayError::Inconsistent)? {
            let number = batch.header.batch.number;
            if number <= self.header.batch.number {
                continue;
            }
            if batch.base != self.header.batch && !mutant!(HideArchiveGap) {
                return Err(ReplayError::Inconsistent(format!("batch {number} does not follow the previous one")));
            }
            match self.target {
                Target::Time(target_ms) if time_ms > target_ms => {
                    let own_ms = batch.header.time_ms;
                    if own_ms + SKEW_MS_MAX < target_ms {
                        return Err(ReplayError::RepeatedTime { own_ms, logged_ms: time_ms });
                    }
                    return Ok(true);
                }
                Target::BeforeFlush(flush) if flush.batch == number => {
                    self.flushing = Some(batch);
                    return Ok(true);
                }
                _ => self.apply(&batch)?,
            }
            if batch.header.namespace != self.header.namespace {
                self.changes.retain(|key, _| !keys::is_flushed(key, batch.header.namespace));
            }
            self.header = batch.header;
            if self.changes_bytes >= CHANGES_BYTES_MAX {
                self.write_changes()?;
            }
        }
        Ok(false)
    }

    /// Reads the whole state once.
    pub fn finish(mut self) -> Result<ReplayedShard, ReplayError> {
        let mut snapshot = self.snapshot()?;
        let inconsistent = |error| ReplayError::Inconsistent(describe_damage(&error));
        verify(&snapshot).map_err(inconsistent)?;
        if let Target::BeforeFlush(flush) = self.target {
            let batch = self.flushing.take().ok_or(ReplayError::Inconsistent("the flush is missing".into()))?;
            // No header describes the state within a batch. Each record and page still has its checksum.
            self.apply(&batch)?;
            self.header.namespace = flush.namespace;
            snapshot = self.snapshot()?;
        }
        let indexes = snapshot.index_definitions().map_err(inconsistent)?.unwrap_or_default();
        Ok(ReplayedShard { snapshot, indexes })
    }

    fn apply(&mut self, batch: &Batch) -> Result<(), ReplayError> {
        for (key, delta) in strings::pairs(&batch.deltas) {
            let base = match self.changes.get(key) {
                Some(changed) => Some(changed.clone()),
                None => self.engine.get(Space::Meta, &[&self.prefix, key].concat())?,
            };
            let Some(value) = base.and_then(|base| apply_delta(&base, delta)) else {
                let number = batch.header.batch.number;
                return Err(ReplayError::Inconsistent(format!("batch {number} changes a value that is missing")));
            };
            self.change(key, value);
        }
        for (key, value) in batch.changes() {
            self.change(key, Bytes::copy_from_slice(value));
        }
        Ok(())
    }

    fn change(&mut self, key: &[u8], value: Bytes) {
        self.changes_bytes += value.len();
        match self.changes.get_mut(key) {
            Some(changed) => self.changes_bytes -= std::mem::replace(changed, value).len(),
            None => {
                self.changes_bytes += CHANGE_OVERHEAD_BYTES + key.len();
                self.changes.insert(Bytes::copy_from_slice(key), value);
            }
        }
    }

    fn write_changes(&mut self) -> Result<(), StorageError> {
        self.changes_bytes = 0;
        let changes = std::mem::take(&mut self.changes);
        self.write(changes.iter().map(|(key, value)| (&key[..], &value[..])))
    }

    fn write<'a>(&self, pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result<(), StorageError> {
        let mut batch = kv_storage::Batch::default();
        let mut bytes = 0;
        for (key, value) in pairs {
            let stored = (!value.is_empty()).then(|| Bytes::copy_from_slice(value));
            batch.changes.push((Space::Meta, [&self.prefix, key].concat().into(), stored));
            bytes += CHANGE_OVERHEAD_BYTES + key.len() + value.len();
            if bytes >= WRITE_BYTES_MAX {
                self.engine.apply(std::mem::take(&mut batch))?;
                bytes = 0;
            }
        }
        if batch.changes.is_empty() { Ok(()) } else { self.engine.apply(batch) }
    }

    fn snapshot(&mut self) -> Result<Snapshot, ReplayError> {
        self.write_changes()?;
        let ranges = self.engine.snapshot()?;
        let checkpoint = Checkpoint { header: self.header, ..Checkpoint::default() };
        Ok(Snapshot { checkpoint, map: Area { ranges, prefix: self.prefix.clone() } })
    }
}

fn verify(snapshot: &Snapshot) -> PageResult<()> {
    let mut next = Some(BaseCursor::default());
    while let Some(cursor) = next {
        next = base::read(snapshot, Position::default(), cursor, WRITE_BYTES_MAX)?.next;
    }
    Ok(())
}

pub struct ReplayedShard {
    snapshot: Snapshot,
    pub indexes: Vec<IndexDefinition>,
}

impl ReplayedShard {
    /// Names the last batch that the state has whole.
    pub fn position(&self) -> Position {
        super::at_header(Position::default(), &self.snapshot.checkpoint.header)
    }

    /// The keys as the objects of a backup. `shards` is the number of shards that are read together.
    pub fn into_source(self, bucket: Bytes, group: u64, shards: usize) -> impl BackupSource {
        ObjectReader::offline(self.snapshot, bucket, group, shards, LostKeys::Fail)
    }
}
