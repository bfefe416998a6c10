//! Nodes that reach each other through relays with a long delay or little bandwidth.

use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use kv::client::Client;
use kv_core::id::NodeId;
use kv_test_support::inspection::{locate, versions};
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::numbers::number;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::{until, until_ok};
use kv_testing::relay::Link;
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tree::TreeRequest;
use tokio::time::{Instant, sleep};

struct RelayedNodes {
    cluster: Cluster,
}

impl RelayedNodes {
    async fn start(nodes: u32, link: Link, tables: &str) -> RelayedNodes {
        let mut cluster = Cluster::prepare(Setup { relayed: true, ..Nodes::setup(nodes, tables) });
        cluster.relays().set_all(|_, _| link);
        (1..=nodes).for_each(|id| cluster.run(id));
        let nodes = RelayedNodes { cluster };
        for id in nodes.cluster.ids() {
            until("the node has a lease and its links", async || nodes.is_healthy(id).await.filter(|is| *is)).await;
        }
        nodes
    }

    async fn client(&self, id: u32) -> Option<Client> {
        let patience = Duration::from_secs(20);
        let builder =
            Client::builder().servers([&self.cluster.sites()[&id].listen]).timeout(patience).dead_after(patience);
        builder.connect_timeout(patience).connect().await.ok()
    }

    async fn is_healthy(&self, id: u32) -> Option<bool> {
        match self.client(id).await?.inspect(NodeId(id), Inspect::Status).await.ok()? {
            Inspection::Status(status) => Some(status.leased && status.peers.iter().all(|peer| peer.up)),
            _ => None,
        }
    }

    async fn connect(&self, id: u32) -> Redis {
        until_ok("the node listens", async || Redis::dial(&self.cluster.redis_addresses[&id]).await).await
    }
}

#[tokio::test]
async fn voters_at_a_round_trip_of_400_ms_form_a_cluster_and_hold_leases() {
    let link = Link::delayed(Duration::from_millis(200));
    let nodes = RelayedNodes::start(3, link, TIMING).await;
    nodes.connect(1).await.expect("KV.QUORUM STRICT; INCR visits", "1").await;
    nodes.connect(2).await.expect("KV.QUORUM STRICT; GET visits", "1").await;
}

/// The value takes longer to transmit than a peer may stay silent.
#[tokio::test]
async fn a_large_write_neither_breaks_a_slow_link_nor_delays_small_writes() {
    let tables = "[timing]\npeer_timeout_ms = 4000\nrequest_timeout_ms = 60000\n[limits]\nvalue_bytes_max = 6000000\n";
    let nodes = RelayedNodes::start(2, Link::throttled(1_000_000), tables).await;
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
    let nodes = RelayedNodes::start(1, Link::throttled(200_000), "").await;
    let builder = Client::builder().servers([nodes.cluster.address(1)]).connect_timeout(Duration::from_secs(20));
    let client = builder.timeout(Duration::from_secs(60)).dead_after(Duration::from_secs(3)).connect().await.unwrap();
    client.put("large", vec![7; 1_000_000]).await.unwrap();
}

/// The log entry takes longer to transmit than the election timeout.
#[tokio::test]
async fn a_large_metadata_write_crosses_a_slow_link() {
    let nodes = RelayedNodes::start(3, Link::throttled(200_000), TIMING).await;
    let client = nodes.client(1).await.unwrap();
    let (path, data) = ("/large".into(), vec![7; 450_000].into());
    client.tree(TreeRequest::Create { path, data, sequential: false, held: false }).await.unwrap();
}

/// The count includes heartbeats, Raft and the test's own inspections, so it grows with the time that the test takes.
#[tokio::test]
async fn a_replica_fetches_only_the_pages_of_the_write_that_it_missed() {
    let count = number("KV_ELEMENTS").unwrap_or(10_000) as usize;
    let link = Link::throttled(12_500_000);
    let mut nodes = RelayedNodes::start(3, link, TIMING).await;
    let (mut redis, client) = (nodes.connect(1).await, nodes.client(1).await.unwrap());
    let converge = async || {
        let agree = async || {
            sleep(Duration::from_millis(200)).await;
            let is_answered = locate(&client, "jobs").await.replicas.iter().all(|replica| replica.holds.is_ok());
            (is_answered && versions(&client, "jobs").await.len() == 1).then_some(())
        };
        until("the replicas agree", agree).await
    };
    for first in (0..count).step_by(1000) {
        let members = String::from_iter((first..first + 1000).map(|index| format!(" {index} {index:050}")));
        until("collections work", async || {
            (redis.last_reply(&format!("ZADD jobs{members}")).await == "1000").then_some(())
        })
        .await;
    }
    converge().await;
    // The replica catches up by itself, or because a write or a read finds it behind.
    for (round, trigger) in ["PING", "ZINCRBY jobs 1 later", "KV.QUORUM R 3; ZCARD jobs"].into_iter().enumerate() {
        assert!(nodes.cluster.stop(3).await.success());
        redis.expect(&format!("ZADD jobs {} missed{round}", count / 2), "1").await;
        let before = nodes.cluster.relays().bytes(|_, _| true);
        nodes.cluster.run(3);
        // A node that is slow to start closes a connection that sets a quorum.
        until("the node serves", async || {
            let replies = nodes.connect(3).await.ask_all(&Vec::from_iter(trigger.split("; "))).await?;
            (!matches!(replies.last(), Some(Reply::Error(_)))).then_some(())
        })
        .await;
        converge().await;
        let bytes = nodes.cluster.relays().bytes(|_, _| true) - before;
        println!("{count} elements, {trigger}: {bytes} bytes between all nodes, from the restart until they agree");
        assert!(bytes < if count == 250_000 { 100_000 } else { 40 * count as u64 }, "{trigger}: {bytes} bytes");
    }
    nodes.connect(3).await.expect("KV.QUORUM R 3; ZCARD jobs", &(count + 4).to_string()).await;
}

#[tokio::test]
async fn a_replica_catches_up_on_a_collection_that_is_written_continuously() {
    let link = Link { delay: Duration::from_millis(5), ..Link::throttled(12_500_000) };
    let mut nodes = RelayedNodes::start(3, link, TIMING).await;
    let mut redis = nodes.connect(1).await;
    let add =
        |indices: Range<usize>| format!("SADD hot{}", String::from_iter(indices.map(|index| format!(" {index:050}"))));
    until("collections work", async || (redis.last_reply(&add(0..1000)).await == "1000").then_some(())).await;
    let client = nodes.client(1).await.unwrap();
    let owners = locate(&client, "hot").await.replicas;
    let behind = owners.iter().skip(1).map(|replica| replica.node.0).find(|id| *id != 1).unwrap();
    assert!(nodes.cluster.stop(behind).await.success());
    redis.expect(&add(1000..4000), "3000").await;
    nodes.cluster.run(behind);
    let (written, is_over) = (Cell::new(4000), Cell::new(false));
    let write = async {
        while !is_over.get() {
            redis.expect(&add(written.get()..written.get() + 1), "1").await;
            written.set(written.get() + 1);
        }
    };
    let require_all = async {
        let mut strict = nodes.connect(behind).await;
        let is_stored =
            async || (strict.last_reply("KV.QUORUM W 3; SADD hot marker; SREM hot marker").await == "1").then_some(());
        until("all three replicas store a write", is_stored).await;
        is_over.set(true);
    };
    tokio::join!(write, require_all);
    nodes.connect(behind).await.expect("KV.QUORUM R 3; SCARD hot", &written.get().to_string()).await;
}
