//! What the clients of a node are doing, for `kv-cli top` and the web console.

use std::net::{IpAddr, SocketAddr};

use kv_core::id::NodeId;
use kv_core::key::Key;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Api {
    Native,
    Http,
    Redis,
}

impl Api {
    pub const ALL: [Api; 3] = [Api::Native, Api::Http, Api::Redis];

    pub fn name(self) -> &'static str {
        match self {
            Api::Native => "native",
            Api::Http => "http",
            Api::Redis => "redis",
        }
    }
}

/// Connections that agree in all of this count as one client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ClientIdentity {
    pub api: Api,
    pub host: IpAddr,
    pub user: Option<String>,
    /// Chosen by the client, and possibly empty.
    pub name: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientLoad {
    pub client: ClientIdentity,
    pub connections: u64,
    pub requests: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SlowRequest {
    /// After `evalsha` or `fcall`, a space and the script's digest or the function's name follow. A node of release
    /// 0.1.7 could not decode another field.
    pub command: String,
    /// The first key, if there is one and the viewer may read it.
    pub key: Option<Key>,
    pub client: ClientIdentity,
    pub address: SocketAddr,
    pub duration_us: u64,
    pub age_ms: u64,
}

/// The requests that one node has received from its own clients. Their counts are estimates for the last window.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WorkloadReport {
    pub node: NodeId,
    /// Zero until the first window ends. A node samples requests only while its reports are requested.
    pub window_ms: u64,
    pub commands: Vec<(Api, String, u64)>,
    /// `None` stands for a key that the viewer may not read.
    pub keys: Vec<(Option<Key>, u64)>,
    pub clients: Vec<ClientLoad>,
    pub slowest: Vec<SlowRequest>,
    pub connections: u64,
    /// For each port.
    pub connections_max: u32,
    /// Since the node started.
    pub refused_connections: u64,
}

impl WorkloadReport {
    /// An estimate in bytes.
    pub(crate) fn weight(&self) -> usize {
        const ROW_BYTES: usize = 256;
        ROW_BYTES * (1 + self.commands.len() + self.keys.len() + self.clients.len() + self.slowest.len())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct WorkloadReports {
    /// In node order.
    pub nodes: Vec<WorkloadReport>,
    /// The members that are down or slow.
    pub missing: Vec<NodeId>,
}
