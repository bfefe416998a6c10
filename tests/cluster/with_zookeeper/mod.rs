//! Cluster scenarios with an external ZooKeeper as the coordination service, including ZooKeeper outages.
//!
//! Tests that do not disrupt ZooKeeper share one server, each under its own root. See `support/zookeeper.rs` for the
//! prerequisites and what happens without them.

mod absence;
mod lost;
mod operators;

use std::sync::atomic::{AtomicU64, Ordering};

use kv_test_support::cli::Cli;
use kv_test_support::moving::{is_known, loads};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::zookeeper::Server;

use crate::cluster::{all_killed, fallback, one_killed, siblings};

static ROOTS: AtomicU64 = AtomicU64::new(0);

/// Starts three nodes on the shared server, or returns `None` if the test is skipped because ZooKeeper is missing.
async fn three_nodes() -> Option<Cluster> {
    let server = Server::shared().await?;
    let root = format!("/clusters/{}", ROOTS.fetch_add(1, Ordering::Relaxed));
    Some(Cluster::start_with(on(server.address(), &root)).await)
}

fn on(servers: &str, root: &str) -> Setup {
    let coordination = format!("kind = \"zookeeper\"\nservers = \"{servers}\"\nroot = \"{root}\"\n");
    Setup { coordination, ..Setup::default() }
}

#[tokio::test]
async fn one_dies_and_comes_back() {
    let Some(cluster) = three_nodes().await else { return };
    one_killed::dies_and_comes_back(cluster).await;
}

#[tokio::test]
async fn all_die_and_hold_all() {
    let Some(cluster) = three_nodes().await else { return };
    all_killed::die_and_hold_all(cluster).await;
}

#[tokio::test]
async fn siblings_are_kept_and_resolved() {
    let Some(cluster) = three_nodes().await else { return };
    siblings::become_siblings(&cluster).await;
    siblings::count_together(&cluster).await;
}

#[tokio::test]
async fn a_further_owner_stands_in() {
    let Some(cluster) = three_nodes().await else { return };
    fallback::a_further_owner_stands_in(cluster).await;
}

#[tokio::test]
async fn a_node_joins_with_only_a_seed_and_restarts_without_it() {
    const SEED: u32 = 1;
    let Some(mut cluster) = three_nodes().await else { return };
    let id = cluster.add(SEED);
    cluster.restart(id).await;
    is_known(&cluster, id).await;
    for command in [&["join", "4"][..], &["commit", "--yes"], &["watch"]] {
        Cli::of(&cluster).prints(&[&["cluster"], command].concat());
    }
    assert!(loads(&cluster.client().await, id).await.iter().any(|(node, replicas)| *node == id && *replicas > 0));

    cluster.kill(&[SEED, id]);
    cluster.restart(id).await;
    // That needs a lease, which only ZooKeeper gives.
    cluster.wait_until_ready().await;
    let next = cluster.add(id);
    cluster.restart(next).await;
    cluster.wait_until_ready().await;
}
