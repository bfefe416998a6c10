//! A closed-loop load generator that speaks the native, Redis and HTTP protocols directly.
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

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caller::{Loop, Source};
use connection::Connection;
pub use connection::Credentials;
use indicatif::{ProgressBar, ProgressStyle};
use kv_core::key::Key;
use kv_core::request::Options;
use kv_core::ring::Ring;
use kv_wire::report::{Inspect, Inspection, RingReport, StatusReport};
pub use line::{Interface, Line, kind};
pub use mix::{Commands, Mix};
use rand::SeedableRng;
use rand::rngs::SmallRng;
pub use resp::RespConnection;
pub use text::ELEMENTS;
use tokio::task::LocalSet;

use crate::BenchError;
use crate::measure::{Load, Measured, Recorder};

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
    data: Data,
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
        let n = data.options.n.unwrap_or(report.ring.replication);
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
        let style = ProgressStyle::with_template("loading {wide_bar} {human_pos}/{human_len} keys, {eta} left");
        let progress = ProgressBar::new(self.data.keys as u64).with_style(style.expect("a constant template is valid"));
        let none = Load { clients, in_flight: LOAD_IN_FLIGHT, warmup: Duration::ZERO, measured: Duration::ZERO };
        let cursors: Vec<_> = self.nodes.iter().map(|_| Rc::new(Cell::new(0))).collect();
        let source = |node: usize, _| Source::Each(cursors[node].clone());
        let writes = Mix::uniform(0, Commands::Strings);
        let errors =
            self.run_loops(&none, writes, Recorder::new(&none), Some(progress.clone()), source).await?.into_errors();
        progress.finish_and_clear();
        match errors.iter().next() {
            None => Ok(()),
            Some((kind, count)) => Err(BenchError::Cluster(format!("{count} keys could not be loaded: {kind}"))),
        }
    }

    /// Runs a closed loop over random keys, with `read_percent` reads and the rest writes.
    pub async fn run(&self, load: &Load, read_percent: u8) -> Result<Measured, BenchError> {
        self.run_mix(load, Mix::uniform(read_percent, Commands::Strings)).await
    }

    pub async fn run_mix(&self, load: &Load, mix: Mix) -> Result<Measured, BenchError> {
        let recorder = Recorder::new(load);
        let until = recorder.closes_at();
        let source = |_, connection: usize| {
            let random = SmallRng::seed_from_u64(connection as u64);
            Source::Random { random, mix, until }
        };
        Ok(self.run_loops(load, mix, recorder, None, source).await?.measured())
    }

    async fn run_loops(
        &self,
        load: &Load,
        mix: Mix,
        recorder: Recorder,
        progress: Option<ProgressBar>,
        source: impl Fn(usize, usize) -> Source,
    ) -> Result<Recorder, BenchError> {
        let value = Bytes::from(vec![b'v'; self.data.value_bytes]);
        let recorder = Rc::new(RefCell::new(recorder));
        let tasks = LocalSet::new();
        let mut loops = Vec::new();
        let shared_keys = mix.is_skewed.then(|| (0..self.data.keys).map(name).collect::<Rc<[Key]>>());
        for i in 0..load.clients {
            let node = i % self.nodes.len();
            let Node { address, keys } = &self.nodes[node];
            let mut line = Line::open(self.interface, address, &self.credentials, self.data.options.clone()).await?;
            if let Line::Text(text) = &mut line {
                text.commands = mix.commands;
                if (self.interface, mix.commands) == (Interface::Resp, Commands::StringsFromOneReplica) {
                    text.prepare("KV.QUORUM R 1").await.map_err(BenchError::io("set the read quorum"))?;
                }
            }
            loops.push(Loop {
                source: source(node, i),
                keys: shared_keys.as_ref().unwrap_or(keys).clone(),
                value: value.clone(),
                recorder: recorder.clone(),
                progress: progress.clone(),
                sent: vec![Instant::now(); load.in_flight],
                line,
            });
        }
        for one in loops {
            tasks.spawn_local(one.run());
        }
        tasks.await;
        Ok(Rc::into_inner(recorder).expect("all loops have ended").into_inner())
    }
}

fn name(number: usize) -> Key {
    Key::bare(format!("bench-{number:010}"))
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
    for server in servers {
        let peers = status(server, credentials).await?.peers;
        if peers.len() + 1 < servers.len() || peers.iter().any(|p| !p.up) {
            return Err(BenchError::Cluster(format!("{server} is not connected to all its peers")));
        }
    }
    Ok(())
}

async fn status(server: &str, credentials: &Credentials) -> Result<StatusReport, BenchError> {
    match Connection::open(server, credentials).await?.inspect(Inspect::Status).await? {
        Inspection::Status(report) => Ok(report),
        _ => Err(BenchError::Cluster(format!("unexpected response from {server} to a status request"))),
    }
}

async fn fetch_ring(servers: &[String], credentials: &Credentials) -> Result<RingReport, BenchError> {
    let mut failed = Vec::new();
    for server in servers {
        let shown = match Connection::open(server, credentials).await {
            Ok(mut connection) => connection.inspect(Inspect::Ring).await,
            Err(error) => Err(error),
        };
        match shown {
            Ok(Inspection::Ring(report)) => return Ok(report),
            Ok(_) => failed.push(format!("unexpected response from {server} to a ring request")),
            Err(error) => failed.push(error.to_string()),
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
        driver.run(&LOAD, read_percent).await.unwrap()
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
