//! Decides a leader's next step towards the voters that the ring assigns. A replica joins as a learner, and votes once
//! it has caught up. A healthy voter leaves only when all of its successors vote.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::election::is_majority;
use kv_core::id::StoreId;

use crate::raft::types::ReplicaId;

pub type Voters = BTreeSet<ReplicaId>;

/// A store's replica, according to its last response.
#[derive(Clone, Copy, Debug)]
pub struct Observed {
    pub id: ReplicaId,
    /// It does not repair itself, so another replica must replace it.
    pub is_damaged: bool,
    /// It is healthy and has caught up.
    pub is_ready: bool,
}

pub struct Situation {
    pub own: ReplicaId,
    /// Two sets if an earlier change is half done.
    pub voters: Vec<Voters>,
    pub learners: BTreeSet<ReplicaId>,
    pub targets: Vec<StoreId>,
    /// The stores that respond and have a replica, including the leader's.
    pub observed: BTreeMap<StoreId, Observed>,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Change {
    AddLearners(BTreeSet<ReplicaId>),
    RemoveLearners(BTreeSet<ReplicaId>),
    SetVoters(Voters),
    /// A leader never removes itself. One of these voters must take over first.
    HandOver(Voters),
}

impl Situation {
    pub fn next_change(&self) -> Option<Change> {
        let voters = self.voters.last()?;
        if self.voters.len() > 1 {
            let has_leader = voters.contains(&self.own);
            return Some(if has_leader { Change::SetVoters(voters.clone()) } else { Change::HandOver(voters.clone()) });
        }
        let is_target = |id: &ReplicaId| self.targets.contains(&id.store);
        let obsolete =
            Voters::from_iter(self.learners.iter().copied().filter(|id| !is_target(id) || self.is_broken(id)));
        if !obsolete.is_empty() {
            return Some(Change::RemoveLearners(obsolete));
        }
        let wanted =
            self.observed.values().map(|observed| observed.id).filter(|id| is_target(id) && !self.is_broken(id));
        let new = Voters::from_iter(wanted.filter(|id| !voters.contains(id) && !self.learners.contains(id)));
        if !new.is_empty() {
            return Some(Change::AddLearners(new));
        }
        let promoted = self.learners.iter().filter(|id| self.is_ready(id));
        let mut next = Voters::from_iter(voters.iter().filter(|id| !self.is_broken(id)).chain(promoted).copied());
        if self.targets.iter().all(|target| next.iter().any(|id| id.store == *target)) {
            next.retain(is_target);
        }
        if next == *voters || !is_majority(std::slice::from_ref(&next), |id| self.is_ready(id)) {
            return None;
        }
        if next.contains(&self.own) || !next.is_subset(voters) {
            next.insert(self.own);
            return Some(Change::SetVoters(next));
        }
        Some(Change::HandOver(next))
    }

    /// Whether the replica is damaged, or its store has another one by now.
    fn is_broken(&self, id: &ReplicaId) -> bool {
        self.observed.get(&id.store).is_some_and(|observed| observed.is_damaged || observed.id != *id)
    }

    pub fn is_ready(&self, id: &ReplicaId) -> bool {
        self.observed.get(&id.store).is_some_and(|observed| observed.is_ready && observed.id == *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(name: char) -> ReplicaId {
        ReplicaId { store: StoreId(name.to_ascii_lowercase().into()), incarnation: 0 }
    }

    fn set(names: &str) -> Voters {
        names.chars().map(id).collect()
    }

    /// The leader is `a`. Among the responding replicas, a capital letter is a damaged one.
    fn next(voters: &str, learners: &str, targets: &str, responding: &str) -> Option<Change> {
        let observe =
            |name: char| Observed { id: id(name), is_damaged: name.is_uppercase(), is_ready: name.is_lowercase() };
        let situation = Situation {
            own: id('a'),
            voters: voters.split('+').map(set).collect(),
            learners: set(learners),
            targets: targets.chars().map(|name| id(name).store).collect(),
            observed: responding.chars().map(|name| (id(name).store, observe(name))).collect(),
        };
        situation.next_change()
    }

    #[test]
    fn a_voter_leaves_only_when_its_successor_has_caught_up() {
        assert_eq!(next("abc", "", "abd", "abc"), None);
        assert_eq!(next("abc", "", "abd", "abcd"), Some(Change::AddLearners(set("d"))));
        assert_eq!(next("abc", "d", "abd", "abc"), None);
        assert_eq!(next("abc", "d", "abd", "abd"), Some(Change::SetVoters(set("abd"))));
        assert_eq!(next("abc", "de", "ade", "abd"), Some(Change::SetVoters(set("abcd"))));
        assert_eq!(next("abc", "d", "abc", "abcd"), Some(Change::RemoveLearners(set("d"))));
    }

    #[test]
    fn a_leader_hands_over_instead_of_removing_itself() {
        assert_eq!(next("a", "d", "d", "ad"), Some(Change::SetVoters(set("ad"))));
        assert_eq!(next("ad", "", "d", "ad"), Some(Change::HandOver(set("d"))));
        assert_eq!(next("abc+bcd", "", "bcd", "abcd"), Some(Change::HandOver(set("bcd"))));
        assert_eq!(next("abc+abd", "", "abd", "abcd"), Some(Change::SetVoters(set("abd"))));
    }

    #[test]
    fn a_damaged_voter_is_removed_only_if_the_others_can_continue() {
        assert_eq!(next("abc", "", "abc", "abC"), Some(Change::SetVoters(set("ab"))));
        assert_eq!(next("abc", "", "abc", "aC"), None);
        assert_eq!(next("abc", "", "abc", "Abc"), Some(Change::HandOver(set("bc"))));
        assert_eq!(next("a", "", "a", "A"), None);
    }
}
