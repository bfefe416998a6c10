//! An in-process cluster for tests. Its manual is in `src/facade/testing.rs`.
//!
//! The public modules run clusters of real processes and inject faults. They are not part of the stable API.

#![warn(missing_docs)]

mod links;
mod node;
mod ports;
#[allow(missing_docs)]
pub mod process;
#[allow(missing_docs)]
pub mod relay;
#[allow(missing_docs)]
pub mod wan;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use kv_client::{self as client, Client, ClientError};
use kv_config::{Config, Loader, Overrides, Settings, StartMode, SyncPolicy};
use kv_core::access::acl::DEFAULT_USER;
use kv_core::id::NodeId;
use kv_daemon::process::RunError;
pub use links::{wait_until_linked, wait_until_ready};
pub use ports::free_addresses;
use tempfile::TempDir;

use self::node::Running;

const LINKED_WITHIN: Duration = Duration::from_secs(30);
/// Restarted nodes reconnect quickly, and all nodes fit in one process.
const KEYS: [(&str, &str); 4] =
    [("name", "testing"), ("arbiters", "1"), ("timing.reconnect_max_ms", "100"), ("storage.memory_bytes", "402653184")];

type Change = Box<dyn Fn(&mut Config)>;

/// Why a test cluster could not be started or changed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A temporary directory, a free port or a thread could not be obtained, or a configuration key is invalid.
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
///     .set("buckets.cache.max_bytes", "100MiB")
///     .configure(|config| config.node.timing.hedge_max_ms = 50)
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a builder does nothing until `start` is called"]
pub struct Builder {
    nodes: u32,
    keys: Vec<(String, String)>,
    configure: Vec<Change>,
}

impl Builder {
    /// Sets the number of nodes, whose ids start at 1. Default: 3. Replication is 3, or the node count if lower.
    pub fn nodes(mut self, nodes: u32) -> Builder {
        self.nodes = nodes;
        self
    }

    /// Sets the fsync policy. Default: [`SyncPolicy::Always`]. [`SyncPolicy::Never`] makes tests faster.
    pub fn sync(self, sync: SyncPolicy) -> Builder {
        self.set("storage.sync", &sync.to_string())
    }

    /// Sets any key of the configuration files on every node, like `kv-server --set KEY=VALUE`.
    pub fn set(mut self, key: &str, value: &str) -> Builder {
        self.keys.push((key.into(), value.into()));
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
    /// If a key is invalid, a node fails to start, or the cluster is not ready within 30 s.
    pub async fn start(self) -> Result<Cluster, ClusterError> {
        let directory = TempDir::with_prefix("kv-testing-")?;
        let addresses = free_addresses(self.nodes as usize)?;
        let list = Vec::from_iter((1..).zip(addresses).map(|(id, address)| format!("{id}|{address}"))).join(",");
        let mut all = BTreeMap::new();
        for id in (1..=self.nodes).map(NodeId) {
            let data_dir = Some(directory.path().join(format!("node{id}")));
            let mut loader = Loader::new(&Overrides { id: Some(id), data_dir, ..Overrides::default() });
            self.keys.iter().for_each(|(key, value)| loader.set(key, value, "Builder::set"));
            let loaded = loader.load(StartMode::Nodes(&list));
            let mut settings = loaded.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
            settings.cluster.coordination.is_address_new = true;
            self.configure.iter().for_each(|change| change(&mut settings));
            all.insert(id, settings);
        }
        let mut cluster = Cluster { running: BTreeMap::new(), settings: all, _directory: directory };
        // Spawn all nodes before waiting for any: creating the cluster needs a majority.
        for (id, settings) in &cluster.settings {
            cluster.running.insert(*id, Running::spawn(settings.clone())?);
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
    settings: BTreeMap<NodeId, Settings>,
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
        Builder { nodes: 3, keys: KEYS.map(|(key, value)| (key.into(), value.into())).into(), configure: vec![] }
    }

    /// Connects a client with default settings. With TLS it uses the first node's certificate, which has full access.
    /// Otherwise it uses `resp.password`, if that is set.
    ///
    /// # Errors
    /// [`ClusterError::Client`] if no node is running.
    pub async fn client(&self) -> Result<Client, ClusterError> {
        Ok(self.client_builder().servers(self.servers()).connect().await?)
    }

    fn client_builder(&self) -> client::Builder {
        let nodes = || self.settings.values().map(|settings| &settings.node);
        if let Some(tls) = nodes().find_map(|node| node.tls.as_ref()) {
            return Client::builder().tls(tls.path());
        }
        match nodes().find_map(|node| node.resp.password.as_ref()) {
            Some(password) => Client::builder().user(DEFAULT_USER, password),
            None => Client::builder(),
        }
    }

    /// The `host:port` of every node, running or not, ordered by id.
    pub fn servers(&self) -> Vec<String> {
        self.settings.values().map(|config| config.node.listen.clone()).collect()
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
        let settings = self.settings.get(&node).filter(|_| !self.running.contains_key(&node));
        let settings = settings.ok_or(ClusterError::WrongState(node))?;
        let mut running = Running::spawn(settings.clone())?;
        running.started().await?;
        self.running.insert(node, running);
        self.wait_until_settled().await
    }

    fn listening(&self) -> BTreeMap<NodeId, String> {
        self.running.keys().map(|id| (*id, self.settings[id].node.listen.clone())).collect()
    }

    async fn wait_until_settled(&self) -> Result<(), ClusterError> {
        let servers = self.listening();
        let Some(config) = self.settings.values().next() else { return Ok(()) };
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
