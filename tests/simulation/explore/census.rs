//! Finds the readable copies of the durability workload's values on the disks, and records which of them a fault
//! destroys. It searches the stored bytes, so it does not depend on what the nodes believe.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;

use kv_checkers::history::durability::Event;
use kv_checkers::history::{What, WriteId};
use kv_coordination::registry::recall_membership;
use kv_core::bucket::BucketSettings;
use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::recovery::{Losses, ShardId};
use kv_core::ring::Ring;
use kv_core::shard::{ShardMap, hash_slot};
use kv_storage::{Ranges, Space};
use kv_test_support::lock::lock;

use super::durability::values_in;
use crate::home::{Copy, Drive};
use crate::machine::Machine;
use crate::nemesis::Kind;
use crate::plan::Plan;
use crate::recorder::Recorder;

type GroupId = [u8; 8];

/// The length of `groups/`, a group's ID and an incarnation.
const REPLICA_PREFIX_BYTES: usize = 23;

enum Replicas {
    Shard(GroupId),
    Primaries(Vec<StoreId>),
}

impl Replicas {
    fn are_on(&self, disks: &Contents) -> bool {
        match self {
            Replicas::Shard(group) => disks.groups.contains(group),
            Replicas::Primaries(stores) => stores.iter().any(|store| disks.stores.contains(store)),
        }
    }
}

/// What some disks hold.
#[derive(Default)]
struct Contents {
    stores: BTreeSet<StoreId>,
    groups: BTreeSet<GroupId>,
    /// The readable values, each with its Raft group if it has one.
    writes: BTreeMap<WriteId, Option<GroupId>>,
    checkpointed: BTreeSet<WriteId>,
}

impl Contents {
    fn add(&mut self, drive: &Drive, serving: Option<&BTreeSet<GroupId>>) {
        self.stores.extend(drive.store());
        let durable = drive.disk().snapshot();
        let damage = lock(&drive.damage);
        let mut writes = BTreeMap::new();
        let mut unreadable = BTreeSet::new();
        for space in Space::ALL {
            for (key, value) in durable.scan(space, &[], None, usize::MAX).expect("a snapshot is readable") {
                let group = key.strip_prefix(b"groups/").and_then(|rest| rest.first_chunk().copied());
                self.groups.extend(group);
                if group.zip(serving).is_some_and(|(group, serving)| !serving.contains(&group)) {
                    continue;
                }
                if space == Space::Records {
                    // These are the chunks of a snapshot that was never installed, or the log has them too.
                    let checkpoint = [&key[..REPLICA_PREFIX_BYTES], b"c"].concat();
                    if durable.scan(Space::Queues, &checkpoint, None, 1).expect("a snapshot is readable").is_empty() {
                        continue;
                    }
                    self.checkpointed.extend(values_in(&value));
                }
                if damage.is_readable(space, &key) {
                    writes.extend(values_in(&value).map(|write| (write, group)));
                } else {
                    unreadable.extend(values_in(&value));
                }
            }
        }
        // A replica truncates its log without reading its checkpoint again, so the two count as one copy.
        self.writes.extend(writes.into_iter().filter(|(write, _)| !unreadable.contains(write)));
    }
}

fn ring_known_to(drive: &Drive) -> Option<Ring> {
    recall_membership(&drive.cached_ring()?)?.ring().ok()
}

/// By the drive's last ring. Held shards take the place of those that serve.
fn shards_known_to(drive: &Drive) -> ShardMap {
    let Some(ring) = drive.cached_ring().and_then(|content| recall_membership(&content)) else {
        return ShardMap::new();
    };
    let mut shards = ring.buckets.groups().clone();
    shards.extend(ring.buckets.held().iter().map(|(bucket, held)| (bucket.clone(), held.shards.clone())));
    shards
}

pub struct Census {
    plan: Rc<Plan>,
    machines: Vec<Arc<Machine>>,
    recorder: Arc<Recorder>,
    keys: RefCell<BTreeMap<WriteId, Key>>,
    /// The stores whose copies no longer count, although their disks exist, each with what it had then.
    given_up: RefCell<BTreeMap<StoreId, Contents>>,
    has_rolled_back: Cell<bool>,
    /// By node, the writes in the last snapshot to which it has returned without a declaration.
    undeclared: RefCell<BTreeMap<usize, BTreeSet<WriteId>>>,
    /// By node, the writes that faults have removed from its disk. A snapshot also erases the evidence of such a fault.
    removed: RefCell<BTreeMap<usize, BTreeMap<WriteId, Option<GroupId>>>>,
    /// The destroyed writes whose partition or shard has no replica, each with the replicas that it had.
    without_replicas: RefCell<BTreeMap<WriteId, Replicas>>,
    /// By store and bucket, the most shards that its ring has had at a fault, since the last one that changed its disk.
    known_shards: RefCell<BTreeMap<StoreId, BTreeMap<String, usize>>>,
}

impl Census {
    pub fn new(plan: Rc<Plan>, machines: Vec<Arc<Machine>>, recorder: Arc<Recorder>) -> Census {
        Census {
            plan,
            machines,
            recorder,
            keys: RefCell::default(),
            given_up: RefCell::default(),
            has_rolled_back: Cell::default(),
            undeclared: RefCell::default(),
            removed: RefCell::default(),
            without_replicas: RefCell::default(),
            known_shards: RefCell::default(),
        }
    }

    /// Call it before the write is sent.
    pub fn register(&self, write: WriteId, key: &Key) {
        self.keys.borrow_mut().insert(write, key.clone());
    }

    pub fn key_of(&self, write: WriteId) -> Key {
        self.keys.borrow()[&write].clone()
    }

    pub fn keys(&self) -> BTreeSet<Key> {
        self.keys.borrow().values().cloned().collect()
    }

    pub fn bucket(&self, key: &Key) -> &BucketSettings {
        let exploration = self.plan.exploration.as_ref().expect("the plan has the durability workload");
        &exploration.buckets[&*String::from_utf8_lossy(&key.bucket)]
    }

    /// Runs a fault that changes the disks of `nodes`, and records the writes that have no copy afterwards.
    pub fn destroy<T>(&self, nodes: &[usize], fault: impl FnOnce() -> T) -> T {
        if self.plan.exploration.is_none() {
            return fault();
        }
        let writes_of = |node: &usize| self.contents([self.machines[*node].data()]).writes;
        let before = Vec::from_iter(nodes.iter().map(writes_of));
        let mut lost = BTreeMap::from_iter(before.iter().flat_map(BTreeMap::clone));
        let served = self.serving_groups().unwrap_or_default();
        let result = fault();
        self.note_known_shards(nodes);
        let serving = self.serving_groups();
        // If no ring knows a shard any more, its predecessor serves without an accepted loss.
        let forgotten = &served - serving.as_ref().unwrap_or(&served);
        self.note_returned(|_, replicas| matches!(replicas, Replicas::Shard(group) if forgotten.contains(group)));
        for (node, mut removed) in nodes.iter().zip(before) {
            let kept = writes_of(node);
            removed.retain(|write, _| !kept.contains_key(write));
            self.removed.borrow_mut().entry(*node).or_default().extend(removed);
        }
        let left = self.remaining();
        // A snapshot or a cut journal can undo the deletion of a replica, and so bring back a shard that had none.
        self.note_returned(|_, replicas| replicas.are_on(&left));
        lost.retain(|write, _| !left.writes.contains_key(write));
        let writes = lost.keys().copied().collect();
        let rings = self.possible_rings();
        let mut without_replicas = BTreeSet::new();
        for (write, group) in lost {
            let key = &self.keys.borrow()[&write];
            let replicas = match group {
                Some(group) if left.groups.contains(&group) => continue,
                Some(group) if serving.as_ref().is_some_and(|known| !known.contains(&group)) => continue,
                Some(group) => Replicas::Shard(group),
                None if rings.iter().any(|ring| self.may_have_primary(ring, key, &left)) => continue,
                None => Replicas::Primaries(rings.iter().flat_map(|ring| self.primaries(ring, key)).collect()),
            };
            without_replicas.insert(write);
            self.without_replicas.borrow_mut().insert(write, replicas);
        }
        self.record(Event::Destroyed { stores: nodes.len(), writes, without_replicas });
        result
    }

    /// Records the destroyed writes whose partition or shard has a replica again.
    fn note_returned(&self, has_returned: impl Fn(&Key, &Replicas) -> bool) {
        let keys = self.keys.borrow();
        let mut without_replicas = self.without_replicas.borrow_mut();
        let returned = without_replicas.extract_if(.., |write, replicas| has_returned(&keys[write], replicas));
        let returned = BTreeSet::from_iter(returned.map(|(write, _)| write));
        if !returned.is_empty() {
            self.record(Event::ReplicasReturned(returned));
        }
    }

    /// Restores a snapshot on each of the stopped `nodes`.
    pub fn roll_back(&self, nodes: &[usize], snapshots: &[Copy], is_declared: bool) {
        self.has_rolled_back.set(true);
        let mut undone = BTreeSet::new();
        // The snapshots change which groups serve.
        let before = Vec::from_iter(nodes.iter().map(|node| self.contents([self.machines[*node].data()]).writes));
        self.destroy(nodes, || {
            for ((node, snapshot), mut lost) in nodes.iter().zip(snapshots).zip(before) {
                let machine = &self.machines[*node];
                if !is_declared {
                    lost.extend(self.removed.borrow_mut().remove(node).unwrap_or_default());
                }
                let was_lost = machine.lacks_disk();
                machine.drive.restore(snapshot);
                let left = self.contents([machine.data()]);
                if !is_declared {
                    self.undeclared.borrow_mut().insert(*node, left.writes.keys().copied().collect());
                }
                if was_lost && machine.has_joined() {
                    self.note_returned(|_, replicas| replicas.are_on(&left));
                }
                // The snapshot's ring may give a lost partition to the primaries that it had earlier.
                if let Some(ring) = ring_known_to(&machine.data()) {
                    let remaining = self.remaining();
                    self.note_returned(|key, replicas| {
                        matches!(replicas, Replicas::Primaries(_)) && self.may_have_primary(&ring, key, &remaining)
                    });
                }
                lost.retain(|write, group| group.is_some() && !left.writes.contains_key(write));
                let lost = BTreeSet::from_iter(lost.into_keys());
                undone.extend(lost.iter().copied());
                self.record(Event::RolledBack(lost));
            }
        });
        if !is_declared {
            // A replica that restarts cannot tell such an entry from one that was never committed.
            let writes = &undone - &self.remaining().checkpointed;
            self.record(Event::Destroyed { stores: 0, writes, without_replicas: BTreeSet::new() });
        }
    }

    /// The store's machine never returns, or an operator has declared its data lost.
    pub fn give_up(&self, store: StoreId) {
        let node = self.machines.iter().position(|machine| machine.data().store() == Some(store));
        let contents = self.contents(node.map(|node| self.machines[node].data()));
        self.destroy(node.as_slice(), || self.given_up.borrow_mut().insert(store, contents));
    }

    /// A node that is cut off cannot know that its store was forgotten. Records the later writes that only it has.
    pub fn give_up_later_writes(&self) {
        for (store, earlier) in self.given_up.borrow().iter() {
            let drives = self.machines.iter().map(|machine| machine.data());
            let mut later = self.contents(drives.filter(|drive| drive.store() == Some(*store))).writes;
            let left = self.remaining();
            later.retain(|write, _| !earlier.writes.contains_key(write) && !left.writes.contains_key(write));
            let writes = later.into_keys().collect();
            self.record(Event::Destroyed { stores: 0, writes, without_replicas: BTreeSet::new() });
        }
    }

    /// An undeclared snapshot takes ordinary writes until the cluster quarantines it. Records those that have lost
    /// their other copies. What the snapshot itself had still counts.
    pub fn give_up_quarantined_writes(&self) {
        for (node, earlier) in self.undeclared.borrow().iter() {
            let Some(old_copy) = self.machines[*node].old_copy() else { continue };
            let others = self.machines.iter().enumerate().filter(|(other, _)| other != node);
            let drives = others.map(|(_, machine)| machine.data()).chain([self.machines[*node].drive.clone()]);
            let elsewhere = self.contents(drives).writes;
            let mut later = self.contents([old_copy]).writes;
            later.retain(|write, group| group.is_none() && !earlier.contains(write) && !elsewhere.contains_key(write));
            let writes = later.into_keys().collect();
            self.record(Event::Destroyed { stores: 0, writes, without_replicas: BTreeSet::new() });
        }
    }

    /// Call it with the healthy ring. A recovery of the coordination service from an older log can undo a `forget`, and
    /// the partitions and shards of that store have then kept a replica after all.
    pub fn note_returned_stores(&self, ring: &Ring) {
        for member in ring.members() {
            if let Some(contents) = self.given_up.borrow().get(&member.store) {
                self.note_returned(|_, replicas| replicas.are_on(contents));
            }
        }
    }

    fn remaining(&self) -> Contents {
        let drives = self.machines.iter().map(|machine| machine.data());
        self.contents(drives.filter(|drive| drive.store().is_some_and(|store| !self.is_given_up(store))))
    }

    fn contents(&self, drives: impl IntoIterator<Item = Drive>) -> Contents {
        let serving = self.serving_groups();
        let mut contents = Contents::default();
        for drive in drives {
            contents.add(&drive, serving.as_ref());
        }
        contents
    }

    /// `None` if all groups count. No shard can continue from the other groups of a resharding, which are its new
    /// shards before the swap or after a cancellation, and the former ones afterwards.
    fn serving_groups(&self) -> Option<BTreeSet<GroupId>> {
        if !self.plan.has_resharding {
            return None;
        }
        Some(self.latest_shards().values().flatten().map(|shard| shard.group.id.to_be_bytes()).collect())
    }

    /// The number of shards only grows, whereas epochs repeat after a rollback.
    fn latest_shards(&self) -> ShardMap {
        let drives = self.machines.iter().map(|machine| machine.data());
        let drives = drives.filter(|drive| drive.store().is_some_and(|store| !self.is_given_up(store)));
        let mut all = Vec::from_iter(drives.flat_map(|drive| shards_known_to(&drive)));
        all.sort_by_key(|(_, shards)| shards.len());
        all.into_iter().collect()
    }

    fn note_known_shards(&self, changed: &[usize]) {
        let mut known = self.known_shards.borrow_mut();
        for (node, machine) in self.machines.iter().enumerate() {
            let drive = machine.data();
            let Some(store) = drive.store() else { continue };
            let counts = known.entry(store).or_default();
            if changed.contains(&node) {
                counts.clear();
            }
            for (bucket, shards) in shards_known_to(&drive) {
                let count = counts.entry(bucket).or_default();
                *count = shards.len().max(*count);
            }
        }
    }

    /// A ring never overrules newer shards: a bucket has those that a member knew, unless the operator has discarded
    /// them. Call it with the healthy ring.
    pub fn check_known_shards(&self, ring: &Ring) -> Result<(), String> {
        let latest = self.latest_shards();
        let known = self.known_shards.borrow();
        for member in ring.members().iter().filter(|member| !self.is_given_up(member.store)) {
            for (bucket, count) in known.get(&member.store).into_iter().flatten() {
                if latest.get(bucket).map_or(0, Vec::len) < *count {
                    return Err(format!("bucket {bucket} has lost the {count} shards that node {} knew", member.node));
                }
            }
        }
        Ok(())
    }

    /// An adoption gives up only the writes that no disk has in the adopted shards.
    pub fn end_hold(&self, bucket: &str, is_adopted: bool) {
        let kept = if is_adopted { self.remaining().writes } else { BTreeMap::new() };
        let keys = self.keys.borrow();
        let lost = keys.iter().filter(|(write, key)| key.bucket == bucket && !kept.contains_key(write));
        self.record(Event::LossAccepted(lost.map(|(write, _)| *write).collect()));
        // Either choice can undo deletes.
        self.record(Event::RolledBack(BTreeSet::new()));
        self.record(Event::HistoryAbandoned);
        if !is_adopted {
            for counts in self.known_shards.borrow_mut().values_mut() {
                counts.remove(bucket);
            }
        }
    }

    /// Records which of the writes so far an operator gives up.
    pub fn accept(&self, losses: &Losses) {
        let ring = self.recorder.ring();
        let is_named = |key: &Key| {
            let in_shard = |shard: &ShardId| key.bucket == shard.bucket && shard.slots.contains(hash_slot(&key.name));
            let in_bucket = losses.buckets.iter().any(|bucket| key.bucket == *bucket);
            in_bucket && losses.partitions.contains(&ring.partition_of(key)) || losses.shards.iter().any(in_shard)
        };
        let writes = self.keys.borrow().iter().filter(|(_, key)| is_named(key)).map(|(write, _)| *write).collect();
        self.recorder.record(What::Operated(format!("accepts the loss of {losses}")));
        if self.may_need_acceptance() {
            self.record(Event::LossAccepted(writes));
        }
    }

    /// Snapshots and cut journals leave every store usable, so only the cluster itself can have given one up. They can
    /// erase a whole group only if a resharding has created it.
    fn may_need_acceptance(&self) -> bool {
        let counts = self.recorder.counts();
        let faults = [Kind::BadBlocks, Kind::DamageTable, Kind::LoseDisks].map(Kind::label);
        !self.plan.deeds.is_empty()
            || counts.contains_key("step: ReplaceDisk")
            || self.plan.has_resharding
                && (self.has_rolled_back.get() || counts.contains_key(&Kind::CutJournals.label()))
            || faults.iter().any(|fault| counts.contains_key(fault))
    }

    fn is_given_up(&self, store: StoreId) -> bool {
        self.given_up.borrow().contains_key(&store)
    }

    /// The newest ring. After a rollback, that of any disk may apply instead.
    fn possible_rings(&self) -> Vec<Ring> {
        let mut rings = vec![Ring::clone(&self.recorder.ring())];
        if self.has_rolled_back.get() {
            rings.extend(self.machines.iter().filter_map(|machine| ring_known_to(&machine.data())));
        }
        rings
    }

    fn primaries(&self, ring: &Ring, key: &Key) -> Vec<StoreId> {
        let slice = ring.slice(ring.partition_of(key));
        slice.owners.iter().copied().take(self.bucket(key).n.unwrap_or(u8::MAX).into()).collect()
    }

    fn may_have_primary(&self, ring: &Ring, key: &Key, disks: &Contents) -> bool {
        ring.slice(ring.partition_of(key)).motion.is_some()
            || Replicas::Primaries(self.primaries(ring, key)).are_on(disks)
    }

    /// The key's partition, or in a transactional bucket its hash slot.
    pub fn position(&self, key: &Key) -> u32 {
        if self.bucket(key).transactions {
            hash_slot(&key.name).into()
        } else {
            self.recorder.ring().partition_of(key).0.into()
        }
    }

    /// The [positions](Census::position) of the keys that share the key's partition or shard.
    pub fn neighborhood(&self, key: &Key) -> RangeInclusive<u32> {
        let position = self.position(key);
        let latest = self.latest_shards();
        let shards = latest.get(&*String::from_utf8_lossy(&key.bucket)).into_iter().flatten();
        let mut ranges = shards.map(|shard| u32::from(shard.slots.first)..=u32::from(shard.slots.last));
        ranges.find(|range| range.contains(&position)).unwrap_or(position..=position)
    }

    fn record(&self, event: Event) {
        self.recorder.record(What::Durability(event));
    }
}
