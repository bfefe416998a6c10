//! Background work: dropping copies, noting missed writes, expiry, reaping, counting and comparing Merkle trees.

use std::collections::BTreeMap;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::{Key, partition_of};
use kv_core::mutant;
use kv_core::reap::{ReapAnswer, ReapQuestion};
use kv_core::version::Clock;
use kv_wire::exchange::LeavesAnswer;
use kv_wire::list::KeyCount;
use kv_wire::message::{ReplicaError, ToCoordinator};
use kv_wire::sizes::BucketSizes;

use super::Header;
use crate::actors::replica::cache::CachedRecord;
use crate::actors::replica::expiry::Stripper;
use crate::actors::replica::merkle::Trees;
use crate::actors::replica::messages::{ReadRoots, VerifyTrees};
use crate::actors::replica::needs_sync::Why;
use crate::actors::replica::turn::{Check, Outcome, Reply, Turn};
use crate::actors::replica::{MeasureBuckets, Replica, StripExpired, counting, missed, when_quiet};
use crate::runtime::env::now;

impl Replica {
    /// Removes a copy that the primaries are known to hold; see `OwnQuestion::Drop`.
    pub(super) fn drop_copy(&mut self, turn: &mut Turn, header: Header, key: &Key, clock: Clock) -> Outcome {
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
        self.records.write_moved(turn, slot, CachedRecord::default());
        Ok(Reply::WhenDurable(turn.ticket, answer(false)))
    }

    /// Handles the news that `target` has missed writes. If that is this store, the partition needs repair. Otherwise
    /// the sender is leaving the cluster, and this store takes over notifying the target.
    pub(super) fn note_missed(
        &mut self,
        turn: &mut Turn,
        Header { id, partition, .. }: Header,
        target: StoreId,
    ) -> Outcome {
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

    pub(super) fn reap(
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
        // A write whose fsync failed is not in the cache, but may be there after a restart.
        self.admission.check_not_failed()?;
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
    pub(super) fn query_tree<T>(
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

    /// Fails if scans of the partition skip a damaged range. After a restart, building the tree finds that again.
    pub(super) fn check_readable(&mut self, partition: Partition, ctx: &mut Context<Self>) -> Check {
        self.placement.check_partition(partition)?;
        let query = |trees: &mut Trees, leaf_count| trees.leaves(partition, leaf_count);
        let tree = self.query_tree(query, |answer| matches!(answer, LeavesAnswer::Building { .. }), ctx);
        if self.records.has_unreadable_range(partition) {
            return Err(ReplicaError::Unreadable(format!("a key range of partition {partition} is damaged")));
        }
        if matches!(tree, Ok(LeavesAnswer::Whole(_))) { Ok(()) } else { Err(ReplicaError::Late) }
    }

    /// The counts by bucket; `None` until the partition's tree is built, and if it has too many buckets.
    pub(super) fn count_keys(
        &mut self,
        turn: &Turn,
        partition: Partition,
        ctx: &mut Context<Self>,
    ) -> Result<Option<BTreeMap<Bytes, KeyCount>>, ReplicaError> {
        self.placement.check_partition(partition)?;
        self.placement.check_primary(partition)?;
        let leaf_count = self.placement.leaf_count();
        let Some(mut counts) = self.records.merkle().update(|trees| trees.key_counts(partition, leaf_count)) else {
            self.start_building_trees(ctx);
            return Ok(None);
        };
        counting::correct(&mut counts, &self.records, turn, partition)?;
        Ok(counts.into_buckets())
    }

    /// `None` if nothing may be stripped or written now.
    fn strippable_until_ms(&self) -> Option<u64> {
        self.sweep.until_ms.filter(|_| !self.is_halting && self.admission.check_disk().is_ok())
    }

    pub(in crate::actors::replica) fn sweep_step(&mut self, ctx: &mut Context<Self>) {
        let Some(until_ms) = self.strippable_until_ms() else { return self.sweep.abandon() };
        let mut turn = self.begin_turn(self.parts.store);
        let mut store = Stripper { parts: &self.parts, records: &mut self.records, hints: &mut self.hints };
        if let Some(prefetches) = self.sweep.step(&mut store, &mut turn, until_ms) {
            let pause = turn.now.elapsed().max(self.sweep.pause_min());
            self.after_prefetch(prefetches, ctx, move |_, ctx| when_quiet(ctx, pause, now(), Replica::sweep_step));
        }
        self.commit_repair_marks(ctx);
        self.commit(turn.batch, ctx);
    }
}

impl Handler<StripExpired> for Replica {
    type Result = ();

    fn handle(&mut self, StripExpired(stored): StripExpired, ctx: &mut Context<Self>) {
        let Some(until_ms) = self.strippable_until_ms() else { return };
        let mut turn = self.begin_turn(self.parts.store);
        let mut store = Stripper { parts: &self.parts, records: &mut self.records, hints: &mut self.hints };
        store.strip(&mut turn, &stored, until_ms);
        self.commit_repair_marks(ctx);
        self.commit(turn.batch, ctx);
    }
}

impl Handler<ReadRoots> for Replica {
    type Result = MessageResult<ReadRoots>;

    fn handle(&mut self, _: ReadRoots, _: &mut Context<Self>) -> Self::Result {
        let mut roots = self.records.merkle().trees().roots();
        // Such a tree lacks the unreadable keys, so a replica with the same root does not have them either.
        roots.retain(|partition, _| !self.records.has_unreadable_range(*partition));
        let unsettled = self.records.cache().all_unsettled(&[]).filter(|_| !mutant!(BackupIgnoresWritesInFlight));
        for partition in unsettled.filter_map(|(stored, ..)| partition_of(stored)) {
            roots.remove(&partition);
        }
        MessageResult(roots)
    }
}

impl Handler<VerifyTrees> for Replica {
    type Result = ();

    fn handle(&mut self, _: VerifyTrees, ctx: &mut Context<Self>) {
        self.records.merkle().update(|trees| trees.roots().into_keys().for_each(|partition| trees.verify(partition)));
        self.start_building_trees(ctx);
    }
}

impl Handler<MeasureBuckets> for Replica {
    type Result = MessageResult<MeasureBuckets>;

    fn handle(&mut self, MeasureBuckets(request): MeasureBuckets, ctx: &mut Context<Self>) -> Self::Result {
        let (view, leaf_count, mut sizes) =
            (self.parts.ring.load_full(), self.placement.leaf_count(), BucketSizes::default());
        let limited = request.only_limited.then(|| Vec::from_iter(view.buckets.limited()));
        let owned = request.partitions.into_iter().filter(|partition| self.placement.check_primary(*partition).is_ok());
        self.records.merkle().update(|trees| {
            owned.for_each(|partition| trees.measure(partition, leaf_count, limited.as_deref(), &mut sizes));
        });
        self.start_building_trees(ctx);
        MessageResult(sizes)
    }
}
