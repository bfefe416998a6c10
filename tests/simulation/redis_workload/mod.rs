//! Redis clients that mix all single-key commands, for the `linearizable` invariant.
//!
//! Each connection stays with one node, also while that node is cut off from the others. Writers contend for a few hot
//! keys. Readers poll the latest written key and the cold keys. Cold keys are written mostly just before a fault, so an
//! interrupted write is read many times before another write hides what it left behind.

mod connection;
mod keys;
mod plans;
pub mod scenarios;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv_checkers::history::ClientId;
use kv_checkers::linearizability::Outcome;
use kv_checkers::redis_model::{Mix, Operation};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use self::connection::{Connection, Request};
use self::keys::Keys;
use self::scenarios::{Action, Scenario};
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::{FINAL_READ_ATTEMPTS, RETRY_PAUSE, run_clients};
use crate::run::CLIENTS;

/// The prefix of every key of this workload.
pub const KEY_PREFIX: &str = "redis-";

/// One writer and one reader for each node of the largest cluster.
const WRITERS: u32 = 5;
const CONNECTIONS: u32 = 2 * WRITERS;
/// Cold keys are written this long before a fault at most: about the duration of one write.
const FAULT_LEAD: Duration = Duration::from_millis(30);
/// The conditional write never applies, but takes the path of a read-modify-write.
const READS: [&str; 6] = ["GET", "GET", "GET", "GET", "TTL", "SET 0 IFEQ never GET"];

/// The Redis part of a plan. The duration and the pauses come from [`Plan::habits`].
#[derive(Clone, Default, Debug)]
pub struct Settings {
    /// Whether connections send `KV.QUORUM STRICT`.
    pub strict: bool,
    /// The IDs of the nodes that clients connect to.
    pub nodes: Vec<u32>,
    pub hot_keys: usize,
    pub cold_keys: usize,
    /// The share of a writer's requests that are pipelines.
    pub pipeline_percent: u32,
    /// The share of operations that must succeed.
    pub success_percent_min: usize,
    /// Replaces the random operations, unless it is empty.
    pub scenario: Scenario,
}

/// The state that all connections of one run share.
pub struct Workload {
    settings: Settings,
    plan: Rc<Plan>,
    recorder: Arc<Recorder>,
    keys: RefCell<Keys>,
    last_written_slot: Cell<usize>,
    /// The simulated time at which the next fault is due.
    pub next_fault: Cell<Duration>,
}

impl Workload {
    /// `None` if the plan has no Redis workload.
    pub fn new(plan: &Rc<Plan>, recorder: Arc<Recorder>) -> Option<Rc<Workload>> {
        let settings = plan.redis.clone()?;
        Some(Rc::new(Workload {
            keys: RefCell::new(Keys::new(plan.seed, settings.hot_keys + settings.cold_keys)),
            settings,
            plan: plan.clone(),
            recorder,
            last_written_slot: Cell::new(0),
            next_fault: Cell::new(Duration::MAX),
        }))
    }

    /// Runs the connections of one client host to the end of the workload.
    pub async fn run_host(self: Rc<Self>, host: u32) {
        let count = if self.settings.scenario.is_empty() { CONNECTIONS } else { self.settings.scenario.len() as u32 };
        let ids = (0..count).filter(|id| id % CLIENTS == host);
        run_clients(&self.plan, host, ids.map(|id| self.clone().run_connection(id))).await;
    }

    /// Reads the value and the expiry of every key through one node of the healed cluster.
    pub async fn read_all(&self, node: u32) -> Result<(), String> {
        let mut connection = self.connection(CONNECTIONS + node, node);
        let mut requests = vec![];
        for key in self.recorder.redis_string_keys() {
            requests.extend(["GET", "TTL"].map(|read| Request { key: key.clone(), operation: Operation::parse(read) }));
        }
        if requests.is_empty() {
            return Err("the Redis clients sent no operation".into());
        }
        for _ in 0..FINAL_READ_ATTEMPTS {
            if connection.execute(&requests).await.is_some_and(|outcomes| outcomes.iter().all(is_answered)) {
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
        Err(format!("the final Redis reads through node {node} failed {FINAL_READ_ATTEMPTS} times"))
    }

    fn connection(&self, id: u32, node: u32) -> Connection {
        Connection::new(ClientId(id), node, if self.settings.strict { "STRICT" } else { "" }, self.recorder.clone())
    }

    async fn run_action(&self, id: u32, (at_ms, action): (u64, Action)) {
        let Action::Send(primary, quorum, operations) = action else { return };
        sleep(Duration::from_millis(at_ms)).await;
        let node = scenarios::node_id(primary, &self.recorder);
        let mut connection = Connection::new(ClientId(id), node, quorum, self.recorder.clone());
        for operation in operations {
            connection.execute(&[Request { key: scenarios::key(), operation: Operation::parse(operation) }]).await;
        }
    }

    async fn run_connection(self: Rc<Self>, id: u32) {
        if let Some(action) = self.settings.scenario.get(id as usize) {
            return self.run_action(id, *action).await;
        }
        let mut rng = StdRng::seed_from_u64(self.plan.seed ^ ((u64::from(id) + 1) << 40));
        let mut connection = self.connection(id, self.settings.nodes[id as usize % self.settings.nodes.len()]);
        let start = Instant::now();
        while start.elapsed() < self.plan.duration() {
            sleep(rng.random_range(Duration::from_millis(1)..=self.plan.habits.pause_max)).await;
            let requests = self.next_requests(id < WRITERS, &mut rng);
            if !self.plan.part.has(&format!("second{}", start.elapsed().as_secs())) {
                continue;
            }
            let outcomes = connection.execute(&requests).await;
            for (Request { key, operation }, outcome) in requests.iter().zip(outcomes.iter().flatten()) {
                if matches!(outcome, Outcome::Unknown(_)) && !READS.map(Operation::parse).contains(operation) {
                    self.keys.borrow_mut().count_unknown_write(key);
                }
            }
            if !outcomes.is_some_and(|outcomes| outcomes.iter().all(is_answered)) {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn next_requests(&self, is_writer: bool, rng: &mut StdRng) -> Vec<Request> {
        let Settings { hot_keys, cold_keys, pipeline_percent, .. } = self.settings;
        let cold_slot = hot_keys + rng.random_range(0..cold_keys);
        let now = turmoil::sim_elapsed().expect("clients run in a simulated host");
        if self.next_fault.get() <= now + FAULT_LEAD || rng.random_ratio(1, 50) {
            // The result of an increment shows which earlier writes took effect.
            let operation = Operation::parse(&format!("INCRBY {}", rng.random_range(1..1000)));
            return vec![self.write(cold_slot, operation)];
        }
        if !is_writer {
            let slot = if rng.random_bool(0.5) { self.last_written_slot.get() } else { cold_slot };
            let operation = Operation::parse(READS.choose(rng).expect("the list is not empty"));
            return vec![Request { key: self.keys.borrow().for_read(slot, rng), operation }];
        }
        let length = if rng.random_ratio(pipeline_percent, 100) { rng.random_range(2..=4) } else { 1 };
        let request = |_| {
            let operation = match rng.random_range(0..4) {
                0 => Operation::parse(&format!("SET {}", rng.random_range(1000..100_000))),
                _ => Operation::random(rng, Mix::All),
            };
            self.write(rng.random_range(0..hot_keys), operation)
        };
        (0..length).map(request).collect()
    }

    fn write(&self, slot: usize, operation: Operation) -> Request {
        self.last_written_slot.set(slot);
        Request { key: self.keys.borrow().for_write(slot), operation }
    }
}

fn is_answered(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Answered(_))
}
