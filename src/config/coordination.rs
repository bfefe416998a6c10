//! The `[coordination]` section.

use std::fmt;

use kv_core::id::NodeId;
use kv_core::sort::ColdSort;
use kv_wire::servers::{entries, split_address};
use serde::{Deserialize, Deserializer};

use super::cluster::ClusterConfig;
use super::complaint::Complaint;
use super::duration::{parse_ms, show_ms};
use super::problem::Problems;
use super::source::Source;
use super::values::{YEAR_MS, checked, optional, within};

const SERVERS_BYTES_MAX: usize = 4096;
const HOUR_MS: u64 = 3_600_000;

/// Settings of the coordination service, which stores membership, liveness, the ring and bucket properties. Only strict
/// requests depend on it.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct CoordinationConfig {
    pub kind: CoordinationKind,
    /// Whether to create the cluster if none exists. When false, a node that lost its disk cannot create a second
    /// cluster of the same name by mistake.
    pub bootstrap: bool,
    /// Set by a program that has just chosen the node's address. A node that would create a cluster alone otherwise
    /// first waits for members that expect it there. It has no key.
    #[serde(skip)]
    pub is_address_new: bool,
    /// Embedded only. [`ClusterConfig::voters`] applies the default if this is empty.
    pub voters: Vec<NodeId>,
    /// ZooKeeper's `host:port` addresses; required with ZooKeeper.
    #[serde(deserialize_with = "servers")]
    pub servers: Vec<String>,
    /// ZooKeeper only. [`ClusterConfig::coordination_root`] applies the default.
    pub root: Option<String>,
    /// Silence after which a node's session expires. Leases are 10% shorter.
    #[serde(deserialize_with = "within::<_, _, 1000, 600_000>")]
    pub session_timeout_ms: u64,
    /// Downtime after which a node is removed and its partitions are reassigned; `None` for never.
    #[serde(rename = "auto_remove_after", deserialize_with = "auto_remove_after")]
    pub auto_remove_after_ms: Option<u64>,
    /// How long a node with an empty data directory waits for its previous one before it declares it lost and replaces
    /// it; `None` waits for an operator.
    #[serde(rename = "replace_after", deserialize_with = "replace_after")]
    pub replace_after_ms: Option<u64>,
    /// Raft heartbeat interval. This and the following keys are for the embedded service only.
    #[serde(deserialize_with = "within::<_, _, 1, HOUR_MS>")]
    pub heartbeat_ms: u64,
    /// A voter starts an election after a random time between one and two of these without a heartbeat.
    #[serde(deserialize_with = "within::<_, _, 1, HOUR_MS>")]
    pub election_timeout_ms: u64,
    /// Raft log entries between snapshots, which bounds replay at startup and catch-up of a lagging node.
    #[serde(deserialize_with = "within::<_, _, 100, 10_000_000>")]
    pub snapshot_every: u64,
}

/// The implementation of the coordination service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CoordinationKind {
    /// Nookeeper, the Raft store embedded in the nodes.
    #[default]
    Embedded,
    /// An external ZooKeeper.
    ZooKeeper,
}

impl fmt::Display for CoordinationKind {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            CoordinationKind::Embedded => "embedded",
            CoordinationKind::ZooKeeper => "zookeeper",
        })
    }
}

impl Default for CoordinationConfig {
    fn default() -> Self {
        CoordinationConfig {
            kind: CoordinationKind::default(),
            bootstrap: false,
            is_address_new: false,
            voters: Vec::new(),
            servers: Vec::new(),
            root: None,
            session_timeout_ms: 10_000,
            auto_remove_after_ms: Some(30 * 60_000),
            replace_after_ms: Some(10 * 60_000),
            heartbeat_ms: 200,
            election_timeout_ms: 1000,
            snapshot_every: 10_000,
        }
    }
}

impl CoordinationConfig {
    /// Formats a value of `auto_remove_after` as in the file.
    pub fn written(auto_remove_after_ms: Option<u64>) -> String {
        auto_remove_after_ms.map_or("never".into(), show_ms)
    }

    /// Rejects keys of the other kind of service, which would be silently ignored.
    fn check_kind(&self, source: &Source, problems: &mut Problems) {
        let (unused, needs): (&[&str], _) = match self.kind {
            CoordinationKind::Embedded => (&["servers", "root"], "zookeeper"),
            CoordinationKind::ZooKeeper => {
                (&["voters", "heartbeat_ms", "election_timeout_ms", "snapshot_every"], "embedded")
            }
        };
        for key in unused {
            let key = format!("coordination.{key}");
            if source.has(&key) {
                problems.push(source.problem(key, Complaint::OtherCoordination { kind: self.kind, needs }));
            }
        }
    }

    fn check_times(&self, source: &Source, problems: &mut Problems) {
        let (heartbeat_ms, election_ms, session_ms) =
            (self.heartbeat_ms, self.election_timeout_ms, self.session_timeout_ms);
        if election_ms < 3 * heartbeat_ms {
            let complaint = Complaint::ElectionTooSoon { election_ms, heartbeat_ms };
            problems.push(source.problem("coordination.election_timeout_ms", complaint));
        }
        if session_ms < 2 * election_ms {
            let complaint = Complaint::SessionTooShort { session_ms, election_ms };
            problems.push(source.problem("coordination.session_timeout_ms", complaint));
        }
    }
}

impl ClusterConfig {
    /// The initial voters. Defaults to the three lowest ids, or to the lowest one with fewer than three nodes, because
    /// two voters tolerate no more failures than one. The order of nodes in the file does not matter.
    pub fn voters(&self) -> Vec<NodeId> {
        if !self.coordination.voters.is_empty() {
            return self.coordination.voters.clone();
        }
        let voters = if self.nodes.len() < 3 { 1 } else { 3 };
        let mut ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        ids.cold_sort();
        ids.truncate(voters);
        ids
    }

    /// The node that creates the cluster: the lowest voter. `None` unless `bootstrap` is set.
    pub fn founder(&self) -> Option<NodeId> {
        self.voters().into_iter().min().filter(|_| self.coordination.bootstrap)
    }

    /// The cluster's root znode in ZooKeeper; `/<name>` by default.
    pub fn coordination_root(&self) -> String {
        self.coordination.root.clone().unwrap_or_else(|| format!("/{}", self.name))
    }

    pub(super) fn check_coordination(&self, source: &Source, problems: &mut Problems) {
        self.coordination.check_kind(source, problems);
        match self.coordination.kind {
            CoordinationKind::Embedded => {
                self.check_voters(source, problems);
                self.coordination.check_times(source, problems);
            }
            CoordinationKind::ZooKeeper => self.check_zookeeper(source, problems),
        }
    }

    fn check_voters(&self, source: &Source, problems: &mut Problems) {
        let voters = &self.coordination.voters;
        let mut refuse = |complaint| problems.push(source.problem("coordination.voters", complaint));
        if let Some(id) = voters.iter().find(|id| self.node(**id).is_none()) {
            let listed: Vec<String> = self.nodes.iter().map(|node| node.id.to_string()).collect();
            refuse(Complaint::NotListed { id: *id, listed: listed.join(", ") });
        }
        if let Some((_, id)) = voters.iter().enumerate().find(|(i, id)| voters[..*i].contains(id)) {
            refuse(Complaint::VoterTwice(*id));
        }
        if source.has("coordination.voters") && ![1, 3, 5].contains(&voters.len()) {
            refuse(Complaint::VoterCount(voters.len()));
        }
    }

    fn check_zookeeper(&self, source: &Source, problems: &mut Problems) {
        let mut refuse = |key: &str, complaint| problems.push(source.problem(format!("coordination.{key}"), complaint));
        if self.coordination.servers.is_empty() {
            refuse("servers", Complaint::Missing("ZooKeeper's addresses as host:port, separated by commas"));
        }
        if let Some(bad) = self.coordination.servers.iter().find_map(|server| split_address(server).err()) {
            refuse("servers", bad.into());
        }
        let root = self.coordination_root();
        if !is_path(&root) {
            refuse("root", Complaint::NotAPath(root));
        }
    }
}

fn servers<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    checked(from, "host:port addresses separated by commas", |value| {
        let text = value.as_str().filter(|text| (1..=SERVERS_BYTES_MAX).contains(&text.len()))?;
        Some(entries(text).map(String::from).collect())
    })
}

fn auto_remove_after<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    optional(
        from,
        "never",
        "a duration from 1s to 365d in whole days or smaller units, the largest first, as in \"30m\"",
        |value| parse_ms(value.as_str()?).filter(|ms| (1000..=YEAR_MS).contains(ms)),
    )
}

fn replace_after<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u64>, D::Error> {
    optional(from, "never", "a duration up to 365d, as in \"10m\"", |value| {
        parse_ms(value.as_str()?).filter(|ms| *ms <= YEAR_MS)
    })
}

/// Whether `path` is a valid znode path other than `/`.
fn is_path(path: &str) -> bool {
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.chars().any(char::is_control);
    path.strip_prefix('/').is_some_and(|names| names.split('/').all(is_name))
}
