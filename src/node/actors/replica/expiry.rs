//! Strips expired values from this replica's records, which leaves tombstones to be reaped.
//!
//! The reap queue orders the keys whose values all expire by time, so a sweep only needs a cursor per partition. The
//! cursors are not stored: after a restart the sweep reads the queue once from its start. The reaper's slow scan of all
//! keys reports what the queue does not show, such as an expired sibling beside a permanent one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{NodeId, Partition};
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::reap::horizon::Horizon;
use kv_core::reap::queue::{self, Entry};
use kv_core::version::Summary;
use kv_core::yielding::{PAUSE, PUT_OFF_MAX, STEP};
use kv_storage::{Engine, Space, StorageError};
use kv_wire::message::ReplicaError;

use super::ReplicaParts;
use super::cache::CachedRecord;
use super::hints::HintStore;
use super::prefetch::Prefetch;
use super::records::RecordStore;
use super::turn::Turn;
use crate::runtime::env::{Moment, now};
use crate::stats::Counter;

/// How often a replica looks for expired values.
pub(super) const TICK: Duration = Duration::from_millis(500);
/// A sweep is spread over this part of its tick by longer pauses, so that a request rarely waits for several steps.
const SPREAD: Duration = Duration::from_millis(400);
const SPREAD_PAUSE: Duration = Duration::from_millis(15);
/// Queue entries per engine scan.
pub(super) const CHUNK: usize = 32;
/// A step ends once this many partitions need the disk.
const PREFETCHED_MAX: usize = 16;
/// A prefetch includes the values that may expire before the sweep returns to their partition.
const PREFETCH_AHEAD_MS: u64 = 2000;
/// The length of the time ranges to which a scan is confined, if possible.
const WINDOW_BITS_MIN: u32 = 16;

/// A position in a partition's reap queue. No entry before it has a value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Cursor {
    pub since_ms: u64,
    /// The last entry passed, if it has that time.
    after: Option<Bytes>,
}

impl Cursor {
    fn at(since_ms: u64) -> Cursor {
        Cursor { since_ms, after: None }
    }

    fn behind(entry: &Entry) -> Cursor {
        Cursor { since_ms: entry.since_ms, after: Some(entry.encode().0) }
    }

    /// Reads a chunk of the entries up to `until_ms`, which the cursor must not have passed. Returns those that have a
    /// value, and the cursor after the chunk.
    pub fn read(
        &self,
        engine: &dyn Engine,
        partition: Partition,
        until_ms: u64,
    ) -> Result<(Vec<Entry>, Cursor), StorageError> {
        // Renewing a TTL leaves a removed entry in the future, and the engine would pass all of them to fill the chunk.
        let open_bits =
            (u64::BITS - (self.since_ms ^ until_ms).leading_zeros()).max(WINDOW_BITS_MIN).next_multiple_of(8);
        let start = [&queue::of(partition)[..], &self.since_ms.to_be_bytes()].concat();
        let window = &start[..start.len() - open_bits as usize / 8];
        let found = engine.scan_page(Space::Queues, window, Some(self.after.as_deref().unwrap_or(&start)), CHUNK)?;
        let window_end_ms = until_ms | (u64::MAX >> (u64::BITS - open_bits));
        let (mut entries, mut next) = (vec![], Cursor::at(window_end_ms.saturating_add(1)));
        if let Some(last) = found.next {
            // The position may be a removed entry. A value that is written later may sort before it.
            let time = last.get(start.len() - size_of::<u64>()..).and_then(|rest| rest.first_chunk());
            let since_ms = time.map_or(self.since_ms, |time| u64::from_be_bytes(*time).max(self.since_ms));
            next = Cursor { since_ms, after: Some(last) };
        }
        for entry in found.entries.iter().filter_map(|(key, value)| Entry::decode(key, value)) {
            if entry.since_ms > until_ms {
                return Ok((entries, Cursor::at(entry.since_ms)));
            }
            next.since_ms = next.since_ms.max(entry.since_ms);
            entries.extend(entry.expires.then_some(entry));
        }
        Ok((entries, next))
    }
}

/// The cursors of a replica's partitions.
#[derive(Default)]
pub(super) struct ExpiryCursors(BTreeMap<Partition, Cursor>);

impl ExpiryCursors {
    pub fn get(&self, partition: Partition) -> Option<&Cursor> {
        self.0.get(&partition)
    }

    pub fn set(&mut self, partition: Partition, cursor: Cursor) {
        self.0.insert(partition, cursor);
    }

    /// Moves the cursor back if a record that has become durable expires before it.
    pub fn on_flushed(&mut self, stored: &[u8], after: &CachedRecord) {
        if let Some(Summary { since_ms, fades: true, has_value: true, .. }) = after.summary()
            && let Some(partition) = stored.first_chunk()
            && let Some(cursor) = self.0.get_mut(&Partition(u16::from_be_bytes(*partition)))
            && since_ms <= cursor.since_ms
        {
            *cursor = Cursor::at(since_ms);
        }
    }

    pub fn rewind(&mut self) {
        self.0.values_mut().for_each(|cursor| *cursor = Cursor::default());
    }

    /// The next partition after `last`, cyclically, that may have values that expired by `until_ms`.
    fn next_due(&self, last: Partition, until_ms: u64) -> Option<(Partition, Cursor)> {
        let later = self.0.range(last..).filter(|(partition, _)| **partition != last);
        let mut due = later.chain(self.0.range(..=last)).filter(|(_, cursor)| cursor.since_ms <= until_ms);
        due.next().map(|(partition, cursor)| (*partition, cursor.clone()))
    }
}

#[derive(Default)]
pub(super) struct Sweep {
    horizon: Horizon,
    /// The latest expiry that may be stripped; `None` while too few clocks are known.
    pub until_ms: Option<u64>,
    /// The partition of the last chunk.
    last: u16,
    /// When the running sweep began.
    started: Option<Moment>,
    /// The partitions whose next chunk has been prefetched. Its first key is read even from the disk, so that the sweep
    /// advances.
    prefetched: BTreeSet<Partition>,
}

/// Asks a replica to strip the expired values of a stored key.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct StripExpired(pub Bytes);

/// The parts of a replica that stripping a value changes.
pub(super) struct Stripper<'a> {
    pub parts: &'a ReplicaParts,
    pub records: &'a mut RecordStore,
    pub hints: &'a mut HintStore,
}

impl Sweep {
    /// Advances the horizon. Returns whether a sweep should start.
    pub fn on_tick(&mut self, parts: &ReplicaParts) -> bool {
        let (env, view) = (&parts.env, parts.ring.load_full());
        // A replaced store has no node.
        let members = view.ring.members().iter().filter(|member| member.node != NodeId::NONE).count();
        self.until_ms = env.expiry_horizon_ms(&mut self.horizon, members);
        if mutant!(StripByOwnClock) {
            self.until_ms = Some(env.own_wall_ms());
        }
        self.started.is_none()
    }

    /// The least time until the next step.
    pub fn pause_min(&self) -> Duration {
        if self.started.is_some_and(|started| started.elapsed() < SPREAD) { SPREAD_PAUSE } else { PAUSE }
    }

    pub fn abandon(&mut self) {
        self.started = None;
    }

    /// Returns the reads that the next step needs, or `None` if the sweep has ended.
    pub fn step(&mut self, store: &mut Stripper, turn: &mut Turn, until_ms: u64) -> Option<Vec<Prefetch>> {
        let started = self.started.take().unwrap_or_else(now);
        // Steps grow for as long as the sweep is behind, so that it keeps up with the writes of a saturated node.
        let budget = (STEP * (1 + started.elapsed().as_secs() as u32)).min(PUT_OFF_MAX);
        let deadline = turn.now + budget;
        let mut waiting = BTreeMap::new();
        while let Some((partition, mut cursor)) = store.records.expiry.next_due(Partition(self.last), until_ms) {
            if now() >= deadline || waiting.len() >= PREFETCHED_MAX || waiting.contains_key(&partition) {
                self.started = Some(started);
                self.prefetched.extend(waiting.keys());
                return Some(waiting.into_values().collect());
            }
            let is_prefetched = self.prefetched.remove(&partition);
            if !store.strip_chunk(turn, partition, &mut cursor, until_ms, deadline, is_prefetched) {
                let until_ms = until_ms.saturating_add(PREFETCH_AHEAD_MS);
                waiting.insert(partition, Prefetch::Expired { partition, cursor: cursor.clone(), until_ms });
            }
            store.records.expiry.set(partition, cursor);
            self.last = partition.0;
        }
        None
    }
}

impl Stripper<'_> {
    /// Advances the cursor. Returns `false` if the rest of the chunk needs a prefetch.
    fn strip_chunk(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        cursor: &mut Cursor,
        until_ms: u64,
        deadline: Moment,
        mut is_prefetched: bool,
    ) -> bool {
        if !is_prefetched && self.records.engine().has_slow_reads() {
            return false;
        }
        let (entries, next) = cursor.read(self.records.engine(), partition, until_ms).unwrap_or_else(|error| {
            log::warn!("cannot read the expiring keys of partition {partition}; a slower scan will find them: {error}");
            (vec![], Cursor::at(u64::MAX))
        });
        for entry in entries {
            if !std::mem::take(&mut is_prefetched) && !self.records.try_load(&entry.stored) {
                return false;
            }
            self.strip(turn, &entry.stored, until_ms);
            *cursor = Cursor::behind(&entry);
            if now() >= deadline {
                return true;
            }
        }
        *cursor = next;
        true
    }

    pub fn strip(&mut self, turn: &mut Turn, stored: &Bytes, until_ms: u64) {
        // The record store has reported the damage, and the repaired record will be queued again.
        if let Err(error) = self.try_strip(turn, stored, until_ms) {
            log::debug!("cannot drop an expired value: {error}");
        }
    }

    fn try_strip(&mut self, turn: &mut Turn, stored: &Bytes, until_ms: u64) -> Result<(), ReplicaError> {
        let slot = self.records.load_stored(stored)?;
        let mut record = self.records.decode_newest(slot)?;
        let Some(expired_ms) = record.object.strip(until_ms) else { return Ok(()) };
        if let (Some(observer), Some((_, key))) = (self.parts.env.observer(), Key::from_stored(stored)) {
            observer.stripped(self.parts.store, &key, expired_ms);
        }
        let encoded = record.encode().0;
        for target in self.hints.targets_of(stored)? {
            self.hints.put(turn, target, stored, &encoded)?;
        }
        self.records.write(turn, slot, CachedRecord::new(&record, encoded));
        self.parts.stats.count(Counter::ExpiredKeys);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kv_core::version::Clock;
    use kv_storage::Batch;
    use kv_storage::memory::MemoryDisk;

    use super::*;

    #[test]
    fn a_cursor_returns_each_expired_value_once_in_time_order() {
        const PARTITION: Partition = Partition(1);
        let entry = |partition, number: u64| Entry {
            stored: Key::bare(format!("{number:04}")).stored(partition),
            since_ms: 1_700_000_000_000 + (number / 50).pow(7),
            clock: Clock(1),
            expires: !number.is_multiple_of(3),
        };
        let (engine, mut batch) = (MemoryDisk::new().open(), Batch::default());
        for (partition, number) in (0..3).flat_map(|partition| (0..900).map(move |number| (partition, number))) {
            let (key, value) = entry(Partition(partition), number).encode();
            batch.put(Space::Queues, key, value);
        }
        engine.apply(batch).unwrap();
        let expiring = Vec::from_iter((0..900).map(|number| entry(PARTITION, number)).filter(|entry| entry.expires));
        let (mut cursor, mut found) = (Cursor::default(), vec![]);
        for until_ms in expiring.iter().step_by(70).flat_map(|entry| [entry.since_ms - 1, entry.since_ms]) {
            while cursor.since_ms <= until_ms {
                let (entries, next) = cursor.read(&engine, PARTITION, until_ms).unwrap();
                found.extend(entries);
                cursor = next;
            }
            assert_eq!(found, expiring[..expiring.partition_point(|entry| entry.since_ms <= until_ms)]);
        }
    }
}
