//! An in-process cluster for tests. Its manual is in `src/facade/testing.rs`.

#![warn(missing_docs)]

mod links;
mod node;
mod ports;
pub mod wan;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use kv_api::process::RunError;
use kv_client::{self as client, Client, ClientError};
use kv_config::{ClusterConfig, Config, CoordinationConfig, NodeEntry, SyncPolicy};
use kv_core::id::NodeId;
use kv_core::ring::REPLICATION_DEFAULT;
pub use links::{wait_until_linked, wait_until_ready};
pub use ports::free_addresses;
use tempfile::TempDir;

use self::node::Running;

const LINKED_WITHIN: Duration = Duration::from_secs(30);
/// Short, so that restarted nodes reconnect quickly.
const RECONNECT_MAX_MS: u64 = 100;

type Change = Box<dyn Fn(&mut Config)>;

/// Why a test cluster could not be started or changed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A temporary directory, a free port or a thread could not be obtained.
    #[error("cannot set up the test cluster: {0}")]
    Surroundings(#[from] io::Error),
    /// A node failed to start or to stop cleanly.
    #[error("node {node}: {source}")]
    Node {
        /// The node that failed.
        node: NodeId,
        /// The error that ended the node.
        source: RunError,
    },
    /// A node's thread panicked.
    #[error("node {0} panicked")]
    Panicked(NodeId),
    /// A client could not connect to the cluster.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The nodes did not connect to each other in time.
    #[error("after {} s: {trouble}", within.as_secs())]
    NotLinked {
        /// The timeout that expired.
        within: Duration,
        /// The last condition that was not met.
        trouble: String,
    },
    /// The node does not exist, or is already running (for a restart) or already stopped (for a stop).
    #[error("node {0} does not exist or is already in the requested state")]
    WrongState(NodeId),
}

/// Configures and starts a [`Cluster`].
///
/// ```
/// use kv::config::SyncPolicy;
/// use kv::testing::Cluster;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), kv::testing::ClusterError> {
/// let five_quick_nodes = Cluster::builder()
///     .nodes(5)
///     .sync(SyncPolicy::Never)
///     .configure(|config| config.node.timing.hedge_max_ms = 50)
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a builder does nothing until `start` is called"]
pub struct Builder {
    nodes: u32,
    sync: SyncPolicy,
    configure: Vec<Change>,
}

impl Builder {
    /// Sets the number of nodes, whose ids start at 1. Default: 3. Replication is 3, or the node count if lower.
    pub fn nodes(mut self, nodes: u32) -> Builder {
        self.nodes = nodes;
        self
    }

    /// Sets the fsync policy. Default: [`SyncPolicy::Always`]. [`SyncPolicy::Never`] makes tests faster.
    pub fn sync(mut self, sync: SyncPolicy) -> Builder {
        self.sync = sync;
        self
    }

    /// Adds a function that edits each node's configuration before the node starts.
    pub fn configure(mut self, change: impl Fn(&mut Config) + 'static) -> Builder {
        self.configure.push(Box::new(change));
        self
    }

    /// Starts the nodes and waits until they are connected to each other and hold leases.
    ///
    /// # Errors
    /// If a node fails to start, or the cluster is not ready within 30 s.
    pub async fn start(self) -> Result<Cluster, ClusterError> {
        let directory = TempDir::with_prefix("kv-testing-")?;
        let addresses = free_addresses(self.nodes as usize)?;
        let entries: Vec<_> = (1..).zip(addresses).map(|(id, address)| NodeEntry::new(NodeId(id), address)).collect();
        let shared = ClusterConfig {
            name: "testing".into(),
            replication: self.nodes.min(REPLICATION_DEFAULT.into()) as u8,
            nodes: entries.clone(),
            coordination: CoordinationConfig { bootstrap: true, ..CoordinationConfig::default() },
            ..ClusterConfig::default()
        };
        let configs = entries.into_iter().map(|NodeEntry { id, address, .. }| {
            let mut config = Config { cluster: shared.clone(), ..Config::default() };
            config.node.id = id;
            (config.node.listen, config.node.advertise) = (address.clone(), address);
            config.node.data_dir = directory.path().join(format!("node{id}"));
            config.node.arbiters = 1;
            config.node.storage.sync = self.sync;
            config.node.timing.reconnect_max_ms = RECONNECT_MAX_MS;
            self.configure.iter().for_each(|change| change(&mut config));
            (id, config)
        });
        let mut cluster = Cluster { running: BTreeMap::new(), configs: configs.collect(), _directory: directory };
        // Spawn all nodes before waiting for any: creating the cluster needs a majority.
        for (id, config) in &cluster.configs {
            cluster.running.insert(*id, Running::spawn(config.clone())?);
        }
        for running in cluster.running.values_mut() {
            running.started().await?;
        }
        links::until(&cluster.client_builder(), &cluster.listening(), true, LINKED_WITHIN).await?;
        Ok(cluster)
    }
}

/// A cluster of nodes in this process. Dropping it blocks until they have stopped.
pub struct Cluster {
    /// Declared before the directory, so that the nodes stop before their data is deleted.
    running: BTreeMap<NodeId, Running>,
    configs: BTreeMap<NodeId, Config>,
    _directory: TempDir,
}

impl Cluster {
    /// Starts `nodes` nodes with the defaults of [`Builder`].
    ///
    /// # Errors
    /// As [`Builder::start`].
    pub async fn start(nodes: u32) -> Result<Cluster, ClusterError> {
        Cluster::builder().nodes(nodes).start().await
    }

    /// Returns a [`Builder`] for a cluster with other settings.
    pub fn builder() -> Builder {
        Builder { nodes: 3, sync: SyncPolicy::default(), configure: vec![] }
    }

    /// Connects a client with default settings. With TLS it uses the first node's certificate, which has full access.
    ///
    /// # Errors
    /// [`ClusterError::Client`] if no node is running.
    pub async fn client(&self) -> Result<Client, ClusterError> {
        Ok(self.client_builder().servers(self.servers()).connect().await?)
    }

    fn client_builder(&self) -> client::Builder {
        let tls = self.configs.values().find_map(|config| config.node.tls.as_ref());
        tls.map_or_else(Client::builder, |tls| Client::builder().tls(tls.path()))
    }

    /// The `host:port` of every node, running or not, ordered by id.
    pub fn servers(&self) -> Vec<String> {
        self.configs.values().map(|config| config.node.listen.clone()).collect()
    }

    /// Stops a node cleanly and keeps its data. Waits until the other nodes have noticed and, if a majority of the
    /// voters remains, hold leases.
    ///
    /// # Errors
    /// [`ClusterError::WrongState`] if the node is not running, and [`ClusterError::Node`] if its shutdown fails.
    pub async fn stop(&mut self, node: NodeId) -> Result<(), ClusterError> {
        let running = self.running.remove(&node).ok_or(ClusterError::WrongState(node))?;
        running.stop().await?;
        self.wait_until_settled().await
    }

    /// Restarts a stopped node with its data and address. Waits until all running nodes are connected and, if a
    /// majority of the voters is running, hold leases, so that strict requests can use all of them.
    ///
    /// # Errors
    /// [`ClusterError::WrongState`] if the node is running, otherwise as [`Builder::start`].
    pub async fn restart(&mut self, node: NodeId) -> Result<(), ClusterError> {
        self.run(node).await?;
        self.wait_until_settled().await
    }

    async fn run(&mut self, node: NodeId) -> Result<(), ClusterError> {
        let config = self.configs.get(&node).filter(|_| !self.running.contains_key(&node));
        let config = config.ok_or(ClusterError::WrongState(node))?;
        let mut running = Running::spawn(config.clone())?;
        running.started().await?;
        self.running.insert(node, running);
        Ok(())
    }

    fn listening(&self) -> BTreeMap<NodeId, String> {
        self.running.keys().map(|id| (*id, self.configs[id].node.listen.clone())).collect()
    }

    async fn wait_until_settled(&self) -> Result<(), ClusterError> {
        let servers = self.listening();
        let Some(config) = self.configs.values().next() else { return Ok(()) };
        let voters = config.cluster.voters();
        let voting = voters.iter().filter(|node| servers.contains_key(node)).count();
        if servers.is_empty() {
            return Ok(());
        }
        links::until(&self.client_builder(), &servers, voting > voters.len() / 2, LINKED_WITHIN).await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Signal all nodes first, so that they stop in parallel.
        self.running.values_mut().for_each(Running::begin_to_stop);
        self.running.clear();
    }
}
