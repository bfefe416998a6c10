//! The cost of repairs and rebuilds, their rate limit, and their compatibility with the previous release.

use std::collections::BTreeSet;
use std::ops::Range;
use std::process::{Command, Stdio};

use kv::client::Client;
use kv_core::id::NodeId;
use kv_storage::fjall::{FjallEngine, Settings};
use kv_storage::{Batch, Engine, Ranges, Space};
use kv_test_support::inspection::{cluster, counter, locate, roles, status};
use kv_test_support::moving::{change_that, ended};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::programs::Release;
use kv_test_support::wait::{until, until_true};
use kv_wire::report::CopyProgress;
use kv_wire::report::{Inspect, Inspection};

async fn write(nodes: &Nodes, w: u32, keys: Range<u64>, value_bytes: usize) {
    let (mut redis, value) = (nodes.connect(1).await, "v".repeat(value_bytes));
    redis.expect(&format!("KV.QUORUM W {w}"), "OK").await;
    for keys in Vec::from_iter(keys).chunks(100) {
        let replies = redis.pipeline(&Vec::from_iter(keys.iter().map(|key| format!("SET {key} {value}")))).await;
        assert_eq!(replies.iter().find(|reply| reply.to_string() != "OK"), None);
    }
}

/// Waits without reading the keys, which would repair them.
async fn until_replicas_agree(client: &Client, keys: impl Iterator<Item = u64>) {
    for key in keys.map(|key| key.to_string()) {
        until("the replicas agree", async || {
            let primaries = locate(client, &key).await.replicas.into_iter().filter(|replica| replica.owner);
            let versions: Option<BTreeSet<_>> = primaries.map(|primary| Some(primary.holds.ok()??.context)).collect();
            versions.filter(|versions| versions.len() == 1)
        })
        .await;
    }
}

async fn progress(client: &Client, id: u32) -> Option<CopyProgress> {
    let Inspection::Stats(report) = client.inspect(NodeId(id), Inspect::Stats).await.ok()? else { return None };
    Some(report.copying)
}

/// The first estimate that `kv-cli cluster watch` prints.
fn bytes_left(nodes: &Nodes) -> Option<u64> {
    let arguments = ["cluster", "watch", "--json", "--servers", nodes.cluster.address(1)];
    let mut watch = Command::new(env!("CARGO_BIN_EXE_kv-cli")).args(arguments).stdout(Stdio::piped()).spawn().unwrap();
    let documents =
        serde_json::Deserializer::from_reader(watch.stdout.take().unwrap()).into_iter::<serde_json::Value>();
    let left = documents.take(60).flatten().find_map(|document| document["bytes_left"].as_u64());
    watch.kill().and_then(|()| watch.wait()).unwrap();
    left
}

#[tokio::test]
async fn a_killed_node_recovers_its_trees() {
    let mut nodes = Nodes::start(3).await;
    let client = nodes.cluster.patient_client().await;
    nodes.cluster.cli("repair").unwrap();
    write(&nodes, 3, 0..2000, 1).await;
    nodes.cluster.stop(3).await;
    nodes.run_all().await;
    write(&nodes, 3, 0..5000, 2).await;
    nodes.cluster.kill(&[3]);
    until_true("the others notice", async || {
        let is_down = async |id| status(&client, id).await.peers.iter().any(|peer| !peer.up);
        is_down(1).await && is_down(2).await
    })
    .await;
    write(&nodes, 2, 0..200, 3).await;
    nodes.run_all().await;
    until_replicas_agree(&client, 0..200).await;
    assert_eq!(nodes.cluster.log(3).matches("loaded the saved Merkle trees").count(), 2);
    (0..2).for_each(|_| drop(nodes.cluster.cli("repair").unwrap()));
    let before = counter(&client, 3, "exchange_keys").await;
    nodes.cluster.cli("repair --node 3").unwrap();
    assert_eq!(counter(&client, 3, "exchange_keys").await, before, "the recovered trees equal those of the others");
}

#[tokio::test]
async fn a_wiped_node_copies_each_key_once_at_the_rate_that_is_set() {
    const KEYS: u64 = 4000;
    let mut nodes = Nodes::start(3).await;
    let client = nodes.cluster.patient_client().await;
    write(&nodes, 3, 0..KEYS, 2000).await;
    // At this rate the rebuild would take eight minutes.
    assert_eq!(nodes.cluster.cli("cluster rate --transfer 16KiB").unwrap()["transfer_bytes_per_s"], 16 << 10);
    nodes.cluster.kill(&[3]);
    nodes.cluster.wipe(3);
    nodes.cluster.run(3);
    change_that(&client, "the rebuild begins", |report| report.number == 1).await;
    let left = bytes_left(&nodes).unwrap();
    assert!((KEYS * 500..KEYS * 5000).contains(&left), "{left}");
    assert!(nodes.cluster.cli("cluster rate --transfer default").unwrap()["transfer_bytes_per_s"].is_null());
    ended(&client, 1).await;
    assert_eq!(counter(&nodes.cluster.patient_client().await, 3, "transfer_keys").await, KEYS);
    until_replicas_agree(&client, (0..KEYS).step_by(50)).await;
}

#[tokio::test]
async fn a_restore_ingests_new_keys_and_merges_the_others() {
    const KEYS: u64 = 3000;
    let ((source, mut target), folder) = (tokio::join!(Nodes::start(3), Nodes::start(3)), tempfile::tempdir().unwrap());
    let backup = folder.path().join("backup");
    write(&source, 3, 0..KEYS, 5).await;
    source.connect(1).await.expect("HSET hash field value; SET expiring 1 EX 1000", "OK").await;
    source.cluster.cli(&format!("backup {}", backup.display())).unwrap();
    write(&target, 3, 0..10, 7).await;
    assert_eq!(target.cluster.cli(&format!("restore {}", backup.display())).unwrap()["keys"], KEYS + 2);

    let client = target.cluster.patient_client().await;
    assert!(counter(&client, 3, "writes").await < KEYS / 10, "few keys had a request of their own");
    target.connect(1).await.expect("HGET hash field", "value").await;
    target.connect(1).await.expect("PERSIST expiring", "1").await;
    until_replicas_agree(&client, 0..10).await;
    target.cluster.kill(&[1, 2]);
    let mut local = target.connect(3).await;
    local.expect("KV.QUORUM R 1", "OK").await;
    let lengths = local.pipeline(&Vec::from_iter((0..KEYS).map(|key| format!("STRLEN {key}")))).await;
    let is_wrong = |key: &usize| lengths[*key].to_string() != if *key < 10 { "7" } else { "5" };
    assert_eq!((0..lengths.len()).find(is_wrong), None);
}

/// Removes the first record of a partition that a backup reads from the stopped node 2, or corrupts the last, or both.
/// The Merkle trees stay as they are.
fn damage(nodes: &Nodes, is_lost: bool, is_corrupt: bool) {
    std::fs::remove_file(nodes.cluster.data(2).join("clean")).unwrap();
    let engine = FjallEngine::open(&nodes.cluster.data(2).join("engine"), &Settings::default()).unwrap();
    let records = engine.scan(Space::Objects, &8u16.to_be_bytes(), None, usize::MAX).unwrap();
    let lost = is_lost.then(|| (Space::Objects, records[0].0.clone(), None));
    let corrupt = is_corrupt.then(|| (Space::Objects, records.last().unwrap().0.clone(), Some("garbage".into())));
    engine.apply(Batch { changes: lost.into_iter().chain(corrupt).collect() }).unwrap();
    engine.sync().unwrap();
}

#[tokio::test]
async fn a_backup_lacks_no_key_that_one_replica_has_lost() {
    const KEYS: u64 = 1000;
    for (is_lost, is_corrupt) in [(false, true), (true, false), (true, true)] {
        let (mut nodes, folder) = (Nodes::start(3).await, tempfile::tempdir().unwrap());
        // A partition is larger than a page of the backup.
        write(&nodes, 3, 0..KEYS, 30_000).await;
        nodes.cluster.cli("repair").unwrap();
        nodes.cluster.stop(2).await;
        damage(&nodes, is_lost, is_corrupt);
        nodes.run_all().await;
        let back_up = || nodes.cluster.cli(&format!("backup {}/backup", folder.path().display()));
        // The backup continues without the node if that notices the loss itself.
        let taken = back_up().unwrap_or_else(|error| {
            assert!(is_lost && format!("{error:?}").contains("start the backup again"), "{error:?}");
            back_up().unwrap()
        });
        let manifest = &taken["manifest"];
        assert_eq!(manifest["keys"], KEYS);
        assert!(is_lost || manifest["unreadable"] == 1, "{manifest}");
    }
}

#[tokio::test]
async fn a_snapshot_continues_after_its_receiver_is_killed() {
    const KEYS: u64 = 2400;
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let client = nodes.cluster.patient_client().await;
    write(&nodes, 3, 0..KEYS, 10_000).await;
    let leader = nodes.healthy_leader(0).await;
    let log_bytes = async || counter(&client, leader, "transactions.default.log_bytes").await;
    until_true("the log is truncated", async || log_bytes().await < 4 << 20).await;
    nodes.cluster.cli("cluster rate --transfer 1MiB").unwrap();
    let wiped = leader % 3 + 1;
    nodes.cluster.kill(&[wiped]);
    nodes.cluster.wipe(wiped);
    nodes.wait_for_group(0, |group| group.voters == 2).await;
    nodes.cluster.run(wiped);
    let is_partial = |progress: &CopyProgress| (1..20 << 20).contains(&progress.snapshot_bytes_left);
    until("a part is sent", async || progress(&client, leader).await.filter(is_partial)).await;
    nodes.cluster.kill(&[wiped]);
    until("the limit is lifted", async || nodes.cluster.cli("cluster rate --transfer default").ok()).await;
    nodes.cluster.run(wiped);
    nodes.wait_for_group(0, |group| group.voters == 3).await;
    assert_eq!(nodes.cluster.log(leader).matches("sending a snapshot").count(), 1);

    nodes.connect(GATEWAY).await.expect("KV.QUORUM W 3; SET last 1", "OK").await;
    nodes.cluster.kill(&[leader, wiped % 3 + 1]);
    let mut local = nodes.connect(wiped).await;
    local.expect("KV.QUORUM R 1", "OK").await;
    let lengths = local.pipeline(&Vec::from_iter((0..KEYS).map(|key| format!("STRLEN {key}")))).await;
    assert_eq!(lengths.iter().position(|length| length.to_string() != "10000"), None);
}

#[tokio::test]
async fn repairs_and_rebuilds_work_with_the_previous_release() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[1, 2], &released).await;
    let client = nodes.cluster.patient_client().await;
    write(&nodes, 3, 0..3000, 100).await;
    nodes.cluster.stop(3).await;
    write(&nodes, 2, 0..100, 1).await;
    nodes.run_all().await;
    nodes.cluster.cli("repair --node 3").unwrap();
    until_replicas_agree(&client, 0..100).await;
    for (number, id) in [(1, 3), (2, 2)] {
        nodes.cluster.kill(&[id]);
        nodes.cluster.wipe(id);
        if id == 3 {
            nodes.cluster.run(id)
        } else {
            nodes.cluster.run_program(id, &released)
        }
        ended(&client, number).await;
        until_replicas_agree(&nodes.cluster.patient_client().await, (0..3000).step_by(50)).await;
        until("the node is a voter again", async || (roles(&cluster(&client, 1).await?).0.len() == 3).then_some(()))
            .await;
    }
}
