//! Two separately bootstrapped clusters with the same name never merge, and a node that has lost its disk starts no
//! second one.

use kv_core::id::ClusterId;
use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::Cli;
use kv_test_support::inspection::{cluster, roles, status};
use kv_test_support::moving::is_known;
use kv_test_support::native::greet;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until;
use kv_wire::handshake::{Hello, Keeper, Refusal, Role, Welcome};

/// Two of three nodes lose their data and bootstrap a new cluster with the same name and addresses. The third node
/// still belongs to the original cluster.
#[tokio::test]
async fn the_rest_of_the_first_is_refused() {
    const LEFT: u32 = 3;
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    client.put("of the first", "1").w(3).strict().await.unwrap();
    let store = status(&client, LEFT).await.store;
    nodes.kill(&[1, 2, LEFT]);
    nodes.wipe(1);
    nodes.wipe(2);
    nodes.run(1);
    nodes.run(2);
    nodes.wait_until_linked().await;

    nodes.run(LEFT);
    let end = nodes.wait_for_end(LEFT).await;
    let said = nodes.log(LEFT);
    assert_eq!(end.code(), Some(1), "{said}");
    // The error describes the directory's contents, so that the operator knows what deleting it would lose.
    assert_contains(&said, &["which has the same name but was bootstrapped separately. Nothing here was changed"]);
    assert!(said.contains(&format!("holds store {store} of node {LEFT} in cluster 'test'")), "{said}");
    assert!(said.contains("with 1 key, last written to "), "{said}");

    // Neither the store nor its data entered the second cluster.
    let client = nodes.client().await;
    let report = cluster(&client, 1).await.unwrap();
    assert!(report.members.iter().all(|member| member.store != store), "{report:#?}");
    assert!(client.get("of the first").await.unwrap().values.is_empty());
    // With an empty directory, the node can join as a new member.
    nodes.wipe(LEFT);
    nodes.run(LEFT);
    until("it is a voter of the second", async || {
        (roles(&cluster(&client, 1).await?) == (vec![1, 2, 3], vec![])).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_member_of_one_cannot_join_the_other() {
    let mut first = Cluster::start().await;
    let second = Cluster::start().await;
    let id = first.add(1);
    first.restart(id).await;
    first.kill(&[id]);
    first.point(id, second.address(1));
    first.run(id);
    let end = first.wait_for_end(id).await;
    let said = first.log(id);
    assert_eq!(end.code(), Some(1), "{said}");
    assert!(said.contains("which has the same name but was bootstrapped separately"), "{said}");
    let members = cluster(&second.client().await, 1).await.unwrap().members.len();
    assert_eq!(members, 3);

    // The handshake is also refused when it is sent directly.
    let client = first.client().await;
    let shown = status(&client, 1).await;
    let keeper = Keeper {
        cluster: Some(ClusterId(1)),
        generation: 0,
        node: Some(shown.node),
        start: kv_core::id::Start { store: shown.store, number: 1, nonce: 1 },
        address: first.address(1).into(),
    };
    let (welcome, _) = greet(second.address(1), &Hello::new(Some("test".into()), Role::Keeper(keeper))).await;
    assert!(matches!(welcome, Welcome::Refused(Refusal::OtherCluster { .. })), "{welcome:?}");
}

#[tokio::test]
async fn the_first_node_of_a_grown_cluster_rejoins_after_losing_its_disk() {
    let mut nodes = Cluster::start_with(Setup { nodes: 1, partitions: 4, ..Setup::default() }).await;
    for _ in 0..2 {
        let id = nodes.add(1);
        nodes.restart(id).await;
        is_known(&nodes, id).await;
    }
    Cli::of(&nodes).prints(&["cluster", "grow", "--yes"]);
    let client = nodes.patient_client().await;
    until("all three vote", async || (roles(&cluster(&client, 2).await?).0 == [1, 2, 3]).then_some(())).await;
    client.put("balance", "100").w(3).strict().await.unwrap();

    nodes.kill(&[1]);
    nodes.wipe(1);
    nodes.run_on_new_disk(1);
    nodes.until_logged(1, "belongs to node 1").await;
    assert_eq!(nodes.log(1).matches("creating cluster").count(), 1, "only the first start creates one");
    nodes.wait_until_ready().await;
    let client = nodes.patient_client().await;
    assert_eq!(cluster(&client, 1).await.unwrap().members.iter().filter(|member| member.up).count(), 3);
    assert_eq!(client.get("balance").r(2).await.unwrap().siblings().collect::<Vec<_>>(), ["100"]);
}

#[tokio::test]
async fn the_only_voter_creates_no_cluster_while_the_other_node_is_down() {
    let mut nodes = Cluster::start_with(Setup { nodes: 2, partitions: 4, ..Setup::default() }).await;
    nodes.kill(&[1, 2]);
    nodes.wipe(1);
    nodes.run(1);
    nodes.until_logged(1, "waiting for another node to confirm").await;
    nodes.run(2);
    nodes.until_logged(1, "waiting to join a cluster").await;
    assert_eq!(nodes.log(1).matches("creating cluster").count(), 1, "only the first start creates one");
}
