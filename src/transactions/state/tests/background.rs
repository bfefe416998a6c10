//! Expiry and the deletion of pages, across changes of the leader and of its clock.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::*;

const HOUR_MS: u64 = 3_600_000;

/// Keeps deleted entries, as an LSM tree does, and counts those that scans pass.
#[derive(Clone, Default)]
struct Engine(Disk, Arc<AtomicUsize>);

impl Checkpointed for Engine {
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let map = self.0.0.lock().unwrap();
        let range =
            map.range(Bytes::copy_from_slice(prefix.max(after))..).take_while(|(key, _)| key.starts_with(prefix));
        let range = range.inspect(|(_, value)| _ = self.1.fetch_add(value.is_empty().into(), Ordering::Relaxed));
        let live = range.filter(|(key, value)| *key > after && !value.is_empty());
        Ok(page_of(live.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect(), limit))
    }
}

/// A group whose batches are committed and checkpointed at once.
struct Bucket {
    engine: Engine,
    layers: Arc<SharedLayers>,
    executor: Executor<()>,
    term: u64,
    sequence: u64,
    now_ms: u64,
}

impl Bucket {
    fn new() -> Bucket {
        let engine = Engine::default();
        let layers = SharedLayers::new(Layers::new(Header::default(), Box::new(engine.clone())));
        let executor = Executor::new(1, settings(), layers.clone(), 0);
        Bucket { engine, layers, executor, term: 1, sequence: 0, now_ms: 1000 * HOUR_MS }
    }

    fn elect(&mut self) {
        self.term += 1;
        self.executor = Executor::new(self.term, settings(), self.layers.clone(), 0);
    }

    fn run(&mut self, step: &str) -> String {
        self.sequence += 1;
        self.executor.push(job(step, self.sequence, 0));
        loop {
            self.executor.run(Input { now_ms: self.now_ms, ..Input::default() });
            let ((batch, finished), mut layers) = (self.executor.seal(), self.layers.lock());
            assert!(batch.iter().all(|batch| layers.apply(self.term, batch, vec![])));
            self.engine.0.0.lock().unwrap().extend(layers.freeze().iter().map(pair_of));
            layers.end_checkpoint();
            assert_eq!(self.executor.read_error, None);
            if let Some(reply) = replies(finished).pop() {
                return String::from_utf8(reply.into()).unwrap();
            }
        }
    }

    fn run_each(&mut self, count: usize, command: impl Fn(usize) -> String) {
        for some in Vec::from_iter((0..count).map(command)).chunks(500) {
            assert_ne!(self.run(&some.join(",")), "failed");
        }
    }

    fn entries(&self) -> usize {
        self.engine.0.0.lock().unwrap().values().filter(|value| !value.is_empty()).count()
    }

    fn finish_deleting(&mut self) {
        while self.layers.lock().header().discarded_trees > 0 {
            self.run("list");
        }
    }
}

#[test]
fn a_large_trim_leaves_its_pages_to_cleanup() {
    let mut bucket = Bucket::new();
    (0..100).for_each(|_| _ = bucket.run("append s 10000"));
    let full = bucket.entries();
    bucket.run("append s 10");
    assert!(full > 3000 && bucket.entries() > full - 200, "{} of {full} are left", bucket.entries());
    bucket.finish_deleting();
    assert!(bucket.entries() <= 13, "{} are left", bucket.entries());
    assert_eq!(bucket.run("read s"), "10");
}

#[test]
fn discarded_branches_take_no_live_page_and_leave_none() {
    let (mut bucket, mut rng, mut len) = (Bucket::new(), SmallRng::seed_from_u64(1), 0);
    for _ in 0..300 {
        let mut commands = vec![];
        for _ in 0..rng.random_range(1..8) {
            match rng.random_range(0..30) {
                0 => (len, _) = (0, commands.push_mut("take s".into())),
                // This encodes the stream within the transaction.
                1..8 => commands.push("list".into()),
                choice => {
                    let kept = if choice < 10 { rng.random_range(0..20) } else { 1000 };
                    len = kept.min(len + 100);
                    commands.push(format!("append s {kept}"));
                }
            }
        }
        assert_ne!(bucket.run(&commands.join(",")), "failed");
        if rng.random_ratio(1, 10) {
            bucket.elect();
        }
        assert_eq!(bucket.run("read s").parse().unwrap_or(0), len);
    }
    bucket.run("take s");
    bucket.finish_deleting();
    assert_eq!(bucket.entries(), 1, "only the recorded reply is left");
}

#[test]
fn expiry_does_not_scan_the_deadlines_of_deleted_keys() {
    let mut bucket = Bucket::new();
    let later_ms = bucket.now_ms + 30_000;
    bucket.run_each(2000, |index| format!("set {index} {later_ms}"));
    bucket.run_each(2000, |index| format!("take {index}"));
    for _ in 0..50 {
        bucket.run(&format!("set lock {}", bucket.now_ms + 2));
        bucket.now_ms += 10;
    }
    assert!(bucket.engine.1.load(Ordering::Relaxed) < 100);
}

#[test]
fn keys_can_be_listed_while_more_expire_than_one_transaction_can_delete() {
    let mut bucket = Bucket::new();
    let at_ms = bucket.now_ms + 1;
    bucket.run_each(10_000, |index| format!("set {index} {at_ms}"));
    bucket.now_ms = at_ms;
    assert_eq!(bucket.run("set kept never,list"), "kept");
}

#[test]
fn cleanup_gets_a_longer_turn_after_a_slow_request() {
    let (mut bucket, readings) = (Bucket::new(), AtomicU64::new(0));
    let at_ms = bucket.now_ms + 1;
    bucket.run_each(1000, |index| format!("set {index} {at_ms}"));
    // Each key of a request takes 4 ms, and so does each step of cleanup.
    let stopwatch = Box::new(move || Duration::from_millis(readings.fetch_add(4, Ordering::Relaxed)));
    bucket.term += 1;
    bucket.executor = Executor::new(bucket.term, settings_with(stopwatch), bucket.layers.clone(), 0);
    bucket.now_ms = at_ms;
    let [usual, after_slow] = [2000, 1].map(|reads| {
        let before = bucket.layers.lock().header().totals.keys;
        bucket.run(&vec!["read absent"; reads].join(","));
        before - bucket.layers.lock().header().totals.keys
    });
    assert!(usual > 0 && after_slow > 4 * usual, "{usual} keys expired in a usual turn, and then {after_slow}");
}

#[test]
fn time_follows_a_corrected_clock_and_no_expired_key_returns() {
    let (mut bucket, mut rng) = (Bucket::new(), SmallRng::seed_from_u64(1));
    let (mut true_ms, mut live) = (bucket.now_ms, BTreeSet::new());
    for round in 0..60 {
        // More keys than one batch deletes.
        let (count, at_ms) = (if round % 4 == 0 { 700 } else { 3 }, true_ms + rng.random_range(1..8000));
        bucket.run_each(count, |index| format!("set {at_ms}:{round}:{index}; {at_ms}"));
        live.extend((0..count).map(|index| format!("{at_ms}:{round}:{index}")));
        true_ms += rng.random_range(0..2000);
        for error_ms in [[0, 900, HOUR_MS][rng.random_range(0..3)], 0] {
            if rng.random() {
                bucket.elect();
            }
            bucket.now_ms = true_ms + error_ms;
            let listed = BTreeSet::from_iter(bucket.run("list").split_terminator(';').map(String::from));
            let deadline_ms = |name: &String| name.split(':').next().unwrap().parse::<u64>().unwrap();
            assert!(listed.is_subset(&live), "a key has returned in round {round}");
            assert!(listed.iter().all(|name| deadline_ms(name) > bucket.now_ms), "late expiry in round {round}");
            let is_due = |name| deadline_ms(name) <= bucket.now_ms + SKEW_MS_MAX;
            assert!(live.difference(&listed).all(is_due), "early expiry in round {round}");
            live = listed;
        }
    }
}
