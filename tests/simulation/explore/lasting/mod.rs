//! The last phase of a run, which checks that a healthy majority is enough (P17).
//!
//! 1. Faults may hit any link for a few seconds.
//! 2. A random majority of the nodes is healed. The other nodes and their links get [`faults`] that do not end.
//! 3. The majority's [`clients`] keep sending every kind of request. None may fail after [`DEADLINE`], and the phase
//!    ends once none has failed for [`QUIET_TIME`]. The other nodes have clients too.
//! 4. The network heals, and the [`jobs`] that were pushed for the workers on the other nodes are counted.

mod clients;
mod faults;
mod jobs;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use kv::client::Client;
use kv_checkers::history::What;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::shard::hash_slot;
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::group::ShardRoutes;
use kv_wire::tree::TreeRequest;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

pub use self::clients::ask;
pub use self::faults::labels;
use self::jobs::Jobs;
use crate::machine::Machine;
use crate::recorder::Recorder;

pub const KEY_PREFIX: &str = "lasting";

const DEADLINE: Duration = Duration::from_secs(30);
/// Longer than the period of a flapping link, and than a subscriber may go without a message.
const QUIET_TIME: Duration = Duration::from_secs(12);
/// How long a link that has flapped may be distrusted.
const PROBATION_MAX: Duration = Duration::from_secs(65);
/// A voter with a bad link may become the coordination leader first, and must then notice that link and hand over.
const AFTER_PROBATION: Duration = Duration::from_secs(12);
const POLL: Duration = Duration::from_millis(250);

/// The Redis databases of this phase.
const ORDINARY: u32 = 10;
const MERGING: u32 = 11;
const TRANSACTIONAL: u32 = 12;

struct Phase<'a> {
    client: &'a Client,
    recorder: &'a Recorder,
    machines: Vec<Arc<Machine>>,
    majority: BTreeSet<NodeId>,
    routes: ShardRoutes,
    /// The nodes that have stopped without closing their connections.
    vanished: RefCell<BTreeSet<NodeId>>,
    healed_at: Cell<Instant>,
    failed_at: Cell<Instant>,
    /// When a link within the majority was last seen distrusted for its earlier breaks.
    on_probation_at: Cell<Instant>,
    violation: RefCell<Option<String>>,
}

/// The cluster must be healthy. Does nothing if it cannot spare a node.
pub async fn run(client: &Client, recorder: &Recorder, machines: &[Arc<Machine>], seed: u64) -> Result<(), String> {
    let rng = &mut StdRng::seed_from_u64(seed ^ 0x6c61_7374);
    // A forgotten store that has returned from a snapshot serves until it learns of that.
    let is_member = |machine: &Machine| client.ring().ring.node(machine.config.node.id).is_some();
    let machines =
        Vec::from_iter(machines.iter().filter(|machine| machine.is_serving() && is_member(machine)).cloned());
    let Some(majority) = choose_majority(&machines, rng) else { return Ok(()) };
    let routes = create_buckets(client, rng).await?;
    // A cluster that has just grown adds voters meanwhile.
    let majority = Some(majority).filter(|majority| has_most_voters(&machines, majority));
    let Some(majority) = majority.or_else(|| choose_majority(&machines, rng)) else { return Ok(()) };
    recorder.record(What::Struck(format!("the last phase begins; nodes {majority:?} will be healthy")));
    let phase = Phase {
        client,
        recorder,
        routes,
        machines,
        majority,
        vanished: RefCell::default(),
        healed_at: Cell::new(Instant::now() + DEADLINE),
        failed_at: Cell::new(Instant::now()),
        on_probation_at: Cell::new(Instant::now()),
        violation: RefCell::default(),
    };
    let jobs = Jobs::new(&phase);
    tokio::select! {
        biased;
        result = phase.check(&jobs, rng) => result,
        () = jobs.run_workers() => unreachable!("the workers run until they are cancelled"),
    }
}

/// It is also a majority of the voters. The coordination leader is outside it in most runs.
fn choose_majority(machines: &[Arc<Machine>], rng: &mut StdRng) -> Option<BTreeSet<NodeId>> {
    let status = machines.first()?.nookeeper()?.status();
    let nodes = Vec::from_iter(machines.iter().map(|machine| machine.config.node.id));
    let leader = status.leader.and_then(|leader| status.voters.get(&leader)).map(|voter| NodeId(voter.node));
    let mut majority = BTreeSet::from_iter(nodes.iter().copied());
    for node in leader.filter(|_| rng.random()).into_iter().chain(nodes.sample(rng, 2).copied()) {
        let rest = &majority - &[node].into();
        if 2 * rest.len() > nodes.len() && has_most_voters(machines, &rest) {
            majority = rest;
        }
    }
    (majority.len() < nodes.len()).then_some(majority)
}

fn has_most_voters(machines: &[Arc<Machine>], nodes: &BTreeSet<NodeId>) -> bool {
    let Some(nookeeper) = machines.first().and_then(|machine| machine.nookeeper()) else { return false };
    let voters = nookeeper.voters();
    2 * voters.values().filter(|voter| nodes.contains(&NodeId(voter.node))).count() > voters.len()
}

async fn create_buckets(client: &Client, rng: &mut StdRng) -> Result<ShardRoutes, String> {
    let shards = rng.random_range(1..=3).to_string();
    let read_lease = rng.random::<bool>().to_string();
    let transactional = [("transactions", "true"), ("shards", &shards), ("read_lease", &read_lease)];
    let deadline = Instant::now() + DEADLINE;
    for (database, properties) in [(MERGING, &[("collections", "merge")][..]), (TRANSACTIONAL, &transactional)] {
        let properties = properties.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let request = TreeRequest::SetBucket { bucket: bucket(database), properties };
        while let Err(error) = client.tree(request.clone()).await {
            if Instant::now() > deadline {
                return Err(format!("the healthy cluster does not create {}: {error}", bucket(database)));
            }
            sleep(POLL).await;
        }
    }
    // A new shard needs time to add its voters.
    sleep(Duration::from_secs(2)).await;
    Ok(client.admin().shard_routes().await)
}

fn bucket(database: u32) -> String {
    format!("db{database}")
}

impl Phase<'_> {
    async fn check(&self, jobs: &Jobs<'_>, rng: &mut StdRng) -> Result<(), String> {
        let mut clients = vec![self.use_native_api().boxed_local(), self.back_up().boxed_local()];
        for node in self.nodes() {
            clients.extend([ORDINARY, MERGING, TRANSACTIONAL].map(|database| self.send(node, database).boxed_local()));
            clients.push(self.subscribe(node).boxed_local());
        }
        clients.extend(self.majority.iter().map(|node| self.change_metadata(*node).boxed_local()));
        let script = async {
            sleep(2 * POLL).await;
            self.inject_faults(rng).await;
            self.healed_at.set(Instant::now());
            self.failed_at.set(Instant::now());
            jobs.push().await;
            while self.violation.borrow().is_none() && self.failed_at.get().elapsed() < QUIET_TIME {
                self.note_probation().await;
                sleep(POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = script => {}
            _ = join_all(clients) => {}
        }
        kv_simulated_net::clear_faults();
        self.violation.take().map_or(Ok(()), Err)?;
        jobs.count().await
    }

    async fn note_probation(&self) {
        if !(DEADLINE - AFTER_PROBATION..PROBATION_MAX).contains(&self.healed_at.get().elapsed()) {
            return;
        }
        for &node in &self.majority {
            let response = self.client.admin().request(Some(node), ClientRequest::BrokenLinks).await;
            if matches!(response, Ok(ClientResponse::BrokenLinks(links)) if links.is_flapping_among(&self.majority)) {
                self.on_probation_at.set(Instant::now());
            }
        }
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.machines.iter().map(|machine| machine.config.node.id)
    }

    /// Records the failure of a request that was sent at `began`.
    fn fail(&self, began: Instant, what: String) {
        self.recorder.record(What::Operated(format!("sees a failure: {what}")));
        self.failed_at.set(Instant::now());
        if began > self.healed_at.get() + DEADLINE && began > self.on_probation_at.get() + AFTER_PROBATION {
            self.violate(format!("no progress {DEADLINE:?} after nodes {:?} were healed: {what}", self.majority));
        }
    }

    fn violate(&self, what: String) {
        self.violation.borrow_mut().get_or_insert(what);
    }

    fn is_majority_of(&self, replicas: &[NodeId]) -> bool {
        2 * replicas.iter().filter(|node| self.majority.contains(node)).count() > replicas.len()
    }

    /// With local quorums, a zone reads its own writes only while the key's primaries in it are healthy.
    fn may_read_stale(&self, node: NodeId, database: u32, name: &str) -> bool {
        let ring = &self.client.ring().ring;
        let Some(reader) = ring.node(node).filter(|_| database != TRANSACTIONAL) else { return false };
        let mut primaries = ring.owners(ring.partition_of(&Key::new(bucket(database), name.to_owned())));
        ring.members().iter().any(|member| member.zone != reader.zone)
            && primaries.any(|primary| primary.zone == reader.zone && !self.majority.contains(&primary.node))
    }

    fn describe_placement(&self, database: u32, name: &str) -> String {
        let ring = &self.client.ring().ring;
        let primaries = ring.owners(ring.partition_of(&Key::new(bucket(database), name.to_owned())));
        let primaries = Vec::from_iter(primaries.map(|primary| format!("n{} in {}", primary.node, primary.zone)));
        format!("the key's primaries on the ring are {}", primaries.join(", "))
    }

    /// Names for which the healthy nodes are a majority of the replicas, and whether that holds for all names.
    fn available_keys(&self, database: u32, tag: &str) -> (Vec<String>, bool) {
        const SAMPLE: usize = 200;
        let ring = &self.client.ring().ring;
        let is_available = |name: &String| match self.routes.get(&bucket(database)) {
            Some(shards) => shards
                .iter()
                .any(|shard| shard.slots.contains(hash_slot(name.as_bytes())) && self.is_majority_of(&shard.nodes)),
            None => {
                let primaries = ring.owners(ring.partition_of(&Key::new(bucket(database), name.clone())));
                self.is_majority_of(&Vec::from_iter(primaries.map(|member| member.node)))
            }
        };
        let names = (0..SAMPLE).map(|number| format!("{KEY_PREFIX}-{tag}-{number}"));
        let names = Vec::from_iter(names.filter(is_available));
        let is_whole = names.len() == SAMPLE;
        (names, is_whole)
    }
}
