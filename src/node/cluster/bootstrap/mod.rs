//! Start-up: turns a data directory into a cluster member with a running coordination service.
//!
//! 1. A fresh store finds a cluster (`embedded`, `external`). It probes the configured nodes (`discovery`) and either
//!    creates the cluster (`decision`) or asks a member to admit it (`join_client`, answered by `admit`). It creates
//!    none if members that the configuration does not list call it (`member_calls`). If the node had another store
//!    before, admission is delayed in case that disk returns (`vacancy`). A store that is already a member instead
//!    checks with its peers that it is not a stale copy (`peer_check`).
//! 2. The coordination service starts: either the embedded Raft replica, on its own `thread`, or a ZooKeeper client.
//! 3. From then on, both sides validate every handshake between nodes (`reception`). They refuse a store that was
//!    rolled back, a clone that runs beside its original (`callers`) and a member of another cluster. The refusing node
//!    raises an alarm about such copies (`suspects`). A member that the cluster no longer knows asks to join again
//!    (`readmission`).
//! 4. Without TLS, a node that has a password accepts only callers that know the cluster's ID or the password
//!    ([`kv_wire::proof`]).
//!
//! None of this is on the request path. An existing member can serve from its last known ring even if no peer responds.

mod admit;
mod callers;
mod decision;
mod discovery;
mod embedded;
mod ending;
mod external;
mod join_client;
mod member_calls;
mod peer_check;
mod readmission;
mod reception;
mod suspects;
mod thread;
mod vacancy;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use callers::Present;
pub use ending::{Ending, refused_for_good};
use kv_config::{ClusterConfig, Config, CoordinationKind, NodeEntry};
use kv_coordination::api::{Service, Session};
use kv_coordination::registry::{self, Admitted, Founding, Joiner};
use kv_coordination::status::{SharedStatus, Status, ZooKeeperStatus};
use kv_coordination::{SharedSession, nookeeper};
use kv_core::id::{ClusterId, NodeId, Start, StoreId};
use kv_storage::StorageError;
use kv_storage::home::{Home, Joined};
use kv_wire::access::Secret;
use kv_wire::boxed;
use kv_wire::handshake::Keeper;
use kv_wire::join::{Admission, Join};
use kv_wire::proof::Proof;
use kv_wire::tls::Transport;
use rand::RngExt;
use rand::rngs::StdRng;
pub use reception::Reception;
pub use thread::Thread;
use vacancy::Vacancies;

use crate::clients::access::Guard;
use crate::runtime::env::{Env, Purpose};

/// The data directory, shared by the node and its coordination thread.
pub type SharedHome = Arc<Mutex<Box<dyn Home>>>;

pub fn lock(home: &SharedHome) -> MutexGuard<'_, Box<dyn Home>> {
    home.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Why a node failed to become a cluster member.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The embedded coordination service failed to start.
    #[error(transparent)]
    Nookeeper(Box<nookeeper::StartError>),
    /// The Raft group could not be initialized with the founding members.
    #[error(transparent)]
    Found(Box<nookeeper::FoundError>),
    /// The configuration of the external coordination service is invalid.
    #[error("cannot use the coordination service: {0}")]
    Service(String),
    #[error("the cluster refused to admit this node: {0}")]
    Refused(String),
    /// The store was a member, but its peers refuse it.
    #[error(transparent)]
    Ended(#[from] Ending),
    #[error("cannot start the coordination thread: {0}")]
    Thread(std::io::Error),
}

impl From<nookeeper::StartError> for BootstrapError {
    fn from(error: nookeeper::StartError) -> BootstrapError {
        BootstrapError::Nookeeper(error.into())
    }
}

impl From<nookeeper::FoundError> for BootstrapError {
    fn from(error: nookeeper::FoundError) -> BootstrapError {
        BootstrapError::Found(error.into())
    }
}

/// A cluster member whose coordination service has started.
pub struct ClusterMember {
    /// The configuration, completed with the node ID and cluster name learned while joining.
    pub config: Arc<Config>,
    pub cluster: ClusterId,
    pub start: Start,
    pub status: SharedStatus,
    pub service: Arc<dyn Service>,
    /// The node's own session, once it has one.
    pub session: SharedSession,
    pub thread: Thread,
}

/// The state of a node that is becoming a cluster member.
pub struct Bootstrap {
    config: Config,
    home: SharedHome,
    env: Env,
    reception: Arc<Reception>,
    thread: Thread,
    rng: StdRng,
    nonce: u64,
}

impl Bootstrap {
    /// Prepares the start-up. Once this returns, the listener can accept connections using [`Bootstrap::reception`].
    pub fn new(config: Config, home: SharedHome, env: Env) -> Result<Bootstrap, BootstrapError> {
        let thread = Thread::start(&env).map_err(BootstrapError::Thread)?;
        let mut rng = env.rng(0, Purpose::Bootstrap);
        let nonce = rng.random();
        let name = (!config.node.joins()).then(|| config.cluster.name.clone());
        let founder = config.cluster.founder().filter(|_| !config.node.joins());
        let vacancies = Vacancies::new(config.cluster.coordination.replace_after_ms);
        let reception = Reception::new(keeper(&config, &home, nonce), name, founder, vacancies);
        let has_set_aside = lock(&home).has_set_aside();
        reception.set_vacant((has_set_aside || lock(&home).missing().is_some()) && !config.node.new_disk);
        Ok(Bootstrap { config, home, env, reception: Arc::new(reception), thread, rng, nonce })
    }

    pub fn reception(&self) -> Arc<Reception> {
        self.reception.clone()
    }

    /// Gives `guard` the users of the last run. Call it before the ports open: until then, a node whose password is not
    /// in its configuration would count as open.
    pub fn recall_users(&self, guard: &Guard) {
        let saved = lock(&self.home).load_ring();
        if let Some((_, users)) = saved.and_then(|content| registry::decode_membership(&content).ok()) {
            guard.users.store(users.into());
        }
    }

    /// Makes the node a member, waiting indefinitely if necessary. Uses the `given` coordination service, or starts the
    /// configured one.
    #[boxed]
    pub async fn run(mut self, given: Option<Arc<dyn Service>>) -> Result<ClusterMember, BootstrapError> {
        self.remember();
        if self.is_member() {
            self.check_with_peers().await?;
        }
        let (status, session) = (SharedStatus::default(), SharedSession::default());
        let tell = |provider: Box<dyn Status>| status.store(Some(Arc::new(provider)));
        let is_embedded = given.is_none() && self.config.cluster.coordination.kind == CoordinationKind::Embedded;
        let nookeeper = if is_embedded { self.enter_embedded().await? } else { None };
        let service: Arc<dyn Service> = match (given, nookeeper) {
            (Some(given), _) => {
                self.enter_external(&*given).await?;
                given
            }
            (None, None) => {
                let zookeeper = self.zookeeper()?;
                let servers = self.config.cluster.coordination.servers.clone();
                tell(Box::new(ZooKeeperStatus { servers, session: session.clone() }));
                self.enter_external(&zookeeper).await?;
                if is_embedded {
                    self.save_zookeeper()?;
                }
                Arc::new(zookeeper)
            }
            (None, Some(nookeeper)) => {
                tell(Box::new(nookeeper.clone()));
                Arc::new(nookeeper)
            }
        };
        // This is the only place that sets it.
        let _ = self.reception.service.set(service.clone());
        let (start, cluster) = (self.start(), self.reception.me().cluster.unwrap_or_default());
        Ok(ClusterMember {
            config: Arc::new(self.config),
            cluster,
            start,
            status,
            service,
            session,
            thread: self.thread,
        })
    }

    fn start(&self) -> Start {
        start(&self.home, self.nonce)
    }

    fn node(&self) -> Option<NodeId> {
        self.reception.me().node
    }

    fn is_member(&self) -> bool {
        self.reception.me().cluster.is_some()
    }

    /// For Raft links, which may have to prove that this node belongs to the cluster or knows its password.
    fn transport(&self) -> Transport {
        let cluster = self.reception.me().cluster.or_else(|| lock(&self.home).former_cluster());
        let password = self.config.node.resp.password.clone().map(Secret);
        self.config.node.transport().with_proof(Proof { cluster, password })
    }

    /// Durably and permanently assigns the store to a cluster.
    fn adopt(&mut self, admission: Admission) -> Result<(), BootstrapError> {
        let Admission { cluster, name, node, store, generation } = admission;
        {
            let mut home = lock(&self.home);
            home.adopt(Joined { cluster, name: name.clone(), node }, store)?;
            home.set_generation(generation)?;
        }
        self.learn(name.clone(), node);
        log::info!("store {store} belongs to node {node} of cluster '{name}' ({cluster:?})");
        Ok(())
    }

    /// Fills in the node ID and cluster name, which a node started with `--join` may not have configured.
    fn learn(&mut self, name: String, node: NodeId) {
        self.config.cluster.name.clone_from(&name);
        self.config.node.id = node;
        LEARNED_ID.store(node.0, Ordering::Relaxed);
        self.reception.become_member(keeper(&self.config, &self.home, self.nonce), name);
        lock(&self.home).note_beside();
    }

    /// Loads the membership recorded in the data directory.
    fn remember(&mut self) {
        let joined = lock(&self.home).identity().joined.clone();
        if let Some(Joined { name, node, .. }) = joined {
            self.learn(name, node);
        }
    }
}

static LEARNED_ID: AtomicU32 = AtomicU32::new(0);

/// The ID that a node of this process last got from its cluster or its data directory. It is for the logger, which also
/// belongs to the process and starts before the node.
pub fn learned_id() -> Option<NodeId> {
    Some(NodeId(LEARNED_ID.load(Ordering::Relaxed))).filter(|node| *node != NodeId::NONE)
}

fn start(home: &SharedHome, nonce: u64) -> Start {
    let home = lock(home);
    let identity = home.identity();
    Start { store: identity.store, number: identity.start, nonce }
}

/// The identity that this node presents in coordination handshakes.
fn keeper(config: &Config, home: &SharedHome, nonce: u64) -> Keeper {
    let start = start(home, nonce);
    let home = lock(home);
    let identity = home.identity();
    let configured = (config.node.id != NodeId::NONE).then_some(config.node.id);
    Keeper {
        cluster: identity.joined.as_ref().map(|joined| joined.cluster),
        generation: identity.generation,
        node: identity.joined.as_ref().map(|joined| joined.node).or(configured),
        start,
        address: config.node.advertise.clone(),
    }
}

/// The initial cluster metadata, from the configuration and the known stores.
fn founding(config: &ClusterConfig, id: ClusterId, stores: &BTreeMap<NodeId, StoreId>) -> Founding {
    let nodes = config.nodes.iter().map(|node| (node.clone(), stores.get(&node.id).copied()));
    Founding {
        id,
        name: config.name.clone(),
        partitions: config.partitions,
        replication: config.replication,
        nodes: nodes.collect(),
        voters: config.voters(),
        auto_remove_after_ms: config.coordination.auto_remove_after_ms,
        buckets: config.buckets.clone(),
    }
}

/// Registers a joining node using a temporary session; the node opens its own later. A store that would replace one
/// that may still return has to wait.
async fn register(
    session: &dyn Session,
    join: &Join,
    vacancies: &Vacancies,
    now_ms: u64,
) -> Result<Admission, registry::Error> {
    let Join { node, start, address, zone, weight, new_disk } = join.clone();
    // A node's new store keeps the zone and weight of its old one, unless the configuration sets others.
    let unset = NodeEntry::new(NodeId::NONE, "");
    let (zone, weight) = ((zone != unset.zone).then_some(zone), (weight != unset.weight).then_some(weight));
    let joiner = Joiner { cluster: None, node, start, address, zone, weight };
    if !new_disk && let Some(before) = registry::stopped_predecessor(session, &joiner).await? {
        let view = registry::read(session).await?;
        let allowed = match view.rolled_back_stores().contains(&before.store) {
            true => vacancy::check_old_copy(&before, &view),
            false => vacancies.ask(start.store, &before),
        };
        allowed.map_err(|reason| registry::Error::Awaited { reason })?;
    }
    let Admitted { cluster, name, node, store, epoch, .. } = registry::register(session, &joiner, now_ms).await?;
    Ok(Admission { cluster, name, node, store, generation: epoch.generation })
}

fn draw(rng: &mut StdRng) -> StoreId {
    StoreId(rng.random())
}
