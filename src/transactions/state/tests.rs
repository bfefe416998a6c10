//! Runs a leader's executor and a follower's layers against a sequential model.

mod background;
mod collections;
mod large_values;
mod reads;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::allowance;
use kv_core::collection::stream::StreamId;
use kv_core::collection::{Collection, End, Kind, PageResult};
use kv_core::id::{NodeId, StoreId};
use kv_core::listing::Cursor;
use kv_core::shard::{Shard, SlotRange};
use kv_core::value::{Record, Value};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::strings::Strings;
use super::*;

#[derive(Clone, Default)]
struct Disk(Arc<Mutex<BTreeMap<Bytes, Bytes>>>);

impl Checkpointed for Disk {
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        Ok(self.0.lock().unwrap().get(key).cloned())
    }

    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let map = self.0.lock().unwrap();
        let found =
            map.range(Bytes::copy_from_slice(prefix.max(after))..).take_while(|(key, _)| key.starts_with(prefix));
        Ok(page_of(
            found
                .filter(|(key, _)| *key > after)
                .take(limit)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect(),
            limit,
        ))
    }

    fn snapshot(&self) -> PageResult<Box<dyn Checkpointed>> {
        Ok(Box::new(Disk(Arc::new(self.0.lock().unwrap().clone().into()))))
    }
}

impl Requester for () {
    fn is_closed(&self) -> bool {
        false
    }
}

/// Runs commands that are separated by commas.
fn execute(_: &Bytes, step: Bytes, transaction: &mut Transaction, out: &mut BytesMut) -> Result<Progress, Abort> {
    for command in str::from_utf8(&step).unwrap().split(',') {
        let name = |word: &str| step.slice_ref(word.as_bytes());
        match Vec::from_iter(command.split(' '))[..] {
            ["set", key, expires] => {
                transaction.set(&name(key), Some(Record::string("v".into(), None, expires.parse().ok())))?
            }
            ["take", key] => {
                if transaction.get(&name(key))?.is_some() {
                    out.extend_from_slice(b"taken");
                    transaction.set(&name(key), None)?;
                }
            }
            ["append", key, kept] => {
                let found = transaction.get(&name(key))?.map(|record| record.value);
                let mut stream = if let Some(Value::Collection(stream)) = found {
                    Arc::unwrap_or_clone(stream)
                } else {
                    Collection::new(Kind::Stream)
                };
                for _ in 0..100 {
                    stream.append_entry(StreamId(stream.stream_header().last_id.0 + 1, 0), &[vec![0; 500].into()])?;
                }
                stream.remove_elements(0..stream.len().saturating_sub(kept.parse().unwrap()))?;
                transaction.set(&name(key), Some(Record { value: stream.into(), metadata: None, expires_ms: None }))?;
            }
            ["read", key] => {
                if let Some(Record { value: Value::Collection(stream), .. }) = transaction.get(&name(key))? {
                    out.extend_from_slice(stream.elements(0..stream.len(), End::Front)?.len().to_string().as_bytes());
                }
            }
            ["exists", key] => out.extend_from_slice(transaction.get(&name(key))?.is_some().to_string().as_bytes()),
            ["count"] => out.extend_from_slice(transaction.count()?.to_string().as_bytes()),
            ["watch", key] => out.extend_from_slice(format!("{:?}", transaction.watch(&name(key))?).as_bytes()),
            ["flush"] => transaction.flush()?,
            ["list"] => {
                let mut next = Some(Cursor::START);
                while let Some(cursor) = next {
                    let found;
                    (found, next) = transaction.list(&cursor, b"", 32)?;
                    found.iter().for_each(|(name, _)| out.extend_from_slice(name));
                }
            }
            _ => return Err(Abort::TooLarge),
        }
    }
    Ok(Progress::Done)
}

fn settings() -> Arc<Settings> {
    settings_with(Box::new(|| Duration::ZERO))
}

fn settings_with(stopwatch: Stopwatch) -> Arc<Settings> {
    Arc::new(Settings {
        shard: Shard::ONLY,
        slots: SlotRange::ALL,
        counters: Default::default(),
        cancellations: Default::default(),
        bucket: "bucket".into(),
        group: 1,
        node: NodeId(1),
        partitions: 1,
        limits: Default::default(),
        bytes_max: 1 << 20,
        script_time_max: Duration::from_secs(5),
        replay: Default::default(),
        stopwatch,
        task_monitor: None,
        redis: RedisSteps { execute, declared_keys: |_| vec![], likely_key: |_| None },
        interpret: |_, _, _| unreachable!(),
    })
}

fn layers(disk: &Disk) -> Arc<SharedLayers> {
    SharedLayers::new(Layers::new(Header::default(), Box::new(disk.clone())))
}

fn pair_of(entry: &Entry) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(entry.key()), entry.shared_value())
}

fn job(step: &str, sequence: u64, retry: u32) -> LeaderJob<()> {
    let mut steps = BytesMut::new();
    strings::put(&mut steps, step.as_bytes());
    let (attempt, request) =
        (Attempt { start: 1, sequence, retry }, LeaderRequest::new(Language::Redis, Bytes::new(), steps.freeze()));
    LeaderJob { origin: StoreId(1), request: LeaderRequest { attempt, ..request }, requester: () }
}

fn replies(finished: Vec<Finished<()>>) -> Vec<Bytes> {
    let reply = |finished: Finished<()>| match finished.outcome {
        Outcome::Replies(replies) => Strings(replies).next().unwrap(),
        Outcome::Failed(_) | Outcome::Incomplete(_) | Outcome::OtherShard(_) => "failed".into(),
    };
    finished.into_iter().map(reply).collect()
}

fn run(executor: &mut Executor<()>, jobs: impl IntoIterator<Item = LeaderJob<()>>) -> (Option<Batch>, Vec<Bytes>) {
    jobs.into_iter().for_each(|job| executor.push(job));
    executor.run(Input::default());
    let (batch, finished) = executor.seal();
    (batch, replies(finished))
}

#[test]
fn trimmed_and_deleted_streams_leave_no_pages() {
    let (leader, mut stored, mut sequence) = (layers(&Disk::default()), BTreeMap::new(), 0);
    let mut executor = Executor::new(1, settings(), leader.clone(), 0);
    let mut entries_after = |step: &str, times| {
        for _ in 0..times {
            sequence += 1;
            if let (Some(batch), _) = run(&mut executor, [job(step, sequence, 0)]) {
                assert!(leader.lock().apply(1, &batch, vec![]));
                stored.extend(batch.changes().map(|(key, value)| (key.to_vec(), value.to_vec())));
            }
        }
        stored.values().filter(|value| !value.is_empty()).count()
    };
    let full = entries_after("append s 1000", 10);
    entries_after("append s 1000", 40);
    assert!(full > 250 && entries_after("list", 1) < full + 10);
    assert!(entries_after("take s", 1) > 250, "the pages are deleted later");
    assert_eq!(entries_after("list", 3), 1, "only the recorded reply is left");
    assert_eq!(leader.lock().header().cleanup_due_ms(), None);
}

#[test]
fn all_layers_together_behave_like_one_map() {
    let (disk, mut rng, mut model) = (Disk::default(), SmallRng::seed_from_u64(1), BTreeMap::<String, u64>::new());
    let (leader, follower) = (layers(&disk), layers(&Disk::default()));
    leader.lock().resize_cache(10_000);
    let (mut executor, mut proposed, mut frozen, mut expected) =
        (Executor::new(1, settings(), leader.clone(), 0), None, None, vec![]);
    let mut views = vec![];
    for now_ms in 1..1500 {
        model.retain(|_, expires_ms| *expires_ms > now_ms);
        let (mut draft, mut commands, mut reply) = (model.clone(), vec![], String::new());
        for _ in 0..rng.random_range(1..25) {
            let (key, expires_ms) =
                (format!("{:03}", rng.random_range(0..300)), (now_ms / 20 + rng.random_range(1..4)) * 20);
            commands.push(match rng.random_range(0..1000) {
                0 => (draft.clear(), "flush".into()).1,
                1..10 => (reply.extend(draft.keys().cloned()), "list".into()).1,
                10..300 => (reply.extend(draft.remove(&key).map(|_| "taken")), format!("take {key}")).1,
                300..500 => (draft.insert(key.clone(), u64::MAX), format!("set {key} never")).1,
                _ => (draft.insert(key.clone(), expires_ms), format!("set {key} {expires_ms}")).1,
            });
        }
        match rng.random_ratio(1, 10) {
            true => reply = commands.push_mut("failed".into()).clone(),
            false => model = draft,
        }
        expected.push(reply);
        executor.push(job(&commands.join(","), now_ms, 0));
        let input = Input { now_ms, ..Input::default() };
        allowance::within(rng.random_range(1..5000), || executor.run(input));
        executor.run(input);
        assert_eq!(leader.lock().speculation.header.totals.keys, model.len() as u64, "at {now_ms}");
        if rng.random_ratio(1, 3) {
            for layers in [&leader, &follower] {
                assert!(proposed.iter().all(|batch| layers.lock().apply(1, batch, vec![])));
            }
            let (batch, finished) = executor.seal();
            assert_eq!(replies(finished), std::mem::take(&mut expected), "at {now_ms}");
            proposed = batch;
        }
        if rng.random_ratio(1, 10) {
            let changes: Vec<Entry> = frozen.take().unwrap_or_default();
            leader.lock().refresh_cache(&changes);
            disk.0.lock().unwrap().extend(changes.iter().map(pair_of));
            disk.0.lock().unwrap().retain(|_, value| !value.is_empty());
            leader.lock().end_checkpoint();
            frozen = Some(Vec::from_iter(Arc::unwrap_or_clone(leader.lock().freeze())));
            let list = |layers| read_committed(StoreId(1), &job("list", 0, 0).request, settings(), layers, now_ms);
            assert_eq!(list(&leader), list(&follower));
        }
        let read = |layers: &_, at_ms| {
            read_committed(StoreId(1), &job("list,exists 007", 0, 0).request, settings(), layers, at_ms)
        };
        if now_ms % 7 == 0 {
            views.push((leader.pin().unwrap(), now_ms, read(&leader, now_ms)));
        }
        for (view, at_ms, then) in views.extract_if(.., |_| rng.random_ratio(1, 15)) {
            assert_eq!(read(&view, at_ms), then, "pinned at {at_ms}");
        }
    }
    assert_eq!(executor.read_error, None);
}

#[test]
fn a_resent_request_gets_its_recorded_replies_from_the_next_leader() {
    let (old, new) = (layers(&Disk::default()), layers(&Disk::default()));
    let (batch, _) = run(&mut Executor::new(1, settings(), old, 0), [job("set a never", 1, 0), job("take a", 2, 0)]);
    assert!(new.lock().apply(1, &batch.unwrap(), vec![]));
    assert_eq!(run(&mut Executor::new(2, settings(), new, 0), [job("take a", 2, 1)]), (None, vec!["taken".into()]));
}

#[test]
fn a_delayed_copy_of_a_request_without_an_effect_does_not_run() {
    let mut executor = Executor::new(1, settings(), layers(&Disk::default()), 0);
    let jobs = [job("take a", 1, 1), job("set a never", 2, 0), job("take a", 1, 0), job("list", 3, 0)];
    assert_eq!(run(&mut executor, jobs).1, ["", "", "a"]);
}

struct SlowDisk;

impl Checkpointed for SlowDisk {
    fn get(&self, _: &[u8]) -> PageResult<Option<Bytes>> {
        allowance::spend(usize::MAX).map(|()| Some("stored".into()))
    }

    fn scan(&self, _: &[u8], _: &[u8], _: usize) -> PageResult<Page> {
        Ok((vec![], None))
    }

    fn is_slow(&self) -> bool {
        true
    }
}

#[test]
fn an_event_loop_reads_a_slow_disk_only_through_current_prefetches() {
    let mut layers = Layers::new(Header::default(), Box::new(SlowDisk));
    layers.resize_cache(1 << 20);
    layers.begin_term(2);
    let before = layers.checkpoints();
    layers.cache_prefetched(2, before, b"current", b"prefetched");
    layers.cache_prefetched(1, before, b"of another term", b"prefetched");
    layers.refresh_cache(&[Entry::new(b"being written", b"new")]);
    layers.cache_prefetched(2, before, b"being written", b"prefetched");
    layers.end_checkpoint();
    layers.cache_prefetched(2, before, b"before a checkpoint", b"prefetched");

    let mut inline = |key: &str| allowance::within(1 << 20, || layers.get(key.as_bytes()).ok().flatten()).flatten();
    let found = ["current", "being written", "of another term", "before a checkpoint"].map(&mut inline);
    assert_eq!(found, [Some("prefetched".into()), Some("new".into()), None, None]);
    assert_eq!(layers.get(b"before a checkpoint").unwrap().unwrap(), "stored");
}

#[test]
fn a_batch_applies_only_in_its_term_and_on_its_predecessor() {
    let (leader, follower) = (layers(&Disk::default()), layers(&Disk::default()));
    let mut executor = Executor::new(1, settings(), leader.clone(), 0);
    let [first, second] = [1, 2].map(|sequence| {
        let batch = run(&mut executor, [job("set a never", sequence, 0)]).0.unwrap();
        assert!(leader.lock().apply(1, &batch, vec![]));
        batch
    });
    let attempts = [(1, &second), (2, &first), (1, &first), (1, &first), (1, &second)];
    assert_eq!(
        attempts.map(|(term, batch)| follower.lock().apply(term, batch, vec![])),
        [false, false, true, false, true]
    );
}

#[test]
fn watched_missing_keys_share_one_pass_over_the_created_keys() {
    const KEYS: usize = 2000;
    let mut transaction = Transaction::new(settings(), layers(&Disk::default()), 0);
    let write = |transaction: &mut Transaction, name: &str, exists: bool| {
        transaction.begin();
        transaction.set(&name.to_owned().into(), exists.then(|| Record::string("v".into(), None, None))).unwrap();
        transaction.commit().unwrap();
    };
    let watch = |transaction: &mut Transaction, name: String| {
        let name = Bytes::from(name);
        (name.clone(), transaction.watch(&name).unwrap())
    };
    let mut watched = Vec::from_iter((0..KEYS).map(|key| watch(&mut transaction, format!("missing{key}"))));
    for key in 0..10 * KEYS {
        write(&mut transaction, &key.to_string(), true);
    }
    let before_creation = watch(&mut transaction, "brief".into());
    write(&mut transaction, "brief", true);
    write(&mut transaction, "brief", false);
    watched.push(watch(&mut transaction, "brief".into()));
    write(&mut transaction, "later", true);

    assert_eq!(allowance::within(400 * KEYS, || transaction.are_unchanged(&watched)), Some(Ok(true)));
    watched[KEYS] = before_creation;
    assert_eq!(transaction.are_unchanged(&watched), Ok(false));
}
