use std::collections::BTreeSet;

use super::*;
use crate::bucket::{BucketSettings, Buckets};
use crate::group::{GroupSpec, Phase};
use crate::id::{Epoch, NodeId, Partition, StoreId};
use crate::ring::{Motion, Slice};
use crate::shard::{ShardSpec, SlotRange};

fn slice(stores: [u128; 3]) -> Slice {
    Slice { owners: stores.map(StoreId).into(), ..Slice::default() }
}

/// Two partitions are on stores 1, 2 and 3, and a shard is on 3, 4 and 5.
fn inventory(cache: BucketSettings) -> Inventory {
    let group = GroupSpec { phase: Phase::Active, ..GroupSpec::new("jobs", Epoch::default()) };
    let shard = ShardSpec { group, slots: SlotRange { first: 0, last: 99 }, place: Some(slice([3, 4, 5])) };
    let jobs = BucketSettings { transactions: true, ..BucketSettings::default() };
    let buckets = Buckets::resolve([("jobs".into(), jobs), ("cache".into(), cache)].into());
    Inventory {
        stores: (1..=5).map(|id| (StoreId(id.into()), StoreFacts::new(NodeId(id), Availability::Up))).collect(),
        partitions: vec![slice([1, 2, 3]), slice([2, 3, 1])],
        buckets: buckets.with_groups([("jobs".into(), vec![shard])].into()),
        voters: [1, 2, 3].map(StoreId).into(),
        accepted_groups: BTreeSet::new(),
    }
}

fn healthy() -> Copies {
    Copies::of(inventory(BucketSettings::default()))
}

impl Copies {
    fn with(mut self, stores: &[u128], change: impl Fn(&mut StoreFacts)) -> Copies {
        for store in stores {
            change(self.inventory.stores.get_mut(&StoreId(*store)).unwrap());
        }
        Copies::of(self.inventory)
    }

    fn steps(&self, is_connected: bool) -> Vec<(Step, Option<Step>)> {
        let problems = problems(self, &Circumstances { is_connected, ..Circumstances::default() });
        problems.into_iter().map(|problem| (problem.step, problem.if_lost)).collect()
    }
}

fn down(facts: &mut StoreFacts) {
    facts.availability = Availability::Down;
}

fn removed(facts: &mut StoreFacts) {
    facts.availability = Availability::Down;
    facts.is_departing = true;
}

fn gone(facts: &mut StoreFacts) {
    facts.availability = Availability::Gone;
}

fn unreadable(partition: u16) -> impl Fn(&mut StoreFacts) {
    move |facts| {
        let report = facts.report.get_or_insert_default();
        report.is_damaged = true;
        report.unreadable.insert(Partition(partition));
    }
}

#[test]
fn a_shard_is_guarded_like_a_partition() {
    assert_eq!(healthy().with(&[5], down).check_others(StoreId(4)), Err(Obstacle::Down(vec![NodeId(5)])));
    assert_eq!(healthy().with(&[5], down).check_others(StoreId(1)), Ok(()));
    assert!(healthy().with(&[3, 4, 5], down).losses().is_empty(), "they may return");
    assert_eq!(healthy().with(&[3, 4, 5], removed).losses().to_string(), "slots 0-99 of bucket jobs");
    assert!(healthy().with(&[3, 4], gone).last_copy_on(StoreId(5)).is_some());
}

/// The shard is moving from stores 4 and 5 to stores 1 and 2. Store 4 was removed, and store 5 is gone.
fn moving_shard() -> Inventory {
    let mut inventory = healthy().with(&[4], removed).with(&[5], gone).inventory;
    let mut groups = inventory.buckets.groups().clone();
    let motion = Some(Motion::Pending([1, 2].map(StoreId).into()));
    groups.get_mut("jobs").unwrap()[0].place = Some(Slice { motion, ..Slice::at_rest([4, 5].map(StoreId).into()) });
    inventory.buckets = inventory.buckets.with_groups(groups);
    inventory
}

#[test]
fn a_store_can_be_forgotten_exactly_if_status_names_that_step() {
    let store = StoreId(4);
    let forget = Step::Forget { node: NodeId(4), store };
    for (new_replica, is_accepted, expected) in [
        (CopyState::Whole, false, &forget),
        (CopyState::CatchingUp, false, &Step::AcceptLoss),
        (CopyState::Damaged, false, &Step::AcceptLoss),
        (CopyState::CatchingUp, true, &forget),
    ] {
        let mut registry = moving_shard();
        let group = registry.buckets.shards(b"jobs")[0].group.id;
        if is_accepted {
            registry.accepted_groups.insert(group);
        }
        let report = StoreReport { store: StoreId(1), shards: [(group, new_replica)].into(), ..StoreReport::default() };
        let status = Copies::of(registry.clone()).with(&[1], |facts| facts.report = Some(report.clone()));
        assert_eq!(status.steps(true)[0].1.as_ref(), Some(expected), "{new_replica:?}");

        let checked = Copies::of(registry.with_shard_voters(&[report]));
        assert_eq!(checked.last_copy_on(store).is_none(), *expected == forget, "{new_replica:?}");
        assert_eq!(checked.losses(), status.losses(), "a commit must not ask to accept what status does not list");
    }
}

#[test]
fn an_unreadable_store_is_given_up_only_if_its_writes_are_elsewhere() {
    assert!(healthy().has_writes_elsewhere(StoreId(1)));
    assert!(healthy().is_old_copy_redundant(StoreId(1)));
    let repairing = healthy().with(&[2], |facts| facts.needs_repair = [crate::id::Partition(0)].into());
    assert!(!repairing.is_old_copy_redundant(StoreId(1)));
    assert!(!healthy().with(&[2], down).has_writes_elsewhere(StoreId(1)));
    let single_writes = Copies::of(inventory(BucketSettings { w: 1.into(), ..BucketSettings::default() }));
    assert!(!single_writes.has_writes_elsewhere(StoreId(1)));
    assert!(!single_writes.has_writes_elsewhere(StoreId(4)), "it may have hints");
    assert_eq!(single_writes.with(&[1], gone).lost_quorums().len(), 1);
    assert!(healthy().with(&[1], gone).lost_quorums().is_empty());
}

#[test]
fn a_bucket_with_one_replica_loses_its_partition_with_one_store() {
    let copies = Copies::of(inventory(BucketSettings { n: Some(1), ..BucketSettings::default() })).with(&[2], gone);
    assert_eq!(copies.losses().to_string(), "partitions 1 of bucket cache");
    assert!(copies.with(&[2], |facts| facts.is_loss_accepted = true).losses().is_empty());
}

#[test]
fn the_last_whole_copy_of_a_partition_is_rebuilt_last() {
    let copies = healthy().with(&[1, 2], unreadable(0)).with(&[3], unreadable(1));
    assert!(matches!(copies.check_others(StoreId(3)), Err(Obstacle::OnlyCopy(_))));
    assert_eq!(copies.check_others(StoreId(1)), Ok(()));
    assert!(copies.losses().is_empty());
    assert_eq!(copies.with(&[3], unreadable(0)).losses().partitions, [Partition(0)].into());
}

#[test]
fn a_store_that_may_return_comes_before_the_acceptance_of_a_loss() {
    assert_eq!(healthy().steps(true), []);
    let node = NodeId(4);
    let start = Step::Start { node };
    let copies = healthy().with(&[1, 2, 3], gone).with(&[4], down);
    assert_eq!(copies.steps(true), [(start.clone(), Some(Step::ReplaceDisk { node })), (Step::AcceptLoss, None)]);
    let forget = Step::Forget { node, store: StoreId(4) };
    assert_eq!(healthy().with(&[4], removed).steps(true), [(start, Some(forget))]);
}

#[test]
fn a_forced_recovery_is_named_only_without_a_majority() {
    assert_eq!(healthy().with(&[1], down).steps(false), [(Step::Wait, None)]);
    let start = Step::StartVoters { nodes: vec![NodeId(1), NodeId(2)], needed: 1 };
    assert_eq!(healthy().with(&[1, 2], down).steps(false), [(start, Some(Step::RecoverCoordination))]);
}

#[test]
fn voters_that_cannot_be_elected_need_a_forced_recovery() {
    let report = |store: u128, index: u64, voters: &[u128]| ElectionReport {
        store: StoreId(store),
        last_entry: Some((1, index)),
        voters: vec![voters.iter().copied().map(StoreId).collect()],
        ..ElectionReport::default()
    };
    let step = |copies: Copies, elections: &[ElectionReport]| {
        let circumstances = Circumstances { elections: elections.to_vec(), ..Circumstances::default() };
        problems(&copies, &circumstances).remove(0).step
    };
    // Store 1 became the only voter, and then returned to a snapshot.
    let stuck = [report(1, 5, &[1, 2, 3]), report(2, 9, &[1]), report(3, 9, &[1])];
    assert_eq!(step(healthy(), &stuck), Step::RecoverCoordination);
    let start = Step::StartVoters { nodes: vec![NodeId(3)], needed: 1 };
    assert_eq!(step(healthy().with(&[3], down), &stuck[..2]), start);
    assert_eq!(step(healthy(), &stuck[..2]), Step::Wait, "store 3 is running, but has not answered");

    let changes: [(&str, ElectionReport); 5] = [
        ("it votes for store 1", report(3, 5, &[1, 2, 3])),
        ("it can win", report(3, 9, &[1, 2, 3])),
        ("it knows of other voters", report(3, 12, &[4])),
        ("it has a leader", ElectionReport { has_leader: true, ..report(3, 9, &[1]) }),
        ("it has been recovered", ElectionReport { generation: 1, ..report(3, 9, &[1]) }),
    ];
    for (reason, third) in changes {
        assert_eq!(step(healthy(), &[stuck[0].clone(), stuck[1].clone(), third]), Step::Wait, "{reason}");
    }
}

#[test]
fn a_loss_includes_the_intact_copies_that_a_rebuild_would_end() {
    let mut inventory = inventory(BucketSettings { n: Some(1), ..BucketSettings::default() });
    inventory.partitions.extend([slice([2, 1, 3]), slice([3, 1, 2])]);
    let copies = Copies::of(inventory).with(&[1], unreadable(0)).with(&[2], unreadable(1));
    assert_eq!(copies.losses().to_string(), "partitions 0, 1, 2 of bucket cache");
}

#[test]
fn damage_to_a_write_quorum_may_cost_writes() {
    assert!(!healthy().with(&[1], unreadable(0)).may_lose_writes_with(StoreId(1)));
    assert!(healthy().with(&[1, 2], unreadable(0)).may_lose_writes_with(StoreId(1)));
}

#[test]
fn missing_primaries_are_named_once_nothing_is_being_copied() {
    let steps = |copies: &Copies, circumstances: &Circumstances| {
        Vec::from_iter(problems(copies, circumstances).into_iter().map(|problem| problem.step))
    };
    let fallbacks = vec![NodeId(4)];
    let enough = Circumstances { is_connected: true, replication: 3, fallbacks, ..Circumstances::default() };
    assert_eq!(steps(&healthy(), &enough), []);
    let mut too_few = Circumstances { replication: 5, ..enough };
    assert_eq!(steps(&healthy(), &too_few), [Step::JoinNodes { needed: 2, fallbacks: vec![NodeId(4)] }]);
    assert_eq!(steps(&healthy().with(&[1], unreadable(0)), &too_few), [Step::Wait]);
    too_few.is_rebalancing = true;
    assert_eq!(steps(&healthy(), &too_few), [Step::Wait]);
}
