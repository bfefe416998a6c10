//! The cluster file, `cluster.toml`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use kv_core::bucket::BucketMap;
use kv_core::compat::{Bucket, encode_buckets};
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::ring::{PARTITIONS_DEFAULT, PARTITIONS_MAX, REPLICATION_DEFAULT};
use kv_wire::servers::{is_same_place, split_address};

use super::buckets;
use super::complaint::Complaint;
use super::coordination::CoordinationConfig;
use super::problem::Problems;
use super::source::Source;
use super::table::Table;

pub(super) const WEIGHT_MAX: i64 = 10_000;
pub(super) const ZONE_DEFAULT: &str = "default";
pub(super) const WEIGHT_DEFAULT: u32 = 100;

/// The initial state of a cluster, identical on every node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Checked in every handshake, so that two clusters never mix.
    pub name: String,
    /// A power of two, fixed when the cluster is created. About ten times the largest node count.
    pub partitions: u32,
    /// Primary replicas per partition, and so the upper bound of a bucket's `n`.
    pub replication: u8,
    /// In file order.
    pub nodes: Vec<NodeEntry>,
    /// Use [`ClusterConfig::bucket`] for lookups, which applies the defaults.
    pub buckets: BTreeMap<String, Bucket>,
    pub coordination: CoordinationConfig,
}

/// One `[[nodes]]` table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeEntry {
    pub id: NodeId,
    /// The `host:port` that others dial. A host name is resolved again on each reconnect.
    pub address: String,
    /// A failure domain. A partition's replicas are spread over zones.
    pub zone: String,
    /// Relative share of the partitions. With 0 the node is only a fallback.
    pub weight: u32,
}

impl NodeEntry {
    /// An entry with the default zone and weight.
    pub fn new(id: NodeId, address: impl Into<String>) -> NodeEntry {
        NodeEntry { id, address: address.into(), zone: ZONE_DEFAULT.into(), weight: WEIGHT_DEFAULT }
    }
}

impl Default for ClusterConfig {
    /// The local cluster: three nodes on this machine, at ports 8000 to 8002.
    fn default() -> Self {
        ClusterConfig {
            name: "kv".into(),
            partitions: PARTITIONS_DEFAULT,
            replication: REPLICATION_DEFAULT,
            nodes: (1..=3).map(|id| NodeEntry::new(NodeId(id), format!("127.0.0.1:{}", 7999 + id))).collect(),
            buckets: BTreeMap::from([(DEFAULT_BUCKET.into(), Bucket::default())]),
            coordination: CoordinationConfig::default(),
        }
    }
}

impl ClusterConfig {
    /// The placeholder of a joining node: no name and no nodes.
    pub fn unknown() -> ClusterConfig {
        ClusterConfig { name: String::new(), nodes: Vec::new(), ..ClusterConfig::default() }
    }

    /// A bucket's properties: its own, else those of `default`, else the built-in ones.
    ///
    /// `transactions` is not inherited, so it applies only if `buckets` has `name`. [`kv_core::bucket::Buckets`]
    /// resolves that too.
    pub fn bucket(&self, name: &[u8]) -> &Bucket {
        static BUILT_IN: LazyLock<Bucket> = LazyLock::new(Bucket::default);
        let own = std::str::from_utf8(name).ok().and_then(|name| self.buckets.get(name));
        own.or_else(|| self.buckets.get(DEFAULT_BUCKET)).unwrap_or(&BUILT_IN)
    }

    pub fn node(&self, id: NodeId) -> Option<&NodeEntry> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(super) fn read(&mut self, buckets: &mut BucketMap, table: &mut Table) {
        table.text("name", &mut self.name);
        table.require("name", "a cluster name, identical on every node");
        table.number("partitions", &mut self.partitions, 1..=PARTITIONS_MAX.into(), "a power of two");
        table.number("replication", &mut self.replication, 1..=255, "a number of replicas");
        self.nodes.clear();
        table.sections("nodes", |_, entry| self.nodes.push(read_node(entry)));
        let mut transactional = None;
        table.value("transactional_databases", &mut transactional, "true or false", |value| value.as_bool().map(Some));
        table.section("buckets", |table| buckets::read(buckets, transactional, table));
        self.buckets = encode_buckets(buckets);
        table.section("coordination", |table| self.coordination.read(table));
    }

    pub(super) fn check(&self, buckets: &BucketMap, source: &Source, problems: &mut Problems) {
        if !self.partitions.is_power_of_two() {
            let above = self.partitions.next_power_of_two();
            let complaint = Complaint::NotPowerOfTwo { partitions: self.partitions, below: above / 2, above };
            problems.push(source.problem("partitions", complaint));
        }
        self.check_nodes(source, problems);
        let owners = self.nodes.iter().filter(|node| node.weight > 0).count();
        if self.nodes.is_empty() {
            let expected = "a [[nodes]] table with id and address for each node";
            problems.push(source.problem("nodes", Complaint::Missing(expected)));
        } else if owners < usize::from(self.replication) {
            let complaint = Complaint::TooFewNodes { replication: self.replication, nodes: owners };
            problems.push(source.problem("replication", complaint));
        }
        buckets::check(buckets, self, source, problems);
        self.check_coordination(source, problems);
    }

    fn check_nodes(&self, source: &Source, problems: &mut Problems) {
        for (i, node) in self.nodes.iter().enumerate() {
            let (id_key, address_key) = (format!("nodes[{i}].id"), format!("nodes[{i}].address"));
            if let Err(bad) = split_address(&node.address) {
                problems.push(source.problem(&address_key, bad.into()));
            }
            for (before, other) in self.nodes[..i].iter().enumerate() {
                let line = |key: &str| source.line(&format!("nodes[{before}].{key}")).unwrap_or_default();
                if other.id == node.id {
                    let complaint = Complaint::DuplicateId { id: node.id, line: line("id") };
                    problems.push(source.problem(&id_key, complaint));
                }
                if is_same_place(&other.address, &node.address) {
                    let address = node.address.clone();
                    let complaint = Complaint::DuplicateAddress { address, id: other.id, line: line("address") };
                    problems.push(source.problem(&address_key, complaint));
                }
            }
        }
    }
}

fn read_node(table: &mut Table) -> NodeEntry {
    let mut node = NodeEntry::new(NodeId::NONE, "");
    table.number("id", &mut node.id.0, 1..=u32::MAX.into(), "a node id");
    table.require("id", "a node id, 1 or higher");
    table.text("address", &mut node.address);
    table.require("address", "the host:port that other nodes connect to");
    table.text("zone", &mut node.zone);
    table.number("weight", &mut node.weight, 0..=WEIGHT_MAX, "a weight");
    node
}
