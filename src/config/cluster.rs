//! The cluster file, `cluster.toml`.

use kv_core::bucket::{BucketMap, BucketSettings};
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;
use kv_core::ring::{PARTITIONS_DEFAULT, PARTITIONS_MAX, REPLICATION_DEFAULT};
use kv_wire::servers::{is_same_place, split_address};
use serde::Deserialize;

use super::buckets::{self, BucketTables};
use super::complaint::Complaint;
use super::coordination::CoordinationConfig;
use super::layer::{self, Assignment};
use super::problem::Problems;
use super::source::Source;
use super::values::{node_id, some_within, text, within};

pub(super) const WEIGHT_MAX: u64 = 10_000;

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
    /// `default`, and the buckets that have their own table.
    pub buckets: BucketMap,
    pub coordination: CoordinationConfig,
}

/// The keys as they are written, before buckets have inherited their properties.
#[derive(Deserialize, Default)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
struct ClusterFile {
    #[serde(deserialize_with = "text")]
    name: String,
    #[serde(deserialize_with = "some_within::<_, _, 1, { PARTITIONS_MAX as u64 }>")]
    partitions: Option<u32>,
    #[serde(deserialize_with = "some_within::<_, _, 1, 255>")]
    replication: Option<u8>,
    transactional_databases: Option<bool>,
    nodes: Vec<NodeEntry>,
    buckets: BucketTables,
    coordination: CoordinationConfig,
}

/// One `[[nodes]]` table.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub struct NodeEntry {
    #[serde(deserialize_with = "node_id")]
    pub id: NodeId,
    /// The `host:port` that others dial. A host name is resolved again on each reconnect.
    #[serde(deserialize_with = "text")]
    pub address: String,
    /// A failure domain. A partition's replicas are spread over zones.
    #[serde(default = "default_zone", deserialize_with = "text")]
    pub zone: String,
    /// Relative share of the partitions. With 0 the node is only a fallback.
    #[serde(default = "default_weight", deserialize_with = "within::<_, _, 0, WEIGHT_MAX>")]
    pub weight: u32,
}

impl NodeEntry {
    /// An entry with the default zone and weight.
    pub fn new(id: NodeId, address: impl Into<String>) -> NodeEntry {
        NodeEntry { id, address: address.into(), zone: default_zone(), weight: default_weight() }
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
            buckets: [(DEFAULT_BUCKET.into(), BucketSettings::of_new_cluster())].into(),
            coordination: CoordinationConfig::default(),
        }
    }
}

impl ClusterConfig {
    /// The placeholder of a joining node: no name and no nodes.
    pub fn unknown() -> ClusterConfig {
        ClusterConfig { name: String::new(), nodes: Vec::new(), ..ClusterConfig::default() }
    }

    pub fn node(&self, id: NodeId) -> Option<&NodeEntry> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Reads and validates a cluster file, and the keys that replace its own.
    pub(super) fn read(text: &str, keys: &[Assignment], mut source: Source) -> Result<ClusterConfig, Problems> {
        let file: ClusterFile = layer::read(text, keys, &mut source)?;
        let mut problems = Problems::default();
        let cluster = ClusterConfig {
            name: file.name,
            partitions: file.partitions.unwrap_or(PARTITIONS_DEFAULT),
            replication: file.replication.unwrap_or(REPLICATION_DEFAULT),
            nodes: file.nodes,
            buckets: buckets::resolve(&file.buckets, file.transactional_databases, &source, &mut problems),
            coordination: file.coordination,
        };
        cluster.check(&source, &mut problems);
        if problems.is_empty() { Ok(cluster) } else { Err(problems) }
    }

    fn check(&self, source: &Source, problems: &mut Problems) {
        if !source.has("name") {
            problems.push(source.problem("name", Complaint::Missing("a cluster name, identical on every node")));
        }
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
        buckets::check(self, source, problems);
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

pub(super) fn default_zone() -> String {
    "default".into()
}

pub(super) fn default_weight() -> u32 {
    100
}
