//! Hinted handoff, on the fallback's side: the copies that this store keeps for unreachable primaries.
//!
//! The copy is an ordinary record. Its *hint* is a separate entry in [`Space::Hints`], keyed by target and key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_core::hint::{self, Backlogs, Budget, Entry, Full};
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::sync::lock;
use kv_core::version::{Clock, Object, Record};
use kv_storage::{Engine, ScanPage, Space, StorageError};
use kv_wire::message::ReplicaError;

use super::cache::{CachedRecord, KeyCache};
use super::messages::HeldHint;
use super::missed::Missed;
use super::parts::ReplicaParts;
use super::placement::Placement;
use super::records::{RecordStore, object_of, page_bytes};
use super::turn::{Check, Turn, malformed, unreadable};
use crate::runtime::env::Env;
use crate::stats::{Counter, Stats};
use crate::store::disk::Ticket;
use crate::store::readable;

/// A scan ends with the copy that reaches this size.
const SCAN_BYTES_MAX: usize = 16 << 20;
/// Forgetting a scanned version only repeats its delivery.
const SCANNED_MAX: usize = 16_384;

/// A store's hint backlog per target, and its budget. Shared by the node's replicas.
#[derive(Debug)]
pub struct HintGauge {
    backlogs: Mutex<Backlogs>,
    budget: Budget,
}

impl HintGauge {
    /// Counts the hints in the engine.
    ///
    /// # Errors
    /// Those of the engine.
    pub fn count(engine: &dyn Engine, budget: Budget) -> Result<HintGauge, StorageError> {
        let mut backlogs = Backlogs::default();
        readable::for_each(engine, Space::Hints, &[], |key, entry| {
            if let Some((target, _)) = hint::from_stored(key) {
                backlogs.change(target, None, Some(Entry::decode(entry)));
            }
        })?;
        Ok(HintGauge { backlogs: Mutex::new(backlogs), budget })
    }

    /// The stores that have pending hints.
    pub fn targets(&self) -> Vec<StoreId> {
        lock(&self.backlogs).targets().map(|(target, _)| target).collect()
    }

    pub fn backlogs(&self) -> Backlogs {
        lock(&self.backlogs).clone()
    }

    pub fn budget(&self) -> Budget {
        self.budget
    }

    fn check(&self, target: StoreId) -> Result<(), Full> {
        lock(&self.backlogs).check(target, &self.budget)
    }

    fn change(&self, target: StoreId, before: Option<Entry>, after: Option<Entry>) {
        lock(&self.backlogs).change(target, before, after);
    }
}

/// One replica's access to the hints, including its changes that are not durable yet.
pub(super) struct HintStore {
    engine: Arc<dyn Engine>,
    gauge: Arc<HintGauge>,
    missed: Arc<Missed>,
    stats: Arc<Stats>,
    env: Env,
    in_flight: KeyCache,
    /// By hint: the version in delivery, if it includes every write that the target has missed. A primary's record
    /// keeps changing, so its newest version may never be the delivered one.
    scanned: BTreeMap<Bytes, Clock>,
}

/// The state of the record that a hint refers to.
enum HintedCopy {
    Durable(HeldHint),
    /// Not durable yet, or in another replica's partition.
    Skipped,
    Missing,
}

impl HintStore {
    pub fn new(parts: &ReplicaParts) -> Self {
        let ReplicaParts { engine, hints: gauge, missed, stats, env, .. } = parts.clone();
        HintStore { engine, gauge, missed, stats, env, in_flight: KeyCache::new(0), scanned: BTreeMap::new() }
    }

    /// Checks that a copy for `target` has a hint already or fits the budget. Returns whether its hint would be new. A
    /// primary can be a fallback too, when a request or bucket uses fewer replicas than the ring has.
    ///
    /// # Errors
    /// Names the exceeded limit. The only effect is a note that the target has missed a write.
    pub fn admit(
        &mut self,
        turn: &mut Turn,
        target: Option<StoreId>,
        partition: Partition,
        key: &Key,
    ) -> Result<bool, ReplicaError> {
        let Some(target) = target else { return Ok(false) };
        let stored_hint = hint::stored(target, &key.stored(partition));
        self.scanned.remove(&stored_hint);
        if self.get(&stored_hint)?.is_some() {
            return Ok(false);
        }
        let Err(full) = self.gauge.check(target) else { return Ok(true) };
        self.stats.count(Counter::HintsRefused);
        turn.batch.changes.extend(self.missed.note(target, partition));
        let limit = match full {
            Full::Target => "hints.target_bytes_max",
            Full::All => "hints.bytes_max",
        };
        Err(ReplicaError::Overloaded(limit.into()))
    }

    /// The stores that have a hint for this key. They need not be cluster members any more.
    pub fn targets_of(&self, stored: &Bytes) -> Result<Vec<StoreId>, ReplicaError> {
        let mut targets = vec![];
        for target in self.gauge.targets() {
            if self.get(&hint::stored(target, stored))?.is_some() {
                targets.push(target);
            }
        }
        Ok(targets)
    }

    /// Any store that may have a hint in this partition, or would have one after a power loss.
    pub fn any_target_in(&self, partition: Partition) -> Result<Option<StoreId>, ReplicaError> {
        let prefix = partition.0.to_be_bytes();
        for target in self.gauge.targets() {
            let prefix = hint::stored(target, &prefix);
            // Many removed hints count as one, until the target's backlog is empty or a compaction drops them.
            if self.engine.scan_page(Space::Hints, &prefix, None, 1).map_err(unreadable)? != ScanPage::default() {
                return Ok(Some(target));
            }
        }
        let mut changing = self.in_flight.all_unsettled(b"").filter_map(|(key, ..)| hint::from_stored(key));
        Ok(changing.find(|(_, stored)| stored.starts_with(&prefix)).map(|(target, _)| target))
    }

    /// The newest state of a hint, durable or not.
    fn get(&self, stored_hint: &Bytes) -> Result<Option<Entry>, ReplicaError> {
        let entry = match self.in_flight.in_flight(stored_hint) {
            Some(in_flight) => in_flight.record.clone(),
            None => readable::hint(&*self.engine, stored_hint).map_err(unreadable)?,
        };
        Ok(entry.map(|entry| Entry::decode(&entry)))
    }

    /// Creates the hint for a record, or updates its size.
    pub fn put(&mut self, turn: &mut Turn, target: StoreId, stored: &Bytes, record: &Bytes) -> Check {
        let stored_hint = hint::stored(target, stored);
        let before = self.get(&stored_hint)?;
        let kept_ms = before.map_or_else(|| self.env.wall_ms(), |entry| entry.kept_ms);
        let after = Entry { kept_ms, bytes: (stored.len() + record.len() + page_bytes(record)) as u64 };
        if before != Some(after) {
            self.write(turn, target, stored_hint, before, Some(after));
        }
        Ok(())
    }

    /// Returns whether the hint existed.
    fn remove(&mut self, turn: &mut Turn, target: StoreId, stored_hint: Bytes) -> Result<bool, ReplicaError> {
        let Some(before) = self.get(&stored_hint)? else { return Ok(false) };
        self.write(turn, target, stored_hint, Some(before), None);
        Ok(true)
    }

    fn write(&mut self, turn: &mut Turn, target: StoreId, key: Bytes, before: Option<Entry>, after: Option<Entry>) {
        let value = after.map(Entry::encode);
        turn.batch.changes.push((Space::Hints, key.clone(), value.clone()));
        // The durable state of a hint is never read from the cache, so it is not loaded.
        let slot = self.in_flight.find(&key).unwrap_or_else(|| self.in_flight.insert(key, CachedRecord::default()));
        self.in_flight.write(turn.ticket, slot, CachedRecord::found(value));
        self.gauge.change(target, before, after);
        if before.is_none() && after.is_some() {
            self.stats.count(Counter::HintsStored);
        }
    }

    pub fn on_flushed(&mut self, ticket: Ticket) {
        self.in_flight.flushed(ticket, |_, _, _| {});
    }

    /// Reverts the gauge to what the engine holds. Otherwise a hint that was never written would count for ever, and
    /// one that was never removed would not be delivered. If the engine returns the failed batch, the gauge is right.
    pub fn on_failed(&mut self, ticket: Ticket, engine_shows_it: bool) {
        self.in_flight.failed(ticket, engine_shows_it, |stored_hint, lost| {
            let Some((target, _)) = hint::from_stored(stored_hint).filter(|_| !engine_shows_it) else { return };
            let entry = |entry: &Bytes| Entry::decode(entry);
            match self.engine.get(Space::Hints, stored_hint) {
                Ok(kept) => self.gauge.change(target, lost.as_ref().map(entry), kept.as_ref().map(entry)),
                Err(error) => log::error!("the hint count for store {target} may be wrong until restart: {error}"),
            }
        });
    }

    /// Returns the deliverable copies among a target's next `limit` hints, and the position to resume after. Removes
    /// hints whose record is missing.
    pub fn scan(
        &mut self,
        turn: &mut Turn,
        records: &mut RecordStore,
        placement: &Placement,
        target: StoreId,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<(Vec<HeldHint>, Option<Bytes>), ReplicaError> {
        let prefix = hint::prefix(target);
        let ScanPage { entries, mut next } =
            readable::scan(&*self.engine, Space::Hints, &prefix, after.as_deref(), limit).map_err(unreadable)?;
        let (mut hints, mut bytes) = (vec![], 0);
        for (stored_hint, _) in entries {
            let Some((_, stored)) = hint::from_stored(&stored_hint) else { continue };
            match hinted_copy(turn, records, placement, &stored) {
                Ok(HintedCopy::Durable(copy)) => {
                    if is_zone_primary(turn, placement, &copy.key) {
                        if self.scanned.len() >= SCANNED_MAX {
                            self.scanned.clear();
                        }
                        self.scanned.insert(Bytes::copy_from_slice(&stored_hint), copy.clock);
                    }
                    bytes += copy.object.len();
                    hints.push(copy);
                    if bytes >= SCAN_BYTES_MAX {
                        next = Some(stored_hint);
                        break;
                    }
                }
                Ok(HintedCopy::Skipped) => {}
                Ok(HintedCopy::Missing) => _ = self.remove(turn, target, stored_hint)?,
                Err(error) => log::error!("skipping an unreadable hint for store {target}: {error}"),
            }
        }
        Ok((hints, next))
    }

    /// Removes a delivered hint if `clock` is still the newest version, and the copy too unless it is needed otherwise.
    /// A draining partition keeps its copies until all primaries have them, since they may still count for this store
    /// as a former primary.
    pub fn on_delivered(
        &mut self,
        turn: &mut Turn,
        records: &mut RecordStore,
        placement: &Placement,
        (partition, key): (Partition, &Key),
        target: StoreId,
        clock: Clock,
    ) -> Check {
        let slot = records.load(partition, key)?;
        let (exists, record) = (records.cache().newest(slot).record.is_some(), records.decode_newest(slot)?);
        let stored = records.key(slot).clone();
        let is_complete = self.scanned.remove(&hint::stored(target, &stored)) == Some(clock);
        if exists && record.object.clock() != clock && !(is_complete && is_zone_primary(turn, placement, key)) {
            return Ok(());
        }
        if self.remove(turn, target, hint::stored(target, &stored))? {
            self.stats.count(Counter::HintsDelivered);
        }
        let has_other_hints = self.targets_of(&stored)?.iter().any(|&other| other != target);
        if exists && !has_other_hints && !placement.is_primary_of(partition, key) && !placement.is_draining(partition) {
            let rest = mutant!(ContinueAfterHandoff).then(|| Record { mark: record.mark, ..Record::default() });
            let rest = rest.map_or(CachedRecord::default(), |rest| CachedRecord::new(&rest, rest.encode().0));
            records.write(turn, slot, rest);
        }
        Ok(())
    }
}

/// Whether this store keeps hints of the key for other zones, besides serving it.
fn is_zone_primary(turn: &Turn, placement: &Placement, key: &Key) -> bool {
    turn.ring.view.is_zoned(&key.bucket) && placement.is_primary_of(turn.ring.view.ring.partition_of(key), key)
}

fn hinted_copy(
    turn: &mut Turn,
    records: &mut RecordStore,
    placement: &Placement,
    stored: &Bytes,
) -> Result<HintedCopy, ReplicaError> {
    let Some((partition, key)) = Key::from_stored(stored) else { return Ok(HintedCopy::Missing) };
    if !placement.is_pinned_here(partition) {
        return Ok(HintedCopy::Skipped);
    }
    let slot = records.load_stored(stored)?;
    let object = match records.cache().durable(slot).record.as_deref().is_some_and(Record::is_paged) {
        _ if is_zone_primary(turn, placement, &key) => records.export_newest(turn, slot, &key)?,
        true if records.cache().ticket(slot).is_some() => return Ok(HintedCopy::Skipped),
        true => records.export_newest(turn, slot, &key)?,
        false => object_of(records.cache().durable(slot))?,
    };
    match object {
        Some(object) => {
            let clock = Object::decode(&object).map_err(malformed)?.clock();
            Ok(HintedCopy::Durable(HeldHint { key, object, clock }))
        }
        None if records.cache().ticket(slot).is_some() => Ok(HintedCopy::Skipped),
        None => Ok(HintedCopy::Missing),
    }
}
