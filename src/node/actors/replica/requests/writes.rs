//! Writes: minting a new one, and merging one that another replica has minted.

use bytes::Bytes;
use kv_core::collection::merge::delta::Delta;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::version::mint::{Doubt, Time, Write};
use kv_core::version::{Merged, Object, Payload};
use kv_core::{collection, mutant};
use kv_wire::message::ReplicaError;

use super::Header;
use crate::actors::replica::Replica;
use crate::actors::replica::admission::adds_data;
use crate::actors::replica::cache::{CachedRecord, Slot};
use crate::actors::replica::messages::OwnAnswer;
use crate::actors::replica::pages::{PageChanges, replica_error};
use crate::actors::replica::records::{MergeBase, needs_long_join};
use crate::actors::replica::turn::{Check, LOG_TARGET, Outcome, Reply, Turn, malformed};
use crate::stats::Counter;
use crate::store::disk::Ticket;

impl Replica {
    /// Assigns a dot to a new write and stores it. The coordinator replicates the resulting object.
    pub(super) fn mint(
        &mut self,
        turn: &mut Turn,
        header: Header,
        key: &Key,
        mut write: Write,
        hint: Option<StoreId>,
    ) -> Outcome {
        let Header { id, partition, expires } = header;
        self.admission.check_deadline(turn, expires)?;
        self.admission.check_disk()?;
        self.admission.check_not_departing(turn)?;
        self.admission.check_disk_delay(turn, expires)?;
        self.hints.admit(turn, hint, partition, key)?;
        let slot = self.records.load(partition, key)?;
        let mut record = self.records.decode_newest(slot)?;
        let met = write.context.as_ref().is_some_and(|seen| record.object.has_more_than(seen));
        let stored_key = self.records.key(slot);
        match &mut write.time {
            Time::Claimed(ballot) => {
                let may_mint =
                    |seen| self.acceptor.may_mint(stored_key, *ballot, self.parts.store, seen, &record.object);
                if !write.context.as_ref().is_some_and(may_mint) {
                    return Err(ReplicaError::Late);
                }
            }
            Time::Stamped(stamp, ballot) => {
                let is_current =
                    write.context.as_ref().is_some_and(|seen| record.accepts(stamp.dot(), seen, &self.life));
                let is_claimed = |ballot| self.acceptor.holds_claim(stored_key, ballot, self.parts.store);
                if !is_current || !ballot.is_none_or(is_claimed) {
                    return Err(ReplicaError::Late);
                }
            }
            // The holder of a claim has not seen this write, so the write must be ordered after its edit.
            Time::Now(time) => *time = (*time).max(self.acceptor.claimed(stored_key)),
        }
        if let Some(seen) = write.context.as_ref().filter(|_| !matches!(write.time, Time::Stamped(..))) {
            self.records.prepare_partial_delete(turn, slot, key, &mut record.object, seen)?;
        }
        let is_delete = write.payload == Payload::Tombstone;
        let held = (self.admission.is_short_of_space() && !is_delete).then(|| record.object.clone());
        let old = (self.held.is_pinned(key) && matches!(write.time, Time::Stamped(..))).then(|| record.object.clone());
        let mut minted = match record.mint(write, &mut self.life, &self.parts.limits.object) {
            Ok(minted) => minted,
            Err(failure) => {
                turn.own.push(OwnAnswer::Refused { id, failure });
                return Ok(Reply::None);
            }
        };
        self.admission
            .check_space(|| held.is_some_and(|held| adds_data(&held, &minted.record.object, turn.wall_ms)))?;
        let delta = old.and_then(|old| self.deltas.of_write(&self.records, key, &old, &minted.record.object));
        // Other replicas get the changed elements or pages of a collection, which the record does not keep.
        let sent = delta.as_ref().unwrap_or(&minted.record.object);
        let with_pages = collection::paged_value(sent).map(|_| sent.encode());
        let pages = self.records.plan_pages(slot, key, &mut minted.record.object, false)?;
        self.report_regression(key, minted.doubt);
        minted.record.renew(turn.wall_ms);
        if let Some(observer) = self.parts.env.observer() {
            observer.minted(self.parts.store, key, minted.dot, &minted.record.object);
        }
        let (record, object) = minted.record.encode();
        let mut object = with_pages.unwrap_or(object);
        if mutant!(SendOnlyNewSibling) {
            let mut alone = minted.record.object.clone();
            alone.siblings.retain(|s| s.dot == minted.dot);
            object = alone.encode();
        }
        let (context, siblings) = (minted.context.encode(key), minted.record.object.values_count(turn.wall_ms));
        turn.own.push(OwnAnswer::Minted { id, object, context, siblings, met });
        let ack = self.stored(header, false, true);
        if mutant!(CountWithoutStoring) {
            return Ok(Reply::Now(ack));
        }
        self.write(turn, partition, slot, CachedRecord::new(&minted.record, record), pages, hint)?;
        Ok(Reply::WhenDurable(turn.ticket, ack))
    }

    /// Merges an object that another replica has minted, or returns it if that needs a long join.
    pub(super) fn store(
        &mut self,
        turn: &mut Turn,
        header: Header,
        key: &Key,
        encoded: &Bytes,
        hint: Option<StoreId>,
    ) -> Result<Result<Reply, Object>, ReplicaError> {
        self.admission.check_write(turn, header.expires)?;
        self.parts.stats.count(Counter::ReplicaStores);
        let theirs = Object::decode(encoded).map_err(malformed)?;
        let is_new_hint = self.hints.admit(turn, hint, header.partition, key)?;
        let base = self.records.load_for_merge(header.partition, key)?;
        self.check_space(turn, header.partition, key, &base, &theirs)?;
        let is_long = match Delta::of(key, &theirs) {
            Some(delta) => self.deltas.is_long(key, &base.record.object, &theirs, &delta),
            None => needs_long_join(&base.record.object, &theirs),
        };
        if is_long && !base.is_corrupt {
            return Ok(Err(theirs));
        }
        let verdict = self.acceptor.judge_store(self.records.key(base.slot), &base.record.object, &theirs);
        let ack = self.stored(header, verdict.met, verdict.counts);
        let hint = hint.map(|target| (target, is_new_hint));
        Ok(Ok(Reply::after(self.merge(turn, header.partition, key, base, (theirs, encoded), hint)?, ack)))
    }

    pub(super) fn check_space(
        &mut self,
        turn: &Turn,
        partition: Partition,
        key: &Key,
        base: &MergeBase,
        theirs: &Object,
    ) -> Check {
        let adds = || match Delta::of(key, theirs) {
            Some(delta) => !delta.only_removes(),
            None => adds_data(&base.record.object, theirs, turn.wall_ms),
        };
        self.admission.check_space(adds).inspect_err(|_| {
            if base.is_corrupt {
                self.records.evict(partition, key);
            }
        })
    }

    /// Merges a received object into the key's record. `hint` is the primary that this copy is kept for, and whether
    /// that hint is new. Returns the write that makes the result durable, if it is not yet.
    pub(super) fn merge(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        key: &Key,
        MergeBase { slot, mut record, is_corrupt }: MergeBase,
        (mut theirs, encoded): (Object, &Bytes),
        hint: Option<(StoreId, bool)>,
    ) -> Result<Option<Ticket>, ReplicaError> {
        let conflict = turn.ring.view.buckets.settings(&key.bucket).conflict;
        let joined =
            Delta::of(key, &theirs).map(|delta| self.deltas.join(&self.records, turn, key, &record.object, &delta));
        let is_delta = joined.is_some();
        if let Some(joined) = joined {
            theirs = joined.map_err(replica_error).inspect_err(|_| {
                if is_corrupt {
                    self.records.evict(partition, key);
                }
            })?;
        }
        self.records.prepare_join(turn, slot, key, &mut record.object, &theirs)?;
        let (merged, doubt) = record.merge(theirs, conflict, &self.life);
        self.report_regression(key, doubt);
        if merged == Merged::Unchanged && !hint.is_some_and(|(_, is_new)| is_new) && !is_corrupt {
            return Ok(self.records.cache().ticket(slot));
        }
        let pages = self.records.plan_pages(slot, key, &mut record.object, is_corrupt).inspect_err(|_| {
            if is_corrupt {
                self.records.evict(partition, key);
            }
        })?;
        if merged != Merged::Unchanged {
            record.renew(turn.wall_ms);
        }
        if is_corrupt {
            self.records.on_repaired(slot);
        }
        self.held.on_merged(key, &record.object.context);
        let is_as_sent = !is_delta && merged == Merged::Replaced && encoded.len() == record.object.encoded_bytes();
        let encoded = if is_as_sent { record.encode_around(encoded) } else { record.encode().0 };
        self.write(turn, partition, slot, CachedRecord::new(&record, encoded), pages, hint.map(|(target, _)| target))?;
        Ok(Some(turn.ticket))
    }

    /// If there is no room for the hint, or the record has been handed off, `target` is told to repair the partition.
    pub(super) fn keep_hint(&mut self, turn: &mut Turn, partition: Partition, key: &Key, target: StoreId) -> Check {
        self.admission.check_disk()?;
        self.admission.check_not_departing(turn)?;
        self.hints.admit(turn, Some(target), partition, key)?;
        let slot = self.records.load(partition, key)?;
        match &self.records.cache().newest(slot).record {
            Some(record) => self.hints.put(turn, target, self.records.key(slot), record)?,
            // Its disk has rejected the write. A note would take a healthy `target` out of strict quorums until it has
            // been repaired with this store.
            None if self.parts.ring.load().ring.owns(self.parts.store, partition, u8::MAX) => {}
            None => turn.batch.changes.extend(self.parts.missed.note(target, partition)),
        }
        self.reaping.on_hinted_write(partition);
        Ok(())
    }

    /// Adds a record to the turn's batch, with a hint if this store is a fallback for it.
    fn write(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        slot: Slot,
        new: CachedRecord,
        pages: Option<PageChanges>,
        hint: Option<StoreId>,
    ) -> Check {
        if let (Some(target), Some(record)) = (hint, &new.record) {
            self.hints.put(turn, target, self.records.key(slot), record)?;
            self.reaping.on_hinted_write(partition);
        }
        self.records.write_with_pages(turn, slot, new, pages);
        Ok(())
    }

    fn report_regression(&self, key: &Key, doubt: Option<Doubt>) {
        let Some(Doubt { actor, remembered, claimed }) = doubt else { return };
        self.parts.stats.count(Counter::Doubts);
        log::error!(
            target: LOG_TARGET,
            "key {key}: version counter regression: this store's actor {actor} is at {remembered} here but at \
             {claimed} elsewhere. This store has lost writes, or a client forged a causal context. Later writes use a \
             new actor; check that this node's disk honors fsync"
        );
    }
}
