//! Forced recovery from one survivor after a majority of the voters is permanently lost.

use std::collections::BTreeMap;

use kv::client::Client;
use kv_core::id::NodeId;
use kv_test_support::cli::Cli;
use kv_test_support::inspection::{cluster, nookeeper, roles, versions};
use kv_test_support::load::{Load, lost};
use kv_test_support::moving::ended;
use kv_test_support::process::Cluster;
use kv_test_support::strict::StrictLoad;
use kv_test_support::wait::until;
use kv_wire::report::ClusterReport;

/// The node whose copy of the coordination state is kept.
const KEPT: u32 = 3;

/// Runs three nodes briefly under load and kills them all. Returns the writes acknowledged at w = 2.
async fn killed() -> (Cluster, BTreeMap<String, String>) {
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    let load = Load::start(&client, 8);
    for i in 0..20 {
        client.put(format!("everywhere-{i}"), "1").w(3).strict().await.unwrap();
    }
    let cli = Cli::of(&nodes);
    assert_eq!(cli.run(&["coord", "create", "/mine", "kept"]).0, 0);
    assert_eq!(cli.run(&["bucket", "set", "carts", "conflict=lww"]).0, 0);
    let acknowledged = load.stop().await.acknowledged;
    assert!(!acknowledged.is_empty());
    nodes.kill(&[1, 2, 3]);
    (nodes, acknowledged)
}

/// Runs `kv-server recover`, first without `--yes` and then with it.
async fn recover(nodes: &Cluster, generation: u32) {
    let (code, said) = nodes.run_to_its_end(KEPT, &["recover"]).await;
    assert!(code == Some(1) && said.contains("Nothing was changed."), "{said}");
    assert!(said.contains(&format!("the only voter of generation {generation}. Continue")), "{said}");
    let (code, said) = nodes.run_to_its_end(KEPT, &["recover", "--yes"]).await;
    assert!(code == Some(0), "{said}");
    assert!(said.contains(&format!("node {KEPT} is the only voter of generation {generation}.")), "{said}");
    println!("{}", said.lines().filter(|line| line.starts_with("Done")).collect::<String>());
}

/// Waits until the kept node reports a leader, a lease and a ring in `generation`, with these voters.
async fn leads(client: &Client, generation: u32, voters: &[u32]) -> ClusterReport {
    until(&format!("nodes {voters:?} vote in generation {generation}"), async || {
        let report = cluster(client, KEPT).await?;
        let service = nookeeper(&report);
        let is_led = service.leader.is_some() && service.generation == generation && !service.changing;
        let holds_a_lease = report.lease.left_ms > 0;
        (is_led && holds_a_lease && report.epoch.generation == generation && roles(&report).0 == voters)
            .then_some(report)
    })
    .await
}

/// Asserts that the znodes and bucket properties survived.
fn the_tree_is_kept(nodes: &Cluster) {
    let cli = Cli::of(nodes);
    assert_eq!(cli.prints(&["coord", "get", "/mine"]), "kept\n");
    let carts = cli.json(&["bucket", "get", "carts"]).to_string();
    assert!(carts.contains("lww"), "{carts}");
}

#[tokio::test]
async fn one_survivor_is_enough() {
    let (mut nodes, acknowledged) = killed().await;
    nodes.wipe(1);
    nodes.wipe(2);
    recover(&nodes, 1).await;
    nodes.run(KEPT);
    // Only this node is running.
    let alone = until("the survivor serves", async || Client::connect([nodes.address(KEPT)]).await.ok()).await;
    let report = leads(&alone, 1, &[KEPT]).await;
    assert_eq!(report.members.len(), 3, "who is in the cluster is kept");
    for i in 0..20 {
        let read = alone.get(format!("everywhere-{i}")).r(1).strict().await.unwrap();
        assert_eq!(read.value().map(|value| &value[..]), Some(&b"1"[..]));
    }
    alone.put("new", "1").w(1).strict().await.unwrap();

    // The lost nodes start empty and become voters again.
    nodes.run_on_new_disk(1);
    nodes.run_on_new_disk(2);
    leads(&alone, 1, &[1, 2, 3]).await;
    nodes.wait_until_linked().await;
    the_tree_is_kept(&nodes);
    // They replace the lost stores and copy the survivor's data.
    let client = nodes.client().await;
    ended(&client, 1).await;
    client.put("new", "2").w(3).strict().await.unwrap();
    for i in 0..20 {
        let key = format!("everywhere-{i}");
        assert_eq!(versions(&client, &key).await.len(), 1, "{key} is whole again");
    }
    // The survivor has only some of the writes that two of three nodes held.
    let kept = acknowledged.len() - lost(&client, &acknowledged, 1).await.len();
    println!("{kept} of {} writes at W=2 had a copy on the survivor", acknowledged.len());
}

#[tokio::test]
async fn another_survivor_comes_back_with_its_data() {
    const OTHER: u32 = 2;
    let (mut nodes, acknowledged) = killed().await;
    nodes.wipe(1);
    recover(&nodes, 1).await;
    nodes.run(KEPT);
    let alone = until("the survivor serves", async || Client::connect([nodes.address(KEPT)]).await.ok()).await;
    leads(&alone, 1, &[KEPT]).await;

    // This node has the old generation's log and vote. It learns of the recovery and rejoins.
    nodes.run(OTHER);
    let report = leads(&alone, 1, &[OTHER, KEPT]).await;
    assert_eq!(nookeeper(&report).leader, Some(NodeId(KEPT)));
    let told = "forcibly recovered and is at generation 1; this node is rejoining it";
    assert_eq!(nodes.log(OTHER).matches(told).count(), 1, "{}", nodes.log(OTHER));
    nodes.wait_until_ready().await;
    the_tree_is_kept(&nodes);
    let client = nodes.client().await;
    assert_eq!(lost(&client, &acknowledged, 2).await, [""; 0], "two of three owners hold all that W=2 acknowledged");

    let load = StrictLoad::start(&client, 4);
    nodes.run(1);
    leads(&alone, 1, &[1, 2, 3]).await;
    let done = load.stop().await;
    println!("{} strict writes, {} strict reads, {} failed: {:?}", done.written, done.read, done.failed, done.failure);
    assert!(done.written > 0 && done.read > 0);

    // Recover again by mistake, with no node lost. The excluded nodes start first and form a majority of the old
    // generation.
    nodes.kill(&[1, 2, 3]);
    recover(&nodes, 2).await;
    nodes.run(1);
    nodes.run(OTHER);
    nodes.wait_until_ready().await;
    nodes.run(KEPT);
    let report = leads(&alone, 2, &[1, 2, 3]).await;
    assert_eq!(nookeeper(&report).leader, Some(NodeId(KEPT)));
    nodes.wait_until_ready().await;
    the_tree_is_kept(&nodes);
    assert_eq!(lost(&client, &acknowledged, 2).await, [""; 0]);
}
