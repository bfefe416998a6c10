//! The replica as a Paxos acceptor: it grants claims and accepts proposals by the rules of
//! [`crate::core::version::fence`].

use std::time::Duration;

use bytes::Bytes;

use super::keys::Place;
use super::storing::{malformed, object_of};
use super::{Outcome, Replica, ReplicaParts, Said, Turn};
use crate::core::id::Partition;
use crate::core::key::Key;
use crate::core::version::fence::{Ballot, ClaimRequest, Decision};
use crate::core::version::{Context, Object, Timestamp, from_wall_us};
use crate::mutant;
use crate::node::disk::Ticket;
use crate::node::env::Moment;
use crate::node::hybrid::AHEAD_MAX;
use crate::node::stats::Counter;
use crate::storage::Space;
use crate::wire::message::{self, ReplicaError, ToCoordinator};

/// Followed by the arbiter's number; the value is a big-endian timestamp.
const CEILING_PREFIX: &[u8] = b"ballot-ceiling/";
/// How far the ceiling is raised above a ballot. A larger step saves writes, but a restarted replica refuses ballots
/// for up to this long.
const CEILING_STEP: Duration = Duration::from_millis(500);

/// A durable upper bound on the ballots granted. Claims live in memory; after a restart this bound replaces them.
#[derive(Default)]
pub(super) struct BallotCeiling {
    durable: Timestamp,
    pending: Option<(Ticket, Timestamp)>,
}

impl BallotCeiling {
    /// Reads the highest ceiling of all arbiters, since their number may have changed.
    pub fn load(parts: &ReplicaParts) -> Timestamp {
        if mutant!(ForgetBallotCeiling) {
            return 0;
        }
        let stored = parts.engine.scan(Space::Meta, CEILING_PREFIX, None, usize::from(u16::MAX));
        let decode = |value: &[u8]| value.try_into().map_or(Timestamp::MAX, Timestamp::from_be_bytes);
        let highest = stored.map(|entries| entries.iter().map(|(_, value)| decode(value)).max().unwrap_or(0));
        match highest {
            Ok(0) => 0,
            Ok(ceiling) if is_plausible(ceiling, parts) => ceiling,
            _ => {
                log::warn!("the stored ballot ceiling is unreadable or far ahead of the clock; using the clock");
                parts.env.timestamp()
            }
        }
    }

    /// Raises the ceiling before ballots reach it. Returns the write that a grant of `ballot` must wait for, if any.
    fn cover(&mut self, ballot: Timestamp, arbiter: usize, turn: &mut Turn) -> Option<Ticket> {
        if ballot + span(CEILING_STEP / 2) > self.pending.map_or(self.durable, |(_, ceiling)| ceiling) {
            let ceiling = ballot + span(CEILING_STEP);
            let key = [CEILING_PREFIX, &(arbiter as u16).to_be_bytes()].concat();
            turn.batch.put(Space::Meta, key, Bytes::copy_from_slice(&ceiling.to_be_bytes()));
            self.pending = Some((turn.ticket, ceiling));
        }
        self.pending.filter(|_| ballot > self.durable).map(|(ticket, _)| ticket)
    }

    pub fn on_flushed(&mut self, flushed: Ticket, is_durable: bool) {
        if let Some((_, ceiling)) = self.pending.take_if(|(ticket, _)| *ticket <= flushed).filter(|_| is_durable) {
            self.durable = ceiling;
        }
    }
}

fn span(duration: Duration) -> Timestamp {
    from_wall_us(duration.as_micros() as u64)
}

fn is_plausible(ballot: Timestamp, parts: &ReplicaParts) -> bool {
    ballot <= parts.env.timestamp() + span(AHEAD_MAX)
}

impl Replica {
    /// Grants a claim and returns the newest object once that is durable, or refuses the claim.
    pub(super) fn claim(
        &mut self,
        turn: &mut Turn,
        id: u64,
        (partition, key): (Partition, &Key),
        ballot: Timestamp,
        expires: Moment,
    ) -> Outcome {
        self.check_writable(turn, expires)?;
        self.count(Counter::ReplicaFetches);
        let place = self.place(partition, key)?;
        let written = self.newest(place)?.object.context.time;
        let is_plausible = is_plausible(ballot, &self.parts);
        let request = ClaimRequest { ballot, by: turn.asker, written, is_plausible };
        let granted = self.fence.grant(self.keys.stored(place), request, self.began.elapsed());
        if let Some(ballot) = granted.err().filter(|_| !mutant!(IgnoreClaims)) {
            return Ok(Said::Now(ToCoordinator::ClaimRefused { id, ballot }));
        }
        let ceiling = if is_plausible { self.ceiling.cover(ballot, self.arbiter, turn) } else { None };
        let object = object_of(self.keys.newest(place))?.map(message::Object);
        let leased = !self.parts.needs_sync.contains(partition);
        let grant = ToCoordinator::Fetched { id, leased, result: Ok(object) };
        Ok(Said::after(ceiling.max(self.keys.ticket(place)), grant))
    }

    pub(super) fn release_claim(&mut self, turn: &Turn, partition: Partition, key: &Key, ballot: Timestamp) -> Outcome {
        self.with_stored(partition, key, |this, stored| this.fence.unlock(stored, ballot, turn.asker));
        Ok(Said::Nothing)
    }

    /// Stores a proposal if its ballot is still valid here.
    pub(super) fn propose(
        &mut self,
        turn: &mut Turn,
        id: u64,
        (partition, key): (Partition, Key),
        (encoded, ballot): (Bytes, Ballot),
        expires: Moment,
    ) -> Outcome {
        self.check_writable(turn, expires)?;
        self.count(Counter::ReplicaStores);
        let theirs = Object::decode(&encoded).map_err(malformed)?;
        self.check_room(|| theirs.is_deleted(turn.wall_ms))?;
        let (place, record, is_damaged) = self.place_for_merge(partition, &key)?;
        let held = &record.object;
        match self.fence.accept(self.keys.stored(place), ballot, turn.asker, held.context.newest_command()) {
            Decision::Accept => {}
            Decision::Superseded if theirs.newest_command().is_some_and(|new| !held.context.covers(new.dot)) => {
                return Ok(Said::after(self.keys.ticket(place), ToCoordinator::Superseded { id }));
            }
            Decision::Superseded | Decision::Fenced => {
                if is_damaged {
                    // The cached entry stands in for the unreadable record only until the merge.
                    self.with_stored(partition, &key, |this, stored| this.keys.forget(stored));
                }
                return Err(ReplicaError::Late);
            }
        }
        // Ballots order commands. Only a write with a causal context can be concurrent with a proposal.
        let met = held.siblings.iter().any(|sibling| !sibling.is_command() && !theirs.context.covers(sibling.dot));
        let stored = self.stored_answer(id, partition, met, true);
        let ticket = self.merge(turn, (partition, &key), (place, record, is_damaged), (theirs, &encoded), None)?;
        Ok(Said::after(ticket, stored))
    }

    /// Whether this node's coordinator may mint a write under `ballot` that it computed from the version `seen`.
    pub(super) fn may_mint(&mut self, place: Place, ballot: Timestamp, seen: &Context, held: &Object) -> bool {
        let ballot = Ballot { time: ballot, is_retained: seen.newest_command() == ballot };
        let newest = held.context.newest_command();
        // A retained claim ends when its object is reaped.
        let is_current = if ballot.is_retained { newest == ballot.time } else { newest < ballot.time };
        let is_current = is_current && !held.has_more_than(seen) || mutant!(IgnoreClaims);
        is_current && self.fence.accept(self.keys.stored(place), ballot, self.parts.store, newest) == Decision::Accept
    }

    /// Grants the claim of a node that speaks frames version 3 or older. That node fetches the object separately.
    pub(super) fn legacy_claim(&mut self, turn: &Turn, id: u64, at: (Partition, &Key), ballot: Timestamp) -> Outcome {
        let (partition, key) = at;
        let place = self.place(partition, key)?;
        let written = self.newest(place)?.object.context.time;
        if !self.fence.claim(self.keys.stored(place), ballot, written, (turn.asker, id), self.began.elapsed()) {
            return Err(ReplicaError::Late);
        }
        Ok(Said::Now(self.stored_answer(id, partition, false, true)))
    }
}
