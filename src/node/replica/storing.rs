//! Minting, merging, reading.

use bytes::Bytes;

use super::keys::{Kept, Place};
use super::messages::OwnAnswer;
use super::{Outcome, Replica, Said, Turn};
use crate::core::bucket::Conflict;
use crate::core::id::{Partition, StoreId};
use crate::core::key::Key;
use crate::core::version::mint::{Doubt, Time, Write};
use crate::core::version::{self, Malformed, Merged, Object, Payload, Record, Timestamp};
use crate::mutant;
use crate::node::disk::Ticket;
use crate::node::env::Moment;
use crate::node::stats::Counter;
use crate::storage::{Space, StorageError};
use crate::wire::message::{self, Examined, ReplicaError, ToCoordinator};

/// Whether something may be done.
pub(super) type Check = Result<(), ReplicaError>;

impl Replica {
    pub(super) fn mint(
        &mut self,
        turn: &mut Turn,
        id: u64,
        (partition, key): (Partition, Key),
        mut write: Write,
        hint: Option<StoreId>,
        expires: Moment,
    ) -> Outcome {
        self.check_time(turn, expires)?;
        self.check_gate()?;
        self.check_room(|| write.payload == Payload::Tombstone)?;
        self.check_stays()?;
        self.check_delay(turn, expires)?;
        self.check_hint(turn, hint, partition, &key)?;
        let place = self.place(partition, &key)?;
        let record = self.newest(place)?;
        let met = write.context.as_ref().is_some_and(|seen| record.object.has_more_than(seen));
        match &mut write.time {
            Time::Claimed(ballot) => {
                if !write.context.as_ref().is_some_and(|seen| self.may_mint(place, *ballot, seen, &record.object)) {
                    return Err(ReplicaError::Late);
                }
            }
            // A round that has claimed the key did not see this write.
            Time::Now(time) => *time = (*time).max(self.fence.claimed(self.keys.stored(place))),
        }
        let mut minted = match record.mint(write, &mut self.life, &self.parts.limits.object) {
            Ok(minted) => minted,
            Err(failure) => {
                turn.own.push(OwnAnswer::Refused { id, failure });
                return Ok(Said::Nothing);
            }
        };
        self.alarm(&key, minted.doubt);
        minted.record.renew(turn.wall_ms);
        if let Some(observer) = self.parts.env.observer() {
            observer.minted(self.parts.store, &key, minted.dot, &minted.record.object);
        }
        let (record, mut object) = minted.record.encode();
        if mutant!(SendOnlyNewSibling) {
            let mut alone = minted.record.object.clone();
            alone.siblings.retain(|s| s.dot == minted.dot);
            object = alone.encode();
        }
        let (context, siblings) = (minted.context.encode(&key), minted.record.object.values_count(turn.wall_ms));
        turn.own.push(OwnAnswer::Minted { id, object, context, siblings, met });
        let stored = self.stored_answer(id, partition, false, true);
        if mutant!(CountWithoutStoring) {
            return Ok(Said::Now(stored));
        }
        self.write(turn, partition, place, Kept::new(&minted.record, record), hint)?;
        Ok(Said::Once(turn.ticket, stored))
    }

    pub(super) fn store(
        &mut self,
        turn: &mut Turn,
        id: u64,
        (partition, key): (Partition, Key),
        object: Bytes,
        hint: Option<StoreId>,
        expires: Moment,
    ) -> Outcome {
        self.check_writable(turn, expires)?;
        self.count(Counter::ReplicaStores);
        let theirs = Object::decode(&object).map_err(malformed)?;
        if let Some(time) = theirs.claimed() {
            return self.legacy_claim(turn, id, (partition, &key), time);
        }
        self.check_room(|| theirs.is_deleted(turn.wall_ms))?;
        let lacks_hint = self.check_hint(turn, hint, partition, &key)?;
        let (place, record, is_damaged) = self.place_for_merge(partition, &key)?;
        let (met, passes) = self.meets(place, &record.object, &theirs);
        let stored = self.stored_answer(id, partition, met, passes);
        let hint = hint.map(|target| (target, lacks_hint));
        let ticket = self.merge(turn, (partition, &key), (place, record, is_damaged), (theirs, &object), hint)?;
        Ok(Said::after(ticket, stored))
    }

    /// Merges a received object into the key's record. `hint` is the primary that this copy is kept for, and whether
    /// that hint is new. Returns the write that makes the result durable, if it is not yet.
    pub(super) fn merge(
        &mut self,
        turn: &mut Turn,
        (partition, key): (Partition, &Key),
        (place, mut record, is_damaged): (Place, Record, bool),
        (theirs, object): (Object, &Bytes),
        hint: Option<(StoreId, bool)>,
    ) -> Result<Option<Ticket>, ReplicaError> {
        let (merged, doubt) = record.merge(theirs, self.conflict(key), &self.life);
        self.alarm(key, doubt);
        if merged == Merged::Unchanged && !hint.is_some_and(|(_, is_new)| is_new) && !is_damaged {
            return Ok(self.keys.ticket(place));
        }
        if merged != Merged::Unchanged {
            record.renew(turn.wall_ms);
        }
        if is_damaged {
            self.mended(place);
        }
        let is_as_sent = merged == Merged::Replaced && object.len() == record.object.encoded_bytes();
        let encoded = if is_as_sent { record.encode_around(object) } else { record.encode().0 };
        self.write(turn, partition, place, Kept::new(&record, encoded), hint.map(|(target, _)| target))?;
        Ok(Some(turn.ticket))
    }

    pub(super) fn fetch(
        &mut self,
        turn: &Turn,
        id: u64,
        (partition, key): (Partition, &Key),
        expires: Moment,
    ) -> Outcome {
        self.check_time(turn, expires)?;
        self.count(Counter::ReplicaFetches);
        let place = self.place(partition, key)?;
        // A round must see what is being written as well, or it would write over it. Nobody is shown that before the round is durable.
        let kept = match self.fence.take_call(self.keys.stored(place), id) {
            true => self.keys.newest(place),
            false => self.keys.durable(place),
        };
        let object = object_of(kept)?.map(message::Object);
        let leased = !self.parts.needs_sync.contains(partition);
        Ok(Said::Now(ToCoordinator::Fetched { id, leased, result: Ok(object) }))
    }

    pub(super) fn examine(&mut self, id: u64, partition: Partition, key: &Key) -> Outcome {
        let place = self.place(partition, key)?;
        let object = object_of(self.keys.durable(place))?.map(message::Object);
        let hints = self.hinted_targets(self.keys.stored(place))?;
        Ok(Said::Now(ToCoordinator::Examined { id, result: Ok(Examined { object, hints }) }))
    }

    /// Whether the edits of a round may count here: nobody has claimed the key after it, or written a newer command.
    fn passes(&mut self, place: Place, time: Timestamp, held: &Object) -> bool {
        let is_newest = held.context.newest_command() <= time;
        self.fence.admits(self.keys.stored(place), time, self.began.elapsed()) && is_newest
    }

    /// Whether a write that comes meets another one that it has not seen, and whether it may count here. A plain write gives way only to
    /// newer commands; it is told, since it may have begun after them.
    fn meets(&mut self, place: Place, held: &Object, theirs: &Object) -> (bool, bool) {
        match theirs.latest_command().filter(|command| !held.context.covers(command.dot)) {
            Some(edit) if version::is_edit(edit.time) => {
                (held.has_more_than(&theirs.context), self.passes(place, edit.time, held))
            }
            Some(plain) => {
                let newest = held.context.newest_command().max(self.fence.claimed(self.keys.stored(place)));
                (newest > plain.time, true)
            }
            None => (held.has_more_than(&theirs.context), true),
        }
    }

    /// For when it is durable.
    pub(super) fn stored_answer(&self, id: u64, partition: Partition, met: bool, passes: bool) -> ToCoordinator {
        let leased = passes && !self.parts.needs_sync.contains(partition);
        ToCoordinator::Stored { id, leased, met, result: Ok(()) }
    }

    /// Adds what is held of a key from now on, and with it a hint, to the batch of this turn.
    pub(super) fn write(
        &mut self,
        turn: &mut Turn,
        partition: Partition,
        place: Place,
        kept: Kept,
        hint: Option<StoreId>,
    ) -> Check {
        let stored = self.keys.stored(place).clone();
        if let (Some(target), Some(record)) = (hint, &kept.record) {
            self.keep_for(turn, target, &stored, record.len())?;
            self.past.takes(partition);
        }
        self.enqueue(turn, &stored, kept.summary(), self.keys.newest(place).summary());
        turn.batch.changes.push((Space::Objects, stored, kept.record.clone()));
        self.keys.write(turn.ticket, place, kept);
        Ok(())
    }

    /// The entry of a key whose record can be read.
    pub(super) fn place(&mut self, partition: Partition, key: &Key) -> Result<Place, ReplicaError> {
        self.with_stored(partition, key, Self::place_of)
    }

    /// Calls `then` with a key's stored form, which need not be kept.
    pub(super) fn with_stored<T>(
        &mut self,
        partition: Partition,
        key: &Key,
        then: impl FnOnce(&mut Self, &[u8]) -> T,
    ) -> T {
        let mut stored = std::mem::take(&mut self.stored);
        stored.clear();
        key.store_in(partition, &mut stored);
        let result = then(self, &stored);
        self.stored = stored;
        result
    }

    /// The newest record of a key.
    pub(super) fn newest(&mut self, place: Place) -> Result<Record, ReplicaError> {
        let newest = self.keys.newest(place);
        match newest.record.as_ref().map_or(Ok(Record::default()), Record::decode) {
            Ok(record) => {
                self.keys.note_newest(place, &record);
                Ok(record)
            }
            Err(error) => {
                let stored = self.keys.stored(place).clone();
                self.damaged(&stored);
                Err(malformed(error))
            }
        }
    }

    fn conflict(&self, key: &Key) -> Conflict {
        self.parts.ring.load().buckets.get(&key.bucket).conflict
    }

    pub(super) fn check_writable(&self, turn: &Turn, expires: Moment) -> Check {
        self.check_time(turn, expires)?;
        self.check_gate()?;
        self.check_stays()?;
        self.check_delay(turn, expires)
    }

    pub(super) fn check_gate(&self) -> Check {
        if self.parts.disk.waiting_bytes() as u64 >= self.parts.limits.disk_queue_bytes_max {
            return Err(ReplicaError::Overloaded("limits.disk_queue_bytes_max".into()));
        }
        self.parts.gate.failure().map_or(Ok(()), |reason| Err(ReplicaError::ReadOnly(reason)))
    }

    /// Refuses what a disk that is nearly full has no room for. What makes room is always taken.
    pub(super) fn check_room(&self, makes_room: impl FnOnce() -> bool) -> Check {
        match self.parts.gate.closed() {
            Some(reason) if !makes_room() => Err(ReplicaError::ReadOnly(reason)),
            _ => Ok(()),
        }
    }

    /// Refuses what would be durable only when nobody waits for it any more.
    fn check_delay(&self, turn: &Turn, expires: Moment) -> Check {
        if turn.now + self.parts.disk.delay() > expires {
            return Err(ReplicaError::Overloaded("the request's timeout".into()));
        }
        Ok(())
    }

    pub(super) fn check_time(&self, turn: &Turn, expires: Moment) -> Check {
        if turn.now > expires {
            self.count(Counter::Late);
            return Err(ReplicaError::Late);
        }
        Ok(())
    }

    fn alarm(&self, key: &Key, doubt: Option<Doubt>) {
        let Some(Doubt { actor, remembered, claimed }) = doubt else { return };
        self.count(Counter::Doubts);
        log::error!(
            "key {key}: {claimed} events of this store's own actor {actor} are known elsewhere, {remembered} here. This store \
             has lost writes, or a context was forged. It goes on under a new actor."
        );
    }
}

pub(super) fn object_of(kept: &Kept) -> Result<Option<Bytes>, ReplicaError> {
    let split = |record| Record::split(record).map(|(_, object)| object);
    kept.record.as_ref().map(split).transpose().map_err(malformed)
}

pub(super) fn unreadable(error: StorageError) -> ReplicaError {
    log::error!("cannot read: {error}");
    ReplicaError::Unreadable(error.to_string())
}

pub(super) fn malformed(error: Malformed) -> ReplicaError {
    ReplicaError::Malformed(error.to_string())
}
