//! Rebalance planning: what a list of actions would move.

use std::collections::{BTreeMap, BTreeSet};

use super::members::{ActionOutcome, apply};
use super::target::inherited;
use super::{Action, Moves, Party, Refusal, Standing};
use crate::id::{NodeId, Partition, StoreId};
use crate::mutant;
use crate::ring::{Member, assign};

/// The cluster state that a plan starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Situation {
    pub replication: u8,
    /// Each partition's primaries, in preference order.
    pub owners: Vec<Vec<StoreId>>,
    pub parties: Vec<Party>,
    /// Maps each lost store to the store that replaced it on the same node.
    pub heirs: BTreeMap<StoreId, StoreId>,
}

/// The cluster state that a list of actions would produce.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    pub parties: Vec<Party>,
    /// Each partition's primaries, in preference order.
    pub owners: Vec<Vec<StoreId>>,
    /// The effect on each member, sorted by node.
    pub nodes: Vec<NodePlan>,
    pub refusals: Vec<Refusal>,
}

/// A plan's effect on one member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodePlan {
    pub before: Party,
    pub after: Party,
    /// The number of partitions before the plan.
    pub owned: u32,
    pub arriving: Vec<Partition>,
    pub leaving: Vec<Partition>,
}

impl NodePlan {
    /// The number of partitions after the plan.
    pub fn to_own(&self) -> u32 {
        self.owned + self.arriving.len() as u32 - self.leaving.len() as u32
    }
}

impl Plan {
    /// The partitions whose primaries differ from `before`.
    pub fn moves(&self, before: &[Vec<StoreId>]) -> Moves {
        let both = before.iter().zip(&self.owners).enumerate().filter(|(_, (before, after))| before != after);
        both.map(|(p, (before, after))| (Partition(p as u16), (before.clone(), after.clone()))).collect()
    }
}

/// Plans `actions`. With no actions, plans the takeover of lost stores by their replacements.
pub fn plan(situation: &Situation, actions: &[Action]) -> Plan {
    let ActionOutcome { mut parties, swaps, mut refusals } = apply(&situation.parties, actions);
    let heirs: BTreeSet<&StoreId> =
        situation.owners.iter().flatten().filter_map(|owner| situation.heirs.get(owner)).collect();
    for party in parties.iter_mut().filter(|party| party.standing == Standing::Guest && heirs.contains(&party.store)) {
        // A replacement inherits the lost store's standing along with its partitions.
        party.standing = Standing::Owner;
    }
    let present: Vec<Vec<StoreId>> = situation.owners.iter().map(|o| inherited(o, &situation.heirs)).collect();
    let swapped: Vec<Vec<StoreId>> = present.iter().map(|owners| inherited(owners, &swaps)).collect();
    let replication = actions.iter().find_map(Action::as_replication).unwrap_or(situation.replication);
    let only_swaps = actions.iter().all(|action| matches!(action, Action::Replace { .. }));
    let owners = if only_swaps { Some(swapped.clone()) } else { assigned(replication, &parties, &swapped) };
    let owners = owners.unwrap_or_else(|| {
        refusals.push(Refusal::NoOwners);
        situation.owners.clone()
    });
    refusals.extend(against(situation, replication, &parties, &owners));
    let is_same = owners == situation.owners && parties == situation.parties && replication == situation.replication;
    if is_same && refusals.is_empty() {
        refusals.push(Refusal::Nothing);
    }
    let nodes = nodes(situation, &parties, &owners);
    Plan { parties, owners, nodes, refusals }
}

/// The balanced assignment with the fewest moves, or `None` if no member can hold partitions.
pub(super) fn assigned(replication: u8, parties: &[Party], previous: &[Vec<StoreId>]) -> Option<Vec<Vec<StoreId>>> {
    let members: Vec<Member> = parties.iter().map(Party::placed).collect();
    let mut owners = assign(previous.len() as u32, replication, &members, Some(previous)).ok()?;
    if mutant!(SurvivorsChangePlace) {
        owners.iter_mut().for_each(|owners| owners.sort_unstable());
    }
    Some(owners)
}

/// The refusals that follow from the new assignment.
fn against(situation: &Situation, replication: u8, parties: &[Party], owners: &[Vec<StoreId>]) -> Vec<Refusal> {
    let mut refusals = vec![];
    let fewest = |owners: &[Vec<StoreId>]| owners.iter().map(Vec::len).min().unwrap_or(0) as u8;
    let (before, after) = (fewest(&situation.owners), fewest(owners));
    if after < replication && replication != situation.replication {
        refusals.push(Refusal::FewerOwners { before: replication, after, replication });
    } else if after < before && after < replication {
        refusals.push(Refusal::FewerOwners { before, after, replication });
    }
    let (before, after) = (zones(&situation.parties, &situation.owners), zones(parties, owners));
    if after < before.min(replication) {
        refusals.push(Refusal::FewerZones { before, after });
    }
    let live: BTreeSet<StoreId> = parties.iter().filter(|party| party.is_live).map(|party| party.store).collect();
    let has_no_source = |(before, after): &(&Vec<StoreId>, &Vec<StoreId>)| {
        before != after && !before.iter().any(|store| live.contains(store) || after.contains(store))
    };
    let orphaned = situation.owners.iter().zip(owners).filter(has_no_source).count() as u32;
    if orphaned > 0 {
        refusals.push(Refusal::NoSource { partitions: orphaned });
    }
    refusals
}

/// The number of zones that the least spread partition spans.
fn zones(parties: &[Party], owners: &[Vec<StoreId>]) -> u8 {
    let zones: BTreeMap<StoreId, &str> = parties.iter().map(|party| (party.store, party.zone.as_str())).collect();
    let spread =
        |owners: &Vec<StoreId>| owners.iter().filter_map(|store| zones.get(store)).collect::<BTreeSet<_>>().len();
    owners.iter().map(spread).min().unwrap_or(0) as u8
}

fn nodes(situation: &Situation, parties: &[Party], owners: &[Vec<StoreId>]) -> Vec<NodePlan> {
    debug_assert!(
        situation.parties.iter().map(|party| party.store).eq(parties.iter().map(|party| party.store)),
        "actions neither add, remove nor reorder members"
    );
    debug_assert_eq!(owners.len(), situation.owners.len(), "a plan keeps the number of partitions");
    let mut plans: BTreeMap<(NodeId, StoreId), NodePlan> = BTreeMap::new();
    let mut keys: BTreeMap<StoreId, (NodeId, StoreId)> = BTreeMap::new();
    for (before, after) in situation.parties.iter().zip(parties) {
        let key = (before.node, before.store);
        keys.insert(before.store, key);
        let (before, after) = (before.clone(), after.clone());
        plans.insert(key, NodePlan { before, after, owned: 0, arriving: vec![], leaving: vec![] });
    }
    for (p, (before, after)) in situation.owners.iter().zip(owners).enumerate() {
        let mut each = |stores: &[StoreId], note: &dyn Fn(&mut NodePlan, StoreId)| {
            for store in stores {
                if let Some(plan) = keys.get(store).and_then(|key| plans.get_mut(key)) {
                    note(plan, *store);
                }
            }
        };
        let partition = Partition(p as u16);
        each(before, &|plan, store| {
            plan.owned += 1;
            plan.leaving.extend((!after.contains(&store)).then_some(partition));
        });
        each(after, &|plan, store| plan.arriving.extend((!before.contains(&store)).then_some(partition)));
    }
    plans.into_values().collect()
}
