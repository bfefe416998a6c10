//! Combines the nodes' workload reports into what `kv-cli top` and the web console show. Field names are part of the
//! JSON output.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;

use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::sort::ColdSort;
use kv_wire::workload::{Api, ClientIdentity, WorkloadReports};
use serde::Serialize;

/// Each list but `nodes` starts with its largest entry.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct Workload {
    /// Some node has only begun to sample, so its rates are missing for another second.
    pub warming_up: bool,
    pub nodes: Vec<NodeRow>,
    pub missing_nodes: Vec<NodeId>,
    pub commands: Vec<CommandRow>,
    pub hot_keys: Vec<KeyRow>,
    pub slow_requests: Vec<SlowRow>,
    pub clients: Vec<ClientRow>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct NodeRow {
    pub node: NodeId,
    pub requests_per_s: u64,
    pub connections: u64,
    pub connections_max: u32,
    pub refused_connections: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct CommandRow {
    pub api: Api,
    pub command: String,
    pub requests_per_s: u64,
}

/// Control characters and invalid UTF-8 are escaped. Both are `None` if the viewer may not read the key.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct KeyName {
    pub bucket: Option<String>,
    pub key: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct KeyRow {
    #[serde(flatten)]
    pub name: KeyName,
    pub requests_per_s: u64,
    /// The nodes that received the requests.
    pub nodes: Vec<NodeId>,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SlowRow {
    pub node: NodeId,
    pub command: String,
    /// The digest of `EVALSHA`, or the function of `FCALL`.
    pub script: Option<String>,
    #[serde(flatten)]
    pub name: KeyName,
    pub duration_us: u64,
    pub age_ms: u64,
    pub address: SocketAddr,
    pub client: ClientIdentity,
}

#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct ClientRow {
    #[serde(flatten)]
    pub client: ClientIdentity,
    pub connections: u64,
    pub requests_per_s: u64,
    pub nodes: Vec<NodeId>,
}

/// Keeps `rows` entries of each list. Half of the clients are chosen by connections, and the others by requests.
pub fn combine(reports: &WorkloadReports, rows: usize) -> Workload {
    let mut all = Workload { missing_nodes: reports.missing.clone(), ..Workload::default() };
    let (mut commands, mut keys, mut clients) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for report in &reports.nodes {
        let (node, window_ms) = (report.node, report.window_ms.max(1));
        let rate = |count: u64| (count * 1000).div_ceil(window_ms);
        all.warming_up |= report.window_ms == 0;
        all.nodes.push(NodeRow {
            node,
            requests_per_s: rate(report.commands.iter().map(|(.., count)| count).sum()),
            connections: report.connections,
            connections_max: report.connections_max,
            refused_connections: report.refused_connections,
        });
        for (api, command, count) in &report.commands {
            let new = || CommandRow { api: *api, command: command.clone(), requests_per_s: 0 };
            commands.entry((api, command)).or_insert_with(new).requests_per_s += rate(*count);
        }
        for (index, (key, count)) in report.keys.iter().enumerate() {
            let new = || KeyRow { name: KeyName::of(key.as_ref()), requests_per_s: 0, nodes: vec![] };
            // Hidden keys cannot be matched, so each has its own row.
            let row = keys.entry(key.as_ref().ok_or((node, index))).or_insert_with(new);
            row.requests_per_s += rate(*count);
            row.nodes.push(node);
        }
        for load in &report.clients {
            let new = || ClientRow { client: load.client.clone(), connections: 0, requests_per_s: 0, nodes: vec![] };
            let row = clients.entry(&load.client).or_insert_with(new);
            row.connections += load.connections;
            row.requests_per_s += rate(load.requests);
            row.nodes.push(node);
        }
        all.slow_requests.extend(report.slowest.iter().map(|slow| SlowRow {
            node,
            command: slow.command.split_once(' ').map_or(&*slow.command, |(command, _)| command).into(),
            script: slow.command.split_once(' ').map(|(_, script)| script.into()),
            name: KeyName::of(slow.key.as_ref()),
            duration_us: slow.duration_us,
            age_ms: slow.age_ms,
            address: slow.address,
            client: slow.client.clone(),
        }));
    }
    all.commands = largest(commands.into_values(), rows, |row| row.requests_per_s);
    all.hot_keys = largest(keys.into_values(), rows, |row| row.requests_per_s);
    all.slow_requests = largest(all.slow_requests, rows, |row| row.duration_us);
    let mut clients = largest(clients.into_values(), usize::MAX, |row| row.connections);
    let others = clients.split_off(rows.div_ceil(2).min(clients.len()));
    clients.extend(largest(others, rows / 2, |row| row.requests_per_s));
    all.clients = largest(clients, rows, |row| row.connections);
    all
}

fn largest<T>(rows: impl IntoIterator<Item = T>, count: usize, size: impl Fn(&T) -> u64) -> Vec<T> {
    let mut rows = Vec::from_iter(rows);
    rows.cold_sort_by_key(|row| Reverse(size(row)));
    rows.truncate(count);
    rows
}

impl KeyName {
    fn of(key: Option<&Key>) -> KeyName {
        let text = |bytes: &[u8]| match str::from_utf8(bytes) {
            Ok(text) if !text.contains(char::is_control) => text.to_owned(),
            _ => bytes.escape_ascii().to_string(),
        };
        KeyName { bucket: key.map(|key| text(&key.bucket)), key: key.map(|key| text(&key.name)) }
    }
}
