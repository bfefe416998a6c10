//! Recovers trees from the change log at every point of random histories, and compares them with a scan.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kv_core::key::Key;
use kv_core::version::{Actor, Dot, Payload, Record, Sibling};
use kv_storage::memory::{MemoryDisk, MemoryEngine};
use kv_storage::{Engine, Ranges, Space};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::trees::TreeContents;
use super::*;
use crate::actors::replica::{Budget, KeyCache};

const LEAVES: usize = 64;
const PARTITIONS: u16 = 3;
const START: u64 = 7;
const ROUND_BYTES: u64 = 2000;

/// A replica with its disk writer.
struct Model {
    disk: MemoryDisk,
    engine: MemoryEngine,
    cache: KeyCache,
    trees: Trees,
    log: ChangeLog,
    ticket: Ticket,
    batch: Batch,
    marker: Option<RejectionMarker>,
    /// The results that the replica has not received yet.
    results: VecDeque<(Ticket, bool)>,
    rng: StdRng,
}

fn build(trees: &mut Trees, engine: &MemoryEngine, cache: &KeyCache) {
    (0..PARTITIONS).for_each(|partition| drop(trees.leaves(Partition(partition), LEAVES)));
    while trees.is_unfinished() {
        trees.scan_page(engine, cache, Budget { keys: 16, bytes: 1 << 20, time: Duration::MAX });
    }
}

impl Model {
    fn new(seed: u64) -> Model {
        let disk = MemoryDisk::new();
        Model {
            engine: disk.open(),
            disk,
            cache: KeyCache::new(1 << 20),
            trees: Trees::default(),
            log: ChangeLog::new(LogId { start: START, arbiter: 0 }, Some(ROUND_BYTES)),
            ticket: 1,
            batch: Batch::default(),
            marker: None,
            results: VecDeque::new(),
            rng: StdRng::seed_from_u64(seed),
        }
    }

    /// A model without failures, whose log has been truncated.
    fn after_writes(writes: usize) -> Model {
        let mut model = Model::new(0);
        build(&mut model.trees, &model.engine, &model.cache);
        for _ in 0..writes {
            model.write();
            model.submit(true);
            model.report();
        }
        model
    }

    fn write(&mut self) {
        let (rng, mut record) = (&mut self.rng, Record::default());
        // The last partition is idle during many rounds.
        let partition = if rng.random_ratio(1, 60) { PARTITIONS - 1 } else { rng.random_range(0..PARTITIONS - 1) };
        let key = Key::bare(rng.random_range(0..8).to_string()).stored(Partition(partition));
        let dot = Dot { actor: Actor { incarnation: rng.random(), birth: 1 }, counter: 1 };
        let (payload, expires_ms) = match rng.random_range(0..300) {
            0..60 => (Payload::Tombstone, None),
            length => (Payload::Value(vec![7; length].into()), rng.random::<bool>().then_some(9)),
        };
        record.object.context.add(dot, 1);
        record.object.siblings.push(Sibling { dot, time: 1, payload, metadata: None, expires_ms });
        let new = CachedRecord::found(rng.random_ratio(5, 6).then(|| record.encode().0));
        let slot = self.cache.look_up(&self.engine, &key).unwrap();
        self.log.append(&key, &TreeChange::new(&key, self.cache.newest(slot), &new));
        self.batch.changes.push((Space::Objects, key, new.record.clone()));
        self.cache.write(self.ticket, slot, new);
    }

    fn submit(&mut self, is_applied: bool) {
        let mut batch = std::mem::take(&mut self.batch);
        let marker = self.log.complete_batch((self.ticket, &mut batch), &mut self.trees, 0);
        if let Some(earlier) = self.marker.take() {
            batch.put(Space::Queues, earlier.key, earlier.value.to_be_bytes().to_vec());
        }
        if is_applied {
            self.engine.apply(batch).unwrap()
        } else {
            self.marker = Some(marker)
        }
        self.results.push_back((self.ticket, is_applied));
        self.ticket += 1;
    }

    fn report(&mut self) {
        match self.results.pop_front() {
            Some((ticket, true)) => {
                self.cache.flushed(ticket, |key, before, after| self.trees.flushed(key, before, after));
                self.log.on_flushed(ticket);
            }
            Some((ticket, false)) => {
                self.cache.failed(ticket, false, |_, _| {});
                self.log.on_failed();
                self.trees.invalidate_all();
            }
            None => {}
        }
    }

    fn scanned(&self) -> BTreeMap<Partition, TreeContents> {
        let mut trees = Trees::default();
        build(&mut trees, &self.engine, &KeyCache::new(0));
        std::iter::from_fn(|| trees.next_unsaved().map(|(partition, tree)| (partition, tree.clone()))).collect()
    }

    /// Returns the number of trees that a crash would leave.
    fn check_recovery(&self) -> usize {
        let recovered = Recovered::read(&self.engine, START).unwrap().trees;
        let scanned = self.scanned();
        recovered.iter().for_each(|(partition, tree)| assert_eq!(*tree, scanned[partition]));
        recovered.len()
    }

    fn metadata(&self, prefix: &[u8]) -> Vec<(Bytes, Bytes)> {
        let spaces = [Space::Queues, Space::Meta].into_iter().filter(|space| space.may_have(prefix));
        spaces.flat_map(|space| self.engine.scan(space, prefix, None, usize::MAX).unwrap()).collect()
    }

    fn set(&self, key: &[u8], value: Option<Bytes>) {
        self.engine.apply(Batch { changes: vec![(Space::of(key), key.to_vec().into(), value)] }).unwrap();
    }

    fn start(&self, start: u64) -> BTreeMap<Partition, TreeContents> {
        SavedTrees::take(&self.engine, start).unwrap().split_off(|_| true).trees
    }
}

#[test]
fn a_crash_at_any_point_recovers_only_correct_trees() {
    let (mut recovered, mut checks) = (0, 0);
    for seed in 0..20 {
        let mut model = Model::new(seed);
        for _ in 0..800 {
            match model.rng.random_range(0..200) {
                0 => model.submit(false),
                1 => model.trees.invalidate(Partition(0)),
                2 => model.trees.verify(Partition(1)),
                3..25 => build(&mut model.trees, &model.engine, &model.cache),
                25..65 => {
                    model.submit(true);
                    (recovered, checks) = (recovered + model.check_recovery(), checks + 1);
                }
                65..120 => model.report(),
                _ => model.write(),
            }
        }
    }
    assert!(recovered > 2 * checks, "{recovered} trees in {checks} checks");
}

#[test]
fn the_log_is_bounded() {
    let model = Model::after_writes(2000);
    assert_eq!(model.check_recovery(), usize::from(PARTITIONS));
    let bytes: usize = model.metadata(log::PREFIX).iter().map(|(_, value)| value.len()).sum();
    assert!(bytes < 2 * ROUND_BYTES as usize, "{bytes}");
}

#[test]
fn a_missing_or_torn_entry_never_gives_a_wrong_tree() {
    let model = Model::after_writes(150);
    assert!(model.metadata(log::PREFIX).len() > 2);
    for (key, value) in model.metadata(b"") {
        let step = if key.starts_with(log::PREFIX) { 1 } else { 97 };
        for damaged in (0..value.len()).step_by(step).map(|length| Some(value.slice(..length))).chain([None]) {
            model.set(&key, damaged);
            assert!(model.check_recovery() < usize::from(PARTITIONS), "{key:?}");
        }
        model.set(&key, Some(value));
    }
}

#[test]
fn only_the_next_start_recovers_the_trees() {
    for (start, is_next) in [(START, false), (START + 1, true), (START + 2, false)] {
        let model = Model::after_writes(100);
        assert_eq!(model.start(start), if is_next { model.scanned() } else { BTreeMap::new() });
        assert_eq!(model.metadata(b""), []);
    }
}

#[test]
fn a_full_disk_does_not_prevent_startup() {
    let model = Model::after_writes(100);
    model.disk.set_full(true);
    assert_eq!(model.start(START + 1), model.scanned());
    model.disk.set_full(false);
    assert_eq!(model.start(START + 2), BTreeMap::new());
}
