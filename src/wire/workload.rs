//! What the clients of a node are doing, for `kv-cli top` and the web console. Since version 5.
//!
//! The messages of clients are released and cannot gain variants, so the reports travel inside those of backups.

use std::net::{IpAddr, SocketAddr};

use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::transfer::Objects;
use serde::{Deserialize, Serialize};

use crate::frame;
use crate::report::{BackupAnswer, BackupRequest, Inspect, Inspection};

/// Asks a node for the [`WorkloadReports`]. No snapshot has this ID, so an older node does nothing.
pub const INSPECT_WORKLOAD: Inspect = Inspect::Backup(BackupRequest::Keep { snapshot: u64::MAX });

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
    /// The members that are down, slow or of an older release.
    pub missing: Vec<NodeId>,
}

impl WorkloadReports {
    /// The answer to [`INSPECT_WORKLOAD`].
    pub fn to_inspection(&self) -> Inspection {
        let mut encoded = bytes::BytesMut::new();
        frame::serialize(self, &mut encoded);
        Inspection::Backup(BackupAnswer::Page(Objects { next: Some(encoded.freeze()), ..Objects::default() }))
    }

    /// `None` for the answer of an older node.
    pub fn from_inspection(inspection: &Inspection) -> Option<WorkloadReports> {
        let Inspection::Backup(BackupAnswer::Page(page)) = inspection else { return None };
        frame::decode(page.next.as_ref()?).ok()
    }
}
