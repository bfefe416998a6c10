//! A cluster whose nodes have Redis and HTTP listeners.

use std::fs;
use std::path::Path;

use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_wire::report::{Inspect, Inspection};

use crate::files;
use crate::http::Http;
use crate::process::{Cluster, Setup};
use crate::resp::{Redis, Reply, encode, leaves};
use crate::wait::{until_listening, until_ok, until_true};

/// The tests allow no errors, so a busy test machine must not look like a failed node.
pub const TIMING: &str = "[timing]\npeer_timeout_ms = 10000\nrequest_timeout_ms = 20000\n";

/// The node of [`Nodes::start_transactional`] that has weight 0, so it holds no replica and never leads.
pub const GATEWAY: u32 = 4;

/// A database's line in `INFO transactions`.
#[derive(Clone, Copy, Debug)]
pub struct GroupStatus {
    /// A node id, or 0.
    pub leader: u32,
    pub voters: u32,
    pub lag: u32,
}

impl GroupStatus {
    fn parse(info: &Reply, database: u32) -> Option<GroupStatus> {
        let Reply::Bulk(info) = info else { return None };
        let line = str::from_utf8(info).ok()?.lines().find_map(|line| line.strip_prefix(&format!("db{database}:")))?;
        let field = |name: &str| line.split(',').find_map(|field| field.strip_prefix(name)?.parse().ok());
        Some(GroupStatus { leader: field("leader=")?, voters: field("voters=")?, lag: field("lag=")? })
    }
}

pub struct Nodes {
    pub cluster: Cluster,
    /// Redis addresses, in the order of the node ids.
    pub addresses: Vec<String>,
    /// The database that connections select.
    pub(crate) database: u32,
}

impl Nodes {
    pub async fn start(count: u32) -> Nodes {
        Nodes::start_with(count, "").await
    }

    /// Adds the TOML `tables` to the configuration of each node.
    pub async fn start_with(count: u32, tables: &str) -> Nodes {
        let mut nodes = Nodes::prepare(count, tables);
        nodes.run_all().await;
        nodes
    }

    /// Starts three nodes, of which those in `old` run the `server` of a release.
    pub async fn start_mixed(old: &[u32], server: &Path) -> Nodes {
        let mut nodes = Nodes::prepare(3, "");
        old.iter().for_each(|id| nodes.cluster.run_program(*id, server));
        nodes.run_all().await;
        nodes
    }

    /// Starts three replicas and the [`GATEWAY`], and waits until the transactional `databases` are healthy.
    pub async fn start_transactional(databases: &[u32]) -> Nodes {
        Nodes::prepare(GATEWAY, "").run_transactional(databases).await
    }

    /// One node whose database 0 is transactional.
    pub async fn start_single_transactional() -> Nodes {
        let mut nodes = Nodes::prepare(1, "");
        files::append(&nodes.cluster.path("cluster.toml"), "[buckets.default]\ntransactions = true\n");
        nodes.run_all().await;
        nodes
    }

    /// Starts nodes for Cluster clients, whose database 0 has this many shards. `tables` are as in `prepare_exactly`.
    pub async fn start_sharded(count: u32, shards: u16, tables: &str) -> Nodes {
        let mut nodes = Nodes::prepare_exactly(count, tables);
        files::append(
            &nodes.cluster.path("cluster.toml"),
            &format!("[buckets.default]\ntransactions = true\nshards = {shards}\n"),
        );
        for id in 1..=count {
            files::replace(&nodes.cluster.config(id), "[resp]", "[resp]\ncluster_mode = true");
        }
        nodes.run_all().await;
        nodes.wait_for_group(0, |group| group.voters == count.min(3)).await;
        nodes
    }

    /// Like [`Nodes::start_transactional`], for four prepared nodes.
    pub async fn run_transactional(self, databases: &[u32]) -> Nodes {
        let mut nodes = self;
        let (path, entry) = (nodes.cluster.path("cluster.toml"), format!("id = {GATEWAY}\n"));
        let mut config = fs::read_to_string(&path).unwrap().replace(&entry, &format!("{entry}weight = 0\n"));
        for database in databases {
            let bucket = if *database == 0 { "default".into() } else { format!("db{database}") };
            config += &format!("[buckets.{bucket}]\ntransactions = true\n");
        }
        fs::write(path, config).unwrap();
        nodes.run_all().await;
        for database in databases {
            nodes.healthy_leader(*database).await;
        }
        nodes
    }

    /// Waits until the status of `database` satisfies `condition`. Asks the [`GATEWAY`], or else the last node.
    pub async fn wait_for_group(&self, database: u32, condition: impl Fn(GroupStatus) -> bool) -> GroupStatus {
        let mut redis = self.connect(GATEWAY.min(self.addresses.len() as u32)).await;
        until_ok("the Raft group has the expected status", async || {
            let reply = redis.pipeline(&["INFO transactions"]).await.remove(0);
            GroupStatus::parse(&reply, database).filter(|status| condition(*status)).ok_or(reply)
        })
        .await
    }

    /// Waits until `database` has a leader and three voters that keep up with it. Returns the leader.
    pub async fn healthy_leader(&self, database: u32) -> u32 {
        // Under load, some entries are always in flight.
        const LAG_MAX: u32 = 8;
        let is_healthy = |group: GroupStatus| group.leader != 0 && group.voters == 3 && group.lag <= LAG_MAX;
        self.wait_for_group(database, is_healthy).await.leader
    }

    /// Writes the configuration files and starts nothing.
    pub fn prepare(count: u32, tables: &str) -> Nodes {
        Nodes::prepare_exactly(count, &format!("{TIMING}{tables}"))
    }

    /// Like [`Nodes::prepare`], without [`TIMING`].
    pub fn prepare_exactly(count: u32, tables: &str) -> Nodes {
        Nodes::prepare_setup(Nodes::setup(count, tables))
    }

    pub fn prepare_setup(setup: Setup) -> Nodes {
        let cluster = Cluster::prepare(setup);
        Nodes { addresses: cluster.redis_addresses.values().cloned().collect(), cluster, database: 0 }
    }

    pub fn setup(count: u32, tables: &str) -> Setup {
        Setup {
            nodes: count,
            own: format!("{tables}\n"),
            sync: "never",
            coordination: "session_timeout_ms = 10000\n".into(),
            partitions: 16,
            all_protocols: true,
            ..Setup::default()
        }
    }

    /// Starts the nodes that are not running and waits until all are ready.
    pub async fn run_all(&mut self) {
        self.cluster.run_all().await;
        for address in self.addresses.iter().chain(self.cluster.http_addresses.values()) {
            until_listening(address).await;
        }
    }

    /// Waits until the running nodes are connected. It uses the health check, which needs no password.
    pub async fn until_healthy(&self) {
        for id in self.cluster.running.keys() {
            let http = self.http(*id);
            until_listening(&http.0).await;
            http.until_answers("/health/cluster", 200, "").await;
        }
    }

    pub async fn enable_merging(&self, bucket: &str) {
        self.set_bucket(bucket, "collections", "merge").await;
    }

    /// Returns once every node has the new property.
    pub async fn set_bucket(&self, bucket: &str, property: &str, value: &str) {
        let client = self.cluster.patient_client().await;
        let epoch = async |id| match client.inspect(NodeId(id), Inspect::Ring).await {
            Ok(Inspection::Ring(report)) => Some(report.ring.epoch),
            _ => None,
        };
        let before = epoch(1).await;
        client.set_bucket(bucket, [(property, value)]).await.unwrap();
        for id in self.cluster.ids() {
            until_true("the node has the new ring", async || epoch(id).await > before).await;
        }
    }

    /// The highest node that is the first primary of one of the keys `0..keys`. Placement depends on the random store
    /// IDs, so a given node may have no key of a bucket with `n=1`.
    pub async fn first_primary(&self, bucket: &str, keys: u64) -> u32 {
        let report = self.cluster.patient_client().await.ring();
        let partitions = (0..keys).map(|key| report.ring.partition_of(&Key::new(bucket.to_owned(), key.to_string())));
        partitions.filter_map(|partition| Some(report.ring.owners(partition).next()?.node.0)).max().unwrap()
    }

    pub fn address(&self, id: u32) -> &str {
        &self.addresses[id as usize - 1]
    }

    pub async fn connect(&self, id: u32) -> Redis {
        let mut redis = Redis::connect(self.address(id)).await;
        if self.database != 0 {
            redis.expect(&format!("SELECT {}", self.database), "OK").await;
        }
        redis
    }

    pub async fn connect_to(&self, id: u32, database: u32) -> Redis {
        let mut redis = self.connect(id).await;
        redis.expect(&format!("SELECT {database}"), "OK").await;
        redis
    }

    pub fn http(&self, id: u32) -> Http {
        Http(self.cluster.http_addresses[&id].clone())
    }

    /// Sends a command that blocks, and returns its connection once node `id` counts it as waiting.
    pub async fn block(&self, id: u32, command: &str) -> Redis {
        let (before, mut waiter) = (self.blocked_clients(id).await, self.connect(id).await);
        waiter.send(&encode(command)).await;
        self.wait_for_blocked_clients(id, before + 1).await;
        waiter
    }

    pub async fn blocked_clients(&self, id: u32) -> u32 {
        let info = leaves(&self.connect(id).await.pipeline(&["INFO clients"]).await[0]).concat();
        info.lines().find_map(|line| line.strip_prefix("blocked_clients:")).expect(&info).parse().unwrap()
    }

    pub async fn wait_for_blocked_clients(&self, id: u32, count: u32) {
        let what = format!("node {id} has {count} blocked clients");
        until_true(&what, async || self.blocked_clients(id).await == count).await;
    }

    /// User and system time of the node. Unlike elapsed time, it hardly depends on other load.
    pub fn cpu_ticks(&self, id: u32) -> u64 {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.cluster.pid(id))).unwrap();
        stat.split(' ').skip(13).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum()
    }

    /// The largest resident set that the node has had.
    pub fn peak_memory_mib(&self, id: u32) -> u64 {
        self.cluster.status_kb(id, "VmHWM:").expect("the node is running") / 1024
    }
}
