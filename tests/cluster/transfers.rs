//! Nodes transfer data on their own when the ring changes. The test publishes each ring once the nodes have finished
//! the work of the previous one.

use kv::client::Client;
use kv_config::SyncPolicy;
use kv_test_support::ring::change;
use kv_test_support::wait::until;
use kv_testing::Cluster;

use crate::cluster::moving_ring::{ALL, NODES, counted, pending, retired, switched};

const KEYS: u64 = 600;
/// A new cluster has 256 partitions, and each gets two new primaries.
const ARRIVALS: u64 = 2 * 256;

/// Asserts that each key is on both its primaries without read repair.
async fn check(client: &Client) {
    let repairs = counted(client, "read_repairs").await;
    for i in 0..KEYS {
        let read = client.get(format!("key {i}")).r(2).await.unwrap();
        assert_eq!(read.values.len(), 1, "key {i}");
    }
    assert_eq!(counted(client, "read_repairs").await, repairs, "not every owner held what was there before");
}

async fn until_counted(client: &Client, name: &str, count: u64) {
    let counts = async || (counted(client, name).await >= count).then_some(());
    until(&format!("{name} are {count}"), counts).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_owners_get_everything_and_old_ones_keep_nothing() {
    let builder = Cluster::builder().nodes(NODES).sync(SyncPolicy::Never);
    let cluster = builder.configure(|config| config.cluster.replication = 2).start().await.unwrap();
    let client = cluster.client().await.unwrap();
    for i in 0..KEYS {
        client.put(format!("key {i}"), format!("value {i}")).w(2).await.unwrap();
    }
    change(&client, &ALL, pending).await;
    until_counted(&client, "transfers", ARRIVALS).await;
    change(&client, &ALL, switched).await;
    check(&client).await;
    change(&client, &ALL, retired).await;
    until_counted(&client, "drain_dropped", 2 * KEYS).await;
    check(&client).await;
    assert_eq!(counted(&client, "transfer_keys").await, 2 * KEYS, "each key came once to each of its new owners");
    assert_eq!(counted(&client, "drain_sent_bytes").await, 0, "the owners had everything");
}
