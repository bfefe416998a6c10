//! Fair shares: how many replicas each member should hold, given weights and zones.
//!
//! The *zone rule* gives each zone the same number of a partition's replicas, within one, unless a zone runs out of
//! members. Subject to that, shares are proportional to weights. A member can hold a partition only once and a zone has
//! lower and upper bounds, so shares are computed by water-filling: what one member or zone cannot take is spread over
//! the others by weight.
//!
//! Shares are fractional. An assignment that rounds each share up or down always exists: the shares are a feasible
//! fractional flow, and a network with integer capacities then also has an integral one.

use std::collections::BTreeMap;

use super::Member;

/// One replica in fixed point. Integer arithmetic gives the same shares on every machine, accurate to two units.
pub(super) const UNIT: u64 = 1 << 32;

/// The per-zone bounds and fair shares of a cluster.
pub(super) struct FairShares {
    /// Replicas per partition: the replication factor, or the number of members with a weight if that is lower.
    pub replicas: usize,
    /// Sorted by zone name.
    pub zones: Vec<FairZone>,
}

pub(super) struct FairZone {
    /// Indices of the zone's members that have a weight.
    pub members: Vec<u16>,
    /// The minimum number of each partition's replicas in this zone.
    pub least: usize,
    /// The maximum: `least` or `least + 1`.
    pub most: usize,
    /// The zone's share, in [`UNIT`]s.
    pub share: u64,
    /// The share of each of `members`, in [`UNIT`]s. They sum to `share`.
    pub shares: Vec<u64>,
}

/// Groups the members by zone and divides `partitions * replication` replicas among them.
pub(super) fn fair(partitions: u32, replication: u8, members: &[Member]) -> FairShares {
    let mut by_zone: BTreeMap<&str, Vec<u16>> = BTreeMap::new();
    for (i, member) in members.iter().enumerate().filter(|(_, m)| m.weight > 0) {
        by_zone.entry(&member.zone).or_default().push(i as u16);
    }
    let sizes: Vec<usize> = by_zone.values().map(Vec::len).collect();
    let replicas = usize::from(replication).min(sizes.iter().sum());
    // Every zone holds `level` replicas of a partition, and some of the larger zones hold one more.
    let filled = |level: usize| sizes.iter().map(|&size| size.min(level)).sum::<usize>();
    let level = (0..=replicas).rev().find(|&level| filled(level) <= replicas).unwrap_or(0);
    let level_most = if filled(level) == replicas { level } else { level + 1 };

    let weight = |i: u16| u64::from(members[i as usize].weight);
    let every_partition = u64::from(partitions) * UNIT;
    let claims: Vec<Claim> = by_zone
        .values()
        .map(|zone| Claim {
            weight: zone.iter().map(|&i| weight(i)).sum(),
            least: zone.len().min(level) as u64 * every_partition,
            most: zone.len().min(level_most) as u64 * every_partition,
        })
        .collect();
    let zone_shares = divide(replicas as u64 * every_partition, &claims);
    let zones = by_zone.into_values().zip(zone_shares).map(|(members, share)| {
        let claims: Vec<Claim> =
            members.iter().map(|&i| Claim { weight: weight(i), least: 0, most: every_partition }).collect();
        let (least, most) = (members.len().min(level), members.len().min(level_most));
        FairZone { least, most, share, shares: divide(share, &claims), members }
    });
    FairShares { replicas, zones: zones.collect() }
}

/// A weighted claim on a total, with inclusive bounds.
#[derive(Clone, Copy, Debug)]
struct Claim {
    weight: u64,
    least: u64,
    most: u64,
}

/// Divides `total` among the claims in proportion to their weights, within their bounds. The parts sum to `total`, and
/// each is within 1 of its exact share. `total` must lie between the sums of the bounds, and weights must be positive.
///
/// Each round divides the remainder among the unsettled claims and then fixes the violations of whichever bound is
/// violated more in total, since those stay violated. (The rule that sizes CSS flex items: W3C CSS Flexible Box Layout,
/// 9.7.)
fn divide(total: u64, claims: &[Claim]) -> Vec<u64> {
    let mut settled: Vec<Option<u64>> = vec![None; claims.len()];
    loop {
        let left = total - settled.iter().flatten().sum::<u64>();
        let open = || claims.iter().zip(&settled).filter(|(_, s)| s.is_none()).map(|(claim, _)| claim);
        let weights: u128 = open().map(|c| u128::from(c.weight)).sum();
        if weights == 0 {
            return settled.into_iter().flatten().collect();
        }
        // Scaled by `weights` to stay exact.
        let part = |claim: &Claim| u128::from(claim.weight) * u128::from(left);
        let too_little = |claim: &Claim| (u128::from(claim.least) * weights).saturating_sub(part(claim));
        let too_much = |claim: &Claim| part(claim).saturating_sub(u128::from(claim.most) * weights);
        let (lacking, exceeding): (u128, u128) =
            open().fold((0, 0), |(l, e), claim| (l + too_little(claim), e + too_much(claim)));

        let mut reached = 0; // the sum of the parts so far, exact
        for (claim, settled) in claims.iter().zip(&mut settled).filter(|(_, s)| s.is_none()) {
            if lacking == 0 && exceeding == 0 {
                let before = reached / weights;
                reached += part(claim);
                *settled = Some((reached / weights - before) as u64);
            } else if lacking >= exceeding && too_little(claim) > 0 {
                *settled = Some(claim.least);
            } else if exceeding >= lacking && too_much(claim) > 0 {
                *settled = Some(claim.most);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn claim(weight: u64, least: u64, most: u64) -> Claim {
        Claim { weight, least, most }
    }

    fn claims_and_total() -> impl Strategy<Value = (Vec<Claim>, u64)> {
        let claim = (1u64..=u32::MAX as u64, 0u64..1000, 0u64..1000).prop_map(|(w, a, b)| claim(w, a.min(b), a.max(b)));
        proptest::collection::vec(claim, 1..12).prop_flat_map(|claims| {
            let (least, most) = claims.iter().fold((0, 0), |(l, m), c| (l + c.least, m + c.most));
            (Just(claims), least..=most)
        })
    }

    proptest! {
        /// The parts have the form clamp(weight × level): if one claim has more per weight than another, it is at its
        /// lower bound or the other is at its upper bound.
        #[test]
        fn is_level((claims, total) in claims_and_total()) {
            let parts = divide(total, &claims);
            prop_assert_eq!(parts.iter().sum::<u64>(), total);
            for (claim, &part) in claims.iter().zip(&parts) {
                prop_assert!((claim.least..=claim.most).contains(&part));
            }
            for (high, &high_part) in claims.iter().zip(&parts).filter(|(c, p)| **p > c.least) {
                for (low, &low_part) in claims.iter().zip(&parts).filter(|(c, p)| **p < c.most) {
                    let lowest_level = (high_part - 1) as f64 / high.weight as f64;
                    let highest_level = (low_part + 1) as f64 / low.weight as f64;
                    prop_assert!(lowest_level < highest_level * (1.0 + 1e-12), "{:?} {:?}", claims, parts);
                }
            }
        }
    }

    #[test]
    fn bounds_hand_over_to_the_others() {
        assert_eq!(divide(60, &[claim(1, 0, 99), claim(2, 0, 99), claim(3, 0, 99)]), [10, 20, 30]);
        assert_eq!(divide(60, &[claim(1, 0, 99), claim(2, 0, 99), claim(3, 0, 15)]), [15, 30, 15]);
        assert_eq!(divide(60, &[claim(1, 30, 99), claim(2, 0, 99), claim(3, 0, 99)]), [30, 12, 18]);
        assert_eq!(divide(60, &[claim(1, 30, 99), claim(2, 0, 99), claim(3, 0, 15)]), [30, 15, 15]);
        assert_eq!(divide(10, &[claim(1, 0, 99); 3]).iter().sum::<u64>(), 10);
        assert_eq!(divide(0, &[]), [0; 0]);
    }
}
