//! The routing information for one partition.

use crate::id::{Epoch, Partition, StoreId};

/// The stores that a request for a partition involves, at one epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Route {
    pub partition: Partition,
    /// The epoch of the partition's last change. Every message of the request carries it.
    pub since: Epoch,
    /// The primaries that serve reads and assign dots, in preference order.
    pub owners: Vec<StoreId>,
    /// During a transfer, the second set of primaries, in which a write also needs a quorum. Otherwise empty.
    pub others: Vec<StoreId>,
    /// The other members in fallback order, leaving members last. Excludes stores that are draining this partition or
    /// are about to leave the ring.
    pub strangers: Vec<StoreId>,
}

impl Route {
    /// Up to `n` of the primaries that serve reads.
    #[inline]
    pub fn owners(&self, n: u8) -> &[StoreId] {
        &self.owners[..self.owners.len().min(n as usize)]
    }

    /// Up to `n` of the second set of primaries.
    #[inline]
    pub fn others(&self, n: u8) -> &[StoreId] {
        &self.others[..self.others.len().min(n as usize)]
    }

    /// Whether `store` is among the first `n` of either set.
    #[inline]
    pub fn is_owner(&self, store: StoreId, n: u8) -> bool {
        self.owners(n).contains(&store) || self.others(n).contains(&store)
    }

    /// The fallbacks for a bucket with `n` replicas, best first. Primaries beyond `n` lead, because they already hold
    /// the partition.
    pub fn fallbacks(&self, n: u8) -> impl Iterator<Item = StoreId> {
        let has_more = self.owners.len().max(self.others.len()) > usize::from(n);
        let primaries = has_more.then(|| self.owners.iter().chain(&self.others)).into_iter().flatten();
        let beyond_n = primaries.copied().filter(move |&store| !self.is_owner(store, n));
        let beyond_n = beyond_n.enumerate().filter(move |&(i, store)| {
            let earlier = self.owners.iter().chain(&self.others).copied().filter(|&s| !self.is_owner(s, n));
            earlier.take(i).all(|other| other != store)
        });
        beyond_n.map(|(_, store)| store).chain(self.strangers.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::stores;

    #[test]
    fn a_fallback_is_in_neither_set() {
        let route = Route {
            partition: Partition(0),
            since: Epoch::default(),
            owners: stores(&[1, 2, 3]),
            others: stores(&[1, 4, 3]),
            strangers: stores(&[6, 5]),
        };
        assert_eq!(route.fallbacks(3).collect::<Vec<_>>(), stores(&[6, 5]));
        assert_eq!(route.fallbacks(2).collect::<Vec<_>>(), stores(&[3, 6, 5]));
        assert_eq!(route.fallbacks(1).collect::<Vec<_>>(), stores(&[2, 3, 4, 6, 5]));
        assert!(route.is_owner(StoreId(4), 2) && !route.is_owner(StoreId(3), 2));
    }
}
