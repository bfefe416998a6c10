//! Nodes that reach each other through relays with a long delay or little bandwidth.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::time::Duration;

use futures_util::future::join_all;
use kv::client::Client;
use kv::core::id::NodeId;
use kv::testing::free_addresses;
use kv::wire::report::{Inspect, Inspection};
use kv::wire::tree::TreeRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use crate::process::{Cluster, Setup, Site};
use crate::redis::Redis;
use crate::wait::{until, until_ok};

/// One direction of a relayed connection.
#[derive(Clone, Copy)]
struct Link {
    delay: Duration,
    bytes_per_s: f64,
}

impl Link {
    /// Returns the address of a relay to `target`, which runs until the test ends.
    async fn relay_to(self, target: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((near, _)) = listener.accept().await {
                let Ok(far) = TcpStream::connect(&target).await else { continue };
                let _ = (near.set_nodelay(true), far.set_nodelay(true));
                let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
                tokio::spawn(self.forward(from_near, to_far));
                tokio::spawn(self.forward(from_far, to_near));
            }
        });
        address
    }

    /// Accepts data much faster than it delivers it, like a router with a large buffer.
    async fn forward(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
        let (packets, mut in_transit) = mpsc::channel(1024);
        tokio::spawn(async move {
            let (mut buffer, mut busy_until) = (vec![0; 16 << 10], Instant::now());
            while let Ok(bytes @ 1..) = from.read(&mut buffer).await {
                busy_until = busy_until.max(Instant::now()) + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s);
                let _ = packets.send((busy_until + self.delay, buffer[..bytes].to_vec())).await;
            }
        });
        while let Some((due, packet)) = in_transit.recv().await {
            sleep_until(due).await;
            to.write_all(&packet).await?;
        }
        Ok(())
    }
}

struct RelayedNodes {
    cluster: Cluster,
    /// The native and Redis addresses of each node, without a relay.
    direct: BTreeMap<u32, (String, String)>,
}

impl RelayedNodes {
    async fn start(nodes: u32, link: Link, tables: &str) -> RelayedNodes {
        let (mut free, mut sites) = (free_addresses(2 * nodes as usize).unwrap(), BTreeMap::new());
        let direct = BTreeMap::from_iter((1..=nodes).map(|id| (id, (free.pop().unwrap(), free.pop().unwrap()))));
        for (id, (listen, _)) in &direct {
            let address = link.relay_to(listen.clone()).await;
            sites.insert(*id, Site { listen: listen.clone(), address, namespace: None });
        }
        let (own, coordination) = (tables.into(), "session_timeout_ms = 10000\n".into());
        let setup = Setup { nodes, own, sync: "never", coordination, partitions: 16, sites, ..Setup::default() };
        let mut cluster = Cluster::prepare(setup);
        for (id, (_, resp)) in &direct {
            let mut config = OpenOptions::new().append(true).open(cluster.config(*id)).unwrap();
            writeln!(config, "[resp]\nlisten = \"{resp}\"").unwrap();
            cluster.run(*id);
        }
        let nodes = RelayedNodes { cluster, direct };
        for id in nodes.cluster.ids() {
            until("the node has a lease and its links", async || nodes.is_healthy(id).await.filter(|is| *is)).await;
        }
        nodes
    }

    async fn client(&self, id: u32) -> Option<Client> {
        let patience = Duration::from_secs(20);
        let builder = Client::builder().servers([&self.direct[&id].0]).timeout(patience).dead_after(patience);
        builder.connect_timeout(patience).connect().await.ok()
    }

    async fn is_healthy(&self, id: u32) -> Option<bool> {
        match self.client(id).await?.inspect(NodeId(id), Inspect::Status).await.ok()? {
            Inspection::Status(status) => Some(status.leased && status.peers.iter().all(|peer| peer.up)),
            _ => None,
        }
    }

    async fn connect(&self, id: u32) -> Redis {
        until_ok("the node listens", async || Redis::dial(&self.direct[&id].1).await).await
    }
}

#[tokio::test]
async fn voters_at_a_round_trip_of_400_ms_form_a_cluster_and_hold_leases() {
    let link = Link { delay: Duration::from_millis(200), bytes_per_s: 1e9 };
    let nodes = RelayedNodes::start(3, link, crate::servers::TIMING).await;
    nodes.connect(1).await.expect("KV.QUORUM STRICT; INCR visits", "1").await;
    nodes.connect(2).await.expect("KV.QUORUM STRICT; GET visits", "1").await;
}

/// The value takes longer to transmit than a peer may stay silent.
#[tokio::test]
async fn a_large_write_neither_breaks_a_slow_link_nor_delays_small_writes() {
    let tables = "[timing]\npeer_timeout_ms = 4000\nrequest_timeout_ms = 60000\n[limits]\nvalue_bytes_max = 6000000\n";
    let nodes = RelayedNodes::start(2, Link { delay: Duration::ZERO, bytes_per_s: 1e6 }, tables).await;
    let (mut large, command) = (nodes.connect(1).await, format!("SET large {}", "x".repeat(6_000_000)));
    let (began, is_written) = (Instant::now(), Cell::new(false));
    let write_large = async {
        large.expect(&command, "OK").await;
        is_written.set(true);
        began.elapsed()
    };
    // Each event loop has its own links, so several connections are needed to share one with the large write.
    let write_small = async |number: u32| {
        let (mut redis, mut longest) = (nodes.connect(1 + number % 2).await, Duration::ZERO);
        while !is_written.get() {
            let sent = Instant::now();
            redis.expect(&format!("SET small{number} x"), "OK").await;
            longest = longest.max(sent.elapsed());
            sleep(Duration::from_millis(100)).await;
        }
        longest
    };
    let (large, small) = tokio::join!(write_large, join_all((0..8).map(write_small)));
    assert!(small.iter().all(|small| *small < large / 3), "{small:?} beside a write of {large:?}");
    assert!(nodes.cluster.ids().iter().all(|id| !nodes.cluster.log(*id).contains("no reply for")));
}

/// The request takes longer to transmit than the client waits for a silent node.
#[tokio::test]
async fn a_client_does_not_give_up_on_a_node_that_is_receiving_its_request() {
    let nodes = RelayedNodes::start(1, Link { delay: Duration::ZERO, bytes_per_s: 2e5 }, "").await;
    let builder = Client::builder().servers([nodes.cluster.address(1)]).connect_timeout(Duration::from_secs(20));
    let client = builder.timeout(Duration::from_secs(60)).dead_after(Duration::from_secs(3)).connect().await.unwrap();
    client.put("large", vec![7; 1_000_000]).await.unwrap();
}

/// The log entry takes longer to transmit than the election timeout.
#[tokio::test]
async fn a_large_metadata_write_crosses_a_slow_link() {
    let nodes = RelayedNodes::start(3, Link { delay: Duration::ZERO, bytes_per_s: 2e5 }, crate::servers::TIMING).await;
    let client = nodes.client(1).await.unwrap();
    let (path, data) = ("/large".into(), vec![7; 450_000].into());
    client.tree(TreeRequest::Create { path, data, sequential: false, held: false }).await.unwrap();
}
