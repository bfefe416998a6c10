//! The part of a rebalance that moves the shards of transactional buckets.
//!
//! Their goals are not stored. They follow from the shards' places and from the goal of the partitions, and so also
//! cover a rollback, an amendment and a bucket that is created meanwhile. The nodes end all moves of a bucket at once,
//! which keeps its goals stable.

use kv_core::id::{Partition, StoreId};
use kv_core::ring::Member;
use kv_core::ring::change::{Plan, inherited};
use kv_core::shard::{Placement, ShardSpec};
use kv_wire::group::ShardMove;

use super::super::records::RingRecord;
use super::super::view::View;
use super::situation::{plan, target};

/// Directs the shards of `ring`, which is to follow that of `view`, to their goals. Returns whether any has changed.
pub(super) fn direct(view: &View, ring: &mut RingRecord) -> bool {
    let buckets = Vec::from_iter(ring.sharded().map(|(name, specs)| (name.clone(), specs.clone())));
    if buckets.is_empty() {
        return false;
    }
    let target = target(view);
    let slices = ring.named_slices().into_iter().enumerate();
    let placement = ring.placement(slices.map(|(number, slice)| target.of(Partition(number as u16), &slice)).collect());
    let mut has_changed = false;
    for (name, before) in buckets {
        let mut specs = before.clone();
        for (spec, goal) in specs.iter_mut().zip(goals(view, &placement, &name, &before)) {
            spec.move_to(goal, ring.epoch);
        }
        if specs != before {
            ring.set_groups(&name, specs);
            has_changed = true;
        }
    }
    has_changed
}

pub(super) fn are_moving(ring: &RingRecord) -> bool {
    ring.sharded().flat_map(|(_, specs)| specs).any(ShardSpec::is_moving)
}

/// The shards that the staged actions would move.
pub fn planned_shard_moves(view: &View) -> Vec<ShardMove> {
    let buckets = Vec::from_iter(view.ring.sharded());
    if buckets.is_empty() {
        return vec![];
    }
    let Plan { parties, owners, .. } = plan(view);
    let members = view.ring.members.iter().zip(&parties);
    let members =
        members.map(|(member, after)| Member { weight: after.weight, zone: after.zone.clone(), ..member.placed() });
    let placement = Placement::new(owners, members);
    let nodes_only_in = |stores: &[StoreId], others: &[StoreId]| {
        let only = parties.iter().filter(|party| stores.contains(&party.store) && !others.contains(&party.store));
        Vec::from_iter(only.map(|party| party.node))
    };
    let mut moves = vec![];
    for (bucket, specs) in buckets {
        for ((shard, before), after) in (0..).zip(places(specs)).zip(goals(view, &placement, bucket, specs)) {
            if *before != after {
                let from = nodes_only_in(before, &after);
                moves.push(ShardMove { bucket: bucket.clone(), shard, from, to: nodes_only_in(&after, before) });
            }
        }
    }
    moves
}

fn places(specs: &[ShardSpec]) -> impl Iterator<Item = &Vec<StoreId>> {
    specs.iter().flat_map(|spec| &spec.place).map(|place| &place.owners)
}

fn goals(view: &View, placement: &Placement, name: &str, specs: &[ShardSpec]) -> Vec<Vec<StoreId>> {
    let heirs = target(view).heirs;
    let bucket = view.buckets.get(name).cloned().unwrap_or_default();
    placement.balance(places(specs).map(|stores| inherited(stores, &heirs)).collect(), &bucket)
}
