//! Explains what blocks a partition's transfer.

use serde::{Deserialize, Serialize};

use super::advance::is_redirected;
use super::{Facts, Target, arrivals};
use crate::id::{Epoch, Partition, StoreId};
use crate::ring::{Motion, Slice};

/// What a partition needs before it can enter its next phase.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Waits {
    /// Only the next ring update.
    Due,
    /// A free slot in the transfer window.
    Turn,
    /// Live members must acknowledge the ring.
    Acknowledgement {
        of: Vec<StoreId>,
        /// This epoch or any later one counts.
        since: Epoch,
    },
    /// New primaries must finish copying.
    Transfer {
        /// Each store, and whether its node is live.
        to: Vec<(StoreId, bool)>,
    },
    /// Draining stores must become empty.
    Drain {
        /// Each store, and whether its node is live.
        of: Vec<(StoreId, bool)>,
    },
    /// A future primary must first finish draining its old copy.
    ArrivalDrains { store: StoreId },
    /// A future primary is no longer a member.
    NotAMember { store: StoreId },
}

impl Waits {
    /// Whether the partition waits for no particular store.
    pub fn is_idle(&self) -> bool {
        matches!(self, Waits::Due | Waits::Turn)
    }
}

/// Returns what a partition waits for, or `None` if it has reached its target.
pub fn why(slice: &Slice, partition: Partition, target: &Target, facts: &Facts) -> Option<Waits> {
    let goal = target.of(partition, slice);
    let with_life = |stores: Vec<StoreId>| stores.into_iter().map(|s| (s, facts.live.contains_key(&s))).collect();
    match &slice.motion {
        // Pending to an outdated target: it is redirected, which needs window slots, or rolled back.
        Some(Motion::Pending(others)) if *others != goal => {
            return Some(if is_redirected(slice, &goal, facts) { Waits::Turn } else { Waits::Due });
        }
        Some(motion) => {
            let of: Vec<StoreId> = facts.behind(slice.since).collect();
            if !of.is_empty() {
                return Some(Waits::Acknowledgement { of, since: slice.since });
            }
            let is_missing = |(_, store, _): &(_, StoreId, _)| !facts.has_arrived(*store, partition, slice.since);
            let missing: Vec<StoreId> = match motion {
                Motion::Pending(_) => arrivals(slice).filter(is_missing).map(|(_, store, _)| store).collect(),
                Motion::Switched(_) => vec![],
            };
            return Some(if missing.is_empty() { Waits::Due } else { Waits::Transfer { to: with_life(missing) } });
        }
        None => {}
    }
    if slice.owners != goal {
        let stranger = goal.iter().find(|store| !facts.members.contains(store));
        let draining = goal.iter().find(|store| slice.draining.contains(store));
        return Some(match (stranger, draining) {
            (Some(store), _) => Waits::NotAMember { store: *store },
            (None, Some(store)) => Waits::ArrivalDrains { store: *store },
            (None, None) => Waits::Turn,
        });
    }
    let has_drained =
        |store: &&StoreId| facts.absent.contains(store) || facts.has_drained(**store, partition, slice.since);
    if slice.draining.is_empty() {
        return None;
    }
    let of: Vec<StoreId> = slice.draining.iter().filter(|store| !has_drained(store)).copied().collect();
    Some(if of.is_empty() { Waits::Due } else { Waits::Drain { of: with_life(of) } })
}
