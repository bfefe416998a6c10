//! Writes: minting a new one, and merging one that another replica has minted.

use bytes::Bytes;
use kv_core::collection::merge::delta::Delta;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::version::mint::{Doubt, Minted, Time, Write};
use kv_core::version::{Merged, Object, Payload, Record, Timestamp};
use kv_core::{collection, mutant};
use kv_wire::message::ReplicaError;

use super::Header;
use crate::actors::replica::Replica;
use crate::actors::replica::admission::adds_data;
use crate::actors::replica::cache::{CacheIndex, CachedRecord};
use crate::actors::replica::messages::OwnAnswer;
use crate::actors::replica::pages::{PageChanges, replica_error};
use crate::actors::replica::records::{MergeBase, needs_long_join};
use crate::actors::replica::turn::{Check, Outcome, Reply, Turn, malformed};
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
        until: Option<Timestamp>,
    ) -> Outcome {
        let Header { id, partition, expires } = header;
        // A write that is refused here has had no effect anywhere, so another replica can still mint it.
        self.admission.check_write(turn, expires)?;
        self.hints.admit(turn, hint, partition, key)?;
        let cache_index = self.records.load(partition, key)?;
        // This is a copy. Until `Replica::write`, a failure leaves the key as it was.
        let mut record = self.records.decode_newest(cache_index)?;
        let met = write.context.as_ref().is_some_and(|seen| record.object.has_more_than(seen));
        self.order_among_claims(cache_index, &record, &mut write)?;
        // The sender's next command may be stored here already, above the limit. The write's expiry does not rule that
        // out, because this node's clock may be behind the sender's or have fallen.
        if let (Time::Now(time), Some(until)) = (write.time, until) {
            let needed = time.max(record.object.context.time);
            if needed > until {
                turn.own.push(OwnAnswer::BeyondLimit { id, needed });
                return Ok(Reply::None);
            }
        }
        let is_stamped = matches!(write.time, Time::Stamped(..));
        if let Some(seen) = &write.context
            && !is_stamped
        {
            self.records.prepare_partial_delete(turn, cache_index, key, &mut record.object, seen)?;
        }

        // Two rare cases compare the new object with the old one, which minting consumes.
        let checks_space = self.admission.is_short_of_space() && write.payload != Payload::Tombstone;
        let sends_delta = is_stamped && self.held.is_pinned(key);
        let old = if checks_space || sends_delta { Some(record.object.clone()) } else { None };
        let mut minted = match record.mint(write, &mut self.life, &self.parts.limits.object) {
            Ok(minted) => minted,
            // The request itself is at fault, so the coordinator must not try another replica.
            Err(failure) => {
                turn.own.push(OwnAnswer::Refused { id, failure });
                return Ok(Reply::None);
            }
        };
        debug_assert!(
            minted.dot.actor.incarnation == self.life.incarnation() || mutant!(ContinueForeignMark),
            "an actor of an earlier incarnation may have used this dot for a write that was lost here"
        );
        let mut delta = None;
        if let Some(old) = &old {
            if checks_space {
                self.admission.check_space(|| adds_data(old, &minted.record.object, turn.wall_ms))?;
            }
            if sends_delta {
                delta = self.deltas.of_write(&self.records, key, old, &minted.record.object);
            }
        }

        // Other replicas get the changed elements or pages of a collection. They must be encoded before `plan_pages`
        // takes them out of the record.
        let sent = delta.as_ref().unwrap_or(&minted.record.object);
        let with_pages = collection::paged_value(sent).map(|_| sent.encode());
        let pages = self.records.plan_pages(cache_index, key, &mut minted.record.object, false)?;
        self.report_regression(key, minted.doubt);
        minted.record.renew(turn.wall_ms);
        if let Some(observer) = self.parts.env.observer() {
            observer.minted(self.parts.store, key, minted.dot, &minted.record.object);
        }
        let (record, object) = minted.record.encode();

        // The coordinator gets the object before it is durable here, so that all replicas fsync at the same time. That
        // cannot cause a dot to be used twice, because a replica mints under a new actor after each start.
        announce(turn, id, key, &minted, with_pages.unwrap_or(object), met);
        let ack = self.stored(header, false, true);
        if mutant!(CountWithoutStoring) {
            return Ok(Reply::Now(ack));
        }
        self.write(turn, partition, cache_index, CachedRecord::new(&minted.record, record), pages, hint)?;
        // This replica counts towards the quorum only after its fsync.
        Ok(Reply::WhenDurable(turn.ticket, ack))
    }

    /// Acts as this replica's Paxos acceptor: refuses a round's write if its claim or its base is outdated, and moves
    /// any other write behind the key's claim.
    #[inline]
    fn order_among_claims(&mut self, cache_index: CacheIndex, record: &Record, write: &mut Write) -> Check {
        let stored_key = self.records.key(cache_index);
        let own = self.parts.store;
        let is_accepted = match (&mut write.time, &write.context) {
            // The holder of a claim has not seen this write, so the write must be ordered after its edit.
            (Time::Now(time), _) => {
                *time = (*time).max(self.acceptor.claimed(stored_key));
                true
            }
            (Time::Claimed(ballot), Some(seen)) => {
                self.acceptor.may_mint(stored_key, *ballot, own, seen, &record.object)
            }
            // The value names its dot already, so the version must be exactly the one that it was computed from. This
            // is checked first, because the acceptor ends the claim's lock when it accepts.
            (Time::Stamped(stamp, _), Some(seen)) if !record.accepts(stamp.dot(), seen, &self.life) => false,
            (Time::Stamped(_, Some(ballot)), Some(_)) => self.acceptor.holds_claim(stored_key, *ballot, own),
            (Time::Stamped(_, None), Some(_)) => true,
            // A round always says which version it has read.
            (Time::Claimed(_) | Time::Stamped(..), None) => false,
        };
        if is_accepted { Ok(()) } else { Err(ReplicaError::Late) }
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
        MergeBase { slot: cache_index, mut record, is_corrupt }: MergeBase,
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
        self.records.prepare_join(turn, cache_index, key, &mut record.object, &theirs)?;
        let (merged, doubt) = record.merge(theirs, conflict, &self.life);
        self.report_regression(key, doubt);
        if merged == Merged::Unchanged && !hint.is_some_and(|(_, is_new)| is_new) && !is_corrupt {
            return Ok(self.records.cache().ticket(cache_index));
        }
        let pages = self.records.plan_pages(cache_index, key, &mut record.object, is_corrupt).inspect_err(|_| {
            if is_corrupt {
                self.records.evict(partition, key);
            }
        })?;
        if merged != Merged::Unchanged {
            record.renew(turn.wall_ms);
        }
        if is_corrupt {
            self.records.on_repaired(cache_index);
        }
        self.held.on_merged(key, &record.object.context);
        let is_as_sent = !is_delta && merged == Merged::Replaced && encoded.len() == record.object.encoded_bytes();
        let encoded = if is_as_sent { record.encode_around(encoded) } else { record.encode().0 };
        self.write(
            turn,
            partition,
            cache_index,
            CachedRecord::new(&record, encoded),
            pages,
            hint.map(|(target, _)| target),
        )?;
        Ok(Some(turn.ticket))
    }

    /// If there is no room for the hint, or the record has been handed off, `target` is told to repair the partition.
    pub(super) fn keep_hint(&mut self, turn: &mut Turn, partition: Partition, key: &Key, target: StoreId) -> Check {
        self.admission.check_disk()?;
        self.admission.check_not_departing(turn)?;
        self.hints.admit(turn, Some(target), partition, key)?;
        let cache_index = self.records.load(partition, key)?;
        match &self.records.cache().newest(cache_index).record {
            Some(record) => self.hints.put(turn, target, self.records.key(cache_index), record)?,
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
        cache_index: CacheIndex,
        new: CachedRecord,
        pages: Option<PageChanges>,
        hint: Option<StoreId>,
    ) -> Check {
        if let (Some(target), Some(record)) = (hint, &new.record) {
            self.hints.put(turn, target, self.records.key(cache_index), record)?;
            self.reaping.on_hinted_write(partition);
        }
        self.records.write_with_pages(turn, cache_index, new, pages);
        Ok(())
    }

    fn report_regression(&self, key: &Key, doubt: Option<Doubt>) {
        let Some(Doubt { actor, remembered, claimed }) = doubt else { return };
        self.parts.stats.count(Counter::Doubts);
        log::error!(
            "a key of bucket {}: version counter regression: this store's actor {actor} is at {remembered} here but at \
             {claimed} elsewhere. This store has lost writes, or a client forged a causal context. Later writes use a \
             new actor; check that this node's disk honors fsync",
            key.bucket.escape_ascii()
        );
    }
}

/// Gives the coordinator the object to replicate, and the context for the client.
#[inline]
fn announce(turn: &mut Turn, id: u64, key: &Key, minted: &Minted, mut object: Bytes, met: bool) {
    if mutant!(SendOnlyNewSibling) {
        let mut alone = minted.record.object.clone();
        alone.siblings.retain(|sibling| sibling.dot == minted.dot);
        object = alone.encode();
    }
    let context = minted.context.encode(key);
    let siblings = minted.record.object.values_count(turn.wall_ms);
    turn.own.push(OwnAnswer::Minted { id, object, context, siblings, met });
}
