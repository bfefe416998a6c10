//! Orders a partition's primaries after a rebalance.
//!
//! A bucket whose n is below the replication factor uses the first n positions, so reordering primaries would change
//! that bucket's replicas without moving its data. Remaining primaries therefore keep their positions, and new ones
//! fill the vacancies. Only if the list gets shorter do the remaining ones move up, in order.

use super::super::super::id::{Partition, StoreId};
use super::super::rendezvous::rank;
use super::super::{Member, are_distinct};
use crate::sort::ColdSort;

/// Orders `owners` (distinct indices into `members`), given the `previous` primaries.
pub(super) fn seat(partition: Partition, owners: &[u16], previous: &[StoreId], members: &[Member]) -> Vec<StoreId> {
    debug_assert!(are_distinct(owners), "a store that is a primary twice would count twice in a quorum");
    debug_assert!(owners.iter().all(|&i| members[i as usize].weight > 0), "a member without weight holds nothing");
    let mut newcomers: Vec<&Member> = owners.iter().map(|&i| &members[i as usize]).collect();
    let mut places: Vec<Option<&Member>> = vec![None; owners.len()];
    let compact = previous.len() > owners.len();
    let mut survivors = 0;
    for (before, store) in previous.iter().enumerate() {
        if let Some(i) = newcomers.iter().position(|m| m.store == *store) {
            places[if compact { survivors } else { before }] = Some(newcomers.remove(i));
            survivors += 1;
        }
    }

    newcomers.cold_sort_by_key(|m| rank(partition, m));
    for place in 0..places.len() {
        if places[place].is_some() {
            continue;
        }
        // Prefer the least used zone so far, then the previous primary's zone, then rank.
        let left = previous.get(place).and_then(|store| zone_of(*store, members));
        let taken = |zone: &str| places[..place].iter().flatten().filter(|m| m.zone == zone).count();
        let best = (0..newcomers.len()).min_by_key(|&i| {
            let zone = newcomers[i].zone.as_str();
            (taken(zone), left != Some(zone))
        });
        places[place] = best.map(|i| newcomers.remove(i));
    }
    debug_assert!(newcomers.is_empty(), "every new primary has found a vacant position");
    places.into_iter().flatten().map(|m| m.store).collect()
}

/// `members` must be sorted by store.
fn zone_of(store: StoreId, members: &[Member]) -> Option<&str> {
    members.binary_search_by_key(&store, |m| m.store).ok().map(|i| members[i].zone.as_str())
}
