//! Nodes start before their disks are mounted, so their data directories are empty. No store may be given up as lost
//! because of that.

use std::fs;
use std::path::PathBuf;

use kv_test_support::cli::Cli;
use kv_test_support::inspection::{cluster, status};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_true};

/// Longer than any test runs, so no store is replaced automatically.
const PATIENT: &str = "replace_after = \"1h\"\n";

async fn started() -> Cluster {
    Cluster::start_with(Setup { coordination: PATIENT.into(), ..Setup::default() }).await
}

/// Replaces the node's data directory with an empty one, and returns the data's new location.
fn unmount(nodes: &Cluster, id: u32) -> PathBuf {
    let disk = nodes.path(&format!("disk{id}"));
    fs::rename(nodes.data(id), &disk).unwrap();
    fs::create_dir(nodes.data(id)).unwrap();
    disk
}

/// Puts the data back over the empty directory, even if a node is using it.
fn mount(nodes: &Cluster, id: u32) {
    fs::rename(nodes.data(id), nodes.path(&format!("beneath{id}"))).unwrap();
    fs::rename(nodes.path(&format!("disk{id}")), nodes.data(id)).unwrap();
}

#[tokio::test]
async fn one_that_comes_late_is_taken_back() {
    const LATE: u32 = 3;
    let mut nodes = started().await;
    let client = nodes.client().await;
    client.put("before", "1").w(3).strict().await.unwrap();
    let old = status(&client, LATE).await.store;
    nodes.stop(LATE).await;
    unmount(&nodes, LATE);
    nodes.run(LATE);
    nodes.until_logged(LATE, &format!("node {LATE} had store {old} but started with an empty data directory")).await;
    nodes.until_logged(LATE, "start the node with --new-disk to replace it now").await;
    // `kv-cli status` reports it too.
    until_true("the others say what is missing", async || {
        Cli::of(&nodes).run(&["status"]).1.contains("started with an empty data directory")
    })
    .await;
    client.put("meanwhile", "1").w(2).await.unwrap();

    mount(&nodes, LATE);
    nodes.wait_until_ready().await;
    assert_eq!(status(&client, LATE).await.store, old, "{}", nodes.log(LATE));
    assert!(nodes.log(LATE).contains("a disk was mounted over the data directory"), "{}", nodes.log(LATE));
    until("a write by all three", async || client.put("after", "1").w(3).strict().await.ok()).await;
    for key in ["before", "meanwhile"] {
        assert_eq!(client.get(key).r(3).await.unwrap().values.len(), 1, "{key}");
    }
}

#[tokio::test]
async fn one_that_is_lost_is_replaced_at_a_word() {
    const LOST: u32 = 2;
    let mut nodes = started().await;
    let client = nodes.client().await;
    let old = status(&client, LOST).await.store;
    nodes.kill(&[LOST]);
    nodes.wipe(LOST);
    nodes.run(LOST);
    nodes.until_logged(LOST, "start the node with --new-disk to replace it now").await;
    nodes.kill(&[LOST]);
    let mut server = Cluster::server();
    server.arg("--new-disk");
    nodes.spawn(LOST, server).unwrap();
    until("another store has its places", async || {
        let report = cluster(&client, 1).await?;
        let heir = report.members.iter().find(|member| member.node.0 == LOST && member.store != old)?;
        (heir.up && heir.partitions == report.partitions).then_some(())
    })
    .await;
}

/// Without their disks, the nodes must not bootstrap a second, empty cluster.
#[tokio::test]
async fn all_that_come_late_are_waited_for() {
    let mut nodes = started().await;
    let client = nodes.client().await;
    client.put("before", "1").w(3).strict().await.unwrap();
    for id in nodes.ids() {
        nodes.stop(id).await;
        unmount(&nodes, id);
    }
    nodes.ids().into_iter().for_each(|id| nodes.run(id));
    for id in nodes.ids() {
        nodes.until_logged(id, &format!(" of node {id} in cluster 'test' belongs there (")).await;
    }
    nodes.ids().into_iter().for_each(|id| mount(&nodes, id));
    nodes.wait_until_ready().await;
    assert_eq!(client.get("before").r(3).strict().await.unwrap().values.len(), 1);
    let made: usize = nodes.ids().iter().map(|id| nodes.log(*id).matches("creating cluster 'test'").count()).sum();
    assert_eq!(made, 1);
}
