//! Reconciles the Raft membership with the desired [`Roster`].
//!
//! The leader takes one step at a time, each of which leaves a live majority of voters. It adds missing stores as
//! learners, promotes learners that have caught up, demotes surplus voters, and finally removes departed stores. A
//! voter stays until its replacement has caught up. They then swap in one step: a set with both, of which the old one
//! may be dead, would have no majority if the new one failed too.
//!
//! A voter change takes two log entries (joint consensus). If a leader change or timeout interrupts it, the current
//! leader finishes it first.
//!
//! Shards have a planner of their own, because their rules differ. A shard keeps every old voter until all new ones
//! vote, since each is a copy of its data, whereas here every learner has the data too. A shard's leader also hands
//! over before it is removed. This one cannot name a successor, and resigning stops all renewals of sessions for an
//! election timeout, so it demotes itself (see `sole_voter`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use openraft::ChangeMembers;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, timeout};

use super::link::Links;
use super::timing::Timing;
use super::types::{Endpoint, RaftId, Roster, Types};

/// A learner at most this many entries behind has caught up.
const LAG_MAX: u64 = 100;

/// One membership change.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Step {
    /// Adds a learner.
    Add(RaftId, Endpoint),
    /// Updates an address.
    Move(RaftId, Endpoint),
    Promote(RaftId),
    /// Promotes `new` and demotes `old`, which gives `voters`.
    Replace {
        old: RaftId,
        new: RaftId,
        voters: BTreeSet<RaftId>,
    },
    Demote(RaftId),
    Remove(RaftId),
    /// Leaves joint consensus.
    Finish,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Step::Add(id, at) => write!(f, "add node {} at {} as learner {id}", at.node, at.address),
            Step::Move(id, at) => write!(f, "update {id} to node {} at {}", at.node, at.address),
            Step::Promote(id) => write!(f, "promote {id} to voter"),
            Step::Replace { old, new, .. } => write!(f, "promote {new} to voter in place of {old}"),
            Step::Demote(id) => write!(f, "demote {id} to learner"),
            Step::Remove(id) => write!(f, "remove {id}"),
            Step::Finish => f.write_str("leave joint consensus"),
        }
    }
}

/// The Raft membership as the leader sees it.
struct CurrentMembership<'a> {
    leader: RaftId,
    voters: BTreeSet<RaftId>,
    /// Whether the cluster is in joint consensus.
    is_half_done: bool,
    /// Voters and learners.
    nodes: BTreeMap<RaftId, Endpoint>,
    is_live: &'a dyn Fn(RaftId) -> bool,
    has_caught_up: &'a dyn Fn(RaftId) -> bool,
}

impl CurrentMembership<'_> {
    /// The next step, or `None` if the membership matches or no step is safe yet.
    fn next(&self, desired: &Roster) -> Option<Step> {
        if self.is_half_done {
            return Some(Step::Finish);
        }
        let named = |store| RaftId { generation: self.leader.generation, store };
        let members: BTreeMap<RaftId, &Endpoint> = desired.members.iter().map(|(id, at)| (named(*id), at)).collect();
        let voters: BTreeSet<RaftId> =
            desired.voters.iter().map(|id| named(*id)).filter(|id| members.contains_key(id)).collect();
        self.add_or_move(&members).or_else(|| self.promote(&voters)).or_else(|| self.demote(&voters)).or_else(|| {
            let gone = |id: &&RaftId| !members.contains_key(id) && !self.voters.contains(id);
            // An empty roster is ignored.
            self.nodes.keys().find(gone).filter(|_| !members.is_empty()).map(|id| Step::Remove(*id))
        })
    }

    fn add_or_move(&self, members: &BTreeMap<RaftId, &Endpoint>) -> Option<Step> {
        members.iter().find_map(|(id, endpoint)| match self.nodes.get(id) {
            None => Some(Step::Add(*id, (*endpoint).clone())),
            Some(known) if known != *endpoint => Some(Step::Move(*id, (*endpoint).clone())),
            Some(_) => None,
        })
    }

    fn promote(&self, wanted: &BTreeSet<RaftId>) -> Option<Step> {
        let ready = |id: &&RaftId| (self.is_live)(**id) && (self.has_caught_up)(**id);
        let next = wanted.difference(&self.voters).find(ready)?;
        let mut after = self.voters.clone();
        after.insert(*next);
        let Some(old) = self.surplus(&after, wanted).filter(|old| *old != self.leader) else {
            return self.is_safe(&after).then_some(Step::Promote(*next));
        };
        after.remove(&old);
        self.is_safe(&after).then_some(Step::Replace { old, new: *next, voters: after })
    }

    fn demote(&self, wanted: &BTreeSet<RaftId>) -> Option<Step> {
        let next = self.surplus(&self.voters, wanted)?;
        let mut after = self.voters.clone();
        after.remove(&next);
        self.is_safe(&after).then_some(Step::Demote(next))
    }

    /// The next of `voters` to demote, if they are too many.
    fn surplus(&self, voters: &BTreeSet<RaftId>, wanted: &BTreeSet<RaftId>) -> Option<RaftId> {
        if voters.len() <= wanted.len() || wanted.is_empty() {
            return None;
        }
        // Dead voters first, since they only weaken the majority; the leader last, since it drives the change.
        voters.difference(wanted).copied().min_by_key(|id| (*id == self.leader, (self.is_live)(*id)))
    }

    /// Whether a majority of `voters` is live.
    fn is_safe(&self, voters: &BTreeSet<RaftId>) -> bool {
        let live = voters.iter().filter(|id| (self.is_live)(**id)).count();
        live > voters.len() / 2
    }
}

/// Applies the desired roster whenever `own` is the leader. Runs until cancelled.
pub(super) async fn follow(
    own: RaftId,
    raft: &openraft::Raft<Types>,
    links: &Links,
    desired: watch::Receiver<Option<Roster>>,
    timing: &Timing,
) {
    let mut beats = tokio::time::interval(timing.heartbeat());
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        beats.tick().await;
        let step = desired.borrow().as_ref().and_then(|desired| next(own, raft, links, desired));
        let Some(step) = step else { continue };
        log::info!("Raft membership change: {step}");
        // After a timeout the outcome is unknown; a later tick sees it in the membership.
        match timeout(timing.call_timeout(), raft.change_membership(change(step.clone()), true)).await {
            Ok(Ok(_)) => (),
            Ok(Err(error)) => log::warn!("Raft membership change '{step}' failed: {error}"),
            Err(_) => log::warn!("Raft membership change '{step}' timed out waiting for a majority"),
        }
    }
}

fn next(own: RaftId, raft: &openraft::Raft<Types>, links: &Links, desired: &Roster) -> Option<Step> {
    let metrics = raft.metrics().borrow().clone();
    if metrics.current_leader != Some(own) {
        return None;
    }
    let membership = metrics.membership_config;
    // One change at a time: wait until the last membership entry is applied.
    let is_applied = metrics.last_applied.map(|id| id.index) >= membership.log_id().map(|id| id.index);
    let membership = membership.membership();
    if !is_applied {
        return None;
    }
    let last = metrics.last_log_index.unwrap_or(0);
    let replicated = metrics.replication.unwrap_or_default();
    let has_caught_up = |id| {
        let matching = replicated.get(&id).copied().flatten();
        matching.is_some_and(|matching| matching.index + LAG_MAX >= last)
    };
    CurrentMembership {
        leader: own,
        voters: membership.voter_ids().collect(),
        is_half_done: membership.get_joint_config().len() > 1,
        nodes: membership.nodes().map(|(id, node)| (*id, node.clone())).collect(),
        is_live: &|id| links.is_live(id),
        has_caught_up: &has_caught_up,
    }
    .next(desired)
}

fn change(step: Step) -> ChangeMembers<RaftId, Endpoint> {
    match step {
        Step::Add(id, endpoint) => ChangeMembers::AddNodes(BTreeMap::from([(id, endpoint)])),
        // openraft warns that `SetNodes` can confuse identities. The handshake verifies the store, so a wrong address
        // is harmless.
        Step::Move(id, endpoint) => ChangeMembers::SetNodes(BTreeMap::from([(id, endpoint)])),
        Step::Promote(id) => ChangeMembers::AddVoterIds(BTreeSet::from([id])),
        Step::Replace { voters, .. } => ChangeMembers::ReplaceAllVoters(voters),
        Step::Demote(id) => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
        Step::Remove(id) => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
        // An empty change commits the newer voter set.
        Step::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
    }
}

#[cfg(test)]
mod tests {
    use kv_core::id::StoreId;

    use super::*;
    use crate::nookeeper::tests::support::id;

    fn at(store: u128) -> Endpoint {
        Endpoint { node: store as u32, address: format!("h{store}:1") }
    }

    fn desired(members: &[u128], voters: &[u128]) -> Roster {
        Roster {
            members: members.iter().map(|store| (StoreId(*store), at(*store))).collect(),
            voters: voters.iter().map(|store| StoreId(*store)).collect(),
        }
    }

    /// Runs all steps under `leader` while `dead` are unreachable. Returns the steps as text, and the final voters.
    fn steps(
        leader: u128,
        voters: &[u128],
        learners: &[u128],
        dead: &[u128],
        desired: &Roster,
    ) -> (Vec<String>, Vec<u128>) {
        steps_after(false, leader, voters, learners, dead, desired)
    }

    /// Like `steps`, optionally starting in joint consensus.
    fn steps_after(
        mut is_half_done: bool,
        leader: u128,
        voters: &[u128],
        learners: &[u128],
        dead: &[u128],
        desired: &Roster,
    ) -> (Vec<String>, Vec<u128>) {
        let mut voting: BTreeSet<RaftId> = voters.iter().copied().map(id).collect();
        let mut nodes: BTreeMap<RaftId, Endpoint> = voters.iter().chain(learners).map(|s| (id(*s), at(*s))).collect();
        let is_live = |id: RaftId| !dead.contains(&id.store.0);
        let mut made = vec![];
        loop {
            let present = CurrentMembership {
                leader: id(leader),
                voters: voting.clone(),
                is_half_done,
                nodes: nodes.clone(),
                is_live: &is_live,
                has_caught_up: &is_live,
            };
            let Some(step) = present.next(desired) else { break };
            made.push(match step {
                Step::Add(id, endpoint) => {
                    nodes.insert(id, endpoint);
                    format!("add {}", id.store.0)
                }
                Step::Move(id, endpoint) => {
                    nodes.insert(id, endpoint);
                    format!("move {}", id.store.0)
                }
                Step::Promote(id) => {
                    voting.insert(id);
                    format!("promote {}", id.store.0)
                }
                Step::Replace { old, new, voters } => {
                    voting = voters;
                    format!("replace {} by {}", old.store.0, new.store.0)
                }
                Step::Demote(id) => {
                    voting.remove(&id);
                    format!("demote {}", id.store.0)
                }
                Step::Remove(id) => {
                    nodes.remove(&id);
                    format!("remove {}", id.store.0)
                }
                Step::Finish => {
                    is_half_done = false;
                    "finish".into()
                }
            });
            assert!(made.len() < 50, "it does not end: {made:?}");
        }
        (made, voting.into_iter().map(|id| id.store.0).collect())
    }

    #[test]
    fn a_dead_voter_is_replaced() {
        let (made, voters) = steps(1, &[1, 2, 3], &[], &[3], &desired(&[1, 2, 4], &[1, 2, 4]));
        assert_eq!(made, ["add 4", "replace 3 by 4", "remove 3"]);
        assert_eq!(voters, [1, 2, 4]);
    }

    #[test]
    fn a_voter_stays_until_its_successor_votes() {
        let (made, voters) = steps(1, &[1, 2, 3], &[4], &[4], &desired(&[1, 2, 4], &[1, 2, 4]));
        assert_eq!((made, voters), (vec![], vec![1, 2, 3]));
    }

    #[test]
    fn a_dead_voter_leaves_with_the_first_of_several_successors() {
        let (made, voters) = steps(1, &[1, 2, 3], &[4, 5], &[3, 5], &desired(&[1, 4, 5], &[1, 4, 5]));
        assert_eq!(made, ["replace 3 by 4", "remove 3"]);
        assert_eq!(voters, [1, 2, 4]);
    }

    #[test]
    fn joint_consensus_is_finished_first() {
        let (made, voters) = steps_after(true, 1, &[1, 2, 3], &[], &[3], &desired(&[1, 2, 4], &[1, 2, 4]));
        assert_eq!(made, ["finish", "add 4", "replace 3 by 4", "remove 3"]);
        assert_eq!(voters, [1, 2, 4]);
        assert_eq!(steps_after(true, 1, &[1, 2, 3], &[], &[], &Roster::default()).0, ["finish"]);
    }

    #[test]
    fn no_step_loses_the_majority_of_the_living() {
        // Two of four would not be a majority.
        let (made, voters) = steps(1, &[1, 2, 3], &[4], &[2, 3], &desired(&[1, 2, 3, 4], &[1, 2, 3, 4]));
        assert_eq!((made, voters), (vec![], vec![1, 2, 3]));
        // The unwanted dead voter goes first, and two of the final three are live.
        let (made, voters) = steps(1, &[1, 2, 3, 4, 5], &[], &[4, 5], &desired(&[1, 2, 3, 4, 5], &[1, 2, 4]));
        assert_eq!((made, voters), (vec!["demote 5".to_owned(), "demote 3".to_owned()], vec![1, 2, 4]));
    }

    #[test]
    fn the_leader_goes_last() {
        let (made, voters) = steps(1, &[1, 2, 3], &[4, 5], &[], &desired(&[4, 5, 3], &[3, 4, 5]));
        assert_eq!(made, ["replace 2 by 4", "promote 5", "demote 1", "remove 1", "remove 2"]);
        assert_eq!(voters, [3, 4, 5]);
    }

    #[test]
    fn a_store_that_moved_is_found_again() {
        let mut desired = desired(&[1, 2, 3], &[1, 2, 3]);
        desired.members.get_mut(&StoreId(2)).unwrap().address = "elsewhere:1".into();
        assert_eq!(steps(1, &[1, 2, 3], &[], &[], &desired).0, ["move 2"]);
    }

    #[test]
    fn empty_roster_is_ignored() {
        assert_eq!(steps(1, &[1, 2, 3], &[4], &[], &Roster::default()).0, Vec::<String>::new());
        assert_eq!(steps(1, &[1, 2, 3], &[], &[], &desired(&[1, 2, 3], &[])).0, Vec::<String>::new());
    }
}
