//! Computes the balanced assignment that moves the fewest replicas.
//!
//! The problem is solved as a minimum-cost flow, modelled on Garage's layout algorithm. `network` builds a flow in
//! which no replica has moved, `settle` balances it along the cheapest paths, and `places` orders each partition's
//! primaries. Without a previous assignment, [`placement`](super::placement) is used instead. [`explain`] describes the
//! result for an operator.
//!
//! Guarantees:
//! - A partition has `replication` distinct primaries, or one per weighted member if there are fewer. They are in
//!   distinct zones if there are enough zones. Otherwise every zone has the same number of them, within one, unless it
//!   runs out of members.
//! - Every member holds its fair share (`share`), rounded up or down. A member of weight 0 holds nothing.
//! - No assignment with these two properties moves fewer replicas, so nothing moves if the previous one has them. This
//!   decides which shares are rounded up, so a zone's total can be off by up to one replica per member.
//! - Remaining primaries keep their positions, and new ones fill the vacancies. If the list gets shorter, the remaining
//!   ones move up in order.
//! - The result does not depend on the order of the members or on the machine.
//!
//! Not guaranteed: that the first positions span zones when there are fewer zones than replicas (remaining primaries
//! are not reordered for it); that each position is balanced on its own; or that a member that leaves and returns gets
//! the same partitions.

mod explain;
mod fewest;
mod network;
mod places;
mod settle;

use std::collections::BTreeSet;

pub use explain::{Explanation, Forced, Load, NodeShare, ZoneShare, explain};
pub use fewest::{Because, Fewest};
use network::Network;
use places::seat;
use settle::settle;

use super::super::id::{Partition, StoreId};
use super::placement::place;
use super::share::fair;
use super::{Member, RingError, checked};

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AssignError {
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The partition count of a ring never changes.
    #[error("the previous assignment has {previous} partitions, not {partitions}")]
    PreviousPartitions { previous: usize, partitions: u32 },
}

/// Returns the primaries of each of `partitions` (a power of two), in preference order.
///
/// `previous` has the same form. It may list stores that are no longer members or have weight 0, and its lists may have
/// any length. `None` requests an initial placement.
///
/// A thousand nodes with 16,384 partitions take seconds and a few MiB (`make bench-plan`).
pub fn assign(
    partitions: u32,
    replication: u8,
    members: &[Member],
    previous: Option<&[Vec<StoreId>]>,
) -> Result<Vec<Vec<StoreId>>, AssignError> {
    let members = checked(partitions, replication, members.to_vec())?;
    let Some(previous) = previous else {
        let stores = |owners: Vec<u16>| owners.into_iter().map(|i| members[i as usize].store).collect();
        return Ok(place(partitions, replication, &members).into_iter().map(stores).collect());
    };
    if previous.len() != partitions as usize {
        return Err(AssignError::PreviousPartitions { previous: previous.len(), partitions });
    }
    Ok(reassign(replication, &members, previous))
}

/// [`assign`] for any number of partitions or shards. `members` must be valid and sorted by store.
pub(crate) fn reassign(replication: u8, members: &[Member], previous: &[Vec<StoreId>]) -> Vec<Vec<StoreId>> {
    let mut network = Network::new(&fair(previous.len() as u32, replication, members), indices(previous, members));
    settle(&mut network);
    let seated = network.into_owners().into_iter().zip(previous).enumerate();
    seated.map(|(p, (owners, previous))| seat(Partition(p as u16), &owners, previous, members)).collect()
}

/// Converts `owners` to distinct indices into `members` (sorted by store), dropping non-members.
fn indices(owners: &[Vec<StoreId>], members: &[Member]) -> Vec<Vec<u16>> {
    let index = |store: &StoreId| members.binary_search_by_key(store, |m| m.store).ok().map(|i| i as u16);
    let distinct = |owners: &Vec<StoreId>| owners.iter().filter_map(index).collect::<BTreeSet<u16>>();
    owners.iter().map(|owners| distinct(owners).into_iter().collect()).collect()
}

#[cfg(test)]
mod tests;
