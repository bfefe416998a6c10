//! Builds the latest state of a stored replica from its checkpoint, its map and its log, any of which may be damaged.
//!
//! The first attempt does what a start does: it applies the entries that follow the checkpoint. If the result fails its
//! digest or lacks a page, the second one uses every entry that a file still has, including the purged ones. Those may
//! have the only readable copy of a record.

use bytes::Bytes;
use kv_core::collection::{PageError, PageResult};
use kv_node::store::pages::page_error;
use kv_storage::fjall::rescue::DamagedDatabase;
use kv_storage::{Ranges, Space};
use openraft::{EntryPayload, LogIdOptionExt};
use serde::de::DeserializeOwned;

use super::numbers_after;
use crate::raft::Bounds;
use crate::raft::replay::{MissingBase, Replayer};
use crate::raft::snapshot::Snapshot;
use crate::raft::storage::{Area, BOUNDS, CHECKPOINT, DATA, LOG, SCAN_STEP, numbered, unseal};
use crate::raft::types::{Checkpoint, Entry};
use crate::state::{Batch, BatchId, Header, StoredRecord, indexes, keys};

/// Limits the memory for the entries that a checkpoint covers.
const HISTORY_BYTES_MAX: usize = 128 << 20;

pub struct StoredReplica<'a> {
    pub database: &'a DamagedDatabase,
    /// Its group and its incarnation.
    pub prefix: Vec<u8>,
}

pub struct State {
    pub snapshot: Snapshot,
    /// The number of readable records.
    pub keys: u64,
    /// Why keys may be missing or outdated.
    pub doubt: Option<String>,
}

/// The batch of a log entry, without its changes.
struct LoggedBatch {
    index: u64,
    base: BatchId,
    id: BatchId,
    version: u64,
    bytes: usize,
    /// Whether the entries since the previous batch are readable.
    is_contiguous: bool,
}

/// What a pass over the records of a namespace finds.
#[derive(Default)]
struct Census {
    keys: u64,
    digest: u64,
    latest_version: u64,
}

impl StoredReplica<'_> {
    pub fn latest_state(&self) -> PageResult<State> {
        let stored: Option<Checkpoint> = self.read(self.database, CHECKPOINT)?;
        // A new replica has no checkpoint yet.
        let checkpoint = stored.unwrap_or_default();
        let next_index = checkpoint.applied.next_index();
        let (batches, end) = self.list_batches(self.database, next_index)?;
        let mut expected = checkpoint.header.batch;
        let mut applied = vec![];
        for batch in batches {
            if batch.base == expected {
                expected = batch.id;
                applied.push(batch);
            } else if !batch.is_contiguous {
                return self.salvaged_state(checkpoint);
            }
        }
        let snapshot = self.replay(self.database, checkpoint.clone(), &applied)?;
        let state = self.verify(snapshot, end)?;
        // The digest covers only the hashes of the pages.
        let is_whole = state.doubt.is_none() && (self.database.is_intact() || has_all_pages(&state.snapshot)?);
        if is_whole { Ok(state) } else { self.salvaged_state(checkpoint) }
    }

    fn salvaged_state(&self, mut checkpoint: Checkpoint) -> PageResult<State> {
        // The checkpoint's record may be an older version than the map.
        if let Some((version, namespace, area)) = self.latest_records()?
            && version > checkpoint.header.version
        {
            checkpoint.area = area;
            checkpoint.header = Header { version, namespace, ..Header::default() };
        }
        let history = self.database.with_removed();
        let (batches, end) = self.list_batches(&history, 0)?;
        let mut chains: Vec<Vec<LoggedBatch>> = vec![];
        for batch in batches {
            match chains.last_mut() {
                Some(chain) if chain.last().is_some_and(|last| last.id == batch.base) => chain.push(batch),
                // Such an entry had no effect.
                Some(_) if batch.is_contiguous => {}
                _ => chains.push(vec![batch]),
            }
        }
        // A chain that ends before the map's state would replace newer values.
        chains.retain(|chain| chain.last().is_some_and(|last| last.version >= checkpoint.header.version));
        let mut applied = Vec::from_iter(chains.into_iter().flatten());
        let mut history_bytes = 0;
        let excess = applied.iter().rposition(|batch| {
            history_bytes += if batch.version <= checkpoint.header.version { batch.bytes } else { 0 };
            history_bytes > HISTORY_BYTES_MAX
        });
        applied.drain(..excess.map_or(0, |last| last + 1));
        let end = end.max(checkpoint.applied.next_index());
        self.verify(self.replay(&history, checkpoint, &applied)?, end)
    }

    fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }

    /// `None` if the record is missing or damaged.
    fn read<T: DeserializeOwned>(&self, from: &DamagedDatabase, key: &[u8]) -> PageResult<Option<T>> {
        Ok(from.lookup(Space::Queues, &self.key(key)).map_err(page_error)?.and_then(|sealed| unseal(&sealed).ok()))
    }

    /// The readable batches from an index on, and the index after the last readable entry.
    fn list_batches(&self, from: &DamagedDatabase, mut next_index: u64) -> PageResult<(Vec<LoggedBatch>, u64)> {
        let mut batches = vec![];
        let mut is_contiguous = true;
        let mut after = next_index.checked_sub(1).map(|index| Bytes::from(self.key(&numbered(LOG, index))));
        loop {
            let page =
                from.scan_page(Space::Queues, &self.key(&[LOG]), after.as_deref(), SCAN_STEP).map_err(page_error)?;
            for entry in page.entries.iter().filter_map(|(_, sealed)| unseal::<Entry>(sealed).ok()) {
                let index = entry.log_id.index;
                is_contiguous &= index == next_index;
                next_index = index + 1;
                // A batch has no effect in another term than its own.
                if let EntryPayload::Normal(batch) = entry.payload
                    && batch.header.batch.term == entry.log_id.leader_id.term
                {
                    let Batch { base, header: Header { batch: id, version, .. }, .. } = batch;
                    batches.push(LoggedBatch { index, base, id, version, bytes: batch.bytes(), is_contiguous });
                    is_contiguous = true;
                }
            }
            after = page.next;
            if after.is_none() {
                // An unreadable entry after the last batch may have been another one.
                let end = if is_contiguous { next_index } else { batches.last().map_or(0, |last| last.index + 1) };
                return Ok((batches, end));
            }
        }
    }

    fn area(&self, area: u64) -> Area<Box<dyn Ranges>> {
        Area { ranges: Box::new(self.database.clone()), prefix: self.key(&numbered(DATA, area)) }
    }

    /// Reads the entries and the bases of their deltas from `from`.
    fn replay(&self, from: &DamagedDatabase, checkpoint: Checkpoint, batches: &[LoggedBatch]) -> PageResult<Snapshot> {
        let map = self.area(checkpoint.area);
        // A value that is kept although it is outdated fails the digest, or its hash when it is read.
        let mut replayer = Replayer::new(checkpoint.header, map.prefix, MissingBase::Keep);
        for logged in batches {
            let entry: Option<Entry> = self.read(from, &numbered(LOG, logged.index))?;
            if let Some(EntryPayload::Normal(batch)) = entry.map(|entry| entry.payload) {
                replayer.apply(from, &batch)?;
            }
        }
        let checkpoint = Checkpoint { header: replayer.header, ..checkpoint };
        Ok(Snapshot { checkpoint, map: replayer.into_map(map.ranges) })
    }

    /// The version, the namespace and the area of the latest readable record.
    fn latest_records(&self) -> PageResult<Option<(u64, u64, u64)>> {
        let mut latest = None;
        for area in numbers_after(self.database, &self.key(&[DATA])).map_err(page_error)? {
            let map = self.area(area);
            for namespace in numbers_after(self.database, &map.prefix).map_err(page_error)? {
                latest = latest.max(Some((census(&map, namespace)?.latest_version, namespace, area)));
            }
        }
        Ok(latest)
    }

    /// `end` is the index after the last entry that the snapshot has.
    fn verify(&self, snapshot: Snapshot, end: u64) -> PageResult<State> {
        let header = snapshot.checkpoint.header;
        let Census { keys, digest, .. } = census(&snapshot.map, header.namespace)?;
        let bounds: Option<Bounds> = self.read(self.database, BOUNDS)?;
        let is_end_known = self.database.is_current(Space::Queues, &self.key(BOUNDS)).map_err(page_error)?;
        let doubt = if header.batch == BatchId::default() && keys > 0 {
            Some(format!("its checkpoint is unreadable, so its {keys} readable keys cannot be verified"))
        } else if keys != header.totals.keys {
            Some(format!("it had {} keys, and {keys} are readable", header.totals.keys))
        } else if digest != header.totals.digest {
            Some(format!("its {keys} keys and their index entries do not match their digest"))
        } else if !is_end_known || bounds.map_or(0, |bounds| bounds.last.next_index()) != end {
            Some("the end of its log is unreadable".into())
        } else {
            None
        };
        Ok(State { snapshot, keys, doubt })
    }
}

fn has_all_pages(snapshot: &Snapshot) -> PageResult<bool> {
    let records = keys::section(snapshot.checkpoint.header.namespace, keys::RECORD);
    let mut after = Bytes::new();
    loop {
        let pairs = snapshot.map.pairs(&records, &after, 16 * SCAN_STEP)?;
        let Some((last, _)) = pairs.last() else { return Ok(true) };
        after = last.clone();
        match snapshot.verify_pages(pairs) {
            Err(PageError::Corrupt | PageError::Missing) => return Ok(false),
            verified => verified?,
        }
    }
}

fn census(map: &Area<Box<dyn Ranges>>, namespace: u64) -> PageResult<Census> {
    let mut census = Census::default();
    for kind in [keys::RECORD, keys::INDEX] {
        let mut after = Bytes::new();
        loop {
            let pairs = map.pairs(&keys::section(namespace, kind), &after, 16 * SCAN_STEP)?;
            let Some((last, _)) = pairs.last() else { break };
            after = last.clone();
            for (key, value) in pairs {
                if kind == keys::INDEX {
                    census.digest ^= indexes::checksum_of(&key, &value).unwrap_or(0);
                } else if let Ok(record) = StoredRecord::decode(&keys::parse_record(&key).1, value) {
                    census.keys += 1;
                    census.digest ^= record.checksum;
                    census.latest_version = census.latest_version.max(record.version);
                }
            }
        }
    }
    Ok(census)
}
