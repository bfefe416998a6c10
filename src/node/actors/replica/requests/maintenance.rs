//! The requests of background work: dropping copies, noting missed writes, reaping and comparing Merkle trees.

use actix::Context;
use kv_core::id::{Epoch, StoreId};
use kv_core::key::Key;
use kv_core::reap::{ReapAnswer, ReapQuestion};
use kv_core::version::Clock;
use kv_wire::message::{ReplicaError, ToCoordinator};

use super::Header;
use crate::actors::replica::cache::CachedRecord;
use crate::actors::replica::merkle::Trees;
use crate::actors::replica::needs_sync::Why;
use crate::actors::replica::turn::{Outcome, Reply, Turn};
use crate::actors::replica::{Replica, missed};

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
        self.records.write(turn, slot, CachedRecord::default());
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
}
