//! Cordons, bad links and elections on slow disks. `chaos::impaired` covers the detection of slow nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use kv::client::Client;
use kv_core::id::NodeId;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::Setup;
use kv_test_support::resp::encode;
use kv_test_support::wait::until_true;
use kv_testing::relay::{Cut, Link, Party};
use kv_wire::report::{Inspect, Inspection};

async fn start() -> Nodes {
    let buckets = "[buckets.db1]\ntransactions = true\n";
    let mut nodes = Nodes::prepare_setup(Setup { buckets, relayed: true, ..Nodes::setup(3, TIMING) });
    nodes.run_all().await;
    nodes
}

async fn counter(client: &Client, node: u32, name: &str) -> u64 {
    let Ok(Inspection::Stats(report)) = client.inspect(NodeId(node), Inspect::Stats).await else { panic!("no stats") };
    report.counters.iter().find(|(counter, _)| counter == name).unwrap().1
}

/// The kinds of client whose work goes to `node`, although they use another.
async fn users_of(nodes: &Nodes, client: &Client, node: u32) -> BTreeSet<&'static str> {
    let mut users = BTreeSet::new();
    let mut redis = nodes.connect(node % 3 + 1).await;
    for user in ["Redis", "Rust"] {
        let before = counter(client, node, "writes").await;
        for key in 0..30 {
            match user {
                "Redis" => redis.expect(&format!("SET {key} v"), "OK").await,
                _ => _ = client.put(format!("{key}"), "v").await.unwrap(),
            }
        }
        users.extend((counter(client, node, "writes").await > before).then_some(user));
    }
    users.extend(redis.ask("CLUSTER NODES").await.contains(nodes.address(node)).then_some("Cluster"));
    users
}

#[tokio::test]
async fn a_cordoned_node_gives_up_its_work_until_it_is_uncordoned() {
    let nodes = start().await;
    let node = nodes.healthy_leader(1).await;
    let client = nodes.cluster.patient_client().await;
    assert_reports(&nodes, "cluster cordon 9", false, "9");
    cli(&nodes, &format!("cluster cordon {node}"));
    assert_ne!(nodes.healthy_leader(1).await, node);
    nodes.http(node).until_answers("/health/ready", 503, "cordoned").await;
    assert!(cli(&nodes, "status").contains(&format!("Node {node} is cordoned")));
    until_true("no work goes to the node", async || users_of(&nodes, &client, node).await.is_empty()).await;
    assert!(users_of(&nodes, &nodes.cluster.patient_client().await, node).await.is_empty());

    cli(&nodes, &format!("cluster uncordon {node}"));
    until_true("all work returns", async || users_of(&nodes, &client, node).await.len() == 3).await;
    nodes.http(node).until_answers("/health/ready", 200, "true").await;
    nodes.wait_for_group(1, |group| group.leader == node).await;
    nodes.connect_to(node, 1).await.expect("INCR counter", "1").await;
}

#[tokio::test]
async fn the_last_node_cannot_be_cordoned() {
    let nodes = start().await;
    nodes.healthy_leader(1).await;
    cli(&nodes, "cluster cordon 1");
    assert_eq!(cli_json(&nodes, "cluster cordon 2")["cordoned"].to_string(), "[1,2]");
    assert_eq!(nodes.healthy_leader(1).await, 3);
    assert_reports(&nodes, "cluster cordon 3", false, "the last one");
}

#[tokio::test]
async fn a_write_whose_reply_is_lost_with_its_link_runs_once_through_a_relay() {
    let nodes = start().await;
    let leader = nodes.healthy_leader(1).await;
    let origin = leader % 3 + 1;
    let mut direct = nodes.connect_to(leader, 1).await;
    let mut relayed = nodes.connect_to(origin, 1).await;
    relayed.expect("INCR counter", "1").await;
    nodes.cluster.relays().set(leader, origin, Link::cut(Cut::Hold));
    relayed.send(&encode("INCR counter")).await;
    until_true("the write has run", async || direct.ask("GET counter").await == "\"2\"").await;
    nodes.cluster.relays().set(leader, origin, Link::cut(Cut::Close));
    nodes.cluster.relays().set(origin, leader, Link::cut(Cut::Close));
    assert_eq!(relayed.reply().await.unwrap().to_string(), "2");
    relayed.expect("INCR counter", "3").await;

    let ends = format!("between node {} and node {}", leader.min(origin), leader.max(origin));
    until_true("the link is named", async || cli(&nodes, "status").contains(&ends)).await;
    // The third node takes over, and the bucket has no leader for a moment.
    nodes.wait_for_group(1, |group| group.leader == origin % 3 + 1 && group.voters == 3).await;
    assert!(!cli(&nodes, "status").contains("Start or reconnect"));
    for command in ["status".into(), format!("cluster status --node {origin}")] {
        let status = cli(&nodes, &command);
        assert!(status.contains(&format!("Node {origin} cannot connect to node {leader}.")), "{status}");
        assert!(!status.contains("is down"), "{status}");
    }

    relayed.expect("SUBSCRIBE news", "[subscribe, news, 1]").await;
    direct.ask("PUBLISH news relayed").await;
    assert_eq!(relayed.next().await.to_string(), r#"["message", "news", "relayed"]"#);
}

/// One slow link marks no node as slow, so only the latency samples can help.
#[tokio::test]
async fn reads_leave_a_replica_that_loses_to_their_hedges() {
    let nodes = start().await;
    let client = nodes.cluster.patient_client().await;
    let mut redis = nodes.connect(1).await;
    for slow in [2, 3] {
        let delay = |from| Duration::from_millis(if from == Party::Node(slow) { 400 } else { 0 });
        nodes
            .cluster
            .relays()
            .set_all(|from, to| if to == Party::Node(1) { Link::delayed(delay(from)) } else { Link::default() });
        until_true("most reads need no hedge", async || {
            let before = counter(&client, 1, "hedges").await;
            for _ in 0..100 {
                redis.expect("EXISTS key", "0").await;
            }
            counter(&client, 1, "hedges").await < before + 30
        })
        .await;
    }
}

#[tokio::test]
async fn voters_whose_fsync_outlasts_the_election_timer_elect_a_leader() {
    let buckets = "[buckets.db1]\ntransactions = true\n";
    let mut nodes = Nodes::prepare_setup(Setup { buckets, sync: "always", ..Nodes::setup(3, TIMING) });
    if !nodes.cluster.enable_disk_faults_or_skip() {
        return;
    }
    nodes.run_all().await;
    let leader = nodes.healthy_leader(1).await;
    for id in 1..=3 {
        nodes.cluster.delay_fsync(id, Duration::from_millis(250)).unwrap();
    }
    nodes.cluster.kill(&[leader]);
    let mut redis = nodes.connect_to(leader % 3 + 1, 1).await;
    until_true("a write succeeds", async || redis.ask("SET key v").await == "OK").await;
}
