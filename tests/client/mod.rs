//! The client library and `kv-cli` against nodes that behave, and nodes that do not.

mod carrying;
mod cluster_status;
mod coord;
mod coord_running;
mod failing;
mod fake_node;
mod kv_cli;
mod listing;
mod names;
mod retrying;
mod routing;
mod simulated;

use kv::client::{Client, Failure};
use kv_core::id::NodeId;
use kv_core::request::Kind;

use fake_node::{FakeCluster, spread};

async fn client(cluster: &FakeCluster) -> Client {
    Client::builder().servers(cluster.addresses()).seed(1).connect().await.unwrap()
}

async fn cluster_and_client(count: u32, replication: u8) -> (FakeCluster, Client) {
    let cluster = FakeCluster::start(count, replication).await;
    let client = client(&cluster).await;
    (cluster, client)
}

/// The node that clients ask first for a key: found by asking.
async fn favourite(cluster: &FakeCluster, client: &Client, key: &str) -> NodeId {
    let before = spread(cluster);
    client.get(key).await.unwrap();
    let after = spread(cluster);
    *after.iter().find(|(id, count)| before[id] < **count).unwrap().0
}

fn quorum_not_met(kind: Kind, applied: bool) -> Failure {
    let missing = vec![NodeId(3)];
    Failure::QuorumNotMet {
        kind,
        needed: 3,
        got: 2,
        primaries_needed: 0,
        primaries_got: 2,
        missing,
        unleased: vec![],
        applied,
    }
}
