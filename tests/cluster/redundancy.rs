//! A growing cluster gets three voters, and reports name the nodes that a service cannot do without.

use std::time::Duration;

use kv_test_support::cli::{Cli, assert_reports, cli, cli_json};
use kv_test_support::files;
use kv_test_support::inspection::{cluster, leader, roles};
use kv_test_support::moving::is_known;
use kv_test_support::nodes::Nodes;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::programs::run;
use kv_test_support::wait::{until, until_ok};
use serde_json::{Value, json};

async fn add(nodes: &mut Nodes, count: usize) {
    for _ in 0..count {
        let id = nodes.cluster.add(1);
        nodes.cluster.restart(id).await;
        is_known(&nodes.cluster, id).await;
        cli(nodes, &format!("cluster join {id}"));
    }
    cli(nodes, "cluster commit --yes");
}

async fn until_voting<const COUNT: usize>(nodes: &Nodes, voters: [u32; COUNT]) {
    let client = nodes.cluster.patient_client().await;
    cli(nodes, "cluster watch");
    until("these nodes vote", async || (roles(&cluster(&client, 1).await?).0 == voters).then_some(())).await;
}

#[tokio::test]
async fn a_cluster_has_three_voters_with_three_nodes_and_one_with_fewer() {
    let mut nodes = Nodes::start(1).await;
    add(&mut nodes, 2).await;
    until_voting(&nodes, [1, 2, 3]).await;

    for command in ["leave 3", "commit --yes", "watch"] {
        cli(&nodes, &format!("cluster {command}"));
    }
    nodes.cluster.wait_for_end(3).await;
    until_voting(&nodes, [1]).await;
    cli(&nodes, "cluster voters 2");
    until_voting(&nodes, [2]).await;
    add(&mut nodes, 1).await;
    until_voting(&nodes, [1, 2, 4]).await;

    nodes.cluster.kill(&[1]);
    let client = nodes.cluster.patient_client().await;
    until_ok("the metadata can change", async || client.set_bucket("other", [("conflict", "lww")]).await).await;
}

#[tokio::test]
async fn a_single_voter_that_the_operator_chose_stays_and_is_reported() {
    const WARNING: &str = "The loss of node 1 can stop the coordination service.";
    let mut nodes = Nodes::prepare(2, "");
    files::replace(&nodes.cluster.path("cluster.toml"), "[coordination]", "[coordination]\nvoters = [1]");
    nodes.run_all().await;
    add(&mut nodes, 1).await;
    assert_reports(&nodes, "cluster watch", true, WARNING);
    assert!(cli(&nodes, "status").contains(WARNING));
    assert!(nodes.http(2).get("/ui/api/cluster").await.text().contains(WARNING));
    assert!(nodes.http(2).get("/health/cluster").await.text().contains("the loss of node 1"));
}

#[tokio::test]
async fn status_the_console_and_the_metric_have_the_same_problems() {
    let nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set db1 transactions=false");
    nodes.connect_to(1, 1).await.expect("MULTI; INCR a; INCR b; EXEC", "[1, 1]").await;
    let archive = json!({ "from_ms": 0, "until_ms": 1 });
    let places = json!({ "places": { "/a": { "added_ms": 0, "pruning_failed": true, "archive": archive } } });
    cli(&nodes, &format!("coord create --force /kv/backup-places {places}"));
    let expected = [
        ("warning", "The archive /a has recorded nothing"),
        ("warning", "Old backups in /a could not be deleted"),
        ("notice", "Bucket db1 ran 1 transaction"),
    ];
    let check = |report: Value| {
        let problems = report["problems"].as_array().unwrap();
        let mut pairs = problems.iter().zip(expected);
        let are_alike = pairs.all(|(problem, (severity, start))| {
            problem["severity"] == severity && problem["summary"].as_str().unwrap().starts_with(start)
        });
        if are_alike && problems.len() == expected.len() { Ok(()) } else { Err(report["problems"].to_string()) }
    };
    until_ok("status has them", async || check(cli_json(&nodes, "status"))).await;
    // Only node 1 has counted the transaction.
    let http = nodes.http(2);
    until_ok("the console has them", async || check(http.get("/ui/api/cluster").await.json())).await;
    http.until_answers("/metrics", 200, r#"kv_problems{severity="warning"} 2"#).await;
    // Neither is a reason to avoid a node, and the probes must not name a place or a bucket.
    for probe in ["/health/ready", "/health/cluster"] {
        http.until_answers(probe, 200, r#""warnings":[]"#).await;
    }
}

#[tokio::test]
async fn status_names_the_single_points_of_failure_of_each_service() {
    let mut nodes = Nodes::start(3).await;
    let until_reported = async |nodes: &Nodes, expected| {
        until_ok("the status matches", async || {
            let points = cli_json(nodes, "status")["single_points_of_failure"].take();
            if points == expected { Ok(()) } else { Err(points) }
        })
        .await
    };
    cli(&nodes, "bucket set jobs transactions=true");
    cli(&nodes, "bucket set ledger w=all");
    until_reported(&nodes, json!([{ "service": "quorums", "buckets": ["ledger"], "nodes": [1, 2, 3] }])).await;
    nodes.cluster.stop(3).await;
    let expected = json!([
        { "service": "coordination", "buckets": [], "nodes": [1, 2] },
        { "service": "transactions", "buckets": ["jobs"], "nodes": [1, 2] },
        { "service": "quorums", "buckets": ["default", "ledger"], "nodes": [1, 2] },
    ]);
    until_reported(&nodes, expected).await;
}

#[tokio::test]
async fn the_only_voter_stays_until_its_successor_votes() {
    // The leader changes one voter at each heartbeat, so the handover takes over a second.
    let coordination = "heartbeat_ms = 1500\nelection_timeout_ms = 4500\nsession_timeout_ms = 9000\n".into();
    let mut nodes = Cluster::start_with(Setup { nodes: 2, partitions: 4, coordination, ..Setup::default() }).await;
    for command in [&["replication", "1"][..], &["leave", "1"], &["commit", "--yes", "--force"]] {
        Cli::of(&nodes).prints(&[&["cluster"], command].concat());
    }
    nodes.until_logged(1, "has left").await;
    nodes.pause(2);
    nodes.until_logged(1, "still a voter").await;
    // No event shows that a node has not exited. This outlasts every timeout of the coordination service.
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(nodes.ended().is_none());

    nodes.resume(2);
    assert!(nodes.wait_for_end(1).await.success());
    let client = nodes.patient_client().await;
    until_ok("the metadata can change", async || client.set_bucket("other", [("conflict", "lww")]).await).await;
}

#[tokio::test]
async fn a_coordination_leader_without_a_majority_is_not_reported_as_one() {
    let mut nodes = Nodes::start(3).await;
    let client = nodes.cluster.patient_client().await;
    let survivor = until("the voters agree on a leader", async || leader(&client, &[1, 2, 3]).await).await;
    nodes.cluster.kill(&Vec::from_iter((1..=3).filter(|id| *id != survivor)));

    nodes.http(survivor).until_answers("/metrics", 200, "kv_coordination_leader_known 0").await;
    let (_, status, _) = run(&mut nodes.cli(&["cluster", "status"]));
    assert!(status.contains("coordination: no leader"), "{status}");
}
