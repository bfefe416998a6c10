//! Buckets of each kind without a node. They have no cache, so every page that a command needs is counted.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, ready};
use kv_core::bucket::OnSiblings;
use kv_core::collection::merge::{Stamp, Writer};
use kv_core::collection::{Environment, PageResult, PageSource, is_marker, patch};
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::request::{KeyState, Operation, Setting, Value};
use kv_core::shard::{Shard, SlotRange};
use kv_core::version::{Actor, Dot};
use kv_resp::{Protocol, Reply};
use kv_transactions::state::strings::Strings;
use kv_transactions::state::{
    Checkpointed, Executor, Finished, Header, Input, Language, Layers, LeaderJob, LeaderRequest, Outcome, Page,
    Requester, Settings, SharedLayers, page_of,
};

use super::meter::{Cost, count_page, measure};
use crate::commands::multi::Keyspace;
use crate::error::CommandResult;
use crate::execution::ordinary::interpreter::interpret;
use crate::execution::step::{Decomposed, KeyCall, decompose};
use crate::execution::transactional::leader::STEPS;
use crate::semantics::Entry;
use crate::store::group::{StepKind, put_words};
use crate::table::{Call, Handler};

pub trait Bucket {
    const PAGES_STRINGS: bool;

    /// Returns the reply in RESP2, or `None` if the command needs a node. Discards its changes unless it `commits`.
    fn run(&mut self, call: Call, now_ms: u64, commits: bool) -> Option<(Bytes, Cost)>;
}

#[derive(Clone, Default)]
struct Disk(Arc<Mutex<BTreeMap<Bytes, Bytes>>>);

impl Disk {
    /// An empty value removes its key.
    fn write(&self, changes: impl Iterator<Item = (Bytes, Bytes)>) {
        let mut map = self.0.lock().unwrap();
        changes.for_each(|(key, value)| drop(if value.is_empty() { map.remove(&key) } else { map.insert(key, value) }));
    }
}

impl Checkpointed for Disk {
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        count_page();
        Ok(self.0.lock().unwrap().get(key).map(|value| Bytes::copy_from_slice(value)))
    }

    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let map = self.0.lock().unwrap();
        let found =
            map.range(Bytes::copy_from_slice(prefix.max(after))..).take_while(|(key, _)| key.starts_with(prefix));
        let found = found.filter(|(key, _)| *key > after).take(limit).inspect(|_| count_page());
        Ok(page_of(found.map(|(key, value)| (key.clone(), value.clone())).collect(), limit))
    }

    /// Nothing writes during a search.
    fn snapshot(&self) -> PageResult<Box<dyn Checkpointed>> {
        Ok(Box::new(self.clone()))
    }
}

impl PageSource for Disk {
    fn page(&self, key: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        self.get(&page_key(key, slot))
    }
}

fn page_key(key: &Key, slot: u64) -> Bytes {
    [&key.name[..], &slot.to_be_bytes()].concat().into()
}

pub struct Transactional {
    disk: Disk,
    header: Header,
    pub bytes_max: usize,
    pub script_time_max: Duration,
    pub stopwatch: fn() -> Duration,
}

impl Transactional {
    pub fn new() -> Transactional {
        Transactional {
            disk: Disk::default(),
            header: Header::default(),
            bytes_max: 64 << 20,
            script_time_max: Duration::from_secs(60),
            stopwatch: || Duration::ZERO,
        }
    }
}

struct Connected;

impl Requester for Connected {
    fn is_closed(&self) -> bool {
        false
    }
}

impl Bucket for Transactional {
    const PAGES_STRINGS: bool = true;

    fn run(&mut self, call: Call, now_ms: u64, commits: bool) -> Option<(Bytes, Cost)> {
        let mut step = BytesMut::new();
        put_words(&mut step, StepKind::Command, Protocol::Resp2, &call.words);
        Some(self.run_step(step.freeze(), now_ms, commits))
    }
}

impl Transactional {
    pub fn run_step(&mut self, step: Bytes, now_ms: u64, commits: bool) -> (Bytes, Cost) {
        let settings = Settings {
            shard: Shard::ONLY,
            slots: SlotRange::ALL,
            counters: Default::default(),
            cancellations: Default::default(),
            bucket: "bucket".into(),
            group: 1,
            node: NodeId(1),
            partitions: 1,
            limits: Limits::default(),
            bytes_max: self.bytes_max,
            script_time_max: self.script_time_max,
            replay: Default::default(),
            stopwatch: Box::new(self.stopwatch),
            task_monitor: None,
            redis: STEPS,
            interpret,
        };
        // Background work is no part of a command's cost, and commands must be cheap while it is behind.
        let header = Header { deadlines: 0, discarded_trees: 0, ..self.header };
        let layers = SharedLayers::new(Layers::new(header, Box::new(self.disk.clone())));
        let mut executor = Executor::new(1, Arc::new(settings), layers.clone(), 0);
        let request = LeaderRequest::new(Language::Redis, Bytes::new(), step);
        executor.push(LeaderJob { origin: StoreId(1), request, requester: Connected });
        let ((batch, mut finished), cost) = measure(|| {
            executor.run(Input { now_ms, ..Input::default() });
            executor.seal()
        });
        let Finished { mut outcome, deferred, .. } = finished.pop().unwrap();
        if let Some(search) = deferred {
            let settings = search.settings.clone();
            outcome =
                search.run(&layers.pin().unwrap()).map_or_else(|abort| abort.into_outcome(&settings), Outcome::Replies);
        }
        let has_changes = batch.as_ref().is_some_and(|batch| batch.changes().next().is_some());
        assert!(matches!(outcome, Outcome::Replies(_)) || !has_changes, "a refused step has written: {outcome:?}");
        if let Some(batch) = batch.filter(|_| commits) {
            self.disk.write(batch.changes().map(|(key, value)| (key.to_vec().into(), value.to_vec().into())));
            self.header = batch.header;
        }
        match outcome {
            Outcome::Replies(replies) => (Strings(replies).next().unwrap(), cost),
            failed => (format!("-{failed:?}").into(), cost),
        }
    }
}

/// Does the work of a key's primary, up to the value that it would replicate.
#[derive(Default)]
pub struct Ordinary {
    merges: bool,
    disk: Disk,
    values: BTreeMap<Bytes, Value>,
    now_ms: u64,
    commits: u64,
    /// The writes of the current command. Its later parts do not see them.
    writes: RefCell<Vec<Operation>>,
}

impl Ordinary {
    pub fn new(merges: bool) -> Ordinary {
        Ordinary { merges, ..Ordinary::default() }
    }

    /// The key as its primary has it.
    pub fn state(&self, name: &Bytes) -> KeyState {
        let dot = Dot { actor: Actor { incarnation: 1, birth: 1 }, counter: self.commits + 1 };
        let environment = Environment {
            node: NodeId(1),
            pages: Arc::new(self.disk.clone()),
            bytes_max: 64 << 20,
            seed: 0,
            writer: self.merges.then(|| Writer { stamp: Stamp::after(self.commits << 8, dot), creates: true }),
        };
        count_page();
        let stored = self.values.get(name).map(|value| Value { bytes: value.bytes.to_vec().into(), ..value.clone() });
        KeyState::new(Key::bare(name.clone()), Vec::from_iter(stored), None).with_environment(environment)
    }

    fn apply(&self, name: &Bytes, call: &KeyCall) -> CommandResult {
        let mut state = self.state(name);
        let setting = Setting { limits: &Limits::default(), now_ms: self.now_ms, on_siblings: OnSiblings::Error };
        let mut entry = Entry::from_state(name, &state, setting)?;
        let reply = call.apply(&mut entry)?;
        entry.commit(&mut state)?;
        self.writes.borrow_mut().extend(state.is_changed().then(|| state.write(self.now_ms)));
        Ok(reply)
    }

    fn commit(&mut self, write: Operation) {
        let Operation::Put { key, value: mut bytes, metadata, .. } = write else { panic!("a fixture deletes no key") };
        if is_marker(metadata.as_ref()) {
            let old = self.values.get(&key.name).map(|old| &old.bytes);
            let plan = patch::plan(old, Some(&bytes), &|slot| self.disk.page(&key, slot)).unwrap();
            self.disk.write(plan.puts.into_iter().map(|(slot, page)| (page_key(&key, slot), page)));
            bytes = patch::root_of(&bytes);
        }
        self.values.insert(key.name, Value { bytes, metadata, written_ms: 0, expires_ms: None });
        self.commits += 1;
    }
}

impl Bucket for Ordinary {
    const PAGES_STRINGS: bool = false;

    fn run(&mut self, call: Call, now_ms: u64, commits: bool) -> Option<(Bytes, Cost)> {
        self.now_ms = now_ms;
        let (reply, cost) = measure(|| match decompose(call).unwrap() {
            Decomposed::One(name, call) => Some(self.apply(&name, &call)),
            Decomposed::Many(split) => split.map(|(name, call)| self.apply(&name, &call)).reduce(Result::and),
            Decomposed::Other(call) => {
                let Handler::Multi(function) = call.command.handler else { return None };
                Some(function(call.arguments(), &*self).now_or_never().unwrap())
            }
        });
        self.writes.take().into_iter().filter(|_| commits).for_each(|write| self.commit(write));
        let mut encoded = BytesMut::new();
        reply?.unwrap_or_else(Reply::from).encode(Protocol::Resp2, &mut encoded);
        Some((encoded.freeze(), cost))
    }
}

impl Keyspace for Ordinary {
    fn run(&self, name: &Bytes, command: &'static str, arguments: Vec<Bytes>) -> LocalBoxFuture<'_, CommandResult> {
        ready(self.apply(name, &KeyCall::named(command.as_bytes(), arguments).unwrap())).boxed_local()
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }
}
