//! `Cluster` methods for end-to-end tests: waiting for readiness, adding nodes and stopping them gracefully.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use kv::client::{Builder, Client};
use kv_core::id::NodeId;
use kv_testing::process::ProcessCluster;
use kv_testing::{ClusterError, free_addresses, wait_until_linked, wait_until_ready};
use rustix::process::Signal;

use crate::process::{Cluster, Setup};
use crate::wait::{until, until_ok, until_true};

const PATIENCE: Duration = Duration::from_secs(60);

impl Cluster {
    /// Starts three nodes with the default setup and waits until they are ready.
    pub async fn start() -> Cluster {
        Cluster::start_with(Setup::default()).await
    }

    pub async fn start_with(setup: Setup) -> Cluster {
        let mut cluster = Cluster::prepare(setup);
        cluster.run_all().await;
        cluster
    }

    pub fn address(&self, id: u32) -> &str {
        &self.addresses[&id]
    }

    /// All nodes in the format of `kv-cli --servers`.
    pub fn server_list(&self) -> String {
        let servers: Vec<_> = self.addresses.iter().map(|(id, address)| format!("{id}|{address}")).collect();
        servers.join(",")
    }

    /// Registers a node that has no configuration file and knows only the address of node `seed`. Start it like any
    /// other node; it gets the same arguments each time.
    pub fn add(&mut self, seed: u32) -> u32 {
        let id = self.ids().last().unwrap() + 1;
        let seed = self.addresses[&seed].clone();
        self.joined.insert(id, seed);
        self.addresses.insert(id, free_addresses(1).unwrap().remove(0));
        id
    }

    /// Like `add`, but with a configuration file. `own` holds extra tables such as `[transfer]`.
    pub fn add_with(&mut self, seed: u32, own: &str) -> u32 {
        let id = self.add(seed);
        let (seed, address) = (self.joined.remove(&id).unwrap(), self.address(id));
        let top = format!("join = [\"{seed}\"]\nlisten = \"{address}\"\ndata_dir = \"data/node{id}\"\n{own}");
        fs::write(self.config(id), top).unwrap();
        id
    }

    /// Changes the `--join` address of a node.
    pub fn point(&mut self, id: u32, seed: &str) {
        self.joined.insert(id, seed.into());
    }

    /// Starts all stopped nodes and waits until the cluster is ready.
    pub async fn run_all(&mut self) {
        let stopped: Vec<u32> = self.ids().into_iter().filter(|id| !self.running.contains_key(id)).collect();
        stopped.into_iter().for_each(|id| self.run(id));
        self.wait_until_ready().await;
    }

    /// Starts a node with the `kv-server` of a release, without waiting until it serves.
    pub fn run_program(&mut self, id: u32, server: &Path) {
        let log = File::create(self.log_path(id)).unwrap();
        let mut command = Command::new(server);
        command.env_clear();
        self.spawn_with_output(id, command, log.into()).unwrap();
    }

    /// Starts a node and waits until the running nodes are connected.
    pub async fn restart(&mut self, id: u32) {
        self.run(id);
        self.wait_until_linked().await;
    }

    /// Runs `kv-server` with a node's configuration and `arguments` until it exits on its own. Returns the exit code
    /// and the output.
    pub async fn run_to_its_end(&self, id: u32, arguments: &[&str]) -> (Option<i32>, String) {
        let path = self.path("refused.log");
        let mut command = Cluster::server();
        command.args(arguments);
        let mut other = ProcessCluster::open(&self.path(""));
        other.spawn_with_output(id, command, File::create(&path).unwrap().into()).unwrap();
        let (_, status) = until("the node refuses to start", async || other.ended()).await;
        (status.code(), fs::read_to_string(path).unwrap())
    }

    /// Waits for a node to exit on its own.
    pub async fn wait_for_end(&mut self, id: u32) -> ExitStatus {
        self.paused.remove(&id);
        ended(&mut self.running.remove(&id).unwrap(), "the node exits on its own").await
    }

    /// A client of all nodes that does not mistake a busy machine for a dead node.
    pub async fn client(&self) -> Client {
        self.tolerant_builder().connect().await.unwrap()
    }

    /// Like [`Cluster::client`], with a long request timeout.
    pub async fn patient_client(&self) -> Client {
        self.tolerant_builder().timeout(PATIENCE).connect().await.unwrap()
    }

    /// A client with the default settings, which turns away from a paused node.
    pub async fn default_client(&self) -> Client {
        Client::connect(self.addresses.values()).await.unwrap()
    }

    fn tolerant_builder(&self) -> Builder {
        Client::builder().servers(self.addresses.values()).dead_after(PATIENCE)
    }

    /// Waits until the running nodes are connected to each other and see the rest as down.
    pub async fn wait_until_linked(&mut self) {
        let servers = self.awake();
        self.wait("nodes are linked", async || wait_until_linked(&servers, Duration::ZERO).await).await;
    }

    /// Waits until the running nodes also serve strict requests. Enough nodes must be running.
    pub async fn wait_until_ready(&mut self) {
        let servers = self.awake();
        self.wait("nodes are ready", async || wait_until_ready(&servers, Duration::ZERO).await).await;
    }

    pub async fn until_logged(&self, id: u32, text: &str) {
        until_true(&format!("node {id} logs '{text}'"), async || self.log(id).contains(text)).await;
    }

    fn awake(&self) -> BTreeMap<NodeId, String> {
        let awake = self.running.keys().filter(|id| !self.paused.contains(id));
        awake.map(|id| (NodeId(*id), self.addresses[id].clone())).collect()
    }

    async fn wait(&mut self, what: &str, mut attempt: impl AsyncFnMut() -> Result<(), ClusterError>) {
        until_ok(what, async || {
            let tried = attempt().await;
            if let (Err(_), Some((id, status))) = (&tried, self.ended()) {
                panic!("node {id} has ended: {status}");
            }
            tried
        })
        .await;
    }

    /// Sends SIGTERM and waits for the node to exit.
    pub async fn stop(&mut self, id: u32) -> ExitStatus {
        self.signal(id, Signal::TERM);
        let mut child = self.running.remove(&id).unwrap();
        ended(&mut child, "SIGTERM was sent").await
    }

    /// The node's resident memory and peak virtual memory, in kilobytes.
    pub fn memory_kb(&self, id: u32) -> (u64, u64) {
        let kilobytes = |field| self.status_kb(id, field).expect("the node is running");
        (kilobytes("VmRSS:"), kilobytes("VmPeak:"))
    }

    /// A size in the status of the node's process. `None` if the process has exited.
    pub fn status_kb(&self, id: u32, field: &str) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(id))).ok()?;
        status.lines().find_map(|line| line.strip_prefix(field))?.trim().trim_end_matches(" kB").parse().ok()
    }

    pub fn pid(&self, id: u32) -> u32 {
        self.running[&id].id()
    }
}

/// Waits for a process to exit on its own.
async fn ended(child: &mut Child, why: &str) -> ExitStatus {
    until(&format!("the end of a process: {why}"), async || child.try_wait().unwrap()).await
}
