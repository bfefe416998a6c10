//! A temporary cluster of `kv-server` processes with generated configuration.

use std::fmt;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use kv_client::{Client, ClientError};
use kv_core::access::{Grant, Right, Scope, UserChange};
use kv_core::key::DEFAULT_BUCKET;
use kv_testing::wan::{Conditions, Site, Wan};
use kv_wire::access::{Login, Secret};
use kv_wire::tls::{Authority, Holder};
use serde::Serialize;
use tempfile::TempDir;

use crate::BenchError;
use crate::driver::{self, Credentials, Interface};
use crate::instructions::callgrind::Callgrind;
use crate::machine::{self, MemoryMib};

/// Name of the cluster, and of its user when it requires TLS.
const NAME: &str = "bench";
const CERTIFICATE_VALIDITY: Duration = Duration::from_secs(7 * 86_400);
const NODES: u32 = 3;
/// The nodes of [`Nodes::start_in_zones`] belong to these in turn.
pub const ZONES: [&str; 3] = ["a", "b", "c"];
const READY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The end of `cluster.toml` and of a node's file under callgrind, where a node must neither seem slow nor repair.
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

impl fmt::Display for Sync {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            Sync::Always => "always",
            Sync::Never => "never",
        })
    }
}

/// `cluster.toml`.
#[derive(Serialize)]
struct ClusterFile {
    name: &'static str,
    partitions: u32,
    replication: u8,
    nodes: Vec<NodeEntry>,
    coordination: CoordinationTable,
}

#[derive(Serialize)]
struct CoordinationTable {
    bootstrap: bool,
}

#[derive(Serialize)]
struct NodeEntry {
    id: u32,
    address: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<String>,
}

/// A node's configuration. Founding nodes set `cluster` and `id`; a joining node sets `join`.
#[derive(Serialize)]
struct NodeFile {
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    join: Vec<String>,
    listen: String,
    advertise: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<PathBuf>,
    data_dir: PathBuf,
    arbiters: u16,
    storage: StorageTable,
    transfer: toml::Table,
    resp: ListenTable,
    http: ListenTable,
}

#[derive(Serialize)]
struct ListenTable {
    listen: String,
}

#[derive(Clone, Copy, Serialize)]
struct StorageTable {
    sync: Sync,
    #[serde(skip_serializing_if = "Option::is_none")]
    cache_bytes: Option<u64>,
}

/// The node processes, in ID order, and their directory. Dropping this kills them and deletes the directory.
pub struct Nodes {
    processes: Vec<Child>,
    addresses: Vec<String>,
    /// Each node's RESP and HTTP addresses.
    others: Vec<[String; 2]>,
    directory: TempDir,
    storage: StorageTable,
    transfer: toml::Table,
    /// The only user, if the cluster requires TLS.
    user: Option<Login>,
    launch: Launch,
}

#[derive(Default)]
struct Launch {
    /// Replaces the `kv-server` next to this program.
    server: Option<PathBuf>,
    uses_callgrind: bool,
    /// The `[buckets]` tables of `cluster.toml`.
    buckets: &'static str,
    /// The nodes, if they are behind relays.
    sites: Vec<Site>,
    shape: Option<Shape>,
}

#[derive(Clone, Copy, Serialize)]
pub struct Shape {
    pub nodes: u32,
    /// Event loops on each node.
    pub loops: u16,
}

impl Launch {
    fn founders(&self) -> u32 {
        self.shape.map_or(self.replication(), |shape| shape.nodes)
    }

    fn replication(&self) -> u32 {
        NODES.max(self.sites.len() as u32)
    }
}

impl Nodes {
    /// Starts three nodes with their data under `below`, or in the temporary directory. `transfer` overrides
    /// `[transfer]` settings. Does not wait until the nodes are ready.
    pub fn start(sync: Sync, transfer: toml::Table, below: Option<&Path>) -> Result<Nodes, BenchError> {
        Nodes::start_for(None, StorageTable { sync, cache_bytes: None }, transfer, below, Launch::default())
    }

    /// Starts three nodes whose default bucket is transactional.
    pub fn start_transactional(sync: Sync, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let launch = Launch { buckets: "[buckets.default]\ntransactions = true\n", ..Launch::default() };
        Nodes::start_for(None, StorageTable { sync, cache_bytes: None }, toml::Table::new(), below, launch)
    }

    /// Starts two nodes in each zone, with a replica on each. The default bucket merges and has local quorums.
    pub fn start_in_zones(
        sync: Sync,
        below: Option<&Path>,
        conditions: Conditions,
    ) -> Result<(Nodes, Wan), BenchError> {
        let free = kv_testing::free_addresses(4 * ZONES.len()).map_err(BenchError::io("find free ports"))?;
        let site = |(pair, zone): (&[String], &str)| Site {
            zone: zone.into(),
            advertise: pair[0].clone(),
            listen: pair[1].clone(),
        };
        let sites = Vec::from_iter(free.chunks(2).zip(ZONES.repeat(2)).map(site));
        let wan = Wan::start(sites.clone(), conditions).map_err(BenchError::io("start the relays"))?;
        let buckets = "[buckets.default]\ncollections = \"merge\"\nlocality = \"zone\"\n";
        let (storage, launch) =
            (StorageTable { sync, cache_bytes: None }, Launch { buckets, sites, ..Launch::default() });
        Ok((Nodes::start_for(None, storage, toml::Table::new(), below, launch)?, wan))
    }

    /// Starts three nodes that never fsync and have the given `storage.cache_bytes`.
    pub fn start_with_cache(cache_bytes: u64, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let storage = StorageTable { sync: Sync::Never, cache_bytes: Some(cache_bytes) };
        Nodes::start_for(None, storage, toml::Table::new(), below, Launch::default())
    }

    /// Starts nodes that never fsync and have small caches.
    pub fn start_shaped(shape: Shape, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let storage = StorageTable { sync: Sync::Never, cache_bytes: Some(64 << 20) };
        Nodes::start_for(None, storage, toml::Table::new(), below, Launch { shape: Some(shape), ..Launch::default() })
    }

    /// Starts three nodes that require TLS and authentication. Call [`Nodes::add_user`] before sending requests.
    pub fn start_with_tls(sync: Sync, below: Option<&Path>) -> Result<Nodes, BenchError> {
        let user = Login { user: NAME.into(), secret: Secret::draw() };
        Nodes::start_for(
            Some(user),
            StorageTable { sync, cache_bytes: None },
            toml::Table::new(),
            below,
            Launch::default(),
        )
    }

    /// Starts three nodes of `server` that never fsync, for [`Nodes::callgrind`].
    pub fn start_under_callgrind(server: Option<PathBuf>) -> Result<Nodes, BenchError> {
        let storage = StorageTable { sync: Sync::Never, cache_bytes: None };
        let launch = Launch { server, uses_callgrind: true, ..Launch::default() };
        Nodes::start_for(None, storage, toml::Table::new(), None, launch)
    }

    fn start_for(
        user: Option<Login>,
        storage: StorageTable,
        transfer: toml::Table,
        below: Option<&Path>,
        launch: Launch,
    ) -> Result<Nodes, BenchError> {
        let made = match below {
            Some(below) => TempDir::with_prefix_in("kv-bench-", below),
            None => TempDir::with_prefix("kv-bench-"),
        };
        let directory = made.map_err(BenchError::io("create a directory for the nodes"))?;
        let (mut addresses, others) = free_addresses(launch.founders()).map_err(BenchError::io("find free ports"))?;
        addresses.iter_mut().zip(&launch.sites).for_each(|(address, site)| address.clone_from(&site.advertise));
        let mut nodes = Nodes { processes: Vec::new(), addresses, others, directory, storage, transfer, user, launch };
        nodes.certify().map_err(BenchError::io("create certificates"))?;
        nodes.write_files().map_err(BenchError::io("write the nodes' configuration"))?;
        (1..=nodes.launch.founders()).try_for_each(|id| nodes.spawn(id))?;
        Ok(nodes)
    }

    /// Starts another node, which joins without partitions, and returns its ID.
    pub fn join(&mut self) -> Result<u32, BenchError> {
        let id = self.addresses.len() as u32 + 1;
        let (addresses, others) = free_addresses(1).map_err(BenchError::io("find free ports"))?;
        self.addresses.extend(addresses);
        self.others.extend(others);
        self.write_file(id).map_err(BenchError::io("write the node's configuration"))?;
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
            let ended = self.processes.iter_mut().any(|p| !matches!(p.try_wait(), Ok(None)));
            if ended || Instant::now() >= deadline {
                let verdict = if ended { "a node exited" } else { "the nodes are not ready" };
                return Err(BenchError::Cluster(format!("{verdict}: {reason}\n{}", self.log_tails())));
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
        self.user.as_ref().map(|_| self.directory.path().join(name))
    }

    fn certify(&self) -> std::io::Result<()> {
        let Some((node_file, ca_file)) = self.certificate("node.pem").zip(self.certificate("ca.crt")) else {
            return Ok(());
        };
        let valid = SystemTime::now() - CERTIFICATE_VALIDITY..SystemTime::now() + CERTIFICATE_VALIDITY;
        let authority = Authority::new(valid.clone()).map_err(std::io::Error::other)?;
        fs::write(node_file, authority.issue(&Holder::node(NAME, &[]), valid).map_err(std::io::Error::other)?)?;
        fs::write(ca_file, authority.believed)
    }

    /// Memory of each node; empty without `/proc`.
    pub fn memory_mib(&self) -> Vec<MemoryMib> {
        self.processes.iter().filter_map(|process| machine::memory_mib(Some(process.id()))).collect()
    }

    /// Total CPU time of the nodes; `None` without `/proc`.
    pub fn processor_time(&self) -> Option<Duration> {
        self.processes.iter().map(|process| machine::processor_time_of(process.id())).sum()
    }

    pub fn process_ids(&self) -> Vec<u32> {
        self.processes.iter().map(Child::id).collect()
    }

    pub fn callgrind(&self) -> Callgrind {
        Callgrind(self.directory.path().into())
    }

    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Maps a node's native address to its address for `interface`.
    pub fn address_for(&self, interface: Interface, address: &str) -> String {
        let other = self.addresses.iter().position(|own| own == address).map(|node| &self.others[node]);
        match (interface, other) {
            (Interface::Resp, Some([resp, _])) => resp.clone(),
            (Interface::Http, Some([_, http])) => http.clone(),
            _ => address.into(),
        }
    }

    fn write_files(&self) -> std::io::Result<()> {
        let zone = |id: u32| self.launch.sites.get(id as usize - 1).map(|site| site.zone.clone());
        let entries =
            (1..).zip(&self.addresses).map(|(id, address)| NodeEntry { id, address: address.clone(), zone: zone(id) });
        let coordination = CoordinationTable { bootstrap: true };
        let cluster = ClusterFile {
            name: NAME,
            partitions: 256,
            replication: self.launch.replication() as u8,
            nodes: entries.collect(),
            coordination,
        };
        let timing = if self.launch.uses_callgrind { SLOW_COORDINATION } else { "" };
        fs::write(self.directory.path().join("cluster.toml"), to_toml(&cluster) + timing + self.launch.buckets)?;
        (1..=self.launch.founders()).try_for_each(|id| self.write_file(id))
    }

    fn write_file(&self, id: u32) -> std::io::Result<()> {
        let is_founder = id <= self.launch.founders();
        let (address, [resp, http]) = (&self.addresses[id as usize - 1], &self.others[id as usize - 1]);
        let node = NodeFile {
            cluster: is_founder.then_some("cluster.toml"),
            id: is_founder.then_some(id),
            join: if is_founder { vec![] } else { vec![self.addresses[0].clone()] },
            listen: self.launch.sites.get(id as usize - 1).map_or(address, |site| &site.listen).clone(),
            advertise: address.clone(),
            data_dir: self.directory.path().join(format!("data{id}")),
            tls: self.certificate("node.pem"),
            arbiters: self.launch.shape.map_or(1, |shape| shape.loops),
            storage: self.storage,
            transfer: self.transfer.clone(),
            resp: ListenTable { listen: resp.clone() },
            http: ListenTable { listen: http.clone() },
        };
        fs::write(self.file(id, "toml"), to_toml(&node) + if self.launch.uses_callgrind { SLOW_TIMING } else { "" })
    }

    fn spawn(&mut self, id: u32) -> Result<(), BenchError> {
        let server = match &self.launch.server {
            Some(server) => server.clone(),
            None => std::env::current_exe().map_err(BenchError::io("locate kv-bench"))?.with_file_name("kv-server"),
        };
        let mut command =
            if self.launch.uses_callgrind { self.callgrind().command(&server) } else { Command::new(server) };
        let action = format!("start {}", command.get_program().display());
        let mut run = || {
            let log = File::create(self.file(id, "log"))?;
            command
                .arg("--config")
                .arg(self.file(id, "toml"))
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
        };
        let process = run().map_err(BenchError::io(action))?;
        self.processes.push(process);
        Ok(())
    }

    fn file(&self, id: u32, extension: &str) -> PathBuf {
        self.directory.path().join(format!("node{id}.{extension}"))
    }

    /// The last lines of each node's log, for startup errors.
    fn log_tails(&self) -> String {
        let mut tails = String::new();
        for id in 1..=self.addresses.len() as u32 {
            let log = fs::read_to_string(self.file(id, "log")).unwrap_or_else(|error| error.to_string());
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(5)..];
            tail.iter().for_each(|line| tails += &format!("node {id}: {line}\n"));
        }
        tails
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Returns distinct, recently free addresses: the native ones, and a RESP and HTTP pair for each node.
fn free_addresses(nodes: u32) -> std::io::Result<(Vec<String>, Vec<[String; 2]>)> {
    let listeners: Vec<TcpListener> =
        (0..3 * nodes).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<std::io::Result<_>>()?;
    let addresses: Vec<String> =
        listeners.iter().map(|l| l.local_addr().map(|a| a.to_string())).collect::<std::io::Result<_>>()?;
    let (native, others) = addresses.split_at(nodes as usize);
    Ok((native.to_vec(), others.chunks(2).map(|pair| [pair[0].clone(), pair[1].clone()]).collect()))
}

fn to_toml(file: &impl Serialize) -> String {
    toml::to_string(file).expect("configuration files are plain tables")
}
