//! Decides whether the next ring update can be delayed.

use std::collections::{BTreeMap, BTreeSet};

use super::{Facts, Target, arrivals};
use crate::id::{Partition, StoreId};
use crate::ring::{Motion, Slice};

/// Whether copying stays busy without a new ring: some partitions are being copied, and every store that expects more
/// still has at least half a `window` to copy.
///
/// A ring update costs each node a few milliseconds, during which requests wait, so the driver batches steps while this
/// is true.
pub fn copying_goes_on(slices: &[Slice], target: &Target, facts: &Facts, window: u32) -> bool {
    let (mut copying, mut expecting) = (BTreeMap::<StoreId, u32>::new(), BTreeSet::new());
    for (p, slice) in slices.iter().enumerate() {
        let partition = Partition(p as u16);
        match slice.motion {
            Some(Motion::Pending(_)) => {
                // A store that is down or has not seen the ring is not copying, and must not cause a delay.
                let copies =
                    |to| facts.has_acknowledged(to, slice.since) && !facts.has_arrived(to, partition, slice.since);
                let copying_now = arrivals(slice).filter(|(_, to, _)| copies(*to));
                copying_now.for_each(|(_, to, _)| *copying.entry(to).or_default() += 1);
            }
            Some(Motion::Switched(_)) => {}
            None => {
                expecting.extend(target.of(partition, slice).into_iter().filter(|store| !slice.owners.contains(store)));
            }
        }
    }
    !copying.is_empty() && expecting.iter().all(|store| copying.get(store).is_some_and(|left| *left >= window / 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Epoch;

    const SINCE: Epoch = Epoch { generation: 0, counter: 7 };

    /// Eight partitions move from store 1 to store 2; `pending` are pending, and `arrived` of those are copied.
    fn goes_on(pending: u16, arrived: u16) -> bool {
        goes_on_if(Some(SINCE), pending, arrived)
    }

    /// Like `goes_on`, with the epoch that store 2 has acknowledged.
    fn goes_on_if(acknowledged: Option<Epoch>, pending: u16, arrived: u16) -> bool {
        let (old, new) = (vec![StoreId(1)], vec![StoreId(2)]);
        let slice = |p| Slice {
            owners: old.clone(),
            motion: (p < pending).then(|| Motion::Pending(new.clone())),
            draining: vec![],
            since: SINCE,
        };
        let slices: Vec<Slice> = (0..8).map(slice).collect();
        let moves = (0..8).map(|p| (Partition(p), (old.clone(), new.clone()))).collect();
        let marks = (0..arrived).map(|p| (Partition(p), SINCE)).collect();
        let (arrived, live) = (BTreeMap::from([(StoreId(2), marks)]), BTreeMap::from([(StoreId(2), acknowledged)]));
        let facts = Facts { arrived, live, ..Facts::default() };
        copying_goes_on(&slices, &Target { moves, ..Target::default() }, &facts, 4)
    }

    #[test]
    fn ring_update_is_urgent_when_copying_runs_low() {
        assert!(!goes_on(0, 0), "nothing has begun");
        assert!(goes_on(4, 2), "half a window is left");
        assert!(!goes_on(4, 3), "less is");
        assert!(goes_on(8, 7), "nothing more is to come, and the last one is copied");
        assert!(!goes_on(8, 8), "everything has arrived");
        assert!(!goes_on_if(None, 8, 2), "it does not know yet that it is to copy");
    }
}
