//! The replica as a Paxos acceptor: it grants claims and accepts proposals by the rules of
//! [`kv_core::version::fence`].

use std::time::Duration;

use bytes::Bytes;
use kv_core::collection::merge;
use kv_core::id::StoreId;
use kv_core::mutant;
use kv_core::version::fence::{Ballot, ClaimRequest, Decision, Fence};
use kv_core::version::{self, Context, Object, Timestamp, from_wall_us};
use kv_storage::Space;

use super::parts::ReplicaParts;
use super::turn::Turn;
use crate::runtime::env::{Env, Moment, now};
use crate::runtime::hybrid::AHEAD_MAX;
use crate::store::disk::Ticket;

/// Followed by the arbiter's number; the value is a big-endian timestamp.
const CEILING_PREFIX: &[u8] = b"ballot-ceiling/";
/// How far the ceiling is raised above a ballot. A larger step saves writes, but a restarted replica refuses ballots
/// for up to this long.
const CEILING_STEP: Duration = Duration::from_millis(500);

/// The claims that one replica has granted. Keys are in their stored form.
pub(super) struct Acceptor {
    fence: Fence,
    ceiling: BallotCeiling,
    started: Moment,
    arbiter: usize,
    env: Env,
}

/// How an incoming object relates to the one that the replica holds.
pub(super) struct StoreVerdict {
    /// The replica holds a write that the incoming one has not seen.
    pub met: bool,
    /// The acknowledgement may count towards PW.
    pub counts: bool,
}

impl Acceptor {
    pub fn open(parts: &ReplicaParts, arbiter: usize) -> Acceptor {
        let fence = Fence::new(2 * parts.request_timeout, BallotCeiling::load(parts));
        Acceptor { fence, ceiling: BallotCeiling::default(), started: now(), arbiter, env: parts.env.clone() }
    }

    /// Grants a claim on a key that was last written at `written`. Returns the write that the grant must wait for, if
    /// any, or else the ballot that a retry must exceed.
    pub fn grant(
        &mut self,
        turn: &mut Turn,
        key: &Bytes,
        ballot: Timestamp,
        written: Timestamp,
    ) -> Result<Option<Ticket>, Timestamp> {
        let is_plausible = is_plausible(ballot, &self.env);
        let request = ClaimRequest { ballot, by: turn.asker, written, is_plausible };
        let granted = self.fence.grant(key, request, self.started.elapsed());
        if let Some(higher) = granted.err().filter(|_| !mutant!(IgnoreClaims)) {
            return Err(higher);
        }
        Ok(if is_plausible { self.ceiling.cover(ballot, self.arbiter, turn) } else { None })
    }

    pub fn release(&mut self, key: &[u8], ballot: Timestamp, by: StoreId) {
        self.fence.unlock(key, ballot, by);
    }

    /// Decides on a proposal for a key whose newest object is `held`.
    pub fn accept(&mut self, key: &Bytes, ballot: Ballot, by: StoreId, held: &Object) -> Decision {
        self.fence.accept(key, ballot, by, held.context.newest_command())
    }

    /// Whether the local coordinator `by` may mint a write under `ballot` that it computed from the version `seen`.
    pub fn may_mint(&mut self, key: &Bytes, ballot: Timestamp, by: StoreId, seen: &Context, held: &Object) -> bool {
        let ballot = Ballot { time: ballot, is_retained: seen.newest_command() == ballot };
        let newest = held.context.newest_command();
        // A retained claim ends when its object is reaped.
        let is_current = if ballot.is_retained { newest == ballot.time } else { newest < ballot.time };
        let is_current = is_current && !held.has_more_than(seen) || mutant!(IgnoreClaims);
        is_current && self.fence.accept(key, ballot, by, newest) == Decision::Accept
    }

    /// Whether the local coordinator `by` may mint a mergeable write under `ballot`.
    pub fn holds_claim(&mut self, key: &Bytes, ballot: Ballot, by: StoreId) -> bool {
        self.fence.accept(key, ballot, by, 0) == Decision::Accept
    }

    /// The ballot of a key's latest claim; zero if there is none.
    pub fn claimed(&self, key: &Bytes) -> Timestamp {
        self.fence.claimed(key)
    }

    /// Judges an object that arrives in an ordinary store request. An edit counts only if there is no later claim or
    /// command. A plain write always counts, but reports a newer command or claim, because it may have started after
    /// that one.
    pub fn judge_store(&mut self, key: &Bytes, held: &Object, theirs: &Object) -> StoreVerdict {
        match theirs.latest_command().filter(|command| !held.context.covers(command.dot)) {
            Some(edit) if version::is_edit(edit.time) => {
                let is_newest = held.context.newest_command() <= edit.time;
                let counts = self.fence.admits(key, edit.time, self.started.elapsed()) && is_newest;
                StoreVerdict { met: held.has_more_than(&theirs.context), counts }
            }
            Some(plain) => {
                let mergeable = merge::find(held).map_or(0, |(sibling, _)| sibling.time);
                let newest = held.context.newest_command().max(self.fence.claimed(key)).max(mergeable);
                // Two nodes whose clocks are behind the key's last write choose the same timestamp.
                StoreVerdict { met: newest >= plain.time, counts: true }
            }
            None => StoreVerdict { met: held.has_more_than(&theirs.context) || diverges(held, theirs), counts: true },
        }
    }

    pub fn on_flushed(&mut self, ticket: Ticket, is_durable: bool) {
        self.ceiling.on_flushed(ticket, is_durable);
    }
}

/// Whether `theirs` has a mergeable value that has to be joined with `held`.
pub(super) fn diverges(held: &Object, theirs: &Object) -> bool {
    merge::find(theirs).is_some() && merge::are_concurrent(held, theirs)
}

/// A durable upper bound on the ballots granted. Claims live in memory; after a restart this bound replaces them.
#[derive(Default)]
struct BallotCeiling {
    durable: Timestamp,
    pending: Option<(Ticket, Timestamp)>,
}

impl BallotCeiling {
    /// Reads the highest ceiling of all arbiters, since their number may have changed.
    fn load(parts: &ReplicaParts) -> Timestamp {
        if mutant!(ForgetBallotCeiling) {
            return 0;
        }
        let stored = parts.engine.scan(Space::Meta, CEILING_PREFIX, None, usize::from(u16::MAX));
        let decode = |value: &[u8]| value.try_into().map_or(Timestamp::MAX, Timestamp::from_be_bytes);
        let highest = stored.map(|entries| entries.iter().map(|(_, value)| decode(value)).max().unwrap_or(0));
        match highest {
            Ok(0) => 0,
            Ok(ceiling) if is_plausible(ceiling, &parts.env) => ceiling,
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
        debug_assert!(
            ballot <= self.durable || self.pending.is_some_and(|(_, ceiling)| ballot <= ceiling),
            "a restart would forget a ballot above the ceiling"
        );
        self.pending.filter(|_| ballot > self.durable).map(|(ticket, _)| ticket)
    }

    fn on_flushed(&mut self, flushed: Ticket, is_durable: bool) {
        if let Some((_, ceiling)) = self.pending.take_if(|(ticket, _)| *ticket <= flushed).filter(|_| is_durable) {
            debug_assert!(ceiling > self.durable, "the ballot ceiling only rises");
            self.durable = ceiling;
        }
    }
}

fn span(duration: Duration) -> Timestamp {
    from_wall_us(duration.as_micros() as u64)
}

fn is_plausible(ballot: Timestamp, env: &Env) -> bool {
    ballot <= env.timestamp() + span(AHEAD_MAX)
}
