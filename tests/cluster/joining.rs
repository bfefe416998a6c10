//! A node joins the cluster knowing only the address of one member.

use kv_core::id::NodeId;
use kv_test_support::cli::Cli;
use kv_test_support::inspection::{cluster, locate, nookeeper, roles, status};
use kv_test_support::native::Native;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::ring::primaries;
use kv_test_support::wait::{until, until_true};
use kv_wire::report::{ClusterReport, KeeperRole, Liveness, MemberReport};
use serde_json::json;

fn member(report: &ClusterReport, id: u32) -> Option<&MemberReport> {
    report.members.iter().find(|member| member.node == NodeId(id))
}

#[tokio::test]
async fn one_seed_is_enough_and_only_once() {
    const SEED: u32 = 2;
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    client.put("before", "1").w(3).strict().await.unwrap();
    let before = status(&client, 1).await.epoch;
    let id = nodes.add(SEED);
    nodes.restart(id).await;
    assert_eq!(id, 4);

    // Every node sees the new one as a learner with no partitions.
    let client = nodes.client().await;
    for asked in nodes.ids() {
        until(&format!("node {asked} knows the new node"), async || {
            let report = cluster(&client, asked).await?;
            let new = member(&report, id)?;
            let is_there = new.up && new.partitions == 0 && matches!(new.liveness, Liveness::Live { .. });
            (is_there && roles(&report) == (vec![1, 2, 3], vec![id])).then_some(())
        })
        .await;
        let status = status(&client, asked).await;
        assert!(status.epoch > before && status.cluster == "test", "{status:?}");
    }
    assert_eq!(nookeeper(&cluster(&client, id).await.unwrap()).role, KeeperRole::Learner);
    let shown = Cli::of(&nodes).json(&["cluster", "status", "--node", "1"]);
    let shown = shown["members"].as_array().unwrap().iter().find(|member| member["node"] == json!(id)).unwrap();
    assert_eq!((&shown["address"], &shown["partitions"]), (&json!(nodes.address(id)), &json!(0)));

    it_forwards(&nodes, id).await;
    it_stands_in(&mut nodes, id).await;

    // Once it is a member, the node restarts without its seed.
    nodes.kill(&[SEED, id]);
    nodes.restart(id).await;
    it_forwards(&nodes, id).await;
    assert_eq!(nodes.log(id).matches(" belongs to node 4 of cluster 'test'").count(), 1, "it joined once");
    let log = nodes.log(id);
    let serving: Vec<_> = log.lines().filter(|line| line.contains("serving on")).collect();
    assert!(!serving.is_empty() && serving.iter().all(|line| line.contains(" n4 ")), "{serving:?}");
}

/// Checks that a node without partitions forwards requests.
async fn it_forwards(nodes: &Cluster, id: u32) {
    let mut native = Native::connect(nodes.address(id)).await;
    for i in 0..10 {
        let key = format!("forwarded-{i}");
        let (values, context) = native.get(&key, 2).await.unwrap();
        assert!(values.len() <= 1);
        native.put(&key, "by the new node", context, 2).await.unwrap();
        assert_eq!(native.get(&key, 2).await.unwrap().0, [&b"by the new node"[..]]);
    }
}

/// Checks that the node acts as a fallback for a primary that is down, and hands off the write.
async fn it_stands_in(nodes: &mut Cluster, id: u32) {
    const DOWN: NodeId = NodeId(3);
    let client = nodes.client().await;
    nodes.kill(&[DOWN.0]);
    nodes.wait_until_linked().await;
    let written = client.put("hinted", "1").w(3).await.unwrap();
    assert!(written.replicas.contains(&NodeId(id)), "{written:?}");
    let located = locate(&client, "hinted").await;
    let kept = located.replicas.iter().find(|replica| replica.node == NodeId(id)).unwrap();
    assert!(!kept.owner && kept.hints == [DOWN], "{located:#?}");
    assert!(!primaries(&client, "hinted").contains(&id));
    nodes.restart(DOWN.0).await;
    until_true("its copy goes home", async || status(&client, id).await.hints.is_empty()).await;
}

#[tokio::test]
async fn a_replacement_inherits_the_zone_and_weight() {
    let mut nodes = Cluster::start_with(Setup { nodes: 1, partitions: 4, ..Setup::default() }).await;
    let id = nodes.add(1);
    nodes.restart(id).await;
    nodes.wait_until_ready().await;
    let client = nodes.client().await;
    let commit = async |nodes: &Cluster| {
        Cli::of(nodes).prints(&["cluster", "commit", "--yes"]);
        until("the rebalance ends", async || cluster(&client, 1).await?.change.is_none().then_some(())).await;
    };
    Cli::of(&nodes).prints(&["cluster", "set", "2", "--zone", "b", "--weight", "300"]);
    commit(&nodes).await;

    // First a new store of the same node, and then another node.
    let old = status(&client, id).await.store;
    assert!(nodes.stop(id).await.success());
    nodes.wipe(id);
    nodes.environment.push(("KV_NEW_DISK", "true".into()));
    nodes.restart(id).await;
    until("the new store has the old one's settings", async || {
        let report = cluster(&client, 1).await.filter(|report| report.change.is_none())?;
        member(&report, id).filter(|new| new.store != old && new.zone == "b").map(drop)
    })
    .await;
    nodes.wait_until_ready().await;
    Cli::of(&nodes).prints(&["cluster", "join", "2"]);
    commit(&nodes).await;
    let next = nodes.add(1);
    nodes.restart(next).await;
    nodes.wait_until_ready().await;
    Cli::of(&nodes).prints(&["cluster", "replace", "2", "--by", "3"]);
    let plan = Cli::of(&nodes).prints(&["cluster", "plan"]);
    assert!(plan.contains("Node 3 takes over zone 'b' and weight 300 from node 2."), "{plan}");
}
