//! Describes an assignment for operators: fair and actual loads, moves, and the lower bound on moves.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::super::super::id::{NodeId, StoreId};
use super::super::Member;
use super::super::share::{FairShares, UNIT, fair};
use super::fewest::{Fewest, fewest};
use super::{AssignError, checked};

/// A report on an assignment and the moves that lead to it. Loads are counted in replicas.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Explanation {
    pub partitions: u32,
    /// The replication factor.
    pub replication: u8,
    /// Replicas per partition; below `replication` if too few members have a weight.
    pub replicas: u8,
    /// The number of zones that the least spread partition spans.
    pub zones_least: u8,
    /// Current members and former members with replicas before or after, sorted by store.
    pub nodes: Vec<NodeShare>,
    /// The zones that have a weighted member, sorted by name.
    pub zones: Vec<ZoneShare>,
    /// The number of replicas to copy.
    pub moved: u64,
    pub fewest: Fewest,
    /// The largest difference between a member's load and its fair share. Below 1 for every result of
    /// [`assign`](super::assign).
    pub unfairness: f64,
}

/// One member's share and load. For a former member, `node` and `zone` are `None` and `weight` is 0.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeShare {
    pub store: StoreId,
    pub node: Option<NodeId>,
    pub zone: Option<String>,
    pub weight: u32,
    /// The share by weight alone, ignoring zones and the limit of one replica per partition.
    pub by_weight: f64,
    /// The share after applying those constraints.
    pub fair: f64,
    pub load: Load,
}

/// One zone's share and load.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ZoneShare {
    pub zone: String,
    /// The number of members that have a weight.
    pub members: usize,
    pub weight: u64,
    /// The share by weight alone.
    pub by_weight: f64,
    /// The share after applying the zone rule.
    pub fair: f64,
    /// The minimum number of each partition's replicas in this zone.
    pub least: u8,
    /// The maximum: `least` or `least + 1`.
    pub most: u8,
    pub forced: Forced,
    /// The sum over the members. A move within the zone counts as both arriving and leaving.
    pub load: Load,
}

/// The replica counts of a member or zone. `before + arriving = after + leaving`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Load {
    pub before: u64,
    pub after: u64,
    pub arriving: u64,
    pub leaving: u64,
}

/// Whether the zone rule overrides a zone's weight.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Forced {
    /// The share follows the weight, as far as other zones' bounds allow.
    No,
    /// The share is raised to the zone's minimum per partition.
    Up,
    /// The share is capped at the zone's maximum per partition.
    Down,
}

impl fmt::Display for Forced {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Forced::No => "in proportion to its weight",
            Forced::Up => "more than its weighted share: every partition needs replicas in this zone",
            Forced::Down => "less than its weighted share: replicas are spread across zones",
        })
    }
}

/// Describes the move from `previous` to `owners`, which need not come from [`assign`](super::assign). Pass the same
/// assignment twice to describe it alone. The zones and weights in `members` apply to both assignments.
pub fn explain(
    replication: u8,
    members: &[Member],
    previous: Option<&[Vec<StoreId>]>,
    owners: &[Vec<StoreId>],
) -> Result<Explanation, AssignError> {
    let partitions = u32::try_from(owners.len()).unwrap_or(u32::MAX);
    let members = checked(partitions, replication, members.to_vec())?;
    let nothing = vec![Vec::new(); owners.len()];
    let previous = previous.unwrap_or(&nothing);
    if previous.len() != owners.len() {
        return Err(AssignError::PreviousPartitions { previous: previous.len(), partitions });
    }

    let fair = fair(partitions, replication, &members);
    let loads = loads(previous, owners);
    let moved = loads.values().map(|load| load.arriving).sum();
    let nodes = nodes(&fair, &members, &loads, partitions);
    let unfairness = nodes.iter().map(|n| (n.load.after as f64 - n.fair).abs()).fold(0.0, f64::max);
    Ok(Explanation {
        partitions,
        replication,
        replicas: fair.replicas as u8,
        zones_least: zones_least(owners, &members),
        zones: zones(&fair, &members, &loads, partitions),
        fewest: fewest(&fair, &members, previous, moved),
        nodes,
        moved,
        unfairness,
    })
}

fn loads(previous: &[Vec<StoreId>], owners: &[Vec<StoreId>]) -> BTreeMap<StoreId, Load> {
    let mut loads: BTreeMap<StoreId, Load> = BTreeMap::new();
    for (before, after) in previous.iter().zip(owners) {
        let (before, after): (BTreeSet<_>, BTreeSet<_>) = (before.iter().collect(), after.iter().collect());
        for store in before.union(&after) {
            let load = loads.entry(**store).or_default();
            let (was, is) = (before.contains(store), after.contains(store));
            load.before += u64::from(was);
            load.after += u64::from(is);
            load.arriving += u64::from(is && !was);
            load.leaving += u64::from(was && !is);
        }
    }
    loads
}

fn nodes(fair: &FairShares, members: &[Member], loads: &BTreeMap<StoreId, Load>, partitions: u32) -> Vec<NodeShare> {
    let stranger = |store: &StoreId, load: &Load| NodeShare {
        store: *store,
        node: None,
        zone: None,
        weight: 0,
        by_weight: 0.0,
        fair: 0.0,
        load: *load,
    };
    let mut nodes: BTreeMap<StoreId, NodeShare> =
        loads.iter().map(|(store, load)| (*store, stranger(store, load))).collect();
    let by_weight = by_weight(fair, members, partitions);
    for member in members {
        let node = nodes.entry(member.store).or_insert_with(|| stranger(&member.store, &Load::default()));
        node.node = Some(member.node);
        node.zone = Some(member.zone.clone());
        node.weight = member.weight;
        node.by_weight = by_weight(member.weight.into());
    }
    for (&i, &share) in fair.zones.iter().flat_map(|zone| zone.members.iter().zip(&zone.shares)) {
        if let Some(node) = nodes.get_mut(&members[i as usize].store) {
            node.fair = replicas(share);
        }
    }
    nodes.into_values().collect()
}

fn zones(fair: &FairShares, members: &[Member], loads: &BTreeMap<StoreId, Load>, partitions: u32) -> Vec<ZoneShare> {
    let by_weight = by_weight(fair, members, partitions);
    let zone = fair.zones.iter().map(|zone| {
        let of = || zone.members.iter().map(|&i| &members[i as usize]);
        let weight = of().map(|m| u64::from(m.weight)).sum();
        let bound = |of_each: usize| of_each as u64 * u64::from(partitions) * UNIT;
        let (fair, by_weight) = (replicas(zone.share), by_weight(weight));
        let forced = if zone.share == bound(zone.least) && fair > by_weight {
            Forced::Up
        } else if zone.share == bound(zone.most) && fair < by_weight {
            Forced::Down
        } else {
            Forced::No
        };
        // Includes members without a weight, which may have held replicas before.
        let name = of().next().map(|m| m.zone.clone()).unwrap_or_default();
        let all = members.iter().filter(|m| m.zone == name).filter_map(|m| loads.get(&m.store));
        let load = all.fold(Load::default(), |sum, load| Load {
            before: sum.before + load.before,
            after: sum.after + load.after,
            arriving: sum.arriving + load.arriving,
            leaving: sum.leaving + load.leaving,
        });
        let (least, most) = (zone.least as u8, zone.most as u8);
        ZoneShare { zone: name, members: zone.members.len(), weight, by_weight, fair, least, most, forced, load }
    });
    zone.collect()
}

fn by_weight(fair: &FairShares, members: &[Member], partitions: u32) -> impl Fn(u64) -> f64 + use<> {
    let all: u64 = members.iter().map(|m| u64::from(m.weight)).sum();
    let places = fair.replicas as u64 * u64::from(partitions);
    move |weight| weight as f64 * places as f64 / all as f64
}

fn replicas(share: u64) -> f64 {
    share as f64 / UNIT as f64
}

fn zones_least(owners: &[Vec<StoreId>], members: &[Member]) -> u8 {
    let zone: BTreeMap<StoreId, &str> = members.iter().map(|m| (m.store, m.zone.as_str())).collect();
    let zones = |owners: &Vec<StoreId>| owners.iter().filter_map(|s| zone.get(s)).collect::<BTreeSet<_>>().len();
    owners.iter().map(zones).min().unwrap_or(0).min(usize::from(u8::MAX)) as u8
}

#[cfg(test)]
mod tests {
    use super::super::{Because, assign};
    use super::*;
    use crate::fixture::member;

    fn members(zones: &[&str]) -> Vec<Member> {
        zones.iter().enumerate().map(|(i, zone)| member(i as u128 + 1, zone, 1)).collect()
    }

    #[test]
    fn a_replacement_is_explained() {
        let mut members = members(&["a", "a", "b", "b"]);
        let before = assign(8, 2, &members, None).unwrap();
        members[3] = member(5, "b", 1);
        let after = assign(8, 2, &members, Some(&before)).unwrap();
        let explained = explain(2, &members, Some(&before), &after).unwrap();

        assert_eq!((explained.moved, explained.replicas, explained.zones_least), (4, 2, 2));
        assert_eq!(explained.fewest, Fewest { replicas: 4, because: Because::Partitions });
        assert_eq!(explained.unfairness, 0.0);
        let load = |before, after, arriving, leaving| Load { before, after, arriving, leaving };
        let nodes: Vec<_> = explained.nodes.iter().map(|n| (n.store.0, n.node.is_some(), n.fair, n.load)).collect();
        assert_eq!(
            nodes,
            [
                (1, true, 4.0, load(4, 4, 0, 0)),
                (2, true, 4.0, load(4, 4, 0, 0)),
                (3, true, 4.0, load(4, 4, 0, 0)),
                (4, false, 0.0, load(4, 0, 0, 4)),
                (5, true, 4.0, load(0, 4, 4, 0)),
            ]
        );
        let zones: Vec<_> = explained.zones.iter().map(|z| (z.zone.as_str(), z.forced, z.load)).collect();
        assert_eq!(zones, [("a", Forced::No, load(8, 8, 0, 0)), ("b", Forced::No, load(4, 8, 4, 0))]);
    }

    #[test]
    fn zone_constraints_are_reported() {
        let members = members(&["a", "a", "a", "b"]);
        let owners = assign(8, 2, &members, None).unwrap();
        let explained = explain(2, &members, Some(&owners), &owners).unwrap();
        let zones: Vec<_> = explained.zones.iter().map(|z| (z.by_weight, z.fair, z.least, z.most, z.forced)).collect();
        assert_eq!(zones, [(12.0, 8.0, 1, 1, Forced::Down), (4.0, 8.0, 1, 1, Forced::Up)]);
        assert_eq!((explained.moved, explained.fewest.replicas), (0, 0));
    }

    /// Partition 3 lacks a replica and member 3 is below its share, but member 3 already holds that partition.
    #[test]
    fn flow_gives_the_minimum_when_counting_does_not() {
        let owners = |of: &[&[u128]]| -> Vec<Vec<StoreId>> {
            of.iter().map(|owners| owners.iter().copied().map(StoreId).collect()).collect()
        };
        let members = members(&["a", "a", "a", "a"]);
        let before = owners(&[&[1, 4], &[2, 4], &[1, 2], &[3]]);
        let after = assign(4, 2, &members, Some(&before)).unwrap();
        let explained = explain(2, &members, Some(&before), &after).unwrap();
        assert_eq!(explained.moved, 2);
        assert_eq!(explained.fewest, Fewest { replicas: 2, because: Because::Flow });
        // Unnecessary moves are counted too: here the first two partitions swap primaries.
        let elsewhere = owners(&[&[4, 2], &[1, 4], &[1, 3], &[3, 2]]);
        let explained = explain(2, &members, Some(&before), &elsewhere).unwrap();
        assert_eq!((explained.moved, explained.fewest.replicas), (4, 2));
    }

    #[test]
    fn unfairness_is_reported() {
        let members = members(&["a", "b", "c"]);
        let owners = vec![vec![StoreId(1)], vec![StoreId(1)]];
        let explained = explain(1, &members, Some(&owners), &owners).unwrap();
        assert!((explained.unfairness - 4.0 / 3.0).abs() < 1e-9, "{explained:?}");
        assert_eq!(explained.fewest, Fewest { replicas: 1, because: Because::Leaving });
        let other = explain(1, &members, Some(&owners[..1]), &owners);
        assert_eq!(other, Err(AssignError::PreviousPartitions { previous: 1, partitions: 2 }));
    }
}
