//! Tests of reads, memory and compaction while memtables are flushed.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::thread;

use lsm_tree::{AbstractTree, SeqNo};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::pacing::CompactionPacer;
use super::tests::{flush, open_with_memory, until};
use super::tree_view::SKIPPED_MAX;
use super::*;

const MIB: u64 = 1 << 20;

fn write(engine: &FjallEngine, space: Space, keys: impl IntoIterator<Item = u32>, value: Option<&[u8]>) {
    let change = |key: u32| (space, key.to_be_bytes().to_vec().into(), value.map(Bytes::copy_from_slice));
    engine.apply(Batch { changes: keys.into_iter().map(change).collect() }).unwrap();
}

#[test]
fn no_read_sees_part_of_a_batch() {
    const KEYS: u32 = 200;
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), MIB);
    let is_done = AtomicBool::new(false);
    write(&engine, Space::Objects, 0..KEYS, Some(&0u32.to_be_bytes()));
    thread::scope(|scope| {
        scope.spawn(|| {
            (1..300u32).for_each(|round| write(&engine, Space::Objects, 0..KEYS, Some(&round.to_be_bytes())));
            is_done.store(true, Relaxed);
        });
        while !is_done.load(Relaxed) {
            let [first, last] = [0, KEYS - 1].map(|key| engine.get(Space::Objects, &key.to_be_bytes()).unwrap());
            assert!(first.is_some() && first <= last, "{first:?} was read before {last:?}");
            let all = engine.snapshot().unwrap().scan(Space::Objects, b"", None, usize::MAX).unwrap();
            assert!(all.len() == KEYS as usize && all.iter().all(|(_, value)| *value == all[0].1));
        }
    });
}

#[test]
fn a_snapshot_keeps_its_data_but_no_later_memtable() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), 2 * MIB);
    write(&engine, Space::Objects, 0..100, Some(b"old"));
    let snapshot = engine.snapshot().unwrap();
    (0..300).for_each(|_| write(&engine, Space::Objects, 0..100, Some(&[7; 1000])));
    flush(&engine, Space::Objects);
    let lsm = &engine.store.keyspace(Space::Objects).tree;
    until("later memtables are freed", || engine.usage().snapshot_bytes < 2 * MIB && lsm.version_free_list_len() == 0);
    let all = snapshot.scan(Space::Objects, b"", None, usize::MAX).unwrap();
    assert!(all.len() == 100 && all.iter().all(|(_, value)| value == "old"));
    drop(snapshot);
    until("its own memtable is freed", || engine.usage().snapshot_bytes == 0);
}

#[test]
fn a_page_passes_a_bounded_number_of_tombstones() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), 64 * MIB);
    let removed = 3 * SKIPPED_MAX as u32;
    write(&engine, Space::Hints, 0..removed, None);
    write(&engine, Space::Hints, [removed], Some(b"live"));
    let first = engine.scan_page(Space::Hints, b"", None, 2).unwrap();
    let pages = std::iter::successors(Some(first), |page| {
        Some(engine.scan_page(Space::Hints, b"", Some(page.next.as_ref()?), 2).unwrap())
    });
    assert_eq!(Vec::from_iter(pages.map(|page| page.entries.len())), [0, 0, 0, 1]);
    assert_eq!(engine.scan(Space::Hints, b"", None, 1).unwrap().len(), 1);
}

#[test]
fn a_backlog_is_compacted_without_further_writes() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), 64 * MIB);
    for round in 0..2 * throttle::YOUNG_RUNS_MAX as u8 {
        write(&engine, Space::Objects, 0..100, Some(&[round]));
        engine.store.writer().flush(Space::Objects);
    }
    flush(&engine, Space::Objects);
    until("level 0 is merged", || engine.store.view.load().young_runs() < 4);
    assert_eq!(engine.usage().pressure_percent, 0);
}

#[test]
fn steps_reclaim_garbage_and_leave_other_tables_alone() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), 64 * MIB);
    let table_bytes = 64 << 10;
    let pacer = CompactionPacer::new(engine.store.budget.clone());
    let mut rng = StdRng::seed_from_u64(1);
    (0..4000).for_each(|key| write(&engine, Space::Objects, [key], Some(&rng.random::<[u8; 500]>())));
    flush(&engine, Space::Objects);
    let lsm = &engine.store.keyspace(Space::Objects).tree;
    lsm.major_compact(table_bytes, SeqNo::MAX).unwrap();
    let (bytes, first_new_table) = (lsm.disk_space(), lsm.next_table_id());
    // Only a large keyspace is compacted in steps, and no watermark follows its removals.
    let mut batch = Batch::default();
    (0..2000u32).for_each(|key| batch.remove(Space::Objects, key.to_be_bytes().to_vec()));
    batch.put(Space::Objects, 2000u32.to_be_bytes().to_vec(), "last");
    engine.apply(batch).unwrap();
    flush(&engine, Space::Objects);
    until("the steps end", || stepwise::compact_in_steps(&engine.store, &pacer, Space::Objects, table_bytes));
    assert!(lsm.disk_space() < bytes * 6 / 10, "{} of {bytes} bytes are left", lsm.disk_space());
    assert!(lsm.current_version().iter_tables().any(|table| table.id() < first_new_table));
    assert_eq!(engine.scan(Space::Objects, b"", None, usize::MAX).unwrap().len(), 2000);
}

#[test]
fn random_changes_match_a_map_across_flushes_and_restarts() {
    let (dir, mut rng, mut model) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(2), BTreeMap::new());
    let prefixes: [&[u8]; 5] = [b"a", b"pages/", b"reap/", b"groups/1234567812345678d", b"groups/1234567812345678l"];
    for _ in 0..4 {
        let engine = open_with_memory(dir.path(), MIB / 4);
        for _ in 0..500 {
            let mut key = || Bytes::from([prefixes[rng.random_range(0..5)], &[rng.random()]].concat());
            let (keys, probe) = ([(); 8].map(|()| key()), key());
            let mut batch = Batch::default();
            for key in keys {
                let value = rng.random_bool(0.6).then(|| Bytes::from(vec![rng.random(); rng.random_range(0..300)]));
                match value.clone() {
                    Some(value) => model.insert(key.clone(), value),
                    None => model.remove(&key),
                };
                batch.changes.push((Space::of(&key), key, value));
            }
            engine.apply(batch).unwrap();
            let space = Space::of(&probe);
            assert_eq!(engine.get(space, &probe).unwrap().as_ref(), model.get(&probe));
            let prefix = &probe[..rng.random_range(0..probe.len())];
            let expected = model.iter().filter(|(key, _)| key.starts_with(prefix) && **key > probe);
            let expected = expected.filter(|(key, _)| Space::of(key) == space).take(20);
            let expected = Vec::from_iter(expected.map(|(key, value)| (key.clone(), value.clone())));
            assert_eq!(engine.scan(space, prefix, Some(&probe), 20).unwrap(), expected);
        }
    }
}

#[test]
fn a_long_scan_bypasses_the_block_cache() {
    for value_bytes in [400, 10_000] {
        let dir = tempfile::tempdir().unwrap();
        let engine = FjallEngine::open(dir.path(), &Settings::default()).unwrap();
        let keys = 8 * MIB as usize / value_bytes;
        write(&engine, Space::Objects, 0..keys as u32, Some(&vec![1; value_bytes]));
        flush(&engine, Space::Objects);
        for source in [&*engine.snapshot().unwrap(), &engine] {
            let page = |after: Option<&[u8]>| source.scan_page(Space::Objects, b"", after, 64).unwrap();
            let pages = std::iter::successors(Some(page(None)), |last| Some(page(Some(last.next.as_ref()?))));
            assert_eq!(pages.map(|page| page.entries.len()).sum::<usize>(), keys);
        }
        let cached = engine.usage().block_cache_bytes;
        assert!(cached < MIB / 2, "{cached} bytes are cached");
    }
}

#[test]
fn the_first_block_of_a_repeated_scan_is_cached() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), 64 * MIB);
    write(&engine, Space::Objects, 0..10, Some(&[1; 100_000]));
    flush(&engine, Space::Objects);
    (0..20).for_each(|_| assert_eq!(engine.scan(Space::Objects, b"", None, 5).unwrap().len(), 5));
    assert_eq!(engine.usage().block_cache_bytes / 100_000, 1);
}

#[test]
fn large_values_end_a_page_and_are_not_prefetched() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_with_memory(dir.path(), 64 * MIB);
    let mut incompressible = vec![0; MIB as usize];
    StdRng::seed_from_u64(1).fill(&mut incompressible[..]);
    write(&engine, Space::Objects, [0, 3], Some(b"small"));
    write(&engine, Space::Objects, [1], Some(&vec![0; MIB as usize]));
    write(&engine, Space::Objects, [2], Some(&incompressible));
    flush(&engine, Space::Objects);

    let prefetched = [1u32, 2, 3].map(|key| engine.prefetch(Space::Objects, &key.to_be_bytes(), true).unwrap());
    assert_eq!(prefetched, [Prefetched::TooLarge, Prefetched::TooLarge, Prefetched::Value(Some("small".into()))]);
    let page = engine.scan_page(Space::Objects, b"", None, 100).unwrap();
    assert_eq!(page.entries.len(), 2);
    let small = engine.get(Space::Objects, &0u32.to_be_bytes()).unwrap().unwrap();
    assert!(small.is_unique(), "a small value keeps the block of the large one");

    let snapshot = engine.snapshot().unwrap();
    write(&engine, Space::Objects, [1], Some(&incompressible));
    write(&engine, Space::Objects, [2], None);
    flush(&engine, Space::Objects);
    let values = |source: &dyn Ranges| {
        Vec::from_iter(source.scan(Space::Objects, b"", None, 100).unwrap().into_iter().map(|(_, value)| value))
    };
    assert!(values(&*snapshot) == [&small[..], &vec![0; MIB as usize], &incompressible, &small]);
    assert!(values(&engine) == [&small[..], &incompressible, &small]);
}
