//! The prepare phase of a read-modify-write: collecting grants for a claim on one key.
//!
//! The coordinator asks every live primary. Each grant carries the replica's object, so a granted claim is also a
//! quorum read. [`crate::version::fence`] is the replica's side.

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
    votes: Vec<(StoreId, Vote)>,
    waits_for_all: bool,
    merged: Option<Object>,
}

impl ClaimMachine {
    pub fn new(coordinator: StoreId, primaries: &[StoreId], needed: u8, conflict: Conflict, live: Live) -> Self {
        let vote = |&store: &StoreId| (store, if live(store) { Vote::Pending } else { Vote::Failed });
        let votes = primaries.iter().map(vote).collect();
        ClaimMachine { coordinator, needed, conflict, votes, waits_for_all: false, merged: None }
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
        let (granted, pending, needed) = (self.leased(), self.pending().count(), usize::from(self.needed));
        // The coordinator's replica mints the write, so the claim is useless without it.
        let is_open = |vote: &Vote| matches!(vote, Vote::Pending | Vote::Granted { .. });
        if self.voters(is_open).any(|store| store == self.coordinator) && granted + pending >= needed {
            return (granted >= needed && (pending == 0 || !self.waits_for_all)).then_some(ClaimOutcome::Granted);
        }
        let refusals = self.votes.iter().filter_map(|(_, vote)| match vote {
            Vote::Refused { ballot } => Some(*ballot),
            _ => None,
        });
        Some(refusals.max().map_or_else(|| ClaimOutcome::Failed(self.shortfall(false)), ClaimOutcome::Contended))
    }

    pub fn shortfall(&self, timed_out: bool) -> Shortfall {
        Shortfall {
            needed: self.needed,
            got: self.objects().count() as u8,
            primaries_needed: self.needed,
            primaries_got: self.leased() as u8,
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
        self.leased() == self.votes.len()
    }

    /// The replicas that granted the claim, each with its encoded object.
    pub fn objects(&self) -> impl Iterator<Item = (StoreId, &Option<Bytes>)> + Clone {
        self.votes.iter().filter_map(|(store, vote)| match vote {
            Vote::Granted { object, .. } => Some((*store, object)),
            _ => None,
        })
    }

    fn leased(&self) -> usize {
        self.voters(|vote| matches!(vote, Vote::Granted { leased: true, .. })).count()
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
}
