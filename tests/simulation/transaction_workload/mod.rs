//! Redis clients of a transactional bucket, for the `strict_serializability` invariant.
//!
//! Each node has a reader and a reader with `R 1`, which stay with it while it is cut off, and a monitor that tells the
//! nemesis who leads. Writers start on every node and move to another after a failure. When the faults have ended,
//! every node must accept a write, and its replica must converge.

mod connection;
mod deposed_leaders;
mod generator;
mod listings;
mod plans;
mod request;

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kv::client::Client;
use kv_checkers::history::transactions::{Event, Form, Operation, Outcome, Value};
use kv_checkers::history::{ClientId, What};
use kv_core::id::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, timeout};

use self::connection::Connection;
use self::generator::Generator;
use self::request::Request;
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::redis_clients::run_clients;
use crate::run::CLIENTS;

/// Longer than a node waits for a leader, so that the error that it then reports is checked too.
const LONG_TIMEOUT: Duration = Duration::from_secs(12);
/// Outlasts a failover, but keeps clients from all waiting on an isolated node.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a healthy cluster may fail requests.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A bucket that refuses everything is trivially serializable.
const COMMITTED_WRITES_MIN: usize = 20;
/// Their slots are 15495, 3300, 7365 and 3168.
const TAGS: [char; 4] = ['a', 'b', 'c', 'f'];
/// The client that runs before and after the faults.
const PROBE: ClientId = ClientId(100);

/// The transactional part of a plan. The duration and the writers' pauses come from [`Plan::habits`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Settings {
    pub read_pause_max: Duration,
    /// Whether all writes are forwarded. An isolated leader then often has no pending write that delays its reads.
    pub writers_avoid_leader: bool,
    /// Whether all nodes restart when the faults end. That tests recovery, but hides a group that is stuck.
    pub ends_with_restart: bool,
    pub clients: Clients,
    pub has_read_lease: bool,
    /// `None` for one shard, whose keys have no hash tags.
    pub shards: Option<u16>,
    /// Whether each start of a node has a monotonic clock that runs fast or slow.
    pub has_clock_drift: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Clients {
    #[default]
    Readers,
    /// Most requests fill, empty or read the queues, so that keys are often deleted.
    Queues,
    /// Each node has a publisher and a subscriber in place of its readers.
    Channel,
    /// The only client is that of [`deposed_leaders`].
    DeposedLeaders,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Writer,
    Reader,
    ReplicaReader,
    Monitor,
    Publisher,
    Subscriber,
}

const ROLES: [Role; 5] = [Role::Writer, Role::Writer, Role::Reader, Role::ReplicaReader, Role::Monitor];

/// The state that all connections of one run share.
pub struct Workload {
    settings: Settings,
    plan: Rc<Plan>,
    recorder: Arc<Recorder>,
    /// One for each hash tag.
    generators: Vec<Generator>,
    /// The highest term reported, and its leader.
    leader: Cell<Option<(u64, u32)>>,
    committed_writes: Cell<usize>,
}

impl Workload {
    /// `None` if the plan has no transactional bucket.
    pub fn new(plan: &Rc<Plan>, recorder: Arc<Recorder>) -> Option<Rc<Workload>> {
        let settings = plan.transactions?;
        let tags = if settings.shards.is_some() { TAGS.map(Some).to_vec() } else { vec![None] };
        Some(Rc::new(Workload {
            settings,
            plan: plan.clone(),
            recorder,
            generators: tags.into_iter().map(|tag| Generator::new(tag, settings.clients == Clients::Queues)).collect(),
            leader: Cell::default(),
            committed_writes: Cell::default(),
        }))
    }

    /// The node ID of the bucket's latest known leader.
    pub fn leader(&self) -> Option<u32> {
        self.leader.get().map(|(_, leader)| leader)
    }

    /// Runs the connections of one client host to the end of the workload.
    pub async fn run_host(self: Rc<Self>, host: u32) {
        if self.settings.clients == Clients::DeposedLeaders {
            if host == 0 {
                self.read_from_deposed_leaders().await;
            }
            return;
        }
        let ids = 0..self.plan.node_count() * ROLES.len() as u32;
        let ids = ids.filter(|id| id % CLIENTS == host);
        run_clients(&self.plan, host, ids.map(|id| self.clone().run_connection(id))).await;
    }

    async fn run_connection(self: Rc<Self>, id: u32) {
        let mut rng = StdRng::seed_from_u64(self.plan.seed ^ ((u64::from(id) + 1) << 40));
        let role = match ROLES[id as usize % ROLES.len()] {
            Role::Reader if self.settings.clients == Clients::Channel => Role::Publisher,
            Role::ReplicaReader if self.settings.clients == Clients::Channel => Role::Subscriber,
            role => role,
        };
        let connect = |node| Connection::new(ClientId(id), node, role == Role::ReplicaReader, self.recorder.clone());
        let mut connection = connect(id / ROLES.len() as u32 + 1);
        let pause_max = match role {
            Role::Writer | Role::Publisher => self.plan.habits.pause_max,
            Role::Reader | Role::ReplicaReader => self.settings.read_pause_max,
            Role::Monitor | Role::Subscriber => 2 * RETRY_PAUSE,
        };
        let start = Instant::now();
        loop {
            sleep(rng.random_range(Duration::from_millis(1)..=pause_max)).await;
            let Some(remaining) = self.plan.duration().checked_sub(start.elapsed()) else { return };
            let limit = remaining.min(if rng.random_ratio(1, 3) { LONG_TIMEOUT } else { SHORT_TIMEOUT });
            match role {
                Role::Monitor => self.monitor(&mut connection).await,
                _ if !self.plan.part.has(&format!("second{}", start.elapsed().as_secs())) => {}
                Role::Publisher => _ = timeout(limit, connection.publish()).await,
                Role::Subscriber => _ = timeout(remaining, connection.subscribe()).await,
                Role::Writer => {
                    let must_move = self.settings.writers_avoid_leader && self.leader() == Some(connection.node);
                    if must_move || !self.write(&mut connection, limit, &mut rng).await {
                        connection = connect(rng.random_range(1..=self.plan.node_count()));
                    }
                }
                Role::Reader | Role::ReplicaReader => {
                    connection.execute(&[self.generator(&mut rng).read(&mut rng)], limit).await;
                }
            }
        }
    }

    fn generator(&self, rng: &mut StdRng) -> &Generator {
        match &self.generators[..] {
            [only] => only,
            all => &all[rng.random_range(0..all.len())],
        }
    }

    /// Returns whether any request committed.
    async fn write(&self, connection: &mut Connection, limit: Duration, rng: &mut StdRng) -> bool {
        let mut requests = self.generator(rng).writes(rng);
        if self.settings.shards.is_some() && rng.random_ratio(1, 4) {
            requests.extend((0..3).map(|_| self.generator(rng).nonblocking(rng)));
        }
        let outcomes = connection.execute(&requests, limit).await;
        let committed: Vec<_> = outcomes.iter().filter_map(values).collect();
        let appends = committed.iter().filter(|values| values.iter().any(|value| matches!(value, Value::Length(_))));
        self.committed_writes.set(self.committed_writes.get() + appends.count());
        !committed.is_empty()
    }

    async fn monitor(&self, connection: &mut Connection) {
        if let Some((term, leader)) = connection.leader().await.filter(|new| Some(*new) > self.leader.get()) {
            self.leader.set(Some((term, leader)));
            self.recorder.record(What::Transactions(Event::Elected { leader, term }));
        }
    }

    /// Waits until a write through each of the nodes has committed.
    pub async fn wait_until_writable(&self, nodes: &[NodeId]) -> Result<(), String> {
        for node in nodes {
            let append = |rng: &mut StdRng| {
                let each = self.generators.iter();
                each.map(|of| Request::new(of.tag, Form::Command, vec![of.append(rng)], rng)).collect()
            };
            self.commit(*node, false, append).await?;
        }
        Ok(())
    }

    /// Checks the liveness of the healed cluster, and reads everything through every node.
    pub async fn finish(&self, client: &Client, nodes: &[NodeId]) -> Result<(), String> {
        self.wait_until_writable(nodes).await?;
        for node in nodes {
            for generator in &self.generators {
                self.compare_replica(*node, generator).await?;
            }
        }
        if self.settings.shards.is_some() {
            self.compare_listings(client, nodes[0]).await?;
        }
        match self.committed_writes.get() {
            count if count < COMMITTED_WRITES_MIN && self.plan.part.is_all() && self.plan.exploration.is_none() => {
                Err(format!("only {count} writes committed"))
            }
            _ => Ok(()),
        }
    }

    async fn compare_replica(&self, node: NodeId, generator: &Generator) -> Result<(), String> {
        let reads: Vec<_> = generator.read_every_list().chain([Operation::ReadQueues]).collect();
        let form = |read| if read == Operation::ReadQueues { Form::Multi } else { Form::Command };
        let separately = |rng: &mut StdRng| {
            reads.iter().map(|read| Request::new(generator.tag, form(*read), vec![*read], rng)).collect()
        };
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let is_last_attempt = Instant::now() >= deadline;
            let replica = self.commit(node, true, separately).await?;
            let leader = self
                .commit(node, false, |rng| vec![Request::new(generator.tag, Form::Multi, reads.clone(), rng)])
                .await?;
            let difference = replica.into_iter().zip(leader).zip(&reads).find(|((ours, theirs), _)| ours != theirs);
            let Some(((replica, leader), &operation)) = difference else { return Ok(()) };
            if is_last_attempt {
                self.recorder.record(What::Transactions(Event::Diverged { node: node.0, operation, replica, leader }));
                return Ok(());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends pipelines until all requests of one commit, and returns their values.
    async fn commit(
        &self,
        node: NodeId,
        may_be_stale: bool,
        requests: impl Fn(&mut StdRng) -> Vec<Request>,
    ) -> Result<Vec<Value>, String> {
        let mut rng = StdRng::seed_from_u64(self.plan.seed);
        let mut connection = Connection::new(PROBE, node.0, may_be_stale, self.recorder.clone());
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let outcomes = connection.execute(&requests(&mut rng), LONG_TIMEOUT).await;
            match outcomes.iter().find(|outcome| values(outcome).is_none()) {
                None => return Ok(outcomes.iter().filter_map(values).flatten().cloned().collect()),
                Some(failure) if Instant::now() >= deadline => {
                    return Err(format!("the transactional bucket is unavailable through node {node}: {failure:?}"));
                }
                Some(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

fn values(outcome: &Outcome) -> Option<&[Value]> {
    match outcome {
        Outcome::Committed(values) => Some(values),
        _ => None,
    }
}
