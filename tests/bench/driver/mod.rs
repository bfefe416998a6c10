//! A client for the closed loop that speaks the native, Redis and HTTP protocols directly.
//!
//! It bypasses the client library, whose CPU cost would be taken from the nodes that share its cores. It routes each
//! key to a primary, as the library does, but never retries, so every error is reported.
//!
//! Connections are assigned to nodes round robin. Each key always goes to the same node, so that writes without a
//! context never become siblings.

mod caller;
mod connection;
#[cfg(test)]
mod fake_node;
mod line;
mod mix;
mod resp;
mod text;

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use caller::{KeyCaller, Source};
pub use connection::Credentials;
use connection::inspect;
use kv_core::key::Key;
use kv_core::request::Options;
use kv_core::ring::Ring;
use kv_wire::report::{Inspect, Inspection, RingReport, StatusReport};
pub use line::{Interface, Line, kind};
pub use mix::{Commands, Mix};
use rand::SeedableRng;
use rand::rngs::SmallRng;
pub use resp::{Command, RespConnection, run_scripts, words};
pub use text::ELEMENTS;

use crate::load::closed;
use crate::measure::{Load, Measured};
use crate::{BenchError, report};

/// Requests in flight per connection during the initial load.
const LOAD_IN_FLIGHT: usize = 16;

/// The data set and the request options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Data {
    pub keys: usize,
    pub value_bytes: usize,
    pub options: Options,
}

/// The target nodes and the keys routed to each.
#[derive(Debug)]
pub struct Driver {
    nodes: Vec<Node>,
    interface: Interface,
    credentials: Credentials,
    pub data: Data,
}

#[derive(Debug)]
struct Node {
    address: String,
    keys: Rc<[Key]>,
}

impl Driver {
    /// Fetches the ring from the first of `servers` that answers, and routes the keys over `clients` connections.
    pub async fn new(
        servers: &[String],
        credentials: Credentials,
        clients: usize,
        data: Data,
    ) -> Result<Driver, BenchError> {
        let report = fetch_ring(servers, &credentials).await?;
        let n = data.options.replicas.limit().unwrap_or(report.ring.replication);
        let keys = (0..data.keys).map(name);
        Ok(Driver { nodes: route(&report.ring, n, clients, keys), interface: Interface::Native, credentials, data })
    }

    /// Creates a driver for another system, in which every server has every key.
    pub fn to(interface: Interface, servers: &[String], data: Data) -> Driver {
        let keys: Vec<Key> = (0..data.keys).map(name).collect();
        let share = |i: usize| keys.iter().skip(i).step_by(servers.len()).cloned().collect::<Vec<_>>();
        let nodes = servers.iter().enumerate();
        let nodes = nodes.map(|(i, address)| Node { address: address.clone(), keys: share(i).into() }).collect();
        Driver { nodes, interface, credentials: Credentials::default(), data }
    }

    /// Copies this driver for another protocol. `address` maps a node's native address to its address for that
    /// protocol.
    pub fn through(&self, interface: Interface, address: impl Fn(&str) -> String) -> Driver {
        let nodes = self.nodes.iter().map(|node| Node { address: address(&node.address), keys: node.keys.clone() });
        Driver { nodes: nodes.collect(), interface, credentials: self.credentials.clone(), data: self.data.clone() }
    }

    /// Writes every key once, with a progress bar on standard error.
    pub async fn load(&self, clients: usize) -> Result<(), BenchError> {
        let progress = report::loading_progress(self.data.keys as u64);
        let cursors = vec![Cell::new(0); self.nodes.len()];
        let source = |connection: usize| Source::Each(&cursors[connection % cursors.len()], &progress);
        let load = Load::untimed(clients, LOAD_IN_FLIGHT);
        let measured = self.run_sources(&load, Mix::uniform(0, Commands::Strings), &source).await?;
        measured.require_success("initial writes").map(drop)
    }

    pub fn supports(&self, mix: Mix) -> bool {
        mix.commands == Commands::Strings || matches!(self.interface, Interface::Resp | Interface::RedisWait)
    }

    /// Runs a closed loop over random keys.
    pub async fn run(&self, load: &Load, mix: Mix) -> Result<Measured, BenchError> {
        // Fixed seeds make runs repeatable.
        self.run_sources(load, mix, &|connection| Source::Random(mix, SmallRng::seed_from_u64(connection as u64))).await
    }

    async fn run_sources<'a>(
        &self,
        load: &Load,
        mix: Mix,
        source: &dyn Fn(usize) -> Source<'a>,
    ) -> Result<Measured, BenchError> {
        let value = Bytes::from(vec![b'v'; self.data.value_bytes]);
        let shared_keys = mix.is_skewed.then(|| Vec::from_iter((0..self.data.keys).map(name)));
        let mut callers = vec![];
        for connection in 0..load.clients {
            let Node { address, keys } = &self.nodes[connection % self.nodes.len()];
            let mut line = Line::open(self.interface, address, &self.credentials, self.data.options.clone()).await?;
            if let Line::Text(text) = &mut line {
                text.commands = mix.commands;
                if (self.interface, mix.commands) == (Interface::Resp, Commands::StringsFromOneReplica) {
                    text.prepare("KV.QUORUM R 1").await.map_err(BenchError::io("set the read quorum"))?;
                }
            }
            let keys = shared_keys.as_deref().unwrap_or(keys);
            callers.push(KeyCaller { line, source: source(connection), keys, value: &value });
        }
        Ok(closed::run(&mut callers, load).await)
    }
}

pub fn key_name(number: usize) -> String {
    format!("bench-{number:010}")
}

fn name(number: usize) -> Key {
    Key::bare(key_name(number))
}

/// `per_node` keys for each node that is their first primary, with the nodes in rotation.
pub async fn balanced_keys(servers: &[String], per_node: usize) -> Result<Vec<Key>, BenchError> {
    let ring = fetch_ring(servers, &Credentials::default()).await?.ring;
    let first_primary = |key: &Key| ring.owners(ring.partition_of(key)).next().map(|member| member.store);
    let (mut keys, members) = ((0..).map(name), ring.members().iter().cycle().take(per_node * servers.len()));
    Ok(members.filter_map(|member| keys.find(|key| first_primary(key) == Some(member.store))).collect())
}

/// Checks that every server sees all the others as up.
pub async fn check_ready(servers: &[String], credentials: &Credentials) -> Result<(), BenchError> {
    let is_connected = |own: &StatusReport| own.peers.len() + 1 >= servers.len() && own.peers.iter().all(|p| p.up);
    for server in servers {
        match inspect(server, credentials, Inspect::Status).await.map_err(BenchError::io(server))? {
            Inspection::Status(status) if is_connected(&status) => {}
            _ => return Err(BenchError::Cluster(format!("{server} is not connected to all its peers"))),
        }
    }
    Ok(())
}

async fn fetch_ring(servers: &[String], credentials: &Credentials) -> Result<RingReport, BenchError> {
    let mut failed = Vec::new();
    for server in servers {
        match inspect(server, credentials, Inspect::Ring).await {
            Ok(Inspection::Ring(report)) => return Ok(report),
            Ok(_) => failed.push(format!("unexpected response from {server} to a ring request")),
            Err(error) => failed.push(format!("ask {server} for the ring: {error}")),
        }
    }
    Err(BenchError::Cluster(failed.join("; ")))
}

/// The nodes that `clients` connections go to, and which keys to send there.
fn route(ring: &Ring, n: u8, clients: usize, keys: impl Iterator<Item = Key>) -> Vec<Node> {
    let connected: Vec<_> = ring.members().iter().filter(|m| m.weight > 0).take(clients).collect();
    let mut routed = vec![Vec::new(); connected.len()];
    for (i, key) in keys.enumerate() {
        let partition = ring.partition_of(&key);
        let owners: Vec<usize> =
            (0..connected.len()).filter(|&c| ring.owns(connected[c].store, partition, n)).collect();
        // If none of the key's primaries has a connection, the receiving node forwards the request.
        let node = if owners.is_empty() { i % connected.len() } else { owners[i % owners.len()] };
        routed[node].push(key);
    }
    let nodes = connected.iter().zip(routed).filter(|(_, keys)| !keys.is_empty());
    nodes.map(|(member, keys)| Node { address: member.address.clone(), keys: keys.into() }).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::fake_node::FakeNode;
    use super::*;

    const LOAD: Load =
        Load { clients: 4, in_flight: 3, warmup: Duration::from_millis(20), measured: Duration::from_millis(200) };

    fn data(keys: usize) -> Data {
        Data { keys, value_bytes: 10, options: Options::default() }
    }

    async fn measure(node: FakeNode, read_percent: u8, loaded: bool) -> Measured {
        let server = [node.start().await];
        let driver = Driver::new(&server, Credentials::default(), LOAD.clients, data(100)).await.unwrap();
        if loaded {
            driver.load(LOAD.clients).await.unwrap();
        }
        driver.run(&LOAD, Mix::uniform(read_percent, Commands::Strings)).await.unwrap()
    }

    #[tokio::test]
    async fn loads_every_key_then_reads_them() {
        let measured = measure(FakeNode::default(), 100, true).await;
        assert!(measured.ops > 0 && measured.errors.is_empty(), "{measured:?}");
    }

    #[tokio::test]
    async fn a_key_that_was_not_loaded_is_an_error() {
        let measured = measure(FakeNode::default(), 100, false).await;
        assert_eq!(measured.errors.keys().collect::<Vec<_>>(), ["not found"]);
        assert_eq!(measured.ops, 0);
    }

    #[tokio::test]
    async fn errors_are_counted_by_kind() {
        let node = FakeNode { refuse_every: Some(5), ..FakeNode::default() };
        let measured = measure(node, 0, false).await;
        assert_eq!(measured.errors.keys().collect::<Vec<_>>(), ["overloaded"]);
        assert!(measured.ops > 0);
    }

    #[tokio::test]
    async fn a_lost_connection_is_reported() {
        let node = FakeNode { hang_up_after: Some(40), ..FakeNode::default() };
        let measured = measure(node, 0, false).await;
        assert!(measured.errors["connection lost"] > 0, "{measured:?}");
    }

    #[tokio::test]
    async fn a_connection_error_names_the_server() {
        let error = Driver::new(&["127.0.0.1:1".into()], Credentials::default(), 1, data(1)).await.unwrap_err();
        assert!(error.to_string().contains("127.0.0.1:1"), "{error}");
    }
}
