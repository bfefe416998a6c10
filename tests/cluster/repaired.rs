//! Anti-entropy repairs what read repair and hinted handoff do not.

use std::time::Duration;

use kv::client::{Client, Put, QuorumSize};
use kv_core::id::NodeId;
use kv_test_support::inspection::{hints, versions};
use kv_test_support::wait::{until, until_true};
use kv_testing::Cluster;
use kv_wire::report::{AntiEntropyReport, Inspect, Inspection, RepairReport};
use tokio::task::JoinSet;

const KEYS: usize = 1000;

async fn report(client: &Client, id: u32) -> Option<AntiEntropyReport> {
    match client.inspect(NodeId(id), Inspect::AntiEntropy).await.ok()? {
        Inspection::AntiEntropy(report) => Some(*report),
        other => panic!("{other:?}"),
    }
}

/// Runs a full repair on a node and returns its report.
async fn repair(client: &Client, id: u32) -> RepairReport {
    let before = report(client, id).await.and_then(|report| report.run).map_or(0, |run| run.number);
    until("a repair begins", async || {
        client.inspect(NodeId(id), Inspect::Repair { bucket: None, all: true }).await.ok()
    })
    .await;
    until("a repair ends", async || report(client, id).await?.run.filter(|run| run.number > before && run.is_over))
        .await
}

/// Writes the keys in one batch, without fallbacks.
async fn put(client: &Client, keys: impl Iterator<Item = usize>, value: &'static str, w: impl Into<QuorumSize>) {
    let w = w.into();
    for written in client.multi_put(keys.map(|i| Put::new(format!("key{i}"), value).w(w).sloppy(false))).await {
        written.unwrap();
    }
}

/// Starts a cluster with hinted handoff and read repair effectively disabled.
async fn without_other_means(nodes: u32) -> Cluster {
    let builder = Cluster::builder().nodes(nodes).configure(|config| {
        config.node.timing.handoff_interval_ms = 86_400_000;
        config.node.timing.read_repair_bytes_per_s_max = 1;
        config.node.anti_entropy.interval_ms = 2_000;
    });
    builder.start().await.unwrap()
}

#[tokio::test]
async fn what_a_node_missed_comes_without_hints_and_reads() {
    let mut cluster = without_other_means(3).await;
    let client = cluster.client().await.unwrap();
    put(&client, 0..KEYS, "before", QuorumSize::All).await;
    cluster.stop(NodeId(3)).await.unwrap();
    put(&client, (0..KEYS).filter(|i| i % 10 != 0), "after", 2).await;
    let mut deletes = JoinSet::new();
    for i in (0..KEYS).step_by(10) {
        let client = client.clone();
        deletes.spawn(async move { drop(client.delete(format!("key{i}")).w(2).sloppy(false).await.unwrap()) });
    }
    deletes.join_all().await;
    cluster.restart(NodeId(3)).await.unwrap();
    assert_eq!(hints(&client, &[1, 2]).await, 0, "nothing was kept for it");
    let mut moved = 0;
    until("nothing moves any more", async || {
        let before = std::mem::take(&mut moved);
        for id in 1..=3 {
            let report = report(&client, id).await?;
            moved += report.received + report.sent;
        }
        // Longer than an anti-entropy round.
        tokio::time::sleep(Duration::from_secs(3)).await;
        (moved >= KEYS as u64 && moved == before).then_some(())
    })
    .await;
    // Another full round finds all Merkle tree roots equal.
    for id in 1..=3 {
        let run = repair(&client, id).await;
        assert_eq!((run.received, run.sent, run.unreadable, run.keys), (0, 0, 0, 0), "node {id}: {run:?}");
        assert_eq!((run.pairs, run.done), (512, 512));
    }
    for i in (0..KEYS).step_by(97) {
        assert_eq!(versions(&client, &format!("key{i}")).await.len(), 1, "key{i}");
    }
    let read = client.get("key1").r(3).await.unwrap();
    assert_eq!(read.value().unwrap().as_ref(), b"after");
}

#[tokio::test]
async fn trees_outlive_a_clean_stop() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put("foo", "bar").w(3).await.unwrap();
    repair(&client, 2).await;
    assert_eq!(report(&client, 2).await.unwrap().trees, 256);
    cluster.stop(NodeId(2)).await.unwrap();
    client.put("foo", "baz").w(2).sloppy(false).await.unwrap();
    cluster.restart(NodeId(2)).await.unwrap();
    let shown = until("node 2 shows its trees", async || report(&client, 2).await).await;
    assert_eq!((shown.trees, shown.trees_building), (256, 0));
    until_true("node 2 has what it missed", async || versions(&client, "foo").await.len() == 1).await;
    repair(&client, 2).await;
    let run = repair(&client, 2).await;
    assert_eq!((run.received, run.sent), (0, 0), "the trees were right");
}
