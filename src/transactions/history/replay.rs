//! Builds a shard's state from the pages of its history, in a scratch engine and without a node.
//!
//! Each batch must name its predecessor, and the result must match the digest that the leader computed. So a missing
//! or foreign page causes an error, and never another state.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_core::mutant;
use kv_node::groups::BackupSource;
use kv_storage::{Engine, Space, StorageError};
use kv_wire::history::{BaseCursor, Flush, Position};
use kv_wire::index::IndexDefinition;

use super::base::{self, BaseEntries};
use super::batches::TimedBatch;
use crate::backup::{LostKeys, ObjectReader};
use crate::message::decode;
use crate::raft::replay::{CHANGE_OVERHEAD_BYTES, MissingBase, Replayer};
use crate::raft::snapshot::Snapshot;
use crate::raft::storage::{Area, DATA, PREFIX};
use crate::raft::types::Checkpoint;
use crate::state::{Batch, Header, SKEW_MS_MAX, describe_damage, keys, strings};

/// The changes that are collected in memory, so that a value that changes often is written once.
const CHANGES_BYTES_MAX: usize = 32 << 20;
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
    target: Target,
    replayer: Replayer,
    /// The batch of [`Target::BeforeFlush`], once it is reached.
    flushing: Option<Batch>,
}

impl Replay {
    /// Each replay in an engine needs another `number`.
    pub fn new(engine: Arc<dyn Engine>, number: u64, target: Target) -> Replay {
        // That of a group with this number, so that the keys belong in their space.
        let prefix = [PREFIX, &number.to_be_bytes(), &0u64.to_be_bytes(), &[DATA]].concat();
        let replayer = Replayer::new(Header::default(), prefix, MissingBase::Fail);
        Replay { engine, target, replayer, flushing: None }
    }

    /// Takes [`kv_wire::history::BasePage::entries`]. Without any, the replay starts before the shard's first batch.
    pub fn add_base(&mut self, page: &Bytes) -> Result<(), ReplayError> {
        let BaseEntries { header, pairs } = decode(page).map_err(ReplayError::Inconsistent)?;
        self.replayer.header = header;
        Ok(self.write(strings::pairs(&pairs))?)
    }

    /// Takes [`kv_wire::history::BatchPage::batches`], and skips those that it has. Returns whether it has stopped at
    /// the target.
    pub fn add_batches(&mut self, page: &Bytes) -> Result<bool, ReplayError> {
        for TimedBatch { time_ms, batch } in decode::<Vec<TimedBatch>>(page).map_err(ReplayError::Inconsistent)? {
            let number = batch.header.batch.number;
            let previous = self.replayer.header.batch;
            if number <= previous.number {
                continue;
            }
            if batch.base != previous && !mutant!(HideArchiveGap) {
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
            if self.replayer.changes_bytes() >= CHANGES_BYTES_MAX {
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
            let header = Header { namespace: flush.namespace, ..self.replayer.header };
            self.apply(&batch)?;
            self.replayer.header = header;
            snapshot = self.snapshot()?;
        }
        let indexes = snapshot.index_definitions().map_err(inconsistent)?.unwrap_or_default();
        Ok(ReplayedShard { snapshot, indexes })
    }

    fn apply(&mut self, batch: &Batch) -> Result<(), ReplayError> {
        let number = batch.header.batch.number;
        self.replayer.apply(&*self.engine, batch).map_err(|error| match error {
            PageError::Missing => ReplayError::Inconsistent(format!("batch {number} changes a value that is missing")),
            error => ReplayError::Scratch(describe_damage(&error)),
        })
    }

    fn write_changes(&mut self) -> Result<(), StorageError> {
        let changes = self.replayer.take_changes();
        let current = changes.iter().filter(|(key, _)| !keys::is_flushed(key, self.replayer.header.namespace));
        self.write(current.map(|(key, value)| (&key[..], &value[..])))
    }

    fn write<'a>(&self, pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result<(), StorageError> {
        let mut batch = kv_storage::Batch::default();
        let mut bytes = 0;
        for (key, value) in pairs {
            let stored = (!value.is_empty()).then(|| Bytes::copy_from_slice(value));
            batch.changes.push((Space::Records, [&self.replayer.prefix, key].concat().into(), stored));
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
        let checkpoint = Checkpoint { header: self.replayer.header, ..Checkpoint::default() };
        Ok(Snapshot { checkpoint, map: Area { ranges, prefix: self.replayer.prefix.clone() } })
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
