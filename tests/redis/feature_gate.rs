//! The newest formats need every member to be upgraded, and then exclude older releases.

use std::fs;

use kv::client::{Client, ClientError};
use kv_core::collection::{Collection, Kind, MARKER};
use kv_core::key::Key;
use kv_core::version::{Actor, Dot, Object, Payload, Sibling, next_edit};
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::Setup;
use kv_test_support::programs::Release;
use kv_test_support::wait::until_true;

const ENABLED: &str = "enabled the features of protocol version 10";
const UPGRADED: &str = "upgraded the data directory to format 6";
const REFUSED: &str = "upgrade that node to release 0.1.8";
/// Each node coordinates some of this many keys.
const KEYS: u32 = 12;

/// Restores an empty stream, as from a backup.
async fn restore(client: &Client, number: u32) -> Result<(), ClientError> {
    let (dot, time) = (Dot { actor: Actor { incarnation: 1, birth: 1 }, counter: 1 }, next_edit(1 << 32, 0));
    let (mut object, payload) = (Object::default(), Payload::Value(Collection::new(Kind::Stream).encode()));
    object.context.add(dot, time);
    object.siblings.push(Sibling { dot, time, payload, metadata: Some(MARKER.into()), expires_ms: None });
    client.merge(Key::bare(format!("stream{number}")), object.encode(), None).await.map(drop)
}

async fn assert_nothing_is_refused(nodes: &Nodes) {
    let client = nodes.cluster.patient_client().await;
    client.set_bucket("cache", [("max_bytes", "1MiB")]).await.unwrap();
    for number in 0..KEYS {
        restore(&client, number).await.unwrap();
    }
    let mut redis = nodes.connect(1).await;
    redis.expect("XADD events 1-1 a b", "1-1").await;
    redis.expect("HSET hash a b; HEXPIRE hash 100 FIELDS 1 a", "[1]").await;
    redis.expect("JSON.SET document $ 1", "OK").await;
    redis.expect("BF.ADD filter a", "1").await;
}

async fn restart_without_node_3(nodes: &mut Nodes) {
    for id in 1..=3 {
        nodes.cluster.stop(id).await;
    }
    nodes.cluster.run(1);
    nodes.cluster.run(2);
    nodes.cluster.wait_until_ready().await;
}

#[tokio::test]
async fn a_new_cluster_has_all_data_types_while_a_member_is_missing() {
    let mut nodes = Nodes::prepare(3, "");
    nodes.cluster.run(1);
    nodes.cluster.run(2);
    nodes.cluster.wait_until_ready().await;
    assert_nothing_is_refused(&nodes).await;
}

/// By itself, that node would wait for the missing member.
#[tokio::test]
async fn a_new_node_of_the_previous_release_is_told_to_open_its_gate() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::prepare(3, "");
    nodes.cluster.run_program(1, &released);
    nodes.cluster.run(2);
    nodes.cluster.wait_until_ready().await;
    nodes.cluster.until_logged(1, "enabled the features of protocol version 9").await;
    assert_nothing_is_refused(&nodes).await;
    assert!(!nodes.cluster.log(2).contains(ENABLED));
}

#[tokio::test]
async fn an_upgrade_with_downtime_brings_all_data_types_before_the_last_member_starts() {
    let Some(older) = Release::V0_1_2.require("kv-server") else { return };
    // That release does not know the key that chooses ordinary databases.
    let mut nodes = Nodes::prepare_setup(Setup { has_ordinary_databases: false, ..Nodes::setup(3, TIMING) });
    for id in 1..=3 {
        nodes.cluster.run_program(id, &older);
    }
    // This release's client refuses those nodes, so it cannot ask whether they are ready.
    for id in 1..=3 {
        nodes.cluster.until_logged(id, "ready: ").await;
    }
    let mut redis = nodes.connect(1).await;
    until_true("the old nodes store a set", async || !redis.ask("SADD set member").await.starts_with('-')).await;
    restart_without_node_3(&mut nodes).await;
    assert_nothing_is_refused(&nodes).await;
    assert!(!nodes.cluster.log(1).contains(UPGRADED));

    nodes.run_all().await;
    nodes.cluster.until_logged(3, UPGRADED).await;
    nodes.connect(3).await.expect("SCARD set", "1").await;
    nodes.cluster.stop(3).await;
    nodes.cluster.run_program(3, &older);
    assert!(!nodes.cluster.wait_for_end(3).await.success());
    nodes.cluster.until_logged(3, "has format 6").await;
}

#[tokio::test]
async fn version_10_waits_for_the_last_upgrade_and_then_excludes_the_previous_release() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[3], &released).await;
    nodes.connect(1).await.expect("XADD earlier 1-1 a b", "1-1").await;
    restart_without_node_3(&mut nodes).await;
    assert!(!nodes.cluster.log(1).contains(ENABLED));

    nodes.run_all().await;
    for id in 1..=3 {
        nodes.cluster.until_logged(id, ENABLED).await;
    }
    let joiner = nodes.cluster.add_with(1, "");
    nodes.cluster.run_program(joiner, &released);
    assert!(!nodes.cluster.wait_for_end(joiner).await.success());
    nodes.cluster.until_logged(joiner, REFUSED).await;
    nodes.cluster.addresses.remove(&joiner);

    // The decision survives a restart of all nodes.
    restart_without_node_3(&mut nodes).await;
    let client = nodes.cluster.patient_client().await;
    for number in 0..KEYS {
        restore(&client, number).await.unwrap();
    }
    // Selectors need version 10. Node 3 is down, so it cannot confirm the change.
    nodes.connect(1).await.expect("ACL SETUSER reader (+get ~a*)", "-UNKNOWN the change is stored").await;

    nodes.cluster.run_program(3, &released);
    assert!(!nodes.cluster.wait_for_end(3).await.success());
    nodes.cluster.until_logged(3, "has format 6").await;
    nodes.connect(1).await.expect("XADD events 1-1 a b", "1-1").await;

    nodes.run_all().await;
    let mut redis = nodes.connect(3).await;
    redis.expect("XLEN events", "1").await;
    redis.expect("TYPE stream0", "stream").await;
}

#[tokio::test]
async fn a_node_can_return_to_the_previous_release_until_the_last_member_is_upgraded() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[1, 2, 3], &released).await;
    nodes.cluster.stop(1).await;
    nodes.run_all().await;
    let fields = String::from_iter((0..1000).map(|field| format!(" field{field} value")));
    nodes.connect(1).await.expect(&format!("KV.QUORUM W 3; HSET hash{fields}"), "1000").await;
    nodes.cluster.stop(1).await;
    nodes.cluster.run_program(1, &released);
    nodes.run_all().await;
    nodes.connect(1).await.expect("KV.QUORUM R 3; HLEN hash", "1000").await;
    assert!(!nodes.cluster.log(1).contains(ENABLED));
}

#[tokio::test]
async fn the_previous_release_refuses_a_directory_once_every_member_is_upgraded() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[2, 3], &released).await;
    nodes.connect(1).await.expect("KV.QUORUM W 3; SET key value", "OK").await;
    let identity = nodes.cluster.data(1).join("store.toml");
    assert!(fs::read_to_string(&identity).unwrap().contains("format = 5"));

    for id in 2..=3 {
        nodes.cluster.stop(id).await;
    }
    nodes.run_all().await;
    for id in 2..=3 {
        nodes.cluster.until_logged(id, UPGRADED).await;
    }
    let is_raised = async || fs::read_to_string(&identity).unwrap().contains("format = 6");
    until_true("the new directory has the newest format", is_raised).await;
    nodes.cluster.stop(1).await;
    let before = fs::read(&identity).unwrap();
    nodes.cluster.run_program(1, &released);
    assert!(!nodes.cluster.wait_for_end(1).await.success());
    nodes.cluster.until_logged(1, "has format 6").await;
    assert_eq!(fs::read(&identity).unwrap(), before);
    nodes.run_all().await;
    nodes.connect(1).await.expect("KV.QUORUM R 3; GET key", "value").await;
}

#[tokio::test]
async fn a_new_single_node_has_the_newest_format_before_it_acknowledges_a_write() {
    let nodes = Nodes::start_single_transactional().await;
    nodes.connect(1).await.expect("SET key value", "OK").await;
    assert!(fs::read_to_string(nodes.cluster.data(1).join("store.toml")).unwrap().contains("format = 6"));
    assert!(!nodes.cluster.log(1).contains(UPGRADED));
}
