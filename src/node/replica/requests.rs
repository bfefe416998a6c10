//! The replica's request handlers. Each checks admission, calls the components that own the state, and says when to
//! reply.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::collection::{self, merge};
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::mutant;
use kv_core::reap::{ReapAnswer, ReapQuestion};
use kv_core::version::fence::{Ballot, Decision};
use kv_core::version::mint::{Doubt, Time, Write};
use kv_core::version::{Clock, Merged, Object, Payload, Sibling, Timestamp};
use kv_wire::exchange::{LeavesAnswer, SumsAnswer};
use kv_wire::message::{self, Examined, ReplicaError, ToCoordinator, ToReplica};
use kv_wire::redis::{PageRequest, RedisRequest};

use super::admission::adds_data;
use super::cache::{CachedRecord, Slot};
use super::copies::{CopyKind, PendingStore};
use super::merkle::Trees;
use super::messages::{Envelope, OwnAnswer, OwnQuestion, Question, ReplicaSink};
use super::needs_sync::Why;
use super::pages::PageChanges;
use super::records::{MergeBase, needs_long_join, object_of};
use super::turn::{Check, LOG_TARGET, Outcome, Reply, Turn, malformed};
use super::{Replica, acceptor, exchange, listing, live_listing, missed};
use crate::disk::Ticket;
use crate::env::Moment;
use crate::stats::Counter;

/// The fields that all requests have.
#[derive(Clone, Copy)]
struct Header {
    id: u64,
    partition: Partition,
    expires: Moment,
}

impl Replica {
    pub(super) fn dispatch(
        &mut self,
        turn: &mut Turn,
        envelope: Envelope,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        let header = Header { id: envelope.id(), partition: envelope.partition, expires: envelope.expires };
        match envelope.question {
            Question::Any(request) => self.dispatch_wire(turn, header, request, sink, ctx),
            Question::Own(request) => self.dispatch_local(turn, header, request, ctx),
        }
    }

    fn dispatch_wire(
        &mut self,
        turn: &mut Turn,
        header: Header,
        request: ToReplica,
        sink: &Arc<dyn ReplicaSink>,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        let Header { id, partition, expires } = header;
        let answer = match request {
            ToReplica::Store { epoch, key, object, hint, .. } => {
                return match self.store(turn, header, &key, &object, hint)? {
                    Ok(reply) => Ok(reply),
                    Err(theirs) => {
                        let store = PendingStore { id, partition, epoch, expires, key, hint, sink: sink.clone() };
                        self.start_copy(store, CopyKind::Join(theirs), ctx)
                    }
                };
            }
            ToReplica::Redis { request: RedisRequest::Pages { key, request }, .. } => {
                return self.dispatch_pages(turn, header, (key, request), sink.clone(), ctx);
            }
            ToReplica::Claim { key, ballot, .. } => return self.claim(turn, header, &key, ballot),
            ToReplica::Propose { key, object, ballot, .. } => return self.propose(turn, header, &key, &object, ballot),
            ToReplica::Missed { of, .. } => return self.note_missed(turn, header, of),
            ToReplica::Reap { epoch, question, .. } => return self.reap(turn, header, epoch, question),
            ToReplica::Release { key, ballot } => {
                self.records.with_stored_key(partition, &key, |_, key| self.acceptor.release(key, ballot, turn.asker));
                return Ok(Reply::None);
            }
            ToReplica::Fetch { key, .. } => self.fetch(turn, header, &key)?,
            ToReplica::Examine { key, .. } => {
                let slot = self.records.load(partition, &key)?;
                let object = object_of(self.records.cache().durable(slot))?.map(message::Object);
                let hints = self.hints.targets_of(self.records.key(slot))?;
                ToCoordinator::Examined { id, result: Ok(Examined { object, hints }) }
            }
            ToReplica::Scan { scan, .. } => {
                self.admission.check_deadline(turn, expires)?;
                self.placement.check_primary(scan.partition)?;
                ToCoordinator::Scanned { id, scanned: listing::read_page(&self.records, &scan)? }
            }
            ToReplica::ScanValues { scan, .. } => {
                self.admission.check_deadline(turn, expires)?;
                self.placement.check_primary(scan.partition)?;
                ToCoordinator::Scanned { id, scanned: live_listing::read_page(&mut self.records, &scan)? }
            }
            ToReplica::ScanNames { scan, names, .. } => {
                self.admission.check_deadline(turn, expires)?;
                self.placement.check_primary(scan.partition)?;
                ToCoordinator::Scanned { id, scanned: live_listing::read_names(&self.records, &scan, names)? }
            }
            ToReplica::Count { bucket, .. } => {
                let buckets = self.count_keys(turn, partition, ctx)?;
                let keys = buckets.map(|buckets| buckets.get(&bucket).map_or(0, |count| count.keys));
                ToCoordinator::Counted { id, partition, keys }
            }
            ToReplica::CountBuckets { .. } => {
                ToCoordinator::BucketsCounted { id, partition, buckets: self.count_keys(turn, partition, ctx)? }
            }
            ToReplica::Leaves { .. } => {
                self.placement.check_partition(partition)?;
                let query = |trees: &mut Trees, leaf_count| trees.leaves(partition, leaf_count);
                let result = self.query_tree(query, |answer| matches!(answer, LeavesAnswer::Building { .. }), ctx);
                ToCoordinator::Leaves { id, result }
            }
            ToReplica::Sums { depth, nodes, .. } => {
                self.placement.check_partition(partition)?;
                self.admission.check_disk_not_busy()?;
                let query = |trees: &mut Trees, leaf_count| trees.sums(partition, leaf_count, depth, &nodes);
                let result = self.query_tree(query, |answer| matches!(answer, SumsAnswer::Building { .. }), ctx);
                ToCoordinator::Sums { id, result }
            }
            ToReplica::Clocks { leaves, after, limit, .. } => {
                self.placement.check_partition(partition)?;
                let (leaf_count, limit) = (self.placement.leaf_count(), limit as usize);
                let page = exchange::read_versions(&mut self.records, partition, &leaves, leaf_count, after, limit)?;
                ToCoordinator::Clocks { id, result: Ok(page) }
            }
            ToReplica::Pull { after, bytes_max, .. } => {
                self.placement.check_partition(partition)?;
                let draft = exchange::read_range(&mut self.records, partition, after, bytes_max as usize)?;
                return self.send_objects(turn, id, draft);
            }
            ToReplica::Objects { keys, .. } => {
                self.placement.check_partition(partition)?;
                let draft = exchange::read_keys(&mut self.records, partition, keys)?;
                return self.send_objects(turn, id, draft);
            }
            ToReplica::Forward { .. }
            | ToReplica::ForwardOrdered { .. }
            | ToReplica::DrainedAck
            | ToReplica::Script { .. }
            | ToReplica::Redis { .. }
            | ToReplica::Sample { .. }
            | ToReplica::Ping(_) => return Err(ReplicaError::Malformed("not a replica request".into())),
        };
        Ok(Reply::Now(answer))
    }

    fn dispatch_pages(
        &mut self,
        turn: &mut Turn,
        Header { id, partition, .. }: Header,
        (key, request): (Key, PageRequest),
        sink: Arc<dyn ReplicaSink>,
        ctx: &Context<Self>,
    ) -> Outcome {
        match request {
            PageRequest::Copy { epoch, source, hint } => {
                // The source reads its object after this moment, which bounds the object's age.
                let expires = turn.now + self.parts.reap.grace.version_age_max();
                self.admission.check_write(turn, expires)?;
                self.hints.admit(turn, hint, partition, &key)?;
                let kind = if source == self.parts.store { CopyKind::Verify } else { CopyKind::Fetch(source) };
                self.start_copy(PendingStore { id, partition, epoch, expires, key, hint, sink }, kind, ctx)
            }
            PageRequest::Open => self.open_snapshot(turn, id, partition, &key),
            PageRequest::Read { snapshot, pages } => self.read_snapshot((id, sink), (key, snapshot), pages, ctx),
            PageRequest::Close { snapshot } => {
                self.snapshots.close(snapshot);
                Ok(Reply::None)
            }
        }
    }

    fn dispatch_local(
        &mut self,
        turn: &mut Turn,
        header: Header,
        request: OwnQuestion,
        ctx: &mut Context<Self>,
    ) -> Outcome {
        let Header { id, partition, .. } = header;
        match request {
            OwnQuestion::Mint { key, write, hint, .. } => return self.mint(turn, header, &key, *write, hint),
            OwnQuestion::Drop { key, clock, .. } => return self.drop_copy(turn, header, &key, clock),
            OwnQuestion::Open { key, .. } => {
                let slot = self.records.load(partition, &key)?;
                let dot = self.records.decode_newest(slot)?.next_dot(&mut self.life);
                turn.own.push(OwnAnswer::Opened { id, object: object_of(self.records.cache().newest(slot))?, dot });
            }
            OwnQuestion::ScanHints { target, after, limit, .. } => {
                let (hints, next) = self.hints.scan(turn, &mut self.records, &self.placement, target, after, limit)?;
                turn.own.push(OwnAnswer::Hints { id, hints, next });
            }
            OwnQuestion::HandedOff { key, target, clock } => {
                self.hints.on_delivered(turn, &mut self.records, &self.placement, (partition, &key), target, clock)?;
            }
            OwnQuestion::Note { target } => turn.batch.changes.extend(self.parts.missed.note(target, partition)),
            OwnQuestion::Told { target, count } => {
                turn.batch.changes.extend(self.parts.missed.clear(target, partition, count));
            }
            OwnQuestion::Verify => {
                self.placement.check_partition(partition)?;
                self.records.merkle().update(|trees| trees.verify(partition));
                self.start_building_trees(ctx);
            }
        }
        Ok(Reply::None)
    }

    fn send_objects(&mut self, turn: &mut Turn, id: u64, draft: exchange::Draft) -> Outcome {
        let (page, ticket) = draft.complete(turn, &mut self.records)?;
        Ok(Reply::after(ticket, ToCoordinator::Page { id, result: Ok(page) }))
    }

    fn fetch(&mut self, turn: &Turn, header: Header, key: &Key) -> Result<ToCoordinator, ReplicaError> {
        self.admission.check_deadline(turn, header.expires)?;
        self.parts.stats.count(Counter::ReplicaFetches);
        let slot = self.records.load(header.partition, key)?;
        self.fetched(header, self.records.cache().durable(slot))
    }

    /// Assigns a dot to a new write and stores it. The coordinator replicates the resulting object.
    fn mint(&mut self, turn: &mut Turn, header: Header, key: &Key, mut write: Write, hint: Option<StoreId>) -> Outcome {
        let Header { id, partition, expires } = header;
        self.admission.check_deadline(turn, expires)?;
        self.admission.check_disk()?;
        self.admission.check_not_departing()?;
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
        let mut minted = match record.mint(write, &mut self.life, &self.parts.limits.object) {
            Ok(minted) => minted,
            Err(failure) => {
                turn.own.push(OwnAnswer::Refused { id, failure });
                return Ok(Reply::None);
            }
        };
        self.admission
            .check_space(|| held.is_some_and(|held| adds_data(&held, &minted.record.object, turn.wall_ms)))?;
        // Other replicas get the changed pages of a collection, which the record does not keep.
        let with_pages = collection::paged_value(&minted.record.object).map(|_| minted.record.object.encode());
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
    fn store(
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
        if !base.is_corrupt && needs_long_join(&base.record.object, &theirs) {
            return Ok(Err(theirs));
        }
        let verdict = self.acceptor.judge_store(self.records.key(base.slot), &base.record.object, &theirs);
        let ack = self.stored(header, verdict.met, verdict.counts);
        let hint = hint.map(|target| (target, is_new_hint));
        Ok(Ok(Reply::after(self.merge(turn, header.partition, key, base, (theirs, encoded), hint)?, ack)))
    }

    /// Grants a claim and returns the newest object once that is durable, or refuses the claim.
    fn claim(&mut self, turn: &mut Turn, header: Header, key: &Key, ballot: Timestamp) -> Outcome {
        self.admission.check_write(turn, header.expires)?;
        self.parts.stats.count(Counter::ReplicaFetches);
        let slot = self.records.load(header.partition, key)?;
        let written = self.records.decode_newest(slot)?.object.context.time;
        let cache = self.records.cache();
        Ok(match self.acceptor.grant(turn, cache.key(slot), ballot, written) {
            Ok(ceiling) => Reply::after(ceiling.max(cache.ticket(slot)), self.fetched(header, cache.newest(slot))?),
            Err(ballot) => Reply::Now(ToCoordinator::ClaimRefused { id: header.id, ballot }),
        })
    }

    /// Stores a proposal if its ballot is still valid here.
    fn propose(&mut self, turn: &mut Turn, header: Header, key: &Key, encoded: &Bytes, ballot: Ballot) -> Outcome {
        let Header { id, partition, expires } = header;
        self.admission.check_write(turn, expires)?;
        self.parts.stats.count(Counter::ReplicaStores);
        let theirs = Object::decode(encoded).map_err(malformed)?;
        let base = self.records.load_for_merge(partition, key)?;
        self.check_space(turn, partition, key, &base, &theirs)?;
        let held = &base.record.object;
        match self.acceptor.accept(self.records.key(base.slot), ballot, turn.asker, held) {
            Decision::Accept => {}
            Decision::Superseded if theirs.newest_command().is_some_and(|new| !held.context.covers(new.dot)) => {
                return Ok(Reply::after(self.records.cache().ticket(base.slot), ToCoordinator::Superseded { id }));
            }
            Decision::Superseded | Decision::Fenced => {
                if base.is_corrupt {
                    // The cached entry stands in for the unreadable record only until the merge.
                    self.records.evict(partition, key);
                }
                return Err(ReplicaError::Late);
            }
        }
        // Ballots order commands. Only a write with a causal context can be concurrent with a proposal.
        let is_causal = |sibling: &&Sibling| !sibling.is_command() && merge::value_of(sibling).is_none();
        let met = held.siblings.iter().filter(is_causal).any(|sibling| !theirs.context.covers(sibling.dot))
            || acceptor::diverges(held, &theirs);
        let ack = self.stored(header, met, true);
        Ok(Reply::after(self.merge(turn, partition, key, base, (theirs, encoded), None)?, ack))
    }

    fn check_space(
        &mut self,
        turn: &Turn,
        partition: Partition,
        key: &Key,
        base: &MergeBase,
        theirs: &Object,
    ) -> Check {
        self.admission.check_space(|| adds_data(&base.record.object, theirs, turn.wall_ms)).inspect_err(|_| {
            if base.is_corrupt {
                self.records.evict(partition, key);
            }
        })
    }

    /// Merges a received object into the key's record. `hint` is the primary that this copy is kept for, and whether
    /// that hint is new. Returns the write that makes the result durable, if it is not yet.
    fn merge(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        key: &Key,
        MergeBase { slot, mut record, is_corrupt }: MergeBase,
        (theirs, encoded): (Object, &Bytes),
        hint: Option<(StoreId, bool)>,
    ) -> Result<Option<Ticket>, ReplicaError> {
        let conflict = self.parts.ring.load().buckets.get(&key.bucket).conflict;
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
        let is_as_sent = merged == Merged::Replaced && encoded.len() == record.object.encoded_bytes();
        let encoded = if is_as_sent { record.encode_around(encoded) } else { record.encode().0 };
        self.write(turn, partition, slot, CachedRecord::new(&record, encoded), pages, hint.map(|(target, _)| target))?;
        Ok(Some(turn.ticket))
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

    /// Removes a copy that the primaries are known to hold; see [`OwnQuestion::Drop`].
    fn drop_copy(&mut self, turn: &mut Turn, header: Header, key: &Key, clock: Clock) -> Outcome {
        self.admission.check_disk()?;
        let slot = self.records.load(header.partition, key)?;
        let held = self.records.checked_summary(slot)?.map(|summary| summary.clock);
        let is_in_flight = self.records.cache().ticket(slot).is_some();
        let answer = |is_kept| ToCoordinator::Stored { id: header.id, leased: false, met: is_kept, result: Ok(()) };
        if held.is_none() && !is_in_flight {
            return Ok(Reply::Now(answer(false)));
        }
        let has_hints = !self.hints.targets_of(self.records.key(slot))?.is_empty();
        if is_in_flight || held != Some(clock) || has_hints || self.placement.is_primary_of(header.partition, key) {
            return Ok(Reply::Now(answer(true)));
        }
        self.records.write(turn, slot, CachedRecord::default());
        Ok(Reply::WhenDurable(turn.ticket, answer(false)))
    }

    /// Handles the news that `target` has missed writes. If that is this store, the partition needs repair. Otherwise
    /// the sender is leaving the cluster, and this store takes over notifying the target.
    fn note_missed(&mut self, turn: &mut Turn, Header { id, partition, .. }: Header, target: StoreId) -> Outcome {
        self.admission.check_disk()?;
        let view = self.parts.ring.load_full();
        let is_primary = view.ring.owns(self.parts.store, partition, u8::MAX);
        let ack = ToCoordinator::Stored { id, leased: false, met: false, result: Ok(()) };
        if target != self.parts.store {
            if !is_primary {
                return Err(ReplicaError::Moved(view.ring.epoch));
            }
            // Write the note even if it exists, so that the reply has a batch to wait for.
            let _ = self.parts.missed.note(target, partition);
            turn.batch.changes.push(missed::insertion(target, partition));
        } else if is_primary {
            turn.batch.changes.push(self.parts.needs_sync.mark(partition, Why::Overflow));
        } else {
            return Ok(Reply::Now(ack));
        }
        Ok(Reply::WhenDurable(turn.ticket, ack))
    }

    fn reap(
        &mut self,
        turn: &mut Turn,
        Header { id, partition, .. }: Header,
        epoch: Epoch,
        request: ReapQuestion,
    ) -> Outcome {
        self.placement.check_partition(partition)?;
        let view = self.parts.ring.load_full();
        if view.ring.epoch != epoch || view.ring.slice(partition).motion.is_some() {
            return Err(ReplicaError::Moved(view.ring.epoch));
        }
        let (records, mut ticket) = (&mut self.records, None);
        let answer = match request {
            ReapQuestion::Look => {
                ReapAnswer::Looked(self.reaping.report(records, &self.hints, &view.ring, partition)?)
            }
            ReapQuestion::Held(keys) => {
                self.placement.check_primary(partition)?;
                let standings = keys.iter().map(|(key, clock)| self.reaping.standing(records, partition, key, *clock));
                ReapAnswer::Held(standings.collect())
            }
            ReapQuestion::Remove(removals) => {
                self.placement.check_primary(partition)?;
                self.admission.check_disk()?;
                let removed = removals.iter().map(|removal| self.reaping.remove(turn, records, &self.hints, removal));
                let removed = removed.collect::<Result<_, _>>()?;
                // An empty batch is never flushed, so a reply cannot wait for it.
                ticket = (!turn.batch.changes.is_empty()).then_some(turn.ticket);
                ReapAnswer::Removed(removed)
            }
        };
        Ok(Reply::after(ticket, ToCoordinator::Reap { id, result: Ok(answer) }))
    }

    /// Queries a partition's Merkle tree. If the tree is still being built, scans a page and queries again, since one
    /// page completes a small partition.
    fn query_tree<T>(
        &mut self,
        query: impl Fn(&mut Trees, usize) -> Result<T, String>,
        is_building: fn(&T) -> bool,
        ctx: &mut Context<Self>,
    ) -> Result<T, ReplicaError> {
        let leaf_count = self.placement.leaf_count();
        let mut answer = self.records.merkle().update(|trees| query(trees, leaf_count));
        if answer.as_ref().is_ok_and(is_building) && self.start_building_trees(ctx) {
            answer = self.records.merkle().update(|trees| query(trees, leaf_count));
        }
        answer.map_err(ReplicaError::Unreadable)
    }

    /// A write acknowledgement. It counts towards PW only if `counts` is set and the partition needs no repair.
    fn stored(&self, header: Header, met: bool, counts: bool) -> ToCoordinator {
        let leased = counts && !self.parts.needs_sync.contains(header.partition);
        ToCoordinator::Stored { id: header.id, leased, met, result: Ok(()) }
    }

    /// A read reply. It counts towards PR only if the partition needs no repair.
    fn fetched(&self, header: Header, cached: &CachedRecord) -> Result<ToCoordinator, ReplicaError> {
        let object = object_of(cached)?.map(message::Object);
        let leased = !self.parts.needs_sync.contains(header.partition);
        Ok(ToCoordinator::Fetched { id: header.id, leased, result: Ok(object) })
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
