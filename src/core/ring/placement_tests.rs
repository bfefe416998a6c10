use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::fixture::{even, members, moves, ring};
use crate::id::StoreId;

fn loads(placed: &[Vec<u16>], members: usize) -> Vec<u32> {
    let mut loads = vec![0; members];
    placed.iter().flatten().for_each(|&i| loads[i as usize] += 1);
    loads
}

fn placed_stores(partitions: u32, replication: u8, members: &[Member]) -> Vec<Vec<StoreId>> {
    let stores = |owners: Vec<u16>| owners.into_iter().map(|i| members[i as usize].store).collect();
    place(partitions, replication, members).into_iter().map(stores).collect()
}

fn some_members() -> impl Strategy<Value = Vec<Member>> {
    proptest::collection::vec((0u8..5, prop_oneof![Just(0u32), Just(1), 1u32..5, 1u32..1000]), 1..25)
        .prop_filter("somebody must own", |of| of.iter().any(|&(_, weight)| weight > 0))
        .prop_map(|of| members(&of))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn owners_are_distinct_and_spread_over_zones(members in some_members(), replication in 1u8..8, bits in 0u32..8) {
        let able = members.iter().filter(|m| m.weight > 0).count();
        let mut zone_sizes: BTreeMap<&str, usize> = BTreeMap::new();
        members.iter().filter(|m| m.weight > 0).for_each(|m| *zone_sizes.entry(&m.zone).or_default() += 1);
        for owners in place(1 << bits, replication, &members) {
            prop_assert_eq!(owners.len(), able.min(replication as usize));
            prop_assert_eq!(owners.iter().collect::<BTreeSet<_>>().len(), owners.len());
            prop_assert!(owners.iter().all(|&i| members[i as usize].weight > 0));
            // In every prefix, no zone has two more primaries than a zone with unused members.
            let mut used: BTreeMap<&str, usize> = zone_sizes.keys().map(|&zone| (zone, 0)).collect();
            for &i in &owners {
                *used.get_mut(members[i as usize].zone.as_str()).unwrap() += 1;
                let most = *used.values().max().unwrap();
                let least = used.iter().filter(|(zone, used)| **used < zone_sizes[*zone]).map(|(_, used)| *used).min();
                prop_assert!(most <= least.unwrap_or(most) + 1, "{:?}", used);
            }
        }
    }

    /// With one member per zone the zone rule never binds, so the fair share has a closed form.
    #[test]
    fn loads_are_fair(weights in proptest::collection::vec(1u32..20, 1..20), replication in 1u8..6, bits in 0u32..9) {
        let members = members(&weights.iter().enumerate().map(|(i, &w)| (i as u8, w)).collect::<Vec<_>>());
        let partitions = 1u32 << bits;
        let places = partitions as f64 * (replication as f64).min(members.len() as f64);
        let fair_at = |level: f64| weights.iter().map(move |&w| (w as f64 * level).min(partitions as f64));
        let (mut low, mut high) = (0.0, 2.0 * places);
        for _ in 0..100 {
            let middle = (low + high) / 2.0;
            if fair_at(middle).sum::<f64>() < places { low = middle } else { high = middle }
        }
        for (load, fair) in loads(&place(partitions, replication, &members), members.len()).iter().zip(fair_at(high)) {
            prop_assert!((*load as f64 - fair).abs() < 1.0 + 1e-6, "{} for {}", load, fair);
        }
    }

    /// If one member holds more per weight than another, beyond rounding, the zone rule must force it.
    #[test]
    fn loads_are_fair_within_and_between_zones(members in some_members(), replication in 1u8..8, bits in 0u32..8) {
        let partitions = 1u32 << bits;
        let placed = place(partitions, replication, &members);
        let loads = loads(&placed, members.len());
        let heavier = |a: (u32, u64), b: (u32, u64)| {
            (a.0 as f64 - 1.0) / a.1 as f64 > (b.0 as f64 + 1.0) / b.1 as f64 * (1.0 + 1e-9)
        };
        // zone → (size, load, weight)
        let mut zones: BTreeMap<&str, (usize, u32, u64)> = BTreeMap::new();
        for (member, &load) in members.iter().zip(&loads).filter(|(m, _)| m.weight > 0) {
            let zone = zones.entry(&member.zone).or_default();
            *zone = (zone.0 + 1, zone.1 + load, zone.2 + u64::from(member.weight));
            let neighbours = members.iter().zip(&loads).filter(|(m, _)| m.weight > 0 && m.zone == member.zone);
            for (other, &other_load) in neighbours {
                if other_load < partitions {
                    let (here, there) = ((load, member.weight.into()), (other_load, other.weight.into()));
                    prop_assert!(!heavier(here, there), "{:?}", loads);
                }
            }
        }
        // Deal one partition's replicas to the zones in rounds. A replica from an incomplete last round is optional.
        let (mut left, mut least) = (placed[0].len(), 0);
        loop {
            let takers = zones.values().filter(|zone| zone.0 > least).count();
            if takers == 0 || takers > left { break }
            (left, least) = (left - takers, least + 1);
        }
        let most = least + usize::from(left > 0);
        for a in zones.values().filter(|zone| zone.1 > (zone.0.min(least) as u32) * partitions) {
            for b in zones.values().filter(|zone| zone.1 < (zone.0.min(most) as u32) * partitions) {
                prop_assert!(!heavier((a.1, a.2), (b.1, b.2)), "{:?}", zones);
            }
        }
    }

    /// Equal members in equal zones differ by at most one.
    #[test]
    fn equal_members_have_equal_loads(zones in 1u8..6, per_zone in 1usize..6, replication in 1u8..8, bits in 0u32..9) {
        let members = even(zones as usize * per_zone, zones);
        let loads = loads(&place(1 << bits, replication, &members), members.len());
        prop_assert!(loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1, "{:?}", loads);
    }

    #[test]
    fn the_order_of_members_does_not_matter(members in some_members(), shuffled_by: u64) {
        let mut shuffled = members.clone();
        shuffled.sort_by_key(|m| xxhash_rust::xxh3::xxh3_64_with_seed(&m.store.0.to_be_bytes(), shuffled_by));
        prop_assert_eq!(ring(32, 3, &members), ring(32, 3, &shuffled));
    }

    /// The cost of exact quotas: with up to 30 equal nodes, a leave moves that node's replicas plus at most 5% of all
    /// replicas (measured: 1% with 6 nodes, 2% with 15, 4% with 30).
    #[test]
    fn a_leaver_moves_little_more_than_its_own(nodes in 4usize..=30, gone in 0usize..30) {
        let (members, gone) = (even(nodes, nodes as u8), gone % nodes);
        let before = placed_stores(256, 3, &members);
        let owned = before.iter().flatten().filter(|s| **s == members[gone].store).count();
        let mut fewer = members.clone();
        fewer.remove(gone);
        let moved = moves(&before, &placed_stores(256, 3, &fewer));
        prop_assert!(moved >= owned && moved <= owned + 3 * 256 / 20, "{} moved for {} owned", moved, owned);
    }
}

#[test]
fn three_nodes_own_everything_three_times() {
    let placed = place(256, 3, &even(3, 1));
    assert_eq!(loads(&placed, 3), [256; 3]);
    let first: Vec<Vec<u16>> = placed.iter().map(|owners| vec![owners[0]]).collect();
    // 85 each, standard deviation 7.5.
    assert!(loads(&first, 3).iter().all(|load| load.abs_diff(85) < 38), "{:?}", loads(&first, 3));
}

#[test]
fn the_only_node_of_a_zone_owns_everything_when_every_zone_is_needed() {
    let members = members(&[(0, 100), (0, 100), (1, 100), (1, 100), (2, 1)]);
    assert_eq!(loads(&place(64, 3, &members), 5), [32, 32, 32, 32, 64]);
}
