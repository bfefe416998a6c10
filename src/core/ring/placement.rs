//! Initial placement: the primaries of each partition in a new ring.
//!
//! Plain rendezvous hashing balances poorly: with 256 partitions, one node in ten would get a fifth too many. Instead
//! each member gets a *quota*, its fair share of all replicas (`share`), and each partition takes the highest-ranked
//! members (`rendezvous`) that have quota left. This is consistent hashing with bounded loads (Mirrokni, Thorup and
//! Zadimoghaddam, 2016) with no slack in the bounds.
//!
//! Guarantees:
//! - A partition's primaries are distinct, and in distinct zones if there are enough zones. Otherwise every zone has
//!   the same number of them, within one, unless it runs out of members.
//! - Every member and every zone holds its fair share, within one replica. Shares follow weights as far as the zone
//!   rule allows, and no store holds a partition twice: the only node in one of three zones holds everything, whatever
//!   its weight. A member of weight 0 holds nothing.
//! - The first n positions of a partition are spread over zones as evenly as possible.
//! - The result depends only on the set of members, not on their order or on the machine.
//!
//! Individual positions are balanced only statistically, which affects buckets whose n is below the replication factor.
//! Movement is not minimal either: quotas are exact, so removing a member also shifts some replicas that it did not
//! hold. An existing ring is therefore rebalanced by [`assign`](mod@super::assign), which moves the fewest replicas.

use super::super::id::Partition;
use super::Member;
use super::rendezvous::{Rank, rank};
use super::share::{FairShares, UNIT, fair};

/// Returns each partition's primaries in preference order, as indices into `members` (sorted by store).
pub(super) fn place(partitions: u32, replication: u8, members: &[Member]) -> Vec<Vec<u16>> {
    let fair = fair(partitions, replication, members);
    let replicas_free = fair.replicas - fair.zones.iter().map(|zone| zone.least).sum::<usize>();
    let mut zones = zones_with_quotas(partitions, fair);
    (0..partitions).map(|p| owners(p as u16, partitions - p, replicas_free, &mut zones, members)).collect()
}

/// A zone's remaining quotas.
struct Zone {
    /// The members that have a weight.
    owners: Vec<Owner>,
    /// The number of replicas of *every* partition in this zone.
    replicas_fixed: usize,
    /// How many more partitions must place one extra replica here.
    extra_left: u32,
}

#[derive(Clone, Copy)]
struct Owner {
    index: u16,
    /// The remaining quota.
    left: u32,
}

/// Rounds each member's share to its quota.
fn zones_with_quotas(partitions: u32, fair: FairShares) -> Vec<Zone> {
    // Rounding the running sum keeps each quota, and each zone's total, within one of its share.
    let mut running = 0;
    let mut round = |share: u64| {
        let before = (running + UNIT / 2) / UNIT;
        running += share;
        ((running + UNIT / 2) / UNIT - before) as u32
    };
    let zones = fair.zones.into_iter().map(|zone| {
        let quotas = zone.members.iter().zip(&zone.shares).map(|(&index, &share)| Owner { index, left: round(share) });
        let owners: Vec<Owner> = quotas.collect();
        let quota: u32 = owners.iter().map(|o| o.left).sum();
        Zone { owners, replicas_fixed: zone.least, extra_left: quota - zone.least as u32 * partitions }
    });
    zones.collect()
}

/// Chooses the primaries of partition `p`, the first of `partitions_left` unplaced ones, and charges their quotas.
///
/// This cannot fail. With r partitions left, no zone has more than r extra replicas left and no member a quota above r.
/// Those at exactly r are chosen first. The quotas sum to exactly what r partitions need, so there are never more such
/// members than positions, and never fewer candidates than positions (the Gale–Ryser theorem on 0-1 matrices, for
/// columns that differ by at most one).
fn owners(p: u16, partitions_left: u32, replicas_free: usize, zones: &mut [Zone], members: &[Member]) -> Vec<u16> {
    let partition = Partition(p);
    let mut candidates: Vec<Vec<(bool, Rank, usize)>> = zones
        .iter()
        .map(|zone| {
            let open = zone.owners.iter().enumerate().filter(|(_, owner)| owner.left > 0);
            let mut open: Vec<_> = open
                .map(|(i, owner)| (owner.left < partitions_left, rank(partition, &members[owner.index as usize]), i))
                .collect();
            open.sort_unstable();
            open
        })
        .collect();

    // The extra replicas go to the zones whose next candidate ranks highest.
    let mut extra: Vec<(bool, Rank, usize)> = zones
        .iter()
        .enumerate()
        .filter(|(_, zone)| zone.extra_left > 0)
        .map(|(z, zone)| (zone.extra_left < partitions_left, candidates[z][zone.replicas_fixed].1, z))
        .collect();
    extra.sort_unstable();
    extra.truncate(replicas_free);
    for (z, zone) in zones.iter_mut().enumerate() {
        let takes_extra = extra.iter().any(|&(_, _, taking)| taking == z);
        zone.extra_left -= u32::from(takes_extra);
        candidates[z].truncate(zone.replicas_fixed + usize::from(takes_extra));
    }

    // Each zone's best member first, then each zone's second best, so that every prefix is spread over zones.
    let mut places: Vec<(usize, Rank, u16)> = Vec::with_capacity(candidates.iter().map(Vec::len).sum());
    for (zone, mut chosen) in zones.iter_mut().zip(candidates) {
        chosen.sort_unstable_by_key(|&(_, rank, _)| rank);
        for (nth, (_, rank, i)) in chosen.into_iter().enumerate() {
            zone.owners[i].left -= 1;
            places.push((nth, rank, zone.owners[i].index));
        }
    }
    places.sort_unstable();
    places.into_iter().map(|(_, _, index)| index).collect()
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;
