//! Chooses the stores from which a new primary copies a partition.
//!
//! The new primary inherits its predecessor's role in past quorums, so it needs every write that the predecessor
//! acknowledged. It copies from the predecessor if possible. Otherwise it copies from all other primaries, because it
//! is unknown which of them also acknowledged each write. A permanently lost store is not waited for, and data that
//! only it had is gone. An empty set of sources never completes a transfer to a store that has no copy.
//!
//! If the list gets shorter, each remaining primary inherits the role of all others, and copies from all of them. It
//! can do without one departing primary that is not usable, just as a new primary can do without its predecessor.

use std::collections::BTreeSet;

use crate::id::StoreId;
use crate::mutant;
use crate::ring::{Motion, Slice};

/// Whether a store can be a source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// It is live and has every write that it acknowledged.
    Good,
    Down,
    /// It may have lost acknowledged writes and has not been repaired yet.
    NeedsSync,
    /// Its data is permanently lost: it was replaced, or an operator declared it lost.
    Lost,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Sources {
    /// Copy everything from each of these. Never empty.
    From(Vec<StoreId>),
    /// Wait, because these stores are needed and are not usable.
    Waiting(Vec<(StoreId, Condition)>),
    /// No primary is left to copy from. An operator must intervene.
    Nobody,
}

/// The preference list position that `store` is moving into, if any.
pub fn arrival_place(slice: &Slice, store: StoreId) -> Option<usize> {
    let Some(Motion::Pending(arriving)) = &slice.motion else { return None };
    let place = arriving.iter().position(|&member| member == store)?;
    (slice.owners.get(place) != Some(&store) || slice.is_shrinking()).then_some(place)
}

/// The sources for `store`, which is moving into position `place`.
pub fn sources(slice: &Slice, store: StoreId, place: usize, condition: impl Fn(StoreId) -> Condition) -> Sources {
    let is_unusable = |owner: &StoreId| matches!(condition(*owner), Condition::Down | Condition::NeedsSync);
    let predecessor = match slice.is_shrinking() {
        true => slice.owners.iter().copied().filter(is_unusable).find(|owner| !slice.others().contains(owner)),
        false => predecessor(slice, store, place),
    };
    if let Some(predecessor) = predecessor
        && condition(predecessor) == Condition::Good
    {
        return Sources::From(vec![predecessor]);
    }
    let is_lost = |owner| condition(owner) == Condition::Lost;
    let remaining = remaining(slice, store, predecessor, is_lost);
    let predecessor = predecessor.filter(|&owner| !is_lost(owner));
    let unfit: Vec<_> = remaining.iter().map(|&owner| (owner, condition(owner))).collect();
    let unfit: Vec<_> = unfit.into_iter().filter(|(_, condition)| *condition != Condition::Good).collect();
    match (remaining.is_empty(), predecessor) {
        // No other primary has the data, so wait for the predecessor to return.
        (true, Some(predecessor)) => Sources::Waiting(vec![(predecessor, condition(predecessor))]),
        (true, None) => Sources::Nobody,
        (false, _) if unfit.is_empty() => Sources::From(remaining),
        (false, predecessor) => {
            let predecessor = predecessor.map(|owner| (owner, condition(owner)));
            Sources::Waiting(predecessor.into_iter().chain(unfit).collect())
        }
    }
}

/// Whether the completed transfers from `done` give `store` all data that is not lost.
pub fn has_arrived(
    slice: &Slice,
    store: StoreId,
    place: usize,
    done: &BTreeSet<StoreId>,
    is_lost: impl Fn(StoreId) -> bool,
) -> bool {
    let predecessor = predecessor(slice, store, place);
    if predecessor.is_some_and(|owner| done.contains(&owner))
        || place >= slice.owners.len() && mutant!(ReadAddedReplicaEarly)
    {
        return true;
    }
    // A primary moves up when the list gets shorter. If all others are lost, it already has everything that is left.
    if slice.owners.contains(&store) && slice.owners.iter().all(|&owner| owner == store || is_lost(owner)) {
        return true;
    }
    let remaining = remaining(slice, store, predecessor, is_lost);
    !remaining.is_empty() && remaining.iter().all(|owner| done.contains(owner))
}

/// The store currently at `place`. A newly added position has none, nor has one of a shorter list.
fn predecessor(slice: &Slice, store: StoreId, place: usize) -> Option<StoreId> {
    slice.owners.get(place).copied().filter(|&owner| owner != store && !slice.is_shrinking())
}

fn remaining(
    slice: &Slice,
    store: StoreId,
    predecessor: Option<StoreId>,
    is_lost: impl Fn(StoreId) -> bool,
) -> Vec<StoreId> {
    let others = slice.owners.iter().copied();
    others.filter(|&owner| owner != store && Some(owner) != predecessor && !is_lost(owner)).collect()
}

#[cfg(test)]
mod tests {
    use super::Condition::{Down, Good, Lost, NeedsSync};
    use super::*;
    use crate::fixture::stores;

    const NEW: StoreId = StoreId(9);

    fn pending(owners: &[u128], arriving: &[u128]) -> Slice {
        Slice { motion: Some(Motion::Pending(stores(arriving))), ..Slice::at_rest(stores(owners)) }
    }

    fn from(slice: &Slice, conditions: &[(u128, Condition)]) -> Sources {
        let place = arrival_place(slice, NEW).expect("it arrives");
        sources(slice, NEW, place, |store| {
            conditions.iter().find(|(s, _)| StoreId(*s) == store).map_or(Good, |(_, condition)| *condition)
        })
    }

    #[test]
    fn only_a_store_with_a_new_position_arrives() {
        let slice = pending(&[1, 2, 3], &[1, 9, 3]);
        let place = |store| arrival_place(&slice, StoreId(store));
        assert_eq!((place(9), place(1), place(2), place(7)), (Some(1), None, None, None));
        assert_eq!(arrival_place(&Slice::at_rest(stores(&[9])), NEW), None);
        let switched = Slice { motion: Some(Motion::Switched(stores(&[9]))), ..Slice::at_rest(stores(&[1])) };
        assert_eq!(arrival_place(&switched, NEW), None);
    }

    #[test]
    fn the_source_is_the_predecessor_or_all_other_primaries() {
        let slice = pending(&[1, 2, 3], &[1, 9, 3]);
        assert_eq!(from(&slice, &[]), Sources::From(stores(&[2])));
        assert_eq!(from(&slice, &[(1, Down), (3, Down)]), Sources::From(stores(&[2])), "it alone is enough");
        assert_eq!(from(&slice, &[(2, Down)]), Sources::From(stores(&[1, 3])));
        assert_eq!(from(&slice, &[(2, NeedsSync)]), Sources::From(stores(&[1, 3])));
        let waiting = Sources::Waiting(vec![(StoreId(2), Down), (StoreId(3), NeedsSync)]);
        assert_eq!(from(&slice, &[(2, Down), (3, NeedsSync)]), waiting, "one of the others is not enough");
    }

    #[test]
    fn lost_stores_are_not_waited_for() {
        let slice = pending(&[1, 2, 3], &[1, 9, 3]);
        assert_eq!(from(&slice, &[(2, Lost), (3, Lost)]), Sources::From(stores(&[1])));
        assert_eq!(from(&slice, &[(2, Down), (3, Lost)]), Sources::From(stores(&[1])));
        let waiting = Sources::Waiting(vec![(StoreId(1), Down)]);
        assert_eq!(from(&slice, &[(1, Down), (2, Lost), (3, Lost)]), waiting);
    }

    #[test]
    fn a_new_position_copies_from_all_primaries() {
        let slice = pending(&[1, 2], &[1, 2, 9]);
        assert_eq!(from(&slice, &[]), Sources::From(stores(&[1, 2])));
        assert_eq!(from(&slice, &[(1, Down)]), Sources::Waiting(vec![(StoreId(1), Down)]));
    }

    #[test]
    fn an_empty_source_set_never_completes() {
        let alone = pending(&[1], &[9]);
        assert_eq!(from(&alone, &[(1, Down)]), Sources::Waiting(vec![(StoreId(1), Down)]));
        let nothing = pending(&[], &[9]);
        assert_eq!(from(&nothing, &[]), Sources::Nobody);
        assert_eq!(from(&alone, &[(1, Lost)]), Sources::Nobody);
        assert_eq!(from(&pending(&[1, 2], &[9, 2]), &[(1, Lost), (2, Lost)]), Sources::Nobody);
        for slice in [alone, nothing] {
            assert!(!has_arrived(&slice, NEW, 0, &BTreeSet::new(), |_| false));
            assert!(!has_arrived(&slice, NEW, 0, &BTreeSet::new(), |_| true));
        }
    }

    #[test]
    fn the_last_primary_moves_up_without_a_source() {
        let slice = pending(&[1, 2, 9], &[9, 4]);
        let arrived = |lost: &[u128]| has_arrived(&slice, NEW, 0, &BTreeSet::new(), |store| lost.contains(&store.0));
        assert_eq!([arrived(&[]), arrived(&[1]), arrived(&[2]), arrived(&[1, 2])], [false, false, false, true]);
    }

    #[test]
    fn it_has_arrived_with_its_predecessor_or_with_all_others() {
        let slice = pending(&[1, 2, 3], &[1, 9, 3]);
        let arrived = |done: &[u128], lost: &[u128]| {
            has_arrived(&slice, NEW, 1, &stores(done).into_iter().collect(), |store| lost.contains(&store.0))
        };
        assert_eq!([arrived(&[], &[]), arrived(&[1], &[]), arrived(&[3], &[2])], [false; 3]);
        assert_eq!([arrived(&[2], &[]), arrived(&[1, 3], &[2]), arrived(&[1], &[2, 3])], [true; 3]);
    }

    #[test]
    fn a_shorter_list_copies_from_all_primaries() {
        for slice in [pending(&[9, 2, 3, 4], &[9, 2]), pending(&[2, 3, 4, 9], &[2, 9])] {
            assert_eq!(from(&slice, &[]), Sources::From(stores(&[2, 3, 4])));
            assert_eq!(from(&slice, &[(4, Down)]), Sources::From(stores(&[2, 3])));
            assert_eq!(from(&slice, &[(3, Lost), (4, Down)]), Sources::From(stores(&[2])));
            assert!(matches!(from(&slice, &[(3, Down), (4, Down)]), Sources::Waiting(_)));
            assert!(matches!(from(&slice, &[(2, NeedsSync)]), Sources::Waiting(_)));
            let place = arrival_place(&slice, NEW).unwrap();
            let arrived =
                |done: &[u128]| has_arrived(&slice, NEW, place, &stores(done).into_iter().collect(), |_| false);
            assert_eq!([arrived(&[3]), arrived(&[2, 3]), arrived(&[2, 3, 4])], [false, false, true]);
        }
    }
}
