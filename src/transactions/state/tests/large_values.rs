//! Paged strings against a byte vector, and the replay of deltas over an interrupted checkpoint.

use super::*;
use kv_core::value::paged_string::PagedString;

const NAME: Bytes = Bytes::from_static(b"string");

/// A leader whose steps are closures.
struct Leader {
    layers: Arc<SharedLayers>,
    transaction: Transaction,
    disk: Disk,
}

impl Leader {
    fn new() -> Leader {
        let disk = Disk::default();
        let layers = layers(&disk);
        layers.lock().begin_term(1);
        let settings = Settings { bytes_max: 32 << 20, ..Arc::into_inner(settings()).unwrap() };
        let transaction = Transaction::new(settings.into(), layers.clone(), 0);
        Leader { layers, transaction, disk }
    }

    fn commit(&mut self, step: impl FnOnce(&mut Transaction)) -> Batch {
        self.transaction.header = self.layers.lock().header();
        self.transaction.begin();
        step(&mut self.transaction);
        self.transaction.commit().unwrap();
        let mut layers = self.layers.lock();
        layers.speculation.header = self.transaction.header;
        let batch = layers.seal().unwrap();
        assert!(layers.apply(1, &batch, vec![]));
        batch
    }

    fn set(&mut self, string: &[u8]) -> Batch {
        let record = Record::string(Bytes::copy_from_slice(string), None, None);
        self.commit(|transaction| transaction.set(&NAME, Some(record)).unwrap())
    }
}

fn paged(transaction: &mut Transaction) -> PagedString {
    let Value::PagedString(string) = transaction.get(&NAME).unwrap().unwrap().value else { panic!("it is not paged") };
    *string
}

fn write(transaction: &mut Transaction, offset: usize, bytes: &[u8]) {
    let mut string = paged(transaction);
    string.write(offset, bytes).unwrap();
    let record = Record { value: Value::PagedString(string.into()), metadata: None, expires_ms: None };
    transaction.set(&NAME, Some(record)).unwrap();
}

/// Returns the contents of the disk afterwards.
fn checkpoint(layers: &SharedLayers, disk: &Disk, mut is_written: impl FnMut() -> bool) -> BTreeMap<Bytes, Bytes> {
    let changes = BTreeMap::from_iter(layers.lock().freeze().iter().map(pair_of));
    layers.lock().end_checkpoint();
    let mut map = disk.0.lock().unwrap();
    map.extend(changes.into_iter().filter(|_| is_written()));
    map.retain(|_, value| !value.is_empty());
    map.clone()
}

fn noise(rng: &mut SmallRng, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rng.fill(&mut bytes[..]);
    bytes
}

#[test]
fn a_paged_string_behaves_like_a_vector_and_leaves_no_pages() {
    let rng = &mut SmallRng::seed_from_u64(1);
    let mut leader = Leader::new();
    for (length, growth) in [(8193, 1), (65_535, 9), (65_536, 3000), (9000, 3 << 20), (2 << 20, 9), (200_000, 1)] {
        let mut model = noise(rng, length);
        model[length / 4..length / 4 * 3].fill(0);
        leader.set(&model);
        for round in 0..25 {
            leader.commit(|transaction| {
                for _ in 0..rng.random_range(1..12) {
                    let offset = if round == 5 { length + growth - 1 } else { rng.random_range(0..=model.len()) };
                    let size = [1, 30, 2048, 9000][rng.random_range(0..4)];
                    let bytes = noise(rng, size);
                    write(transaction, offset, &bytes);
                    model.resize(model.len().max(offset + size), 0);
                    model[offset..offset + size].copy_from_slice(&bytes);
                    let start = rng.random_range(0..model.len());
                    let range = start..model.len().min(start + rng.random_range(1..70_000));
                    assert!(paged(transaction).read(range.clone()).unwrap() == model[range]);
                }
            });
            assert!(paged(&mut leader.transaction).read_whole().unwrap() == model);
            assert_eq!(leader.layers.lock().header().totals.bytes as usize, NAME.len() + model.len());
        }
    }
    leader.commit(|transaction| {
        transaction.set(&NAME, None).unwrap();
        while transaction.header.discarded_trees > 0 {
            transaction.cleanup = transaction.clean_up().unwrap();
        }
    });
    assert_eq!(checkpoint(&leader.layers, &leader.disk, || true).len(), 0);
}

#[test]
fn a_small_write_logs_one_path_and_then_only_deltas() {
    for length in [50_000, 5_000_000] {
        let mut leader = Leader::new();
        leader.set(&vec![1; length]);
        checkpoint(&leader.layers, &leader.disk, || true);
        let [first, second] = [b"a", b"b"].map(|byte| leader.commit(|it| write(it, 40_000, byte)).bytes());
        assert!(first < 3000 && second < 400, "{length}: {first}, {second}");
    }
}

#[test]
fn a_cached_page_is_the_base_of_a_delta_after_a_checkpoint() {
    let mut leader = Leader::new();
    leader.set(&vec![1; 50_000]);
    leader.commit(|it| write(it, 40_000, b"a"));
    checkpoint(&leader.layers, &leader.disk, || true);
    leader.layers.lock().resize_cache(1 << 20);
    assert!(leader.commit(|it| write(it, 40_000, b"b")).bytes() < 400);
}

#[test]
fn a_string_is_paged_within_the_transaction_that_creates_it() {
    Leader::new().commit(|transaction| {
        transaction.set(&NAME, Some(Record::string(vec![1; 9000].into(), None, None))).unwrap();
        assert_eq!(paged(transaction).bytes(), 9000);
    });
}

#[test]
fn a_replay_over_any_part_of_a_checkpoint_gives_the_same_map() {
    let rng = &mut SmallRng::seed_from_u64(2);
    let mut leader = Leader::new();
    let mut log = vec![leader.set(&noise(rng, 20_000))];
    for number in 1..60 {
        log.push(leader.commit(|transaction| {
            let name = Bytes::from("set");
            let found = transaction.get(&name).unwrap().map(|record| record.value);
            let mut set = if let Some(Value::Collection(set)) = found {
                Arc::unwrap_or_clone(set)
            } else {
                Collection::new(Kind::Set)
            };
            set.add_member(&noise(rng, 150)).unwrap();
            let record = Record { value: set.into(), metadata: None, expires_ms: None };
            transaction.set(&name, (number != 40).then_some(record)).unwrap();
            write(transaction, rng.random_range(0..4) * 5000, &[rng.random_range(0..2)]);
        }));
    }
    let expected = checkpoint(&leader.layers, &leader.disk, || true);
    let mut skipped = 0;
    for _ in 0..200 {
        let mut ends = [(); 3].map(|()| rng.random_range(1..log.len()));
        ends.sort_unstable();
        let disk = Disk::default();
        let mut restart = |start: usize, target: usize, end: usize| {
            let header = log[..start].last().map_or(Header::default(), |batch| batch.header);
            let layers = SharedLayers::new(Layers::new(header, Box::new(disk.clone())));
            for (index, batch) in (start..end).zip(&log[start..]) {
                let results = layers.resolve_deltas(1, batch);
                let failed = results.iter().filter(|(_, result)| result.is_err()).count();
                assert!(failed == 0 || index < target);
                skipped += failed;
                let resolved = results.into_iter().filter_map(|(key, result)| Some((key, result.ok()?))).collect();
                assert!(layers.lock().apply(1, batch, resolved));
            }
            layers
        };
        checkpoint(&restart(0, 0, ends[0]), &disk, || true);
        checkpoint(&restart(ends[0], ends[0], ends[1]), &disk, || rng.random());
        checkpoint(&restart(ends[0], ends[1], ends[2]), &disk, || rng.random());
        assert!(checkpoint(&restart(ends[0], ends[2], log.len()), &disk, || true) == expected, "{ends:?}");
    }
    assert!(skipped > 100, "{skipped}");
}
