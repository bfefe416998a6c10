//! The prepare phase of a read-modify-write: collecting grants for a claim on one key.
//!
//! The coordinator asks every live primary. Each grant carries the replica's object, so a granted claim is also a
//! quorum read. [`crate::version::fence`] is the replica's side.
//!
//! A transfer copies objects but not promises. While the replication factor changes, a majority of the other set of
//! primaries must therefore grant the claim too.

use bytes::Bytes;

use super::Shortfall;
use super::write::Live;
use crate::bucket::Conflict;
use crate::id::StoreId;
use crate::version::{Malformed, Object, Timestamp};

#[derive(Debug, PartialEq, Eq)]
enum Vote {
    Pending,
    Granted { object: Option<Bytes>, leased: bool },
    Refused { ballot: Timestamp },
    Failed,
}

impl Vote {
    fn counts(&self) -> bool {
        matches!(self, Vote::Granted { leased: true, .. })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum ClaimOutcome {
    Granted,
    /// Another claim or a newer write is in the way. A retry needs a ballot above this one.
    Contended(Timestamp),
    Failed(Shortfall),
}

#[derive(Debug)]
pub struct ClaimMachine {
    coordinator: StoreId,
    needed: u8,
    conflict: Conflict,
    /// The first `readable` are those of the primaries that serve reads.
    votes: Vec<(StoreId, Vote)>,
    readable: usize,
    /// A second set in which the claim needs a majority, or empty.
    others: Vec<StoreId>,
    waits_for_all: bool,
    merged: Option<Object>,
}

impl ClaimMachine {
    pub fn new(coordinator: StoreId, primaries: &[StoreId], needed: u8, conflict: Conflict, live: Live) -> Self {
        let vote = |&store: &StoreId| (store, if live(store) { Vote::Pending } else { Vote::Failed });
        let votes = primaries.iter().map(vote).collect();
        ClaimMachine {
            coordinator,
            needed,
            conflict,
            votes,
            readable: primaries.len(),
            others: vec![],
            waits_for_all: false,
            merged: None,
        }
    }

    /// Also requires the promises of a majority of `others`. Their objects are not read.
    pub fn include(&mut self, others: &[StoreId], live: Live) {
        for &store in others {
            if self.votes.iter().all(|(known, _)| *known != store) {
                self.votes.push((store, if live(store) { Vote::Pending } else { Vote::Failed }));
            }
        }
        self.others = others.to_vec();
    }

    /// Sets whether a claim that has its quorum still waits for the remaining primaries.
    pub fn wait_for_all(&mut self, waits: bool) {
        self.waits_for_all = waits;
    }

    pub fn pending(&self) -> impl Iterator<Item = StoreId> {
        self.voters(|vote| *vote == Vote::Pending)
    }

    pub fn on_granted(&mut self, from: StoreId, object: Option<Bytes>, leased: bool) -> Result<(), Malformed> {
        if self.pending().all(|store| store != from) {
            return Ok(());
        }
        let object = object.filter(|_| self.votes[..self.readable].iter().any(|(store, _)| *store == from));
        if let Some(bytes) = object.as_ref().filter(|_| self.objects().all(|(_, known)| *known != object)) {
            let mut theirs = Object::decode(bytes)?;
            theirs.settle(self.conflict);
            match &mut self.merged {
                Some(merged) => _ = merged.merge(&theirs, self.conflict),
                None => self.merged = Some(theirs),
            }
        }
        self.record(from, Vote::Granted { object, leased });
        Ok(())
    }

    pub fn on_refused(&mut self, from: StoreId, ballot: Timestamp) {
        self.record(from, Vote::Refused { ballot });
    }

    pub fn on_failed(&mut self, from: StoreId) {
        self.record(from, Vote::Failed);
    }

    /// `None` while outstanding votes can change the outcome.
    pub fn outcome(&self) -> Option<ClaimOutcome> {
        let is_possible = self.has_quorums(|vote| vote.counts() || *vote == Vote::Pending);
        // The coordinator's replica mints the write, so the claim is useless without it.
        let is_open = |vote: &Vote| matches!(vote, Vote::Pending | Vote::Granted { .. });
        if self.voters(is_open).any(|store| store == self.coordinator) && is_possible {
            let waits = self.waits_for_all && self.pending().next().is_some();
            return (self.has_quorums(Vote::counts) && !waits).then_some(ClaimOutcome::Granted);
        }
        let refusals = self.votes.iter().filter_map(|(_, vote)| match vote {
            Vote::Refused { ballot } => Some(*ballot),
            _ => None,
        });
        Some(refusals.max().map_or_else(|| ClaimOutcome::Failed(self.shortfall(false)), ClaimOutcome::Contended))
    }

    pub fn shortfall(&self, timed_out: bool) -> Shortfall {
        let (promised, majority) = (self.among_others(Vote::counts), self.others.len() / 2 + 1);
        let (needed, got, leased) = match !self.others.is_empty() && promised < majority {
            true => (majority as u8, promised, promised),
            false => (self.needed, self.objects().count(), self.among_readable(Vote::counts)),
        };
        Shortfall {
            needed,
            got: got as u8,
            primaries_needed: needed,
            primaries_got: leased as u8,
            missing: self.voters(|vote| *vote == Vote::Failed || timed_out && *vote == Vote::Pending).collect(),
            unleased: self.voters(|vote| matches!(vote, Vote::Granted { leased: false, .. })).collect(),
            applied: false,
            timed_out,
        }
    }

    /// The merge of all objects received; `None` if no replica knows the key.
    pub fn merged(&self) -> Option<&Object> {
        self.merged.as_ref()
    }

    /// Whether every primary granted the claim, so that none can hold a write that [`Self::merged`] lacks.
    pub fn is_complete(&self) -> bool {
        self.among_readable(Vote::counts) == self.votes.len()
    }

    /// The replicas that granted the claim, each with its encoded object.
    pub fn objects(&self) -> impl Iterator<Item = (StoreId, &Option<Bytes>)> + Clone {
        self.votes[..self.readable].iter().filter_map(|(store, vote)| match vote {
            Vote::Granted { object, .. } => Some((*store, object)),
            _ => None,
        })
    }

    fn has_quorums(&self, counts: impl Fn(&Vote) -> bool) -> bool {
        self.among_readable(&counts) >= self.needed.into()
            && (self.others.is_empty() || self.among_others(&counts) > self.others.len() / 2)
    }

    fn among_readable(&self, counts: impl Fn(&Vote) -> bool) -> usize {
        self.votes[..self.readable].iter().filter(|(_, vote)| counts(vote)).count()
    }

    fn among_others(&self, counts: impl Fn(&Vote) -> bool) -> usize {
        self.voters(counts).filter(|store| self.others.contains(store)).count()
    }

    fn voters(&self, matches: impl Fn(&Vote) -> bool) -> impl Iterator<Item = StoreId> {
        self.votes.iter().filter(move |(_, vote)| matches(vote)).map(|(store, _)| *store)
    }

    fn record(&mut self, from: StoreId, vote: Vote) {
        if let Some(entry) = self.votes.iter_mut().find(|(store, vote)| *store == from && *vote == Vote::Pending) {
            entry.1 = vote;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);
    const C: StoreId = StoreId(3);

    fn granted_by(stores: &[StoreId]) -> ClaimMachine {
        let mut machine = ClaimMachine::new(A, &[A, B, C], 2, Conflict::Siblings, &|_| true);
        stores.iter().for_each(|store| machine.on_granted(*store, None, true).unwrap());
        machine
    }

    #[test]
    fn a_majority_outweighs_one_refusal() {
        let mut machine = granted_by(&[A]);
        machine.on_refused(B, 7);
        machine.on_granted(B, None, true).unwrap();
        assert_eq!(machine.outcome(), None, "a replica votes once");
        machine.on_granted(C, None, true).unwrap();
        assert_eq!((machine.outcome(), machine.is_complete()), (Some(ClaimOutcome::Granted), false));
    }

    #[test]
    fn a_refusal_by_the_coordinators_replica_ends_the_claim() {
        let mut machine = granted_by(&[B]);
        machine.on_refused(A, 7);
        assert_eq!(machine.outcome(), Some(ClaimOutcome::Contended(7)));
    }

    #[test]
    fn a_grant_without_a_lease_does_not_count() {
        let mut machine = granted_by(&[A]);
        machine.on_granted(B, None, false).unwrap();
        machine.on_failed(C);
        let Some(ClaimOutcome::Failed(shortfall)) = machine.outcome() else { panic!("{machine:?}") };
        assert_eq!((shortfall.unleased, shortfall.missing, shortfall.applied), (vec![B], vec![C], false));
    }

    #[test]
    fn waiting_for_all_ends_with_the_last_vote() {
        let mut machine = granted_by(&[A, B]);
        machine.wait_for_all(true);
        assert_eq!(machine.outcome(), None);
        machine.on_granted(C, None, true).unwrap();
        assert_eq!((machine.outcome(), machine.is_complete()), (Some(ClaimOutcome::Granted), true));
    }

    #[test]
    fn a_second_set_promises_but_is_not_read() {
        let six = [1, 2, 3, 4, 5, 6].map(StoreId);
        for (grants, read) in [(&[1, 2, 3, 4][..], 3), (&[1, 4, 5, 6, 2], 2)] {
            let mut claim = ClaimMachine::new(six[0], &six[..3], 2, Conflict::default(), &|_| true);
            claim.include(&six, &|_| true);
            for store in grants {
                assert_eq!(claim.outcome(), None);
                claim.on_granted(StoreId(*store), None, true).unwrap();
            }
            assert_eq!((claim.outcome(), claim.objects().count()), (Some(ClaimOutcome::Granted), read));
        }
    }
}
