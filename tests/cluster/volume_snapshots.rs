//! Nodes return to volume snapshots, and the coordination service settles on one history.

use std::path::PathBuf;

use kv::client::Client;
use kv_test_support::inspection::{cluster, leader, status};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_ok, until_true};

async fn start(nodes: u32, coordination: &str) -> Cluster {
    let setup = Setup { nodes, partitions: 16, arbiters: 1, coordination: coordination.into(), ..Setup::default() };
    let nodes = Cluster::start_with(setup).await;
    until_agreed(&nodes, &nodes.ids()).await;
    nodes
}

fn snapshot(nodes: &mut Cluster, id: u32) -> PathBuf {
    nodes.pause(id);
    let copy = nodes.copy_data(id);
    nodes.resume(id);
    copy
}

async fn cli(nodes: &Cluster, command: &str) -> String {
    until_ok(command, async || nodes.cli(command)).await.to_string()
}

/// Waits until the nodes have leases and the same ring.
async fn until_agreed(nodes: &Cluster, ids: &[u32]) {
    until("the nodes agree", async || {
        let mut epochs = vec![];
        for id in ids {
            let client = Client::connect([nodes.address(*id)]).await.ok()?;
            epochs.push(cluster(&client, *id).await.filter(|report| report.lease.left_ms > 0)?.epoch);
        }
        epochs.iter().all(|epoch| *epoch == epochs[0]).then_some(())
    })
    .await;
    for id in ids {
        assert!(!nodes.log(*id).contains("panicked"), "{}", nodes.log(*id));
    }
}

/// Returns with nodes 1 to 3 stopped, and nodes 1 and 2 on snapshots that lack the bucket `later`.
async fn restore_two_voters(nodes: &mut Cluster) {
    let snapshots = [1, 2].map(|id| snapshot(nodes, id));
    cli(nodes, "bucket set later w=3").await;
    until_agreed(nodes, &nodes.ids()).await;
    cli(nodes, "write key value 3 --strict").await;
    nodes.kill(&[1, 2, 3]);
    nodes.put_back(1, &snapshots[0]);
    nodes.put_back(2, &snapshots[1]);
}

async fn late_nodes_follow(coordination: &str, new_entries: u32) {
    let mut nodes = start(4, coordination).await;
    let store = status(&nodes.default_client().await, 3).await.store;
    restore_two_voters(&mut nodes).await;
    nodes.run(1);
    nodes.run(2);
    // Node 4 has no vote, and has kept running.
    nodes.until_logged(4, "this node is rejoining it").await;
    until_agreed(&nodes, &[1, 2, 4]).await;
    for number in 0..new_entries {
        cli(&nodes, &format!("coord create /entry{number} value")).await;
    }
    nodes.run(3);
    until_agreed(&nodes, &[1, 2, 3, 4]).await;
    cli(&nodes, "coord get /kv/loss-metadata-3").await;
    cli(&nodes, "coord get /kv/loss-metadata-4").await;
    assert!(!cli(&nodes, "bucket list").await.contains("later"));

    let client = nodes.patient_client().await;
    assert_eq!(status(&client, 3).await.store, store);
    let read = until_ok("all replicas answer", async || client.get("key").r(3).strict().await).await;
    assert!(read.value().is_some());
    // The majority now needs node 3.
    nodes.kill(&[1]);
    cli(&nodes, "bucket set last w=1").await;
}

#[tokio::test]
async fn nodes_with_a_newer_log_follow_the_elected_history_and_keep_their_keys() {
    late_nodes_follow("", 0).await;
}

#[tokio::test]
async fn a_newer_ring_is_dropped_if_a_raft_snapshot_replaces_the_log() {
    late_nodes_follow("snapshot_every = 100\n", 220).await;
}

#[tokio::test]
async fn the_longest_reachable_log_wins() {
    let mut nodes = start(3, "").await;
    restore_two_voters(&mut nodes).await;
    nodes.run(3);
    nodes.until_logged(3, "starting with the last known ring").await;
    nodes.run(1);
    nodes.run(2);
    until_agreed(&nodes, &[1, 2, 3]).await;
    assert!(cli(&nodes, "bucket list").await.contains("later"));
}

#[tokio::test]
async fn followers_catch_up_with_a_leader_that_kept_running() {
    let mut nodes = start(3, "").await;
    let snapshots = [1, 2, 3].map(|id| snapshot(&mut nodes, id));
    cli(&nodes, "bucket set later w=3").await;
    until_agreed(&nodes, &[1, 2, 3]).await;
    let client = nodes.default_client().await;
    let kept = until("a leader", async || leader(&client, &[1, 2, 3]).await).await;
    let followers = Vec::from_iter((1..=3).filter(|id| *id != kept));
    nodes.kill(&followers);
    for id in followers {
        nodes.put_back(id, &snapshots[id as usize - 1]);
        nodes.run(id);
    }
    until_agreed(&nodes, &[1, 2, 3]).await;
    assert!(cli(&nodes, "bucket list").await.contains("later"));
}

#[tokio::test]
async fn a_store_that_joined_after_the_snapshot_of_the_only_voter_is_admitted_again() {
    let mut nodes = start(1, "").await;
    let copy = snapshot(&mut nodes, 1);
    let joiner = nodes.add(1);
    nodes.run(joiner);
    until_agreed(&nodes, &[1, joiner]).await;
    let store = status(&nodes.default_client().await, joiner).await.store;
    nodes.kill(&[1, joiner]);
    nodes.put_back(1, &copy);
    nodes.run(1);
    nodes.run(joiner);
    until_agreed(&nodes, &[1, joiner]).await;
    assert_eq!(status(&nodes.default_client().await, joiner).await.store, store);
}

#[tokio::test]
async fn quarantined_voters_wait_for_a_recovery_on_a_node_without_a_vote() {
    let mut nodes = start(5, "").await;
    let snapshots = [1, 2, 3].map(|id| snapshot(&mut nodes, id));
    nodes.kill(&[1, 2, 3]);
    nodes.run_all().await;
    until_agreed(&nodes, &[1, 2, 3]).await;
    cli(&nodes, "bucket set later w=3").await;
    until_agreed(&nodes, &nodes.ids()).await;
    nodes.kill(&[1, 2, 3]);
    for (id, copy) in (1..).zip(&snapshots) {
        nodes.put_back(id, copy);
        nodes.run(id);
        nodes.until_logged(id, "was rolled back").await;
    }

    // All voters are empty, and no member answers them.
    nodes.kill(&[4]);
    nodes.pause(5);
    until_true("node 1 waits", async || nodes.log(1).contains("to create an empty cluster\n")).await;
    nodes.resume(5);
    let (code, output) = nodes.run_to_its_end(4, &["recover", "--yes"]).await;
    assert_eq!(code, Some(0), "{output}");
    nodes.run(4);
    nodes.until_logged(5, "forcibly recovered").await;
    // The three snapshots have all replicas of some partitions, so only an operator gives them up.
    nodes.until_logged(1, "start the node with --new-disk").await;
    nodes.kill(&[1, 2, 3]);
    (1..=3).for_each(|id| nodes.run_on_new_disk(id));
    until_agreed(&nodes, &[1, 2, 3, 4, 5]).await;
    assert!(cli(&nodes, "bucket list").await.contains("later"));
}
