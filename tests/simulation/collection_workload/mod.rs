//! Redis clients that use hashes, sets, sorted sets, lists and a channel.
//!
//! Every element and message is unique, so the invariants can follow each one without searching for a serial order.
//! Clients connect to a random node, and stay with it while it refuses their commands.

mod connection;
pub mod keys;
pub mod pages;
mod plans;
pub mod requests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv_checkers::history::collections::{Command, Element, Event, Outcome};
use kv_checkers::history::{ClientId, What};
use kv_core::collection::ContentsKind as Kind;
use kv_core::id::NodeId;
use kv_core::key::Key;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use self::connection::Connection;
use self::keys::{KeyUse, Step};
use self::requests::Request;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::{FINAL_READ_ATTEMPTS, RETRY_PAUSE, run_clients};
use crate::redis_workload::KEY_PREFIX;
use crate::run::CLIENTS;

const WRITERS: usize = 6;
const PUBLISHERS: usize = 2;
const SUBSCRIBERS: usize = 3;
const CHANNEL: &str = "news";
/// A key's first addition has this many elements, so that the key is paged from the start.
const FIRST_ELEMENTS: usize = 12;
const WAITS_MS: [u64; 3] = [100, 3000, 8000];
/// How long an interrupted move hides its element, with a margin for clock skew.
const RESERVATION_MAX: Duration = Duration::from_secs(12);

/// The collections part of a plan. The duration and the pauses come from [`Plan::habits`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// Whether connections send `KV.QUORUM STRICT`. The final reads always do.
    pub strict: bool,
    pub keys: Vec<KeyUse>,
    pub has_channel: bool,
    /// The share of commands that must succeed.
    pub success_percent_min: usize,
}

#[derive(Clone, Copy)]
enum Role {
    Writer,
    Waiter(KeyUse),
    Publisher,
    Subscriber,
}

/// The state that all clients of one run share.
pub struct Workload {
    settings: Settings,
    plan: Rc<Plan>,
    recorder: Arc<Recorder>,
    connections: Cell<u32>,
    elements: Cell<u32>,
    /// The elements that each key probably has, for the commands that name one.
    candidates: RefCell<BTreeMap<Key, Vec<Element>>>,
    has_failed_move: Cell<bool>,
    is_healthy: Cell<bool>,
    /// The simulated time at which the last client finished.
    finished: Cell<Duration>,
}

impl Workload {
    /// `None` if the plan has no such workload.
    pub fn new(plan: &Rc<Plan>, recorder: Arc<Recorder>) -> Option<Rc<Workload>> {
        Some(Rc::new(Workload {
            settings: plan.collections.clone()?,
            plan: plan.clone(),
            recorder,
            connections: Cell::default(),
            elements: Cell::default(),
            candidates: RefCell::default(),
            has_failed_move: Cell::default(),
            is_healthy: Cell::default(),
            finished: Cell::default(),
        }))
    }

    /// Runs the clients of one host to the end of the workload.
    pub async fn run_host(self: Rc<Self>, host: u32) {
        let mut roles = vec![Role::Writer; WRITERS];
        roles.extend(self.settings.keys.iter().flat_map(|key| (0..key.waiters).map(|_| Role::Waiter(*key))));
        if self.settings.has_channel {
            roles.extend([Role::Publisher; PUBLISHERS].into_iter().chain([Role::Subscriber; SUBSCRIBERS]));
        }
        // Faults cut only the first host's connections. A waiter there would look as if it was not woken.
        let host_of =
            |id: u32, role: &Role| if matches!(role, Role::Writer) { id % CLIENTS } else { 1 + id % (CLIENTS - 1) };
        let own = (0..).zip(roles).filter(|(id, role)| host_of(*id, role) == host);
        run_clients(&self.plan, host, own.map(|(id, role)| self.clone().run_client(id, role))).await;
        self.finished.set(sim_elapsed());
    }

    /// Call after each step of the simulation.
    pub fn set_healthy(&self, is_healthy: bool) {
        if self.is_healthy.replace(is_healthy) != is_healthy {
            self.recorder.record(What::Collections(Event::Healthy(is_healthy)));
        }
    }

    /// Reads every key through each of these nodes of the healed cluster.
    pub async fn read_all(&self, nodes: &[NodeId]) -> Result<(), String> {
        if self.has_failed_move.get() {
            sleep((self.finished.get() + RESERVATION_MAX).saturating_sub(sim_elapsed())).await;
        }
        let read = |key: &KeyUse| Request::new(self.key(key.name), key.kind, Command::Read { is_strict: true });
        let requests: Vec<Request> = self.settings.keys.iter().map(read).collect();
        'nodes: for node in nodes {
            let mut outcomes = vec![];
            for _ in 0..FINAL_READ_ATTEMPTS {
                if let Some(connection) = self.connect(node.0, true).await {
                    outcomes = connection.execute(&requests).await.0;
                    outcomes.retain(|outcome| matches!(outcome, Outcome::Refused(_) | Outcome::Unknown(_)));
                    if outcomes.is_empty() {
                        continue 'nodes;
                    }
                }
                sleep(RETRY_PAUSE).await;
            }
            return Err(format!("the final reads of collections through node {node} fail: {outcomes:?}"));
        }
        Ok(())
    }

    /// The name contains the seed, so that the key's primaries differ between runs.
    fn key(&self, name: &str) -> Key {
        Key::bare(format!("{KEY_PREFIX}{}-{name}", self.plan.seed))
    }

    fn new_element(&self) -> Element {
        Element(self.elements.replace(self.elements.get() + 1))
    }

    async fn connect(&self, node: u32, is_strict: bool) -> Option<Connection> {
        let client = ClientId(self.connections.replace(self.connections.get() + 1));
        Connection::open(client, node, is_strict, self.recorder.clone()).await
    }

    async fn run_client(self: Rc<Self>, id: u32, role: Role) {
        let mut rng = StdRng::seed_from_u64(self.plan.seed ^ ((u64::from(id) + 1) << 40));
        let (start, mut kept) = (Instant::now(), None);
        while let Some(left) = self.plan.duration().checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
            // Waiters drain their key without pausing, so that they block again soon.
            let pause_max =
                if matches!(role, Role::Waiter(_)) { Duration::from_millis(1) } else { self.plan.habits.pause_max };
            sleep(rng.random_range(Duration::from_millis(1)..=pause_max)).await;
            if !self.plan.part.has(&format!("second{}", start.elapsed().as_secs())) {
                continue;
            }
            if kept.is_none() || rng.random_ratio(1, 10) {
                kept = self.connect(rng.random_range(1..=self.plan.node_count()), self.settings.strict).await;
            }
            let Some(connection) = kept.take() else {
                sleep(RETRY_PAUSE).await;
                continue;
            };
            let wait = Duration::from_millis(*WAITS_MS.choose(&mut rng).expect("the list is not empty")).min(left);
            let requests = match role {
                Role::Writer => (0..rng.random_range(1..=2)).map(|_| self.next_request(&mut rng)).collect(),
                Role::Waiter(key) => {
                    vec![Request { wait, ..Request::new(self.key(key.name), key.kind, Command::BlockingPop) }]
                }
                Role::Publisher => {
                    let publish =
                        |_| Request::new(Key::bare(CHANNEL), Kind::List, Command::Publish(self.new_element()));
                    (0..rng.random_range(1..=3)).map(publish).collect()
                }
                Role::Subscriber => {
                    let line = format!("{} {CHANNEL}", if rng.random() { "SUBSCRIBE" } else { "PSUBSCRIBE" });
                    let _ = timeout(wait, connection.subscribe(&line)).await;
                    continue;
                }
            };
            let outcomes;
            (outcomes, kept) = connection.execute(&requests).await;
            requests.iter().zip(&outcomes).for_each(|(request, outcome)| self.on_completed(request, outcome));
            if !outcomes.iter().all(|outcome| matches!(outcome, Outcome::Done(_))) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn next_request(&self, rng: &mut StdRng) -> Request {
        let usage = self.settings.keys.choose_weighted(rng, |key| key.weight).expect("the plan has keys");
        let (key, mut candidates) = (self.key(usage.name), self.candidates.borrow_mut());
        let is_new = !candidates.contains_key(&key) && usage.steps.contains(&Step::Add) && usage.waiters == 0;
        // An element stays a candidate until its removal is acknowledged, so clients sometimes race for it.
        let candidate = candidates.entry(key.clone()).or_default().choose(rng).copied();
        let add = |count| Command::Add((0..count).map(|_| self.new_element()).collect());
        let command = match (usage.steps.choose(rng).expect("the key has steps"), candidate) {
            _ if is_new => add(FIRST_ELEMENTS),
            (Step::Add, _) => add(rng.random_range(1..=4)),
            (Step::Remove, Some(element)) => Command::Remove(element),
            (Step::Pop, _) => Command::Pop(rng.random_range(1..=4)),
            (Step::Move(to), _) if usage.kind == Kind::List => Command::Move { to: self.key(to), element: None },
            (Step::Move(to), Some(_)) => Command::Move { to: self.key(to), element: candidate },
            (Step::Delete, _) => Command::Delete,
            (Step::Expire, _) => Command::Expire,
            (Step::Read | Step::Remove | Step::Move(_), _) => Command::Read { is_strict: self.settings.strict },
        };
        let blocks = matches!(command, Command::Move { element: None, .. }) && rng.random();
        let wait = if blocks { Duration::from_millis(WAITS_MS[0]) } else { Duration::ZERO };
        Request { key, kind: usage.kind, command, wait }
    }

    fn on_completed(&self, Request { key, command, .. }: &Request, outcome: &Outcome) {
        let Outcome::Done(elements) = outcome else {
            return self.has_failed_move.set(self.has_failed_move.get() || matches!(command, Command::Move { .. }));
        };
        let mut candidates = self.candidates.borrow_mut();
        let own = candidates.entry(key.clone()).or_default();
        match command {
            Command::Add(_) => own.extend(elements),
            Command::Read { .. } => own.clone_from(elements),
            _ => own.retain(|candidate| !elements.contains(candidate)),
        }
        if let Command::Move { to, .. } = command {
            candidates.entry(to.clone()).or_default().extend(elements);
        }
    }
}

fn sim_elapsed() -> Duration {
    turmoil::sim_elapsed().expect("clients run in a simulated host")
}
