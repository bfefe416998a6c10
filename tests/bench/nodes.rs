//! A temporary cluster of `kv-server` processes with generated configuration.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use kv_client::{Client, ClientError};
use kv_core::access::{Grant, Right, Scope, UserChange};
use kv_core::key::DEFAULT_BUCKET;
use kv_testing::process::{CLUSTER_NAME, ProcessCluster, Setup};
use kv_testing::relay::Link;
use kv_testing::wan::{Conditions, Wan};
use kv_wire::access::{Login, Secret};
use kv_wire::tls::{Authority, Holder};
use serde::Serialize;
use tempfile::TempDir;

use crate::BenchError;
use crate::driver::{self, Credentials, Interface};
use crate::instructions::callgrind::Callgrind;
use crate::machine::{self, MemoryMib, program_beside};

/// The only user of a cluster that requires TLS.
const USER: &str = "bench";
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(7 * 86_400);
/// The nodes of [`Nodes::start_in_zones`] belong to these in turn.
pub const ZONES: [&str; 3] = ["a", "b", "c"];
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LOG_TAIL_LINES: usize = 5;

/// The settings under callgrind, where a node must neither seem slow nor repair.
const SLOW_COORDINATION: &str = "session_timeout_ms = 60000\nelection_timeout_ms = 5000\nheartbeat_ms = 1000\n";
const SLOW_TIMING: &str = "[timing]\nrequest_timeout_ms = 60000\npeer_timeout_ms = 30000\nping_interval_ms = 5000\n\
    hedge_min_ms = 20000\nhedge_max_ms = 20000\nslow_request_ms = 60000\n[anti_entropy]\nenabled = false\n";

/// `storage.sync` of the nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Sync {
    /// Acknowledge a write after fsync
    Always,
    /// Never fsync
    Never,
}

impl Sync {
    fn name(self) -> &'static str {
        match self {
            Sync::Always => "always",
            Sync::Never => "never",
        }
    }
}

impl fmt::Display for Sync {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Dropping this kills the nodes and deletes their directory.
pub struct Nodes {
    cluster: ProcessCluster,
    /// The native addresses of the started nodes, in ID order.
    addresses: Vec<String>,
    /// The only user, if the cluster requires TLS.
    user: Option<Login>,
    server: PathBuf,
    uses_callgrind: bool,
}

#[derive(Clone, Copy, Serialize)]
pub struct Shape {
    pub nodes: u32,
    /// Event loops on each node.
    pub loops: u16,
}

fn setup(sync: Sync) -> Setup {
    Setup { partitions: 256, arbiters: 1, sync: sync.name(), all_protocols: true, ..Setup::default() }
}

fn setup_with_cache(cache_bytes: u64) -> Setup {
    Setup { own: format!("cache_bytes = {cache_bytes}\n"), ..setup(Sync::Never) }
}

impl Nodes {
    /// Starts three nodes with their data under `below`, or in the temporary directory. `transfer` overrides
    /// `[transfer]` settings. Does not wait until the nodes are ready.
    pub fn start(sync: Sync, transfer: toml::Table, below: Option<&Path>) -> Result<Nodes, BenchError> {
        Nodes::prepare(Setup { own: format!("[transfer]\n{transfer}"), ..setup(sync) }, below)?.spawn_all()
    }

    /// Starts three nodes whose default bucket is transactional.
    pub fn start_transactional(sync: Sync, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let buckets = "[buckets.default]\ntransactions = true\n";
        Nodes::prepare(Setup { buckets, ..setup(sync) }, below)?.spawn_all()
    }

    /// Starts nodes with fsync whose default bucket is transactional.
    pub fn start_sharded(nodes: u32, shards: u16, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let buckets = format!("[buckets.default]\ntransactions = true\nshards = {shards}\n").leak();
        Nodes::prepare(Setup { nodes, buckets, ..setup(Sync::Always) }, below)?.spawn_all()
    }

    /// Starts three nodes with fsync. With a `delay`, each round trip between them and each fsync takes that long.
    pub fn start_with_buckets(
        buckets: &'static str,
        loops: u16,
        delay: Option<Duration>,
        below: Option<&Path>,
    ) -> Result<Nodes, BenchError> {
        let setup = Setup { buckets, arbiters: loops, relayed: delay.is_some(), ..setup(Sync::Always) };
        let mut nodes = Nodes::prepare(setup, below)?;
        if let Some(delay) = delay {
            // The relays' timers add about a millisecond.
            nodes.cluster.relays().set_all(|_, _| Link::delayed((delay / 2).saturating_sub(Duration::from_millis(1))));
            nodes.cluster.enable_disk_faults().map_err(BenchError::io("build the library that delays fsyncs"))?;
            for id in nodes.cluster.ids() {
                nodes.cluster.delay_fsync(id, delay).map_err(BenchError::io("delay fsyncs"))?;
            }
        }
        nodes.spawn_all()
    }

    /// Starts two nodes in each zone, with a replica on each. The default bucket merges and has local quorums.
    pub fn start_in_zones(
        sync: Sync,
        below: Option<&Path>,
        conditions: Conditions,
    ) -> Result<(Nodes, Wan), BenchError> {
        let buckets = "[buckets.default]\ncollections = \"merge\"\nlocality = \"zone\"\n";
        let setup = Setup { nodes: 2 * ZONES.len() as u32, zones: &ZONES, relayed: true, buckets, ..setup(sync) };
        let nodes = Nodes::prepare(setup, below)?;
        let wan = Wan::new(nodes.cluster.relays().clone(), conditions);
        Ok((nodes.spawn_all()?, wan))
    }

    /// Starts three nodes that never fsync and have the given `storage.cache_bytes`.
    pub fn start_with_cache(cache_bytes: u64, below: Option<&Path>) -> Result<Nodes, BenchError> {
        Nodes::prepare(setup_with_cache(cache_bytes), below)?.spawn_all()
    }

    /// Starts nodes that never fsync and have small caches.
    pub fn start_shaped(Shape { nodes, loops }: Shape, below: Option<&Path>) -> Result<Nodes, BenchError> {
        Nodes::prepare(Setup { nodes, arbiters: loops, ..setup_with_cache(64 << 20) }, below)?.spawn_all()
    }

    /// Starts three nodes that require TLS and authentication. Call [`Nodes::add_user`] before sending requests.
    pub fn start_with_tls(sync: Sync, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let mut nodes = Nodes::prepare(Setup { tls: Some("node.pem"), ..setup(sync) }, below)?;
        nodes.user = Some(Login { user: USER.into(), secret: Secret::draw() });
        nodes.certify().map_err(BenchError::io("create certificates"))?;
        nodes.spawn_all()
    }

    /// Starts three nodes of `server` that never fsync, for [`Nodes::callgrind`].
    pub fn start_under_callgrind(server: Option<PathBuf>) -> Result<Nodes, BenchError> {
        let setup = Setup { coordination: SLOW_COORDINATION.into(), own: SLOW_TIMING.into(), ..setup(Sync::Never) };
        let nodes = Nodes::prepare(setup, None)?;
        Nodes { server: server.unwrap_or(nodes.server), uses_callgrind: true, ..nodes }.spawn_all()
    }

    pub fn start_program(server: PathBuf, is_transactional: bool, below: &Path) -> Result<Nodes, BenchError> {
        let buckets = if is_transactional { "[buckets.default]\ntransactions = true\n" } else { "" };
        Nodes { server, ..Nodes::prepare(Setup { buckets, ..setup(Sync::Always) }, Some(below))? }.spawn_all()
    }

    fn prepare(setup: Setup, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let directory = TempDir::with_prefix_in("kv-bench-", below.unwrap_or(&std::env::temp_dir()))
            .map_err(BenchError::io("create a directory for the nodes"))?;
        let cluster = ProcessCluster::prepare(setup, directory).map_err(BenchError::io("configure the nodes"))?;
        let server = program_beside("kv-server")?;
        Ok(Nodes { cluster, addresses: Vec::new(), user: None, server, uses_callgrind: false })
    }

    fn spawn_all(mut self) -> Result<Nodes, BenchError> {
        self.cluster.ids().into_iter().try_for_each(|id| self.spawn(id))?;
        Ok(self)
    }

    fn spawn(&mut self, id: u32) -> Result<(), BenchError> {
        let command =
            if self.uses_callgrind { self.callgrind().command(&self.server) } else { Command::new(&self.server) };
        let action = format!("start {}", command.get_program().display());
        self.addresses.push(self.cluster.addresses[&id].clone());
        self.cluster.spawn(id, command).map_err(BenchError::io(action))
    }

    /// Starts another node, which joins without partitions, and returns its ID.
    pub fn join(&mut self) -> Result<u32, BenchError> {
        let id = self.cluster.prepare_joiner().map_err(BenchError::io("configure the node"))?;
        self.spawn(id)?;
        Ok(id)
    }

    /// Waits until every node is connected to all the others.
    pub async fn wait_until_ready(&mut self) -> Result<(), BenchError> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let Err(reason) =
                driver::check_ready(&self.addresses, &Credentials::new(self.certificate("node.pem"), None)).await
            else {
                return Ok(());
            };
            let ended = self.cluster.ended().is_some();
            if ended || Instant::now() >= deadline {
                let verdict = if ended { "a node exited" } else { "the nodes are not ready" };
                let tail = |id| format!("\nnode {id}:\n{}", self.cluster.log_tail(id, LOG_TAIL_LINES));
                let tails = String::from_iter(self.cluster.ids().into_iter().map(tail));
                return Err(BenchError::Cluster(format!("{verdict}: {reason}{tails}")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates the benchmark's user on a ready cluster. Does nothing without TLS.
    pub async fn add_user(&self) -> Result<(), ClientError> {
        let (Some(Login { user, secret }), Some(file)) = (&self.user, self.certificate("node.pem")) else {
            return Ok(());
        };
        let admin = Client::builder().servers(&self.addresses).tls(file).timeout(READY_TIMEOUT).connect().await?;
        let scope = Scope { bucket: Some(DEFAULT_BUCKET.into()), prefix: Some("bench-".into()) };
        let grants = [Right::Read, Right::Write].map(|right| Grant { scope: scope.clone(), right });
        admin.change_user(user, UserChange::Add(Some(secret.digest()))).await?;
        admin.change_user(user, UserChange::Grant(grants.into())).await.map(drop)
    }

    /// Credentials for the driver.
    pub fn credentials(&self) -> Credentials {
        Credentials::new(self.certificate("ca.crt"), self.user.clone())
    }

    /// A client builder with this cluster's addresses and credentials.
    pub fn client(&self) -> kv_client::Builder {
        let client = Client::builder().servers(&self.addresses);
        let (Some(Login { user, secret }), Some(file)) = (&self.user, self.certificate("ca.crt")) else {
            return client;
        };
        client.tls(file).user(user, &secret.0)
    }

    /// Path of a certificate file, or `None` without TLS.
    fn certificate(&self, name: &str) -> Option<PathBuf> {
        self.user.as_ref().map(|_| self.cluster.path(name))
    }

    fn certify(&self) -> std::io::Result<()> {
        let valid = SystemTime::now() - CERTIFICATE_VALIDITY..SystemTime::now() + CERTIFICATE_VALIDITY;
        let authority = Authority::new(valid.clone()).map_err(std::io::Error::other)?;
        let certificate = authority.issue(&Holder::node(CLUSTER_NAME, &[]), valid).map_err(std::io::Error::other)?;
        fs::write(self.cluster.path("node.pem"), certificate)?;
        fs::write(self.cluster.path("ca.crt"), authority.believed)
    }

    /// Memory of each node; empty without `/proc`.
    pub fn memory_mib(&self) -> Vec<MemoryMib> {
        self.cluster.running.values().filter_map(|process| machine::memory_mib(Some(process.id()))).collect()
    }

    /// Total CPU time of the nodes; `None` without `/proc`.
    pub fn processor_time(&self) -> Option<Duration> {
        self.cluster.running.values().map(|process| machine::processor_time_of(process.id())).sum()
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.cluster.running.values().map(Child::id).collect()
    }

    pub fn callgrind(&self) -> Callgrind {
        Callgrind(self.cluster.path(""))
    }

    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Maps a node's native address to its address for `interface`.
    pub fn address_for(&self, interface: Interface, address: &str) -> String {
        match (interface, self.cluster.addresses.iter().find(|(_, own)| *own == address)) {
            (Interface::Resp, Some((id, _))) => self.cluster.redis_addresses[id].clone(),
            (Interface::Http, Some((id, _))) => self.cluster.http_addresses[id].clone(),
            _ => address.into(),
        }
    }
}
