//! Recovers the Merkle trees at a start, from the checkpoints and [change logs](super::log) of the previous start.
//!
//! A tree whose checkpoint or log is missing, incomplete or unreadable is rebuilt by a scan. A start deletes all
//! checkpoints and logs before it serves, and ignores those of earlier starts: an older release may have run since.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;
use kv_core::form::Reader;
use kv_core::id::Partition;
use kv_core::key::partition_of;
use kv_core::msgpack;
use kv_core::sync::lock;
use kv_storage::{Batch, Engine, Space, StorageError};
use serde::{Deserialize, Serialize};

use super::change::TreeChange;
use super::log::{self as change_log, HEAD, LogId, REJECTED, SEGMENT};
use super::trees::TreeContents;

/// Followed by the partition number in two big-endian bytes.
const PREFIX: &[u8] = b"tree/";
/// Entries per scan: a few megabytes.
const SCAN_STEP: usize = 256;
/// How much of the end of each log provides the recently written keys.
const RECENT_BYTES_MAX: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Checkpoint<T = TreeContents> {
    pub log: LogId,
    pub position: u64,
    pub tree: T,
}

impl Checkpoint {
    pub fn key(partition: Partition) -> Vec<u8> {
        [PREFIX, &partition.0.to_be_bytes()].concat()
    }
}

impl Checkpoint<&TreeContents> {
    pub fn encode(&self) -> Bytes {
        // The engine keeps the allocation until it flushes.
        msgpack::encode(self).into_boxed_slice().into()
    }
}

/// What the previous start has left.
#[derive(Debug, Default)]
pub struct Recovered {
    pub trees: BTreeMap<Partition, TreeContents>,
    /// The stored keys at the ends of the logs, oldest first.
    pub(super) keys: Vec<Bytes>,
}

/// The trees recovered at startup, until the replicas take them.
#[derive(Debug, Default)]
pub struct SavedTrees {
    pub(super) start: u64,
    found: Mutex<Recovered>,
}

impl SavedTrees {
    /// Recovers the trees of start `start - 1`, and deletes all checkpoints and logs. If the deletion fails, a later
    /// start repeats it.
    ///
    /// # Errors
    /// The engine cannot be read.
    pub fn take(engine: &dyn Engine, start: u64) -> Result<SavedTrees, StorageError> {
        let found = Recovered::read(engine, start.wrapping_sub(1))?;
        let mut removals = Batch::default();
        for (space, prefix) in [(Space::Meta, PREFIX), (Space::Queues, change_log::PREFIX)] {
            visit(engine, space, prefix, |key, value| {
                engine.note_replaced((key.len() + value.len()) as u64);
                removals.remove(space, key.to_vec());
            })?;
        }
        if !removals.changes.is_empty()
            && let Err(error) = engine.apply(removals).and_then(|()| engine.sync())
        {
            log::warn!("cannot delete the change log of the previous start: {error}");
        }
        if !found.trees.is_empty() {
            log::info!("loaded the saved Merkle trees of {} partitions", found.trees.len());
        }
        Ok(SavedTrees { start, found: Mutex::new(found) })
    }

    /// Takes what belongs to the partitions that `wants` selects.
    pub(super) fn split_off(&self, wants: impl Fn(Partition) -> bool) -> Recovered {
        let mut found = lock(&self.found);
        let trees = found.trees.extract_if(.., |partition, _| wants(*partition)).collect();
        let keys;
        (keys, found.keys) = found.keys.drain(..).partition(|key| partition_of(key).is_some_and(&wants));
        Recovered { trees, keys }
    }
}

impl Recovered {
    /// `start` must be the last start that has written to the engine.
    pub fn read(engine: &dyn Engine, start: u64) -> Result<Recovered, StorageError> {
        let (mut recovered, mut checkpoints) = (Recovered::default(), BTreeMap::new());
        if engine.has_partial_batches() {
            return Ok(recovered);
        }
        visit(engine, Space::Meta, PREFIX, |key, value| {
            let Some(partition) = partition_of(&key[PREFIX.len()..]) else { return };
            if let Ok(checkpoint) = msgpack::decode::<Checkpoint>(value) {
                checkpoints.extend((checkpoint.log.start == start).then_some((partition, checkpoint)));
            }
        })?;
        for id in BTreeSet::from_iter(checkpoints.values().map(|checkpoint| checkpoint.log)) {
            let mut own = BTreeMap::from_iter(checkpoints.extract_if(.., |_, checkpoint| checkpoint.log == id));
            let mut keys = VecDeque::new();
            let valid_from = replay(engine, id, |position, key, change| {
                let checkpoint = partition_of(&key).and_then(|partition| own.get_mut(&partition));
                if let Some(checkpoint) = checkpoint.filter(|checkpoint| checkpoint.position <= position) {
                    checkpoint.tree.apply(&key, &change);
                }
                while keys.pop_front_if(|(at, _): &mut (u64, Bytes)| *at + RECENT_BYTES_MAX < position).is_some() {}
                keys.push_back((position, key));
            });
            recovered.keys.extend(keys.into_iter().map(|(_, key)| key));
            let Some(valid_from) = valid_from else {
                log::warn!("the change log is incomplete; {} Merkle trees will be rebuilt", own.len());
                continue;
            };
            let valid = own.into_iter().filter(|(_, checkpoint)| checkpoint.position >= valid_from);
            recovered.trees.extend(valid.map(|(partition, checkpoint)| (partition, checkpoint.tree)));
        }
        Ok(recovered)
    }
}

/// Calls `apply` with each position, key and change. If the log is complete, returns the lowest position of a
/// checkpoint that it can bring up to date.
fn replay(engine: &dyn Engine, id: LogId, mut apply: impl FnMut(u64, Bytes, TreeChange)) -> Option<u64> {
    let number = |bytes: &[u8], at: usize| bytes.get(at..)?.first_chunk().copied().map(u64::from_be_bytes);
    let head = engine.get(Space::Queues, &id.key(HEAD)).ok()??;
    let (first, tail_start, end, tail) = (number(&head, 0)?, number(&head, 8)?, number(&head, 16)?, head.slice(24..));
    // Returns the position up to which the log is complete with these changes.
    let mut extend = |reached: u64, start: u64, changes: &Bytes| {
        let (mut reader, end) = (Reader::new(changes, 0), start + changes.len() as u64);
        while reader.offset() < changes.len() {
            let (position, (key, change)) = (start + reader.offset() as u64, TreeChange::decode(&mut reader)?);
            apply(position, key, change);
        }
        (start <= reached).then_some(reached.max(end))
    };
    let (prefix, mut reached) = (id.key(SEGMENT), Some(first));
    let segment = |key: &Bytes, changes: &Bytes| {
        reached = reached.and_then(|reached| extend(reached, number(key, prefix.len())?, changes));
    };
    visit(engine, Space::Queues, &prefix, segment).ok()?;
    extend(reached?, tail_start, &tail).filter(|reached| *reached == end)?;
    match engine.get(Space::Queues, &id.key(REJECTED)).ok()? {
        Some(rejected) => number(&rejected, 0)?.checked_add(1),
        None => Some(0),
    }
}

/// Stops early at corruption, which must not keep the node from starting.
fn visit(
    engine: &dyn Engine,
    space: Space,
    prefix: &[u8],
    mut each: impl FnMut(&Bytes, &Bytes),
) -> Result<(), StorageError> {
    let mut after = Some(Bytes::new());
    while after.is_some() {
        let page = match engine.scan_page(space, prefix, after.as_deref(), SCAN_STEP) {
            Err(StorageError::Corrupt { .. }) => break,
            page => page?,
        };
        page.entries.iter().for_each(|(key, value)| each(key, value));
        after = page.next;
    }
    Ok(())
}
