//! The node file, such as `node1.toml`.

use std::path::{Path, PathBuf};

use kv_core::id::NodeId;
use kv_wire::servers::{is_same_place, split_address};
use kv_wire::tls::{BadFile, Tls, Transport};
use serde::{Deserialize, Deserializer};

use super::anti_entropy::AntiEntropyConfig;
use super::cluster::{ClusterConfig, NodeEntry, WEIGHT_MAX, default_weight, default_zone};
use super::complaint::Complaint;
use super::hints::HintsConfig;
use super::http::HttpConfig;
use super::limits::NodeLimits;
use super::network::{is_loopback, is_same_port, is_unspecified};
use super::paths::{check_data_dir, joined_cluster};
use super::problem::Problems;
use super::reap::ReapConfig;
use super::resp::RespConfig;
use super::source::Source;
use super::storage::{EngineKind, StorageConfig};
use super::timing::Timing;
use super::transfer::TransferConfig;
use super::values::{checked, node_id, optional_path, path, strings, text, within};

/// One node's settings.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct NodeConfig {
    /// The cluster file, relative to the node file.
    #[serde(deserialize_with = "path")]
    pub(super) cluster: PathBuf,
    /// 0 for a joining node that lets the cluster assign its id.
    #[serde(deserialize_with = "node_id")]
    pub id: NodeId,
    /// Seed nodes (`host:port`), tried in order. Empty if this node is listed in the cluster file.
    #[serde(deserialize_with = "seeds")]
    pub join: Vec<String>,
    /// Only for a joining node; a listed node's zone is in the cluster file.
    #[serde(deserialize_with = "text")]
    pub zone: String,
    /// Only for a joining node, like `zone`.
    #[serde(deserialize_with = "within::<_, _, 0, WEIGHT_MAX>")]
    pub weight: u32,
    /// The `host:port` of the native protocol.
    #[serde(deserialize_with = "text")]
    pub listen: String,
    /// The address that others dial. Defaults to the node's entry in the cluster file, or to `listen` when joining.
    #[serde(deserialize_with = "text")]
    pub advertise: String,
    /// Created if missing. In a file, a relative path is relative to that file.
    #[serde(deserialize_with = "path")]
    pub data_dir: PathBuf,
    /// The operator confirms that an empty data directory is a new disk, so the node does not wait for the old one.
    #[serde(skip)]
    pub new_disk: bool,
    /// The node's certificate, key and trusted CAs. Enables TLS and authentication on all ports.
    #[serde(deserialize_with = "certificates")]
    pub tls: Option<Tls>,
    /// The loader makes it part of `tls`.
    #[serde(deserialize_with = "optional_path")]
    pub(super) public_tls: Option<PathBuf>,
    /// Accepts unencrypted and anonymous clients, also from other machines.
    pub insecure: bool,
    /// Event-loop threads that share the partitions and connections. 0 means one per core.
    #[serde(deserialize_with = "within::<_, _, 0, 1024>")]
    pub arbiters: u16,
    pub http: HttpConfig,
    pub storage: StorageConfig,
    pub limits: NodeLimits,
    pub timing: Timing,
    pub transfer: TransferConfig,
    pub hints: HintsConfig,
    pub reap: ReapConfig,
    pub anti_entropy: AntiEntropyConfig,
    pub resp: RespConfig,
}

impl Default for NodeConfig {
    /// Node 1 of the local cluster.
    fn default() -> Self {
        NodeConfig {
            cluster: PathBuf::new(),
            id: NodeId(1),
            join: Vec::new(),
            zone: default_zone(),
            weight: default_weight(),
            listen: "127.0.0.1:8000".into(),
            advertise: "127.0.0.1:8000".into(),
            data_dir: "data/node1".into(),
            new_disk: false,
            tls: None,
            public_tls: None,
            insecure: false,
            arbiters: 0,
            http: HttpConfig::default(),
            storage: StorageConfig::default(),
            limits: NodeLimits::default(),
            timing: Timing::default(),
            transfer: TransferConfig::default(),
            hints: HintsConfig::default(),
            reap: ReapConfig::default(),
            anti_entropy: AntiEntropyConfig::default(),
            resp: RespConfig::default(),
        }
    }
}

impl NodeConfig {
    /// Whether the node joins through seed nodes instead of reading a cluster file.
    pub fn joins(&self) -> bool {
        !self.join.is_empty()
    }

    /// The entry that a joining node submits.
    pub fn entry(&self) -> NodeEntry {
        NodeEntry { id: self.id, address: self.advertise.clone(), zone: self.zone.clone(), weight: self.weight }
    }

    pub fn transport(&self) -> Transport {
        Transport::new(self.tls.clone(), self.insecure)
    }

    /// Fills in the omitted values that depend on other values.
    pub(super) fn complete(&mut self, cluster: &ClusterConfig, source: &Source) {
        if self.joins() {
            if !source.has("advertise") {
                self.advertise.clone_from(&self.listen);
            }
            if !source.has("id") {
                self.id = NodeId::NONE;
            }
        } else if let Some(entry) = cluster.node(self.id) {
            for (key, value) in [("advertise", &mut self.advertise), ("listen", &mut self.listen)] {
                if !source.has(key) {
                    value.clone_from(&entry.address);
                }
            }
        }
    }

    /// Checks that a node with a cluster file or with `join` has the keys that it needs.
    pub(super) fn check_required(&self, source: &Source, problems: &mut Problems) {
        let joins = source.has("join");
        for (key, needed, expected) in [
            ("cluster", !joins, "the path of cluster.toml, relative to this file; or join, to join a running cluster"),
            ("id", !joins, "this node's id in the cluster file (or --id)"),
            ("listen", joins && !source.has("cluster"), "host:port to listen on (or --listen)"),
            ("data_dir", true, "this node's data directory, relative to this file (or --data-dir)"),
        ] {
            if needed && !source.has(key) {
                problems.push(source.problem(key, Complaint::Missing(expected)));
            }
        }
        if joins && source.has("cluster") {
            problems.push(source.problem("join", Complaint::JoinWithCluster));
        }
    }

    /// The checks that need no node list.
    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        if source.has("data_dir")
            && self.storage.engine != EngineKind::Memory
            && let Err(complaint) = check_data_dir(&self.data_dir)
        {
            problems.push(source.problem("data_dir", complaint));
        }
        if self.public_tls.is_some() && self.tls.is_none() {
            let expected = "the node's own certificate, which public_tls does not replace (or --tls)";
            problems.push(source.problem("tls", Complaint::Missing(expected)));
        }
        self.storage.check(source, problems);
        self.limits.check(source, problems);
        self.timing.check(source, problems);
        self.hints.check(source, problems);
        self.anti_entropy.check(source, problems);
        self.resp.check(self, source, problems);
    }

    /// Checks a joining node's addresses. Call after [`NodeConfig::complete`].
    pub(super) fn check_joining(&self, cluster: &ClusterConfig, source: &Source, problems: &mut Problems) {
        if let Some(bad) = self.join.iter().find_map(|seed| split_address(seed).err()) {
            problems.push(source.problem("join", bad.into()));
        }
        let name = Some(cluster.name.clone()).filter(|name| !name.is_empty());
        self.check_certificates(joined_cluster(&self.data_dir).or(name).as_deref(), source, problems);
        self.check_listen(source, problems);
        match split_address(&self.advertise) {
            Err(_) if !source.has("advertise") => {}
            Err(bad) => problems.push(source.problem("advertise", bad.into())),
            Ok((host, _)) if is_unspecified(host) => {
                problems.push(source.problem("advertise", Complaint::AdvertiseUnspecified(self.advertise.clone())));
            }
            Ok(_) => {}
        }
    }

    /// Checks the node against the cluster file. Call after [`NodeConfig::complete`].
    pub(super) fn check_membership(&self, cluster: &ClusterConfig, source: &Source, problems: &mut Problems) {
        let Some(entry) = cluster.node(self.id) else {
            let listed: Vec<String> = cluster.nodes.iter().map(|node| node.id.to_string()).collect();
            let complaint = Complaint::NotListed { id: self.id, listed: listed.join(", ") };
            return problems.push(source.problem("id", complaint));
        };
        if !is_same_place(&self.advertise, &entry.address) {
            let (advertise, listed) = (self.advertise.clone(), entry.address.clone());
            let complaint = Complaint::AdvertiseDiffers { advertise, id: self.id, listed };
            problems.push(source.problem("advertise", complaint));
        }
        for key in ["zone", "weight"].into_iter().filter(|key| source.has(key)) {
            problems.push(source.problem(key, Complaint::OnlyToJoin));
        }
        self.check_certificates(Some(&cluster.name), source, problems);
        self.check_listen(source, problems);
        let limit = self.limits.object.bucket_bytes_max;
        if let Some(name) = cluster.buckets.keys().find(|name| name.len() > limit as usize) {
            let complaint = Complaint::BucketNameTooLong { name: name.clone(), limit };
            problems.push(source.problem("limits.bucket_bytes_max", complaint));
        }
    }

    /// Whether TLS and authentication are required.
    pub fn is_locked(&self) -> bool {
        self.tls.is_some() && !self.insecure
    }

    pub(super) fn allows_remote_clients(&self) -> bool {
        self.insecure || self.tls.is_some()
    }

    fn check_certificates(&self, cluster: Option<&str>, source: &Source, problems: &mut Problems) {
        let Some(tls) = &self.tls else { return };
        let mut report = |key: &str, path: &Path, checked: Result<(), BadFile>| {
            if let Err(bad) = checked {
                problems.push(source.problem(key, Complaint::Certificates { file: path.display().to_string(), bad }));
            }
        };
        report("tls", tls.path(), tls.check_node(cluster));
        if let Some(public) = tls.public() {
            report("public_tls", public.path(), public.check());
        }
    }

    fn check_listen(&self, source: &Source, problems: &mut Problems) {
        let http = self.http.listen.as_ref().map(|listen| ("http.listen", listen));
        for (key, listen) in [("listen", &self.listen)].into_iter().chain(http) {
            match split_address(listen) {
                Err(bad) => problems.push(source.problem(key, bad.into())),
                Ok((host, _)) if !self.allows_remote_clients() && !is_loopback(host) => {
                    problems.push(source.problem(key, Complaint::BeyondLoopback(listen.clone())));
                }
                Ok(_) => {}
            }
        }
        let ports = [("listen", Some(&self.listen)), ("http.listen", self.http.listen.as_ref())];
        let ports = ports.into_iter().chain([("resp.listen", self.resp.listen.as_ref())]);
        let ports: Vec<_> = ports.filter_map(|(key, listen)| Some((key, listen?))).collect();
        for (i, (key, listen)) in ports.iter().enumerate() {
            if let Some((by, _)) = ports[..i].iter().find(|(_, other)| is_same_port(listen, other)) {
                problems.push(source.problem(*key, Complaint::PortTwice { listen: (*listen).clone(), by }));
            }
        }
    }
}

fn seeds<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    checked(from, "a list of host:port, as in [\"10.0.0.1:8000\"]", |value| {
        strings(value, |_| true).filter(|seeds| !seeds.is_empty())
    })
}

fn certificates<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Tls>, D::Error> {
    Ok(optional_path(from)?.map(Tls::new))
}
