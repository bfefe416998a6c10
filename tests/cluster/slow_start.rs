//! Cluster bootstrap. The nodes that are up create the cluster, a late node keeps its position in the ring, and a node
//! killed during bootstrap continues after a restart.
//!
//! `KV_INTERRUPTED_STARTS` sets the number of bootstraps to interrupt.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use kv_core::id::NodeId;
use kv_test_support::inspection::{locate, service};
use kv_test_support::load::lost;
use kv_test_support::numbers::number;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

const KEYS: usize = 50;
/// The default for `KV_INTERRUPTED_STARTS`.
const FEW: u64 = 3;
/// The approximate duration of a bootstrap.
const MAKING_MS: u64 = 1500;

#[tokio::test]
async fn two_of_three_make_it_and_the_third_becomes_the_owner_it_was_meant_to_be() {
    let mut cluster = Cluster::prepare(Setup::default());
    let started = Instant::now();
    cluster.run(1);
    cluster.run(2);
    cluster.wait_until_ready().await;
    println!("two of three have made the cluster after {:?}", started.elapsed());
    let client = cluster.client().await;
    let mut acknowledged = BTreeMap::new();
    for i in 0..KEYS {
        let (key, value) = (format!("key-{i}"), format!("value {i}"));
        client.put(&key, value.clone()).w(2).strict().await.unwrap();
        acknowledged.insert(key, value);
    }
    let owners = async || {
        let replicas = locate(&client, "key-0").await.replicas;
        replicas.into_iter().filter(|replica| replica.owner).map(|replica| replica.node).collect::<Vec<_>>()
    };
    let owners_before = owners().await;
    assert!(owners_before.contains(&NodeId(3)), "its place is kept: {owners_before:?}");
    client.put("key-0", "of three").w(3).strict().await.expect_err("the third owner is not there");

    let started = Instant::now();
    cluster.run(3);
    cluster.wait_until_ready().await;
    println!("the third is one of them after {:?}", started.elapsed());
    until("a write by all three owners", async || client.put("late", "1").w(3).strict().await.ok()).await;
    assert_eq!(owners().await, owners_before);
    until("three voters", async || {
        let report = service(&client, 1).await?;
        (report.voters.len() == 3 && report.learners.is_empty()).then_some(())
    })
    .await;
    assert_eq!(lost(&client, &acknowledged, 3).await, [""; 0], "lost");
}

/// Gives node `own` a separate cluster file that lists `nodes` in this order.
fn list(cluster: &Cluster, own: u32, nodes: &[u32]) {
    let shared = fs::read_to_string(cluster.path("cluster.toml")).unwrap();
    let (top, _) = shared.split_once("[[nodes]]").unwrap();
    let entry = |id: &u32| format!("[[nodes]]\nid = {id}\naddress = \"{}\"\n", cluster.address(*id));
    let name = format!("cluster{own}.toml");
    let top = top.replace("replication = 3", &format!("replication = {}", nodes.len().min(3)));
    fs::write(cluster.path(&name), top + &nodes.iter().map(entry).collect::<String>()).unwrap();
    let file = fs::read_to_string(cluster.config(own)).unwrap();
    fs::write(cluster.config(own), file.replace("\"cluster.toml\"", &format!("{name:?}"))).unwrap();
}

#[tokio::test]
async fn files_that_list_their_own_node_first_make_one_cluster() {
    let mut cluster = Cluster::prepare(Setup { nodes: 4, ..Setup::default() });
    for own in cluster.ids() {
        let mut nodes = cluster.ids();
        nodes.sort_by_key(|id| *id != own);
        list(&cluster, own, &nodes);
    }
    // The node that creates the cluster starts last. Until then, the others log that they are waiting for it.
    for id in [4, 3, 2] {
        cluster.run(id);
        cluster.until_logged(id, &format!("waiting for node 1 at {}", cluster.address(1))).await;
    }
    cluster.run(1);
    cluster.wait_until_ready().await;
    let client = cluster.client().await;
    until("a write by all", async || client.put("k", "1").w(3).strict().await.ok()).await;
}

#[tokio::test]
async fn files_that_list_different_nodes_make_one_cluster() {
    let mut cluster = Cluster::prepare(Setup { nodes: 4, ..Setup::default() });
    list(&cluster, 1, &[1, 2, 3]);
    list(&cluster, 2, &[2, 3, 4]);
    list(&cluster, 3, &[4, 3, 2]);
    cluster.run(1);
    cluster.run(2);
    cluster
        .until_logged(
            1,
            "node 2 is configured to have node 2 create the cluster; use the same [[nodes]] list on all nodes",
        )
        .await;
    cluster.until_logged(2, &format!("missing: node 3 at {}", cluster.address(3))).await;
    cluster.run(3);
    cluster.wait_until_ready().await;
    let made: usize = [1, 2, 3].iter().map(|id| cluster.log(*id).matches("creating cluster 'test'").count()).sum();
    assert_eq!(made, 1);
}

/// Kills nodes at random points of the bootstrap: before they discover each other, between the decision and the first
/// log entry, or before the znodes are written.
#[tokio::test]
async fn whoever_dies_while_it_is_made_it_is_made_once() {
    let mut rng = StdRng::seed_from_u64(3);
    for round in 0..number("KV_INTERRUPTED_STARTS").unwrap_or(FEW) {
        let mut cluster = Cluster::prepare(Setup::default());
        let ids = cluster.ids();
        ids.iter().for_each(|id| cluster.run(*id));
        let mut story = vec![];
        for _ in 0..rng.random_range(1..4) {
            let pause_ms = rng.random_range(0..MAKING_MS);
            sleep(Duration::from_millis(pause_ms)).await;
            let dying: Vec<u32> =
                ids.iter().copied().filter(|id| rng.random_bool(if *id == 1 { 0.8 } else { 0.4 })).collect();
            cluster.kill(&dying);
            dying.iter().for_each(|id| cluster.run(*id));
            story.push((pause_ms, dying));
        }
        println!("round {round}: (after milliseconds, who was killed) {story:?}");
        cluster.wait_until_ready().await;
        let client = cluster.client().await;
        // This would fail if there were two clusters, because their nodes refuse each other.
        until("a write by all", async || client.put("k", "1").w(3).strict().await.ok()).await;
    }
}
