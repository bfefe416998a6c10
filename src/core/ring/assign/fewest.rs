//! Lower bounds on the number of replicas that a rebalance must move.
//!
//! Three counting arguments give bounds that an operator can check without trusting the solver: members below their
//! share must gain replicas, members that left or are above their share must give some up, and partitions with too few
//! replicas or zones must gain some. If the assignment reaches none of these bounds, the solver's minimum is reported.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::super::super::id::StoreId;
use super::super::Member;
use super::super::share::{FairShares, FairZone, UNIT};
use super::indices;
use super::network::Network;
use super::settle::settle;

/// The fewest replicas that must move for every member to hold its fair share under the zone rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Fewest {
    pub replicas: u64,
    pub because: Because,
}

/// The argument that proves the minimum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Because {
    /// The members' total shortfall from their fair shares, rounded down.
    Lacking,
    /// The replicas on departed members or above the fair shares, rounded up.
    Leaving,
    /// The replicas that partitions lack, overall or in a zone.
    Partitions,
    /// No counting bound is tight; the minimum is the cost of an optimal flow.
    Flow,
}

impl fmt::Display for Because {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Because::Lacking => "members below their fair share need that many replicas",
            Because::Leaving => "members that left or exceed their fair share must give up that many replicas",
            Because::Partitions => "partitions with too few replicas or zones need that many new replicas",
            Because::Flow => "the minimum-cost flow through partitions, zones and members moves that many replicas",
        })
    }
}

/// The fewest moves from `previous`. `moved` is the move count of some fair assignment.
pub(super) fn fewest(fair: &FairShares, members: &[Member], previous: &[Vec<StoreId>], moved: u64) -> Fewest {
    let before = indices(previous, members);
    // `max_by_key` reports the last of equal bounds.
    let bounds = [
        (leaving(fair, &before), Because::Leaving),
        (lacking(fair, &before), Because::Lacking),
        (partitions(fair, &before), Because::Partitions),
    ];
    match bounds.into_iter().max_by_key(|&(replicas, _)| replicas) {
        Some((replicas, because)) if replicas >= moved => Fewest { replicas, because },
        _ => {
            let mut network = Network::new(fair, before);
            settle(&mut network);
            Fewest { replicas: network.moved(), because: Because::Flow }
        }
    }
}

/// Each weighted member's previous replica count, and its share in [`UNIT`]s.
fn held<'a>(fair: &'a FairShares, before: &[Vec<u16>]) -> impl Iterator<Item = (u64, u64)> + 'a {
    let mut held = vec![0; usize::from(u16::MAX) + 1];
    before.iter().flatten().for_each(|&i| held[usize::from(i)] += 1);
    let shares = fair.zones.iter().flat_map(|zone| zone.members.iter().zip(&zone.shares));
    shares.map(move |(&i, &share)| (held[usize::from(i)], share))
}

fn lacking(fair: &FairShares, before: &[Vec<u16>]) -> u64 {
    held(fair, before).map(|(held, share)| (share / UNIT).saturating_sub(held)).sum()
}

fn leaving(fair: &FairShares, before: &[Vec<u16>]) -> u64 {
    let stay: u64 = held(fair, before).map(|(held, share)| held.min(share.div_ceil(UNIT))).sum();
    (fair.replicas as u64 * before.len() as u64).saturating_sub(stay)
}

fn partitions(fair: &FairShares, before: &[Vec<u16>]) -> u64 {
    let lacks = |owners: &Vec<u16>| {
        let held = |zone: &FairZone| owners.iter().filter(|i| zone.members.binary_search(i).is_ok()).count();
        let stay: usize = fair.zones.iter().map(|zone| held(zone).min(zone.most)).sum();
        let zones_lack: usize = fair.zones.iter().map(|zone| zone.least.saturating_sub(held(zone))).sum();
        fair.replicas.saturating_sub(stay).max(zones_lack) as u64
    };
    before.iter().map(lacks).sum()
}
