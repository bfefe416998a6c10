//! Derives the inputs of the rebalance logic from a registry view.

use std::collections::{BTreeMap, BTreeSet};

use kv_core::id::{NodeId, Partition, StoreId};
use kv_core::ring::change::{self, Action, Direction, Facts, Party, Plan, Situation, Standing, Target};

use super::super::records::{RingRecord, StoreState};
use super::super::view::View;
use super::records::ChangeRecord;
use super::replication;

/// Plans the staged actions. During a rebalance, the plan starts from that rebalance's target.
pub fn plan(view: &View) -> Plan {
    change::plan(&situation(view, Direction::Forward), &view.staged.record.actions)
}

/// The target of the running rebalance, or else the current assignment.
pub fn target(view: &View) -> Target {
    let running = view.running();
    Target {
        moves: running.map(ChangeRecord::moves).unwrap_or_default(),
        direction: running.map(|change| change.direction).unwrap_or_default(),
        heirs: heirs(view),
    }
}

pub fn facts(view: &View) -> Facts {
    let members = || view.ring.members.iter();
    let is_gone = |standing| matches!(standing, Standing::Removed | Standing::Replaced);
    let gone = members().filter(|member| is_gone(member.standing)).map(|member| member.store);
    let absent = view.stores.iter().filter(|(_, record)| !record.state.is_awaited()).map(|(store, _)| *store);
    let of_each = |marks: fn(&super::TransferRecord) -> &change::Marks| {
        view.transfers.iter().map(|(store, record)| (*store, marks(record).clone())).collect()
    };
    Facts {
        members: members().filter(|member| member.is_present()).map(|member| member.store).collect(),
        live: view.live.values().map(|live| (live.store, live.epoch)).collect(),
        arrived: of_each(|record| &record.arrived),
        drained: of_each(|record| &record.drained),
        absent: gone.chain(absent).collect(),
    }
}

/// The leaving stores that no slice mentions but that have not reported being empty, each with the rebalance number.
pub fn leaving(view: &View) -> Vec<(StoreId, u64)> {
    let Some(ChangeRecord { number, .. }) = view.running() else { return vec![] };
    // Reserved and lost stores cannot report.
    let has_come = |store| view.stores.get(&store).is_some_and(|record| record.state == StoreState::Member);
    let has_said = |store| view.transfers.get(&store).is_some_and(|record| record.emptied == Some(*number));
    let leaves = view.ring.members.iter().filter(|member| member.standing == Standing::Leaving);
    let awaited = leaves.map(|member| member.store).filter(|&store| has_come(store) && !has_said(store));
    awaited.filter(|&store| !view.ring.names(store)).map(|store| (store, *number)).collect()
}

/// The current assignment, or the result of finishing the running rebalance in `direction`. Lost stores keep their
/// positions.
pub(super) fn situation(view: &View, direction: Direction) -> Situation {
    let target = Target { direction, heirs: BTreeMap::new(), ..target(view) };
    let slices = view.ring.named_slices();
    let owners = slices.iter().enumerate().map(|(p, slice)| target.of(Partition(p as u16), slice)).collect();
    let directed = view.running().map(|change| ChangeRecord { direction, ..change.clone() });
    let live: BTreeMap<NodeId, StoreId> = view.live.iter().map(|(node, live)| (*node, live.store)).collect();
    let parties = view.ring.members.iter().map(|member| {
        let terms = directed.as_ref().and_then(|change| change.terms(member.store)).filter(|_| member.is_present());
        let (weight, zone) = terms.map_or((member.weight, &member.zone), |terms| (terms.weight, &terms.zone));
        Party {
            store: member.store,
            node: member.node,
            zone: zone.clone(),
            weight,
            standing: terms.map_or(member.standing, |terms| terms.standing),
            is_live: live.get(&member.node) == Some(&member.store),
        }
    });
    let replication = replication::target(view, direction);
    Situation { replication, owners, parties: parties.collect(), heirs: heirs(view) }
}

/// Maps each lost store to its node's current store.
fn heirs(view: &View) -> BTreeMap<StoreId, StoreId> {
    let present: BTreeSet<StoreId> =
        view.ring.members.iter().filter(|member| member.is_present()).map(|member| member.store).collect();
    let next = |store: StoreId| view.stores.get(&store).and_then(|record| record.replaced_by);
    let lost = view.stores.iter().filter(|(store, record)| record.replaced_by.is_some() && !present.contains(store));
    let heir_of = |store: StoreId| {
        // A store is replaced at most once, so the chain ends. The bound guards against a cycle in edited records.
        let line = std::iter::successors(next(store), |heir| next(*heir)).take(view.stores.len());
        line.into_iter().find(|heir| present.contains(heir))
    };
    lost.filter_map(|(store, _)| Some((*store, heir_of(*store)?))).collect()
}

/// Whether a lost store that has a replacement is still a primary.
pub(super) fn has_heirs_waiting(view: &View) -> bool {
    let heirs = heirs(view);
    !heirs.is_empty()
        && view.ring.named_slices().iter().any(|slice| slice.owners.iter().any(|owner| heirs.contains_key(owner)))
}

/// The actions recorded for an automatic takeover.
pub(super) fn inheritances(ring: &RingRecord, target: &Target) -> Vec<Action> {
    let lost = ring.members.iter().filter(|member| target.heirs.contains_key(&member.store));
    lost.map(|member| Action::Replace { node: member.node, by: member.node }).collect()
}
