//! The replica's side of tombstone reaping; [`kv_core::reap`] describes the protocol.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::reap::{Removal, Standing, Stray, Vouched, queue};
use kv_core::ring::Ring;
use kv_core::version::Clock;
use kv_storage::{Engine, Ranges, Space, StorageError};
use kv_wire::message::ReplicaError;

use super::cache::CachedRecord;
use super::hints::HintStore;
use super::needs_sync::NeedsSync;
use super::parts::{ReapTimes, ReplicaParts};
use super::records::{RecordStore, reap_gauge};
use super::turn::{Turn, unreadable};
use crate::runtime::env::{Env, Moment, now};
use crate::runtime::workers::Workers;
use crate::stats::{Counter, Stats};
use crate::store::readable;

/// Queue entries per engine scan when counting them.
const SCAN: usize = 1024;

/// Initializes the gauges of tombstones and expiring values from the reap queue. Returns a task for all but the first
/// page. Writes may begin meanwhile.
pub(crate) fn begin_counting(
    engine: &dyn Engine,
    stats: Arc<Stats>,
    workers: Workers,
) -> Result<impl Future<Output = ()> + use<>, StorageError> {
    let after = count_page(engine, None, &stats)?;
    let rest = after.map(|after| engine.snapshot().map(|snapshot| (snapshot, after))).transpose()?;
    Ok(async move {
        let mut rest = rest;
        while let Some((snapshot, after)) = rest {
            let stats = stats.clone();
            let count = move || count_page(&*snapshot, Some(after), &stats).map(|next| Some((snapshot, next?)));
            rest = workers.read(count).await.unwrap_or_else(|error| {
                log::warn!("the gauges of tombstones and expiring values are too low until a restart: {error}");
                None
            });
        }
    })
}

/// Returns the position of the next page.
fn count_page(queue: &dyn Ranges, after: Option<Bytes>, stats: &Stats) -> Result<Option<Bytes>, StorageError> {
    let page = readable::scan(queue, Space::Queues, queue::all(), after.as_deref(), SCAN)?;
    let entries = page.entries.iter().filter_map(|(key, value)| queue::Entry::decode(key, value));
    entries.for_each(|entry| stats.shift(reap_gauge(&entry), 1));
    Ok(page.next)
}

/// Reports whether this replica could resurrect a deleted key, and purges tombstones once no store can.
pub(super) struct ReapParticipant {
    store: StoreId,
    times: ReapTimes,
    needs_sync: Arc<NeedsSync>,
    stats: Arc<Stats>,
    env: Env,
    /// A random number that lets the reaper detect a restart between two reports.
    run_id: u64,
    started: Moment,
    /// The number of writes accepted as a fallback since startup.
    hinted_writes: BTreeMap<Partition, u64>,
}

impl ReapParticipant {
    pub fn new(parts: &ReplicaParts, run_id: u64) -> ReapParticipant {
        ReapParticipant {
            store: parts.store,
            times: parts.reap,
            needs_sync: parts.needs_sync.clone(),
            stats: parts.stats.clone(),
            env: parts.env.clone(),
            run_id,
            started: now(),
            hinted_writes: BTreeMap::new(),
        }
    }

    pub fn on_hinted_write(&mut self, partition: Partition) {
        *self.hinted_writes.entry(partition).or_default() += 1;
    }

    pub fn report(
        &self,
        records: &RecordStore,
        hints: &HintStore,
        ring: &Ring,
        partition: Partition,
    ) -> Result<Vouched, ReplicaError> {
        Ok(Vouched {
            life: self.run_id,
            ran: self.started.elapsed(),
            taken: self.hinted_writes.get(&partition).copied().unwrap_or_default(),
            lasting: self.times.version_lasts,
            grace: self.times.grace.0,
            stray: self.obstacle(records, hints, ring, partition)?,
        })
    }

    /// The reason why this store blocks reaping in a partition, if any.
    fn obstacle(
        &self,
        records: &RecordStore,
        hints: &HintStore,
        ring: &Ring,
        partition: Partition,
    ) -> Result<Option<Stray>, ReplicaError> {
        if self.needs_sync.contains(partition) {
            return Ok(Some(Stray::NeedsSync));
        }
        if let Some(target) = hints.any_target_in(partition)? {
            return Ok(Some(Stray::Hint(target)));
        }
        if ring.owns(self.store, partition, u8::MAX) {
            return Ok(None);
        }
        let prefix = partition.0.to_be_bytes();
        let stored = records.engine().scan(Space::Objects, &prefix, None, 1).map_err(unreadable)?;
        Ok((!stored.is_empty() || records.cache().all_unsettled(&prefix).next().is_some()).then_some(Stray::Copy))
    }

    /// Whether this store durably holds exactly the version `clock` of a key, and for how long.
    pub fn standing(&self, records: &mut RecordStore, partition: Partition, stored: &Bytes, clock: Clock) -> Standing {
        if !stored.starts_with(&partition.0.to_be_bytes()) || records.cache().in_flight(stored).is_some() {
            return Standing::Other;
        }
        match records.load_stored(stored).and_then(|slot| records.checked_summary(slot)) {
            Ok(None) => Standing::Nothing,
            Ok(Some(held)) if held.clock == clock => {
                Standing::Held(Duration::from_millis(self.env.wall_ms().saturating_sub(held.since_ms)))
            }
            Ok(Some(_)) | Err(_) => Standing::Other,
        }
    }

    /// Purges a tombstone or prunes a causal context. Returns whether that is done once the turn is durable. Checks the
    /// conditions again, because the key may have been written or the clock set back since the reaper asked.
    pub fn remove(
        &self,
        turn: &mut Turn,
        records: &mut RecordStore,
        hints: &HintStore,
        removal: &Removal,
    ) -> Result<bool, ReplicaError> {
        let Removal { stored, clock, prunes } = removal;
        let slot = records.load_stored(stored)?;
        if records.cache().newest(slot).record.is_none() {
            return Ok(true);
        }
        let mut record = records.decode_newest(slot)?;
        let now_ms = self.env.wall_ms();
        let is_safe = records.cache().ticket(slot).is_none()
            && record.object.clock() == *clock
            && (*prunes || record.object.is_deleted(now_ms))
            && record.since_ms <= self.times.grace.since_ms(0, now_ms)
            && hints.targets_of(stored)?.is_empty();
        if !is_safe && !mutant!(ReapUnconditionally) {
            return Ok(false);
        }
        if *prunes {
            let before = record.object.context.entries();
            record.object.prune();
            record.mark = None;
            record.renew(self.env.wall_ms());
            self.stats.add(Counter::ContextEntriesPruned, (before - record.object.context.entries()) as u64);
            records.write(turn, slot, CachedRecord::new(&record, record.encode().0));
        } else {
            self.stats.count(Counter::TombstonesReaped);
            if let (Some(observer), Some((_, key))) = (self.env.observer(), Key::from_stored(stored)) {
                observer.reaped(self.store, &key);
            }
            records.write(turn, slot, CachedRecord::default());
        }
        Ok(true)
    }
}
