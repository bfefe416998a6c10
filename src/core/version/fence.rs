//! The acceptor state of per-key Paxos: which coordinator may write the result of a read-modify-write.
//!
//! A coordinator first *claims* the key on a majority of primaries with a *ballot*, the timestamp that its write will
//! carry. A replica that grants a claim promises to accept no proposal with a lower ballot. Since a merge keeps the
//! command with the highest timestamp, the stored object is the acceptor's accepted value.
//!
//! A claim also locks the key until its proposal arrives. Safety does not need the lock. It lets two coordinators take
//! turns during a change of primary, so that neither is left with a write whose outcome is unknown.
//!
//! After a successful proposal the coordinator may *retain* the claim and propose again under the same ballot.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Timestamp;
use crate::hash::HashMap;
use crate::id::{Partition, StoreId};
use crate::key::partition_of;
use crate::mutant;

/// Memory for the claims of one replica. Older claims are folded into [`Fence::floor`].
const BYTES_MAX: usize = 16 << 20;
/// Approximate size of a claim without its key.
const CLAIM_BYTES: usize = 160;
/// How long a lock lasts if its coordinator neither proposes nor releases it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The claim under which a write is proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ballot {
    pub time: Timestamp,
    /// Whether an earlier proposal has succeeded under this claim.
    pub is_retained: bool,
}

pub struct ClaimRequest {
    pub ballot: Timestamp,
    pub by: StoreId,
    /// The highest timestamp in the replica's object.
    pub written: Timestamp,
    /// False for a ballot far ahead of the clock. A key once written under a wrong clock needs such ballots, but they
    /// must not raise those of other keys.
    pub is_plausible: bool,
}

/// A replica's decision on a proposal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    Accept,
    /// A higher ballot may have been granted, and its coordinator may have read the proposal from another replica.
    Fenced,
    /// No higher ballot was granted, but the replica holds a newer command.
    Superseded,
}

/// One replica's claims, by stored key.
#[derive(Debug)]
pub struct Fence {
    /// How long a claim is kept individually.
    memory: Duration,
    claims: HashMap<Bytes, Claim>,
    /// Time of grant, key and ballot, oldest first.
    order: VecDeque<(Duration, Bytes, Timestamp)>,
    bytes: usize,
    /// An upper bound on the ballots granted before the replica started.
    inherited: Timestamp,
    /// An upper bound on the ballots that are no longer in `claims`.
    floor: Timestamp,
    /// The highest ballot granted to each coordinator in each partition, and when. Retained claims are checked against
    /// this, because they are older than `floor`.
    highest: BTreeMap<Option<Partition>, BTreeMap<StoreId, (Timestamp, Duration)>>,
    /// Until when [`Fence::admits`] must assume that a claim was forgotten.
    unsure_until: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    ballot: Timestamp,
    by: StoreId,
    is_plausible: bool,
    locked_until: Duration,
}

impl Fence {
    /// No write may be in flight for longer than `memory`. Every `now` is measured from this call. The replica granted
    /// ballots up to `ceiling` before it restarted.
    pub fn new(memory: Duration, ceiling: Timestamp) -> Fence {
        Fence {
            memory,
            claims: HashMap::default(),
            order: VecDeque::new(),
            bytes: 0,
            inherited: ceiling,
            floor: ceiling,
            highest: BTreeMap::new(),
            unsure_until: memory,
        }
    }

    /// Grants a claim and locks the key, or returns the ballot that a retry must exceed.
    pub fn grant(&mut self, key: &Bytes, request: ClaimRequest, now: Duration) -> Result<(), Timestamp> {
        let ClaimRequest { ballot, by, written, is_plausible } = request;
        self.forget(now);
        let current = self.claims.get(key);
        // A claim below a former rival's ballots could not be retained. An active rival's ballots keep rising.
        let former = self.rivals(key, by).filter(|(_, granted)| *granted + LOCK_TIMEOUT <= now);
        let floor = former.map(|(ballot, _)| ballot).fold(self.floor, Timestamp::max);
        let highest = current.map_or(0, |claim| claim.ballot).max(floor).max(written);
        if ballot <= highest || current.is_some_and(|claim| claim.by != by && claim.locked_until > now) {
            return Err(highest);
        }
        self.claims.insert(key.clone(), Claim { ballot, by, is_plausible, locked_until: now + LOCK_TIMEOUT });
        self.order.push_back((now, key.clone(), ballot));
        self.bytes += CLAIM_BYTES + key.len();
        if is_plausible {
            let highest = self.highest.entry(partition_of(key)).or_default().entry(by).or_default();
            *highest = (ballot, now).max(*highest);
        }
        Ok(())
    }

    /// Ends a claim's lock; its promise remains. Returns whether this is the key's latest claim.
    pub fn unlock(&mut self, key: &[u8], ballot: Timestamp, by: StoreId) -> bool {
        let claim = self.claims.get_mut(key).filter(|claim| (claim.ballot, claim.by) == (ballot, by));
        claim.map(|claim| claim.locked_until = Duration::ZERO).is_some()
    }

    /// Decides on a proposal for a key whose newest command has the timestamp `newest`.
    pub fn accept(&mut self, key: &Bytes, ballot: Ballot, by: StoreId, newest: Timestamp) -> Decision {
        if mutant!(IgnoreClaims) || ballot.is_retained && mutant!(ContinueFencedClaim) {
            return Decision::Accept;
        }
        let promised = if ballot.is_retained {
            let rival = self.claims.get(key).filter(|claim| claim.by != by).map(|claim| claim.ballot);
            self.rivals(key, by).map(|(ballot, _)| ballot).chain(rival).fold(self.inherited, Timestamp::max)
        } else if self.unlock(key, ballot.time, by) {
            // A newer command arrived after the claim. It is concurrent with this proposal and is ordered after it.
            return Decision::Accept;
        } else {
            self.claimed(key).max(self.floor)
        };
        if promised >= ballot.time {
            Decision::Fenced
        } else if newest > ballot.time && !mutant!(IgnoreOtherWrites) {
            Decision::Superseded
        } else {
            Decision::Accept
        }
    }

    /// The ballot of a key's latest claim; zero if there is none.
    pub fn claimed(&self, key: &Bytes) -> Timestamp {
        self.claims.get(key).map_or(0, |claim| claim.ballot)
    }

    /// Whether a stored write with the ballot `time` counts towards its quorum of primaries.
    pub fn admits(&self, key: &Bytes, time: Timestamp, now: Duration) -> bool {
        match self.claims.get(key) {
            // The write is a repair that has overtaken the proposal, which still needs the lock.
            Some(claim) if claim.ballot == time => true,
            claim => now >= self.unsure_until && claim.is_none_or(|claim| claim.ballot < time),
        }
    }

    /// The entries of `highest` for coordinators other than `by` in a key's partition.
    fn rivals(&self, key: &Bytes, by: StoreId) -> impl Iterator<Item = (Timestamp, Duration)> {
        let coordinators = self.highest.get(&partition_of(key)).into_iter().flatten();
        coordinators.filter(move |(store, _)| **store != by).map(|(_, highest)| *highest)
    }

    fn forget(&mut self, now: Duration) {
        while let Some((granted, key, ballot)) =
            self.order.pop_front_if(|(granted, ..)| *granted + self.memory <= now || self.bytes > BYTES_MAX)
        {
            self.bytes -= CLAIM_BYTES + key.len();
            let Some(claim) = self.claims.get(&key).filter(|claim| claim.ballot == ballot) else { continue };
            if claim.is_plausible {
                self.floor = self.floor.max(ballot);
            }
            if granted + self.memory > now {
                self.unsure_until = now + self.memory;
            }
            self.claims.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    const A: StoreId = StoreId(1);
    const B: StoreId = StoreId(2);
    const MEMORY: Duration = Duration::from_secs(10);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn key(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    fn request(ballot: Timestamp, by: StoreId) -> ClaimRequest {
        ClaimRequest { ballot, by, written: 0, is_plausible: true }
    }

    fn fresh(time: Timestamp) -> Ballot {
        Ballot { time, is_retained: false }
    }

    fn retained(time: Timestamp) -> Ballot {
        Ballot { time, is_retained: true }
    }

    #[test]
    fn a_lock_lasts_until_the_proposal_the_release_or_the_timeout() {
        let mut fence = Fence::new(MEMORY, 0);
        let key = key("k");
        assert_eq!(fence.grant(&key, request(5, A), at(0)), Ok(()));
        assert!(fence.admits(&key, 5, at(0)), "a repair of the proposed value");
        assert_eq!(fence.grant(&key, request(6, B), at(0)), Err(5));
        assert_eq!(fence.accept(&key, fresh(5), A, 0), Decision::Accept);
        assert_eq!(fence.grant(&key, request(6, B), at(0)), Ok(()));
        assert!(!fence.unlock(&key, 6, A) && fence.unlock(&key, 6, B));
        assert_eq!(fence.grant(&key, request(7, A), at(0)), Ok(()));
        assert_eq!(fence.grant(&key, request(8, B), LOCK_TIMEOUT), Ok(()));
        assert_eq!(fence.accept(&key, fresh(7), A, 5), Decision::Fenced);
    }

    #[test]
    fn a_retained_claim_ends_with_a_newer_command_or_a_rival_in_its_partition() {
        let stored = |name, partition| Key::bare(name).stored(Partition(partition));
        let mut fence = Fence::new(MEMORY, 0);
        let key = stored("k", 1);
        fence.grant(&key, request(5, A), at(0)).unwrap();
        fence.grant(&stored("other", 1), request(6, A), at(20)).unwrap();
        fence.grant(&stored("other", 2), request(7, B), at(40)).unwrap();
        assert_eq!(fence.accept(&key, retained(5), A, 5), Decision::Accept);
        assert_eq!(fence.accept(&key, retained(5), A, 8), Decision::Superseded);
        fence.grant(&key, request(9, B), at(40)).unwrap();
        fence.forget(at(60));
        assert_eq!(fence.accept(&key, retained(5), A, 5), Decision::Fenced);
    }

    #[test]
    fn promises_outlive_their_claims_and_a_restart() {
        let mut running = Fence::new(MEMORY, 0);
        let key = key("k");
        running.grant(&key, request(9, B), at(0)).unwrap();
        for mut fence in [running, Fence::new(MEMORY, 9)] {
            assert_eq!(fence.grant(&key, request(8, A), at(20)), Err(9));
            assert_eq!([fresh(8), retained(8)].map(|ballot| fence.accept(&key, ballot, A, 0)), [Decision::Fenced; 2]);
            assert_eq!(fence.accept(&key, fresh(10), A, 0), Decision::Accept);
        }
    }

    #[test]
    fn a_ballot_from_a_wrong_clock_does_not_affect_other_keys() {
        let mut fence = Fence::new(MEMORY, 0);
        fence.grant(&key("a"), ClaimRequest { is_plausible: false, ..request(1 << 60, A) }, at(0)).unwrap();
        assert_eq!(fence.grant(&key("b"), request(5, A), at(20)), Ok(()));
    }

    #[test]
    fn only_the_newest_claim_writes() {
        let mut fence = Fence::new(MEMORY, 0);
        let key = key("k");
        fence.grant(&key, request(5, A), at(20)).unwrap();
        assert_eq!(fence.grant(&key, ClaimRequest { written: 7, ..request(6, B) }, at(21)), Err(7));
        fence.grant(&key, request(8, B), at(21)).unwrap();
        assert!(!fence.admits(&key, 5, at(21)));
    }

    #[test]
    fn who_has_not_claimed_here_passes_unless_a_newer_claim_may_be_forgotten() {
        let mut fence = Fence::new(MEMORY, 0);
        let key = key("k");
        assert!(!fence.admits(&key, 5, at(9)), "claimed before the replica began");
        assert!(fence.admits(&key, 5, at(10)));
        fence.grant(&key, request(5, A), at(10)).unwrap();
        assert!(fence.admits(&key, 6, at(10)));
    }

    #[test]
    fn claims_are_forgotten_when_their_writes_are_over() {
        let (mut fence, (one, other)) = (Fence::new(MEMORY, 0), (key("one"), key("other")));
        fence.grant(&one, request(5, A), at(20)).unwrap();
        fence.grant(&other, request(6, A), at(30)).unwrap();
        assert_eq!((fence.claimed(&one), fence.claimed(&other)), (0, 6));
        assert!(fence.admits(&one, 1, at(30)));
    }
}
