//! Collections that stay resident in the leader from step to step.

use std::collections::{BTreeSet, VecDeque};

use kv_core::collection::PageSource;
use kv_core::collection::patch;
use kv_core::id::Epoch;
use kv_core::key::Key;

use super::*;

const LISTS: [&str; 2] = ["list0", "list1"];
const SORTED_SETS: [&str; 2] = ["zset0", "zset1"];

/// A few hundred fill three levels.
fn element(number: usize) -> Vec<u8> {
    format!("{number:05}{}", "x".repeat(number % 5 * 90)).into()
}

fn number_of(element: &[u8]) -> usize {
    str::from_utf8(&element[..5]).unwrap().parse().unwrap()
}

fn change(
    transaction: &mut Transaction,
    name: &Bytes,
    kind: Kind,
    change: impl FnOnce(&mut Collection) -> PageResult<()>,
) -> Result<(), Abort> {
    let found = transaction.get(name)?;
    let expires_ms = found.as_ref().and_then(|record| record.expires_ms);
    let mut collection = match found.map(|record| record.value) {
        Some(Value::Collection(collection)) => Arc::unwrap_or_clone(collection),
        _ => Collection::new(kind),
    };
    change(&mut collection)?;
    let value = (!collection.is_vacant()).then(|| collection.into());
    transaction.set(name, value.map(|value| Record { value, metadata: None, expires_ms }))
}

/// The elements of a list, or the members of a sorted set by rank.
fn numbers(transaction: &mut Transaction, name: &Bytes) -> Result<Vec<usize>, Abort> {
    let Some(Record { value: Value::Collection(collection), .. }) = transaction.get(name)? else { return Ok(vec![]) };
    let all = 0..collection.len();
    Ok(match collection.kind() {
        Kind::List => collection.elements(all, End::Front)?.iter().map(|element| number_of(element)).collect(),
        _ => collection.by_rank(all, false)?.iter().map(|(member, _)| number_of(member)).collect(),
    })
}

/// Adds commands on collections to those of [`super::execute`].
fn execute(context: &Bytes, step: Bytes, transaction: &mut Transaction, out: &mut BytesMut) -> Result<Progress, Abort> {
    for command in str::from_utf8(&step).unwrap().split(',') {
        let words = Vec::from_iter(command.split(' '));
        let name = |index: usize| step.slice_ref(words[index].as_bytes());
        let number = |index: usize| words[index].parse::<usize>().unwrap();
        let range = || number(2)..number(2) + number(3);
        match words[0] {
            "lpush" | "rpush" => {
                let end = if words[0] == "lpush" { End::Front } else { End::Back };
                change(transaction, &name(1), Kind::List, |list| range().try_for_each(|n| list.push(end, &element(n))))?
            }
            "cut" => change(transaction, &name(1), Kind::List, |list| list.remove_elements(range()))?,
            "zadd" => change(transaction, &name(1), Kind::SortedSet, |set| {
                range().try_for_each(|n| set.set_score(&element(n), number(4) as f64))
            })?,
            "zrem" => change(transaction, &name(1), Kind::SortedSet, |set| {
                range().try_for_each(|n| set.remove_member(&element(n)).map(drop))
            })?,
            "rename" if transaction.get(&name(1))?.is_some() => transaction.rename(&name(1), &name(2))?,
            "rename" => {}
            "expire" => {
                let record = transaction.get(&name(1))?;
                transaction
                    .set(&name(1), record.map(|record| Record { expires_ms: Some(number(2) as u64), ..record }))?
            }
            "numbers" => out.extend_from_slice(format!("{:?}", numbers(transaction, &name(1))?).as_bytes()),
            "fail" => return Err(Abort::TooSlow),
            // These commands make the leader store its resident collections, and their replies do not matter here.
            _ => _ = super::execute(context, step.slice_ref(command.as_bytes()), transaction, &mut BytesMut::new())?,
        }
    }
    Ok(Progress::Done)
}

fn settings() -> Arc<Settings> {
    let mut settings = Arc::into_inner(super::settings()).unwrap();
    settings.redis.execute = execute;
    settings.bytes_max = 8 << 20;
    settings.into()
}

#[derive(Clone, Default)]
struct Model {
    lists: BTreeMap<&'static str, VecDeque<usize>>,
    /// Scores by member.
    sorted_sets: BTreeMap<&'static str, BTreeMap<usize, usize>>,
}

impl Model {
    fn numbers(&self, name: &str) -> String {
        let mut scored = Vec::from_iter(self.sorted_sets.get(name).into_iter().flatten());
        scored.sort_by_key(|(member, score)| (*score, *member));
        let members = scored.into_iter().map(|(member, _)| member);
        format!("{:?}", Vec::from_iter(self.lists.get(name).into_iter().flatten().chain(members)))
    }

    /// Runs a random command, and returns it.
    fn step(&mut self, rng: &mut SmallRng, reply: &mut String) -> String {
        let side = rng.random_range(0..2);
        let list = LISTS[side];
        let set = SORTED_SETS[side];
        let either = if rng.random() { list } else { set };
        let first = rng.random_range(0..1500);
        let count = if rng.random_ratio(1, 12) { rng.random_range(1..400) } else { rng.random_range(1..8) };
        let numbers = first..first + count;
        match rng.random_range(0..400) {
            0..50 => {
                numbers.for_each(|number| self.lists.entry(list).or_default().push_front(number));
                format!("lpush {list} {first} {count}")
            }
            50..100 => {
                self.lists.entry(list).or_default().extend(numbers);
                format!("rpush {list} {first} {count}")
            }
            100..180 => {
                let elements = self.lists.entry(list).or_default();
                let count = count.min(elements.len());
                let last = elements.len() - count;
                let start = [0, last, rng.random_range(0..=last)][first % 3];
                elements.drain(start..start + count);
                format!("cut {list} {start} {count}")
            }
            180..280 => {
                let score = rng.random_range(0..50);
                self.sorted_sets.entry(set).or_default().extend(numbers.map(|member| (member, score)));
                format!("zadd {set} {first} {count} {score}")
            }
            280..350 => {
                self.sorted_sets.entry(set).or_default().retain(|member, _| !numbers.contains(member));
                format!("zrem {set} {first} {count}")
            }
            350..375 => {
                *reply += &self.numbers(either);
                format!("numbers {either}")
            }
            375..382 => format!("expire {either} {}", 1_000_000 + first),
            382..388 => format!("watch {either}"),
            388..392 => "list".into(),
            392..396 => "count".into(),
            396..398 => {
                if let Some(elements) = self.lists.remove(list).filter(|elements| !elements.is_empty()) {
                    self.lists.insert(LISTS[1 - side], elements);
                }
                format!("rename {list} {}", LISTS[1 - side])
            }
            398 if first % 4 == 0 => {
                *self = Model::default();
                "flush".into()
            }
            _ => {
                self.lists.remove(either);
                self.sorted_sets.remove(either);
                format!("take {either}")
            }
        }
    }
}

/// A leader, and a follower that knows only the sealed batches.
struct Replicas {
    executor: Executor<()>,
    leader: Arc<SharedLayers>,
    follower: Arc<SharedLayers>,
    sequence: u64,
}

impl Replicas {
    fn new(cache_bytes: usize) -> Replicas {
        let leader = layers(&Disk::default());
        leader.lock().resize_cache(cache_bytes);
        let executor = Executor::new(1, settings(), leader.clone(), 0);
        Replicas { executor, leader, follower: layers(&Disk::default()), sequence: 0 }
    }

    fn start(&mut self, step: &str) {
        self.sequence += 1;
        self.executor.push(job(step, self.sequence, 0));
        self.executor.run(Input::default());
    }

    /// Returns the size of the values that the batch changes, and the replies.
    fn commit(&mut self) -> (usize, Vec<Bytes>) {
        let (batch, finished) = self.executor.seal();
        let Some(batch) = batch else { return (0, replies(finished)) };
        assert!(self.leader.lock().apply(1, &batch, vec![]));
        let results = self.follower.resolve_deltas(1, &batch);
        let resolved = Vec::from_iter(results.into_iter().map(|(key, value)| (key, value.unwrap())));
        let whole = batch.changes().map(|(_, value)| value.len());
        let bytes = whole.chain(resolved.iter().map(|(_, value)| value.len())).sum();
        assert!(self.follower.lock().apply(1, &batch, resolved));
        (bytes, replies(finished))
    }

    fn read_from_follower(&self, name: &str) -> Bytes {
        let request = job(&format!("numbers {name}"), 0, 0).request;
        Strings(read_committed(StoreId(1), &request, settings(), &self.follower, 0).unwrap()).next().unwrap()
    }

    /// Checks the follower's totals, and that it has exactly the pages that its records refer to.
    fn check_stored(&self) {
        let header = self.follower.lock().header();
        let entries = self.follower.lock().freeze();
        let current = entries.iter().filter(|entry| !keys::is_flushed(entry.key(), header.namespace));
        let current = Vec::from_iter(current.filter(|entry| !entry.value().is_empty()));
        let is_page = |key: &&[u8]| keys::is_verified(key) && keys::split_record(key).is_none();
        let pages = Mutex::new(BTreeSet::from_iter(current.iter().map(|entry| entry.key()).filter(is_page)));
        let mut bytes = 0;
        let mut digest = 0;
        for entry in &current {
            let Some((_, name)) = keys::split_record(entry.key()) else { continue };
            let record = StoredRecord::decode(name, entry.shared_value()).unwrap();
            bytes += name.len() + record.bytes();
            digest ^= record.checksum;
            let tree = Key { bucket: Bytes::new(), name: keys::tree(header.namespace, record.tree.unwrap()) };
            let load = |slot| {
                pages.lock().unwrap().remove(&keys::page(&tree.name, slot)[..]);
                self.follower.page(&tree, slot)
            };
            patch::attach_all(&record.value, &load).unwrap();
        }
        assert_eq!((header.totals.bytes, header.totals.digest), (bytes as u64, digest));
        assert_eq!(pages.into_inner().unwrap().len(), 0, "pages have leaked");
    }
}

#[test]
fn collections_match_a_model_whichever_steps_fail() {
    // The smaller caches make the leader drop resident collections all the time.
    for (seed, cache_bytes) in [(1, 64 << 20), (2, 1 << 20), (3, 0)] {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let mut replicas = Replicas::new(cache_bytes);
        let mut model = Model::default();
        for batch in 0..150 {
            let mut expected = vec![];
            for _ in 0..rng.random_range(1..8) {
                let mut draft = model.clone();
                let mut reply = String::new();
                let mut commands = Vec::from_iter((0..rng.random_range(1..4)).map(|_| draft.step(rng, &mut reply)));
                if rng.random_ratio(1, 5) {
                    commands.push("fail".into());
                    reply = "failed".into();
                } else {
                    model = draft;
                }
                expected.push(reply);
                replicas.start(&commands.join(","));
            }
            let mut found = replicas.commit().1;
            // A full batch leaves the remaining steps to the next one.
            while found.len() < expected.len() {
                replicas.executor.run(Input::default());
                found.extend(replicas.commit().1);
            }
            assert_eq!(found, expected, "seed {seed}, batch {batch}");
            let name = [LISTS, SORTED_SETS][batch % 2][batch / 2 % 2];
            assert_eq!(replicas.read_from_follower(name), model.numbers(name), "seed {seed}, batch {batch}");
        }
        while replicas.leader.lock().header().discarded_trees > 0 {
            replicas.executor.run(Input::default());
            replicas.commit();
        }
        replicas.check_stored();
        assert_eq!(replicas.executor.read_error, None);
    }
}

#[test]
fn a_step_leaves_its_pages_to_the_end_of_the_batch() {
    let mut replicas = Replicas::new(64 << 20);
    replicas.start("rpush list0 0 1000");
    replicas.commit();
    for _ in 0..100 {
        replicas.start("lpush list0 0 1");
    }
    let open_bytes = replicas.leader.lock().open_bytes();
    assert!(open_bytes < 200, "the open layer has {open_bytes} bytes besides the last reply");
    assert!(replicas.executor.has_changes());
    assert!(replicas.commit().0 > 500);
    assert!(replicas.read_from_follower("list0").starts_with(format!("[{}0, 1, ", "0, ".repeat(100)).as_bytes()));
}

#[test]
fn a_read_of_unstored_changes_waits_for_their_commit() {
    let mut replicas = Replicas::new(64 << 20);
    replicas.start("rpush list0 0 1000,rpush list1 0 1000");
    replicas.commit();
    replicas.start("lpush list0 7 1");
    replicas.start("numbers list0");
    assert!(replicas.executor.take_reads().is_empty());
    replicas.start("numbers list1");
    assert_eq!(replicas.executor.take_reads().len(), 1);
}

#[test]
fn an_idle_leader_drops_its_collections_when_the_cache_shrinks() {
    let mut replicas = Replicas::new(64 << 20);
    for step in ["rpush list0 0 1000", "lpush list0 7 1"] {
        replicas.start(step);
        replicas.commit();
    }
    assert_eq!(replicas.executor.resident_count(), 1);
    replicas.leader.lock().resize_cache(1000);
    replicas.executor.follow_cache_size();
    assert_eq!(replicas.executor.resident_count(), 0);
}

#[test]
fn a_refused_read_keeps_the_totals_of_the_collections_that_it_has_stored() {
    let mut replicas = Replicas::new(64 << 20);
    replicas.start("rpush list0 0 1000");
    replicas.commit();
    replicas.start("lpush list0 7 1");
    let seal = native::NativeStep::Seal(Epoch { generation: 0, counter: 1 }).to_request();
    replicas.executor.push(LeaderJob { origin: StoreId(2), request: seal, requester: () });
    replicas.executor.run(Input::default());
    let full_disk = Input { is_disk_full: true, ..Input::default() };
    assert_eq!(replicas.executor.read_now(StoreId(1), &job("numbers list0", 9, 0).request, full_disk), None);
    replicas.commit();
    replicas.check_stored();
}
