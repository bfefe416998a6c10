//! Finds a coordination service whose running replicas can never elect a leader.
//!
//! Each replica takes the voters from its own log. A voter that lacks the latest change of voters, usually because it
//! has returned to a volume snapshot, asks the former voters for their votes. They refuse, because their logs are
//! longer, and they do not stand themselves, because those logs make them learners. No single replica can tell this
//! from a bad link, so status compares all of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::election::is_majority;
use crate::id::StoreId;

/// What decides whether a replica of the coordination service can win an election.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ElectionReport {
    pub store: StoreId,
    /// The number of forced recoveries.
    pub generation: u32,
    /// Whether it has heard from a leader recently.
    pub has_leader: bool,
    /// The term and the index.
    pub last_entry: Option<(u64, u64)>,
    /// According to its own log. There are two sets during a change.
    pub voters: Vec<BTreeSet<StoreId>>,
}

/// Returns the voters of the longest log if none of the reporting replicas can be elected by the others.
pub(super) fn voters_of_deadlock(reports: &[ElectionReport]) -> Option<BTreeSet<StoreId>> {
    let longest = reports.iter().max_by_key(|report| report.last_entry)?;
    // The logs of a working service grow between two reports, and those of two generations are not comparable.
    if reports.iter().any(|report| report.has_leader || report.generation != longest.generation) {
        return None;
    }
    let last_entries = BTreeMap::from_iter(reports.iter().map(|report| (report.store, report.last_entry)));
    let can_win = |candidate: &ElectionReport| {
        let is_voter = candidate.voters.iter().any(|voters| voters.contains(&candidate.store));
        let grants_vote = |voter: &StoreId| last_entries.get(voter).is_some_and(|last| *last <= candidate.last_entry);
        is_voter && is_majority(&candidate.voters, grants_vote)
    };
    if longest.voters.is_empty() || reports.iter().any(can_win) {
        return None;
    }
    Some(longest.voters.iter().flatten().copied().collect())
}
