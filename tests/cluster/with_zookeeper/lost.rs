//! A node starts while none of its configured ZooKeeper servers responds.

use std::net::TcpListener;

use kv_test_support::process::Cluster;

use super::on;

/// This test does not need ZooKeeper to be installed.
#[tokio::test]
async fn a_start_says_which_servers_it_waits_for() {
    // One address accepts connections but never responds; the other refuses them.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let refusing = kv_testing::free_addresses(1).unwrap().remove(0);
    let servers = format!("{},{refusing}", silent.local_addr().unwrap());
    let mut cluster = Cluster::prepare(on(&servers, "/lost"));
    cluster.run(1);
    let says = async |what: &str| {
        cluster.until_logged(1, what).await;
    };
    says(&format!("waiting for ZooKeeper at {servers}")).await;
    says(&format!("waiting to join a cluster (ZooKeeper at {servers}: no available hosts)")).await;
    assert_eq!(cluster.stop(1).await.code(), Some(0), "it can be stopped while it waits");
}
