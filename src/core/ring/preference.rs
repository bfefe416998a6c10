//! Preference lists: the order in which a key's replicas are contacted.
//!
//! The primaries come first. If one is down, a fallback replaces it: a primary beyond the bucket's n if there is one,
//! because it already holds the partition for other buckets, and then the other members in the partition's rendezvous
//! order. Each partition has its own order, so a failed node's load spreads over all the others. Fallback order ignores
//! zones, because hints are temporary.

use super::super::id::{Partition, StoreId};
use super::rendezvous::{Rank, rank};
use super::{Member, Ring, Route, Slice, StandIn};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PreferenceList {
    /// The first n primaries, in preference order.
    pub primaries: Vec<StoreId>,
    /// The other members in fallback order, starting with the primaries beyond n.
    pub fallbacks: Vec<StoreId>,
}

impl Ring {
    /// The preference list of a partition for a bucket with `n` replicas. Omits draining members. Most requests need
    /// only the cheaper [`Ring::primaries`].
    pub fn preference(&self, partition: Partition, n: u8) -> PreferenceList {
        PreferenceList {
            primaries: self.primaries(partition, n).collect(),
            fallbacks: self.fallbacks(partition, n).collect(),
        }
    }

    /// Up to `n` of the primaries that serve reads, in preference order. Does not allocate.
    pub fn primaries(&self, partition: Partition, n: u8) -> impl ExactSizeIterator<Item = StoreId> + Clone {
        self.owners(partition).take(n as usize).map(|member| member.store)
    }

    /// See [`Route::fallbacks`].
    pub fn fallbacks(&self, partition: Partition, n: u8) -> impl Iterator<Item = StoreId> {
        self.route(partition).fallbacks(n).collect::<Vec<_>>().into_iter()
    }

    /// Computes a partition's route. Ranks every member: a few microseconds for ten members, a hundred for a thousand.
    pub fn route(&self, partition: Partition) -> Route {
        let Slice { owners, motion, draining, since } = self.slice(partition);
        let others = motion.map_or(vec![], |motion| motion.others().to_vec());
        let is_stranger = |m: &&Member| {
            m.stands_in != StandIn::Never
                && ![&owners, &others, &draining].into_iter().any(|known| known.contains(&m.store))
        };
        let mut ranked: Vec<(StandIn, Rank, StoreId)> =
            self.members().iter().filter(is_stranger).map(|m| (m.stands_in, rank(partition, m), m.store)).collect();
        ranked.sort_unstable();
        let strangers = ranked.into_iter().map(|(.., store)| store).collect();
        Route { partition, since, owners, others, strangers }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::fixture::{member, ring};

    proptest! {
        #[test]
        fn names_every_member_once(
            weights in proptest::collection::vec(0u32..4, 1..12), replication in 1u8..6, n in 1u8..8,
        ) {
            let members: Vec<Member> =
                weights.iter().enumerate().map(|(i, &w)| member(i as u128 + 1, "z", w)).collect();
            prop_assume!(weights.iter().any(|&w| w > 0));
            let ring = ring(16, replication, &members);
            for p in (0..16).map(Partition) {
                let list = ring.preference(p, n);
                let owners: Vec<StoreId> = ring.owners(p).map(|m| m.store).collect();
                let named: Vec<StoreId> = list.primaries.iter().chain(&list.fallbacks).copied().collect();
                prop_assert!(named.starts_with(&owners));
                prop_assert_eq!(list.primaries.len(), owners.len().min(n as usize));
                let mut sorted = named.clone();
                sorted.sort();
                prop_assert_eq!(sorted, members.iter().map(|m| m.store).collect::<Vec<_>>());
                let weightless = |s: &&StoreId| ring.member(**s).is_some_and(|m| m.weight == 0);
                let last = named.iter().rev().take_while(weightless).count();
                prop_assert_eq!(last, weights.iter().filter(|&&w| w == 0).count());
            }
        }

        /// Two fallbacks keep their relative order when another member leaves.
        #[test]
        fn fallbacks_keep_their_sequence(count in 5u128..15, gone in 0usize..15) {
            let members: Vec<Member> = (1..=count).map(|i| member(i, "z", 1)).collect();
            let mut fewer = members.clone();
            let gone = fewer.remove(gone % members.len()).store;
            let (before, after) = (ring(16, 3, &members), ring(16, 3, &fewer));
            for p in (0..16).map(Partition) {
                let mut stayed: Vec<StoreId> = before.fallbacks(p, 3).collect();
                let mut later: Vec<StoreId> = after.fallbacks(p, 3).collect();
                stayed.retain(|s| *s != gone && later.contains(s));
                later.retain(|s| stayed.contains(s));
                prop_assert_eq!(stayed, later);
            }
        }
    }

    /// The first fallbacks of 1,024 partitions are spread evenly, within five standard deviations.
    #[test]
    fn a_dead_node_s_load_spreads_over_all_others() {
        let members: Vec<Member> = (1..=9).map(|i| member(i, "z", 1)).collect();
        let ring = ring(1024, 1, &members);
        let mut stands_in = [0i32; 10];
        for p in (0..1024).map(Partition) {
            stands_in[ring.fallbacks(p, 1).next().unwrap().0 as usize] += 1;
        }
        let expected = 1024 / 9;
        assert!(stands_in[1..].iter().all(|count| (count - expected).abs() <= 53), "{stands_in:?}");
    }

    #[test]
    fn leaving_member_is_the_last_fallback_and_then_none() {
        let with = |stands_in| {
            let mut members: Vec<Member> = (1..=5).map(|i| member(i, "z", 1)).collect();
            members[4] = Member { weight: 0, stands_in, ..members[4].clone() };
            // A guest ranks before a leaving member.
            members[3].weight = 0;
            ring(16, 2, &members)
        };
        let fallbacks = |stands_in| {
            let ring = with(stands_in);
            (0..16).map(move |p| ring.preference(Partition(p), 2).fallbacks).collect::<Vec<_>>()
        };
        assert!(fallbacks(StandIn::InTurn).iter().any(|order| order[2] != StoreId(5)));
        assert!(fallbacks(StandIn::Last).iter().all(|order| order.len() == 3 && order[2] == StoreId(5)));
        assert!(fallbacks(StandIn::Never).iter().all(|order| order.len() == 2 && !order.contains(&StoreId(5))));
    }
}
