//! Connections beyond the open file limit leave the node its own descriptors.

use kv_test_support::nodes::Nodes;
use kv_test_support::wait::{SOON, until_ok, within};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};
use tokio::net::TcpStream;

const FILE_LIMIT: u64 = 256;

/// Opens as many silent connections on each port of node 1 as it has descriptors.
async fn flood(nodes: &Nodes) -> Vec<TcpStream> {
    let mut open = vec![];
    for address in [nodes.address(1), nodes.cluster.address(1), &nodes.http(1).0] {
        for _ in 0..FILE_LIMIT {
            open.push(until_ok("the port is open", async || TcpStream::connect(address).await).await);
        }
    }
    open
}

async fn assert_has_descriptors(nodes: &Nodes) {
    // Each port accepts these after the flood.
    within(SOON, "Redis responds", nodes.connect(1).await.ask("PING")).await;
    assert_eq!(within(SOON, "HTTP responds", nodes.http(1).get("/ping")).await.status, 200);
    let open = std::fs::read_dir(format!("/proc/{}/fd", nodes.cluster.pid(1))).unwrap().count() as u64;
    assert!(open < FILE_LIMIT - 32, "{open} files are open");
    assert!(!nodes.cluster.log(1).contains("Too many open files"));
}

#[tokio::test]
async fn a_flooded_node_starts_links_to_its_peer_and_takes_writes() {
    let own = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: own.maximum, ..own }).unwrap();
    let mut nodes = Nodes::prepare(3, "[limits]\nhandshake_timeout_ms = 600000");
    nodes.cluster.run(1);
    let limit = Rlimit { current: Some(FILE_LIMIT), maximum: Some(FILE_LIMIT) };
    until_ok("the node listens", async || TcpStream::connect(nodes.address(1)).await).await;
    prlimit(Some(Pid::from_child(&nodes.cluster.running[&1])), Resource::Nofile, limit).unwrap();

    let while_starting = flood(&nodes).await;
    assert_has_descriptors(&nodes).await;
    nodes.cluster.restart(2).await;
    drop(while_starting);

    let mut redis = until_ok("the Redis port has room", async || {
        let mut redis = nodes.connect(1).await;
        let reply = redis.ask("PING").await;
        if reply == "PONG" { Ok(redis) } else { Err(reply) }
    })
    .await;
    let _while_serving = flood(&nodes).await;
    assert_has_descriptors(&nodes).await;
    nodes.run_all().await;
    redis.expect("KV.QUORUM W 3", "OK").await;
    redis.expect("SET key value", "OK").await;
}
