//! Indexes a history for the checks: pairs invocations with their responses and groups them by key.

use std::collections::BTreeMap;

use kv_core::id::{Epoch, StoreId};
use kv_core::key::Key;
use kv_core::ring::Ring;

use super::causality::Causality;
use super::newest_survives;
use crate::history::{Call, ClientId, Event, Fault, History, OperationId, Outcome, Quorums, What, WriteId};

/// An index into the history's events. Smaller means earlier.
pub type Place = usize;

/// An invocation and its response.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'h> {
    pub id: OperationId,
    pub client: ClientId,
    pub key: &'h Key,
    pub quorums: Quorums,
    pub call: &'h Call,
    pub invoked: Place,
    /// `None` if the client never got a response.
    pub answered: Option<(Place, &'h Outcome)>,
}

impl<'h> Operation<'h> {
    pub fn write(&self) -> Option<WriteId> {
        self.call.write()
    }

    /// Only puts store a value.
    pub fn is_put(&self) -> bool {
        matches!(self.call, Call::Put { .. })
    }

    pub fn is_delete(&self) -> bool {
        matches!(self.call, Call::Delete { .. })
    }

    /// The position and values of a successful read's response.
    pub fn read(&self) -> Option<(Place, &'h [WriteId])> {
        match self.answered {
            Some((place, Outcome::Read(values))) => Some((place, values)),
            _ => None,
        }
    }

    /// The position of a write's acknowledgement.
    pub fn acknowledged(&self) -> Option<Place> {
        self.answered.and_then(|(place, outcome)| (*outcome == Outcome::Written).then_some(place))
    }

    /// Whether a write may have taken effect, that is, it did not definitely fail.
    pub fn possible(&self) -> bool {
        !matches!(self.answered, Some((_, Outcome::Failed(_))))
    }

    /// The positions of the invocation and the response.
    pub fn places(&self) -> impl Iterator<Item = Place> + use<> {
        [Some(self.invoked), self.answered.map(|(place, _)| place)].into_iter().flatten()
    }
}

/// The event at which a dot became durable on a store.
#[derive(Clone, Copy, Debug)]
pub struct Trace {
    pub place: Place,
    pub store: StoreId,
}

pub struct Timeline<'h> {
    pub history: &'h History,
    /// In invocation order.
    pub operations: Vec<Operation<'h>>,
    pub causality: Causality,
    by_key: BTreeMap<&'h Key, Vec<OperationId>>,
    by_write: BTreeMap<WriteId, OperationId>,
    faults: Vec<(Place, StoreId, Fault)>,
    /// When each store's node started to use each ring.
    published: Vec<(Place, StoreId, &'h Ring)>,
    /// The stores on which each write's dot became durable, in order.
    durable: BTreeMap<WriteId, Vec<Trace>>,
    settled: Option<Place>,
}

impl<'h> Timeline<'h> {
    /// Panics on a malformed history (a response without an invocation, a reused write ID), which is a recorder bug.
    pub fn new(history: &'h History) -> Timeline<'h> {
        let mut timeline = Timeline {
            history,
            operations: Vec::new(),
            causality: Causality::default(),
            by_key: BTreeMap::new(),
            by_write: BTreeMap::new(),
            faults: Vec::new(),
            published: Vec::new(),
            durable: BTreeMap::new(),
            settled: None,
        };
        let mut dots: BTreeMap<(&Key, &str), WriteId> = BTreeMap::new();
        for (place, Event { what, .. }) in history.events().iter().enumerate() {
            match what {
                What::Invoked { operation: id, client, key, quorums, call } => {
                    let (id, client, quorums) = (*id, *client, *quorums);
                    let operation = Operation { id, client, key, quorums, call, invoked: place, answered: None };
                    if let Some(write) = operation.write() {
                        let twice = timeline.by_write.insert(write, id);
                        assert!(twice.is_none(), "{write} is the number of two writes");
                    }
                    timeline.by_key.entry(key).or_default().push(id);
                    timeline.operations.push(operation);
                }
                What::Answered { operation, outcome } => {
                    let operation = &mut timeline.operations[operation.0];
                    assert!(operation.answered.is_none(), "{} is answered twice", operation.id);
                    operation.answered = Some((place, outcome));
                }
                What::Minted { key, dot, write, .. } => {
                    dots.insert((key, dot), *write);
                }
                What::Durable { store, key, dot } => {
                    if let Some(write) = dots.get(&(key, dot.as_str())) {
                        let trace = Trace { place, store: *store };
                        timeline.durable.entry(*write).or_default().push(trace);
                    }
                }
                What::Settled => timeline.settled = Some(place),
                What::Faulted { store, fault } => timeline.faults.push((place, *store, *fault)),
                What::Published { store, ring } => timeline.published.push((place, *store, ring)),
                What::Started { .. }
                | What::RedisInvoked { .. }
                | What::RedisCompleted { .. }
                | What::Operated(_)
                | What::Struck(_)
                | What::Collections(_)
                | What::Merging(_)
                | What::Transactions(_)
                | What::Durability(_)
                | What::Reaped { .. }
                | What::ExpiringWritten { .. }
                | What::ExpiringRead { .. }
                | What::Stripped { .. }
                | What::Holds { .. }
                | What::SessionBegan { .. }
                | What::SessionEnded { .. }
                | What::StrictCounted { .. }
                | What::SetAside { .. }
                | What::Replaced { .. }
                | What::ShutOut { .. }
                | What::Served { .. }
                | What::MajorityLost
                | What::MajorityBack
                | What::Impaired { .. }
                | What::Left { .. }
                | What::Inconsistent { .. }
                | What::Deleted { .. } => {}
            }
        }
        timeline.causality = Causality::new(&timeline);
        timeline
    }

    /// The keys outside `lww` buckets.
    pub fn sibling_keys(&self) -> Vec<&'h Key> {
        self.by_key.keys().copied().filter(|key| !self.history.is_lww(key)).collect()
    }

    pub fn write(&self, write: WriteId) -> Option<&Operation<'h>> {
        self.by_write.get(&write).map(|id| &self.operations[id.0])
    }

    /// The writes of a key, in invocation order.
    pub fn writes(&self, key: &'h Key) -> impl Iterator<Item = (WriteId, &Operation<'h>)> {
        self.of(key).filter_map(|operation| operation.write().map(|write| (write, operation)))
    }

    /// The successful reads of a key with their values, in invocation order.
    pub fn reads(&self, key: &'h Key) -> impl Iterator<Item = (&Operation<'h>, &'h [WriteId])> {
        self.of(key).filter_map(|operation| operation.read().map(|(_, values)| (operation, values)))
    }

    /// The reads that started after the cluster settled.
    pub fn final_reads(&self, key: &'h Key) -> impl Iterator<Item = (&Operation<'h>, &'h [WriteId])> {
        self.reads(key).filter(|(read, _)| self.is_final(read))
    }

    /// Whether an operation started after the cluster settled.
    pub fn is_final(&self, operation: &Operation) -> bool {
        self.settled.is_some_and(|settled| operation.invoked > settled)
    }

    /// The operations on a key, in invocation order.
    pub fn of(&self, key: &'h Key) -> impl Iterator<Item = &Operation<'h>> {
        self.by_key.get(key).into_iter().flatten().map(|id| &self.operations[id.0])
    }

    /// Whether a read returned the write or may have covered it.
    pub fn accounts_for(&self, read: &Operation, write: WriteId) -> bool {
        read.read().is_some_and(|(_, values)| values.contains(&write))
            || self.causality.may_cover(read.id).contains(&write)
            || self.may_have_lost_by_clocks(read, write)
    }

    /// Whether a plain write that the read covers may have outranked `write`, or a plain write that replaced it.
    fn may_have_lost_by_clocks(&self, read: &Operation, write: WriteId) -> bool {
        let Some(lost) = self.write(write) else { return false };
        let winners = Vec::from_iter(self.causality.may_cover(read.id).iter().filter_map(|write| self.write(*write)));
        let read_end = read.places().last().unwrap_or(Place::MAX);
        let may_replace = |loser: &&Operation| {
            loser.possible()
                && loser.invoked < read_end
                && loser.acknowledged().is_none_or(|answered| lost.invoked < answered)
        };
        let mut losers = self.writes(read.key).map(|(_, loser)| loser).filter(may_replace);
        losers.any(|loser| winners.iter().any(|winner| newest_survives::may_outrank(self, winner, loser)))
    }

    pub fn durable(&self, write: WriteId) -> &[Trace] {
        self.durable.get(&write).map_or(&[], Vec::as_slice)
    }

    /// The rings that any node used between two events. An operation within that interval was routed by one of them.
    pub fn rings(&self, from: Place, to: Place) -> Vec<&'h Ring> {
        let began = self.published.partition_point(|(place, ..)| *place < from);
        let (before, after) = self.published.split_at(began);
        let at_first: BTreeMap<StoreId, &Ring> = before.iter().map(|(_, store, ring)| (*store, *ring)).collect();
        let later = after.iter().take_while(|(place, ..)| *place < to).map(|(_, _, ring)| *ring);
        let rings: BTreeMap<Epoch, &Ring> =
            at_first.into_values().chain(later).map(|ring| (ring.epoch, ring)).collect();
        rings.into_values().collect()
    }

    /// The faults between two events.
    pub fn faults(&self, after: Place, before: Place) -> impl Iterator<Item = (StoreId, Fault)> {
        let between = self.faults.iter().filter(move |(place, ..)| (after..before).contains(place));
        between.map(|(_, store, fault)| (*store, *fault))
    }
}
