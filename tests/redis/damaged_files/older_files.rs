//! A node never takes an older version of its files for the current one.

use std::fs;

use kv_core::id::NodeId;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::until_true;
use rustix::process::Signal;

use super::{copy, durable_nodes, kill_and_flush, replace};

const KEYS: u32 = 20;
const RECORDS: &str = "engine/keyspaces/5";

/// Sets every key to `value`, and leaves the killed nodes with that in their tables and no longer in their journals.
async fn write_and_flush(nodes: &mut Nodes, value: &str) {
    let mut redis = nodes.connect(1).await;
    for key in 0..KEYS {
        until_true("the key is written", async || redis.last_reply(&format!("SET {key} {value}")).await == "OK").await;
    }
    // A backup forces a checkpoint.
    for id in nodes.cluster.ids() {
        nodes.cluster.patient_client().await.backup(&[NodeId(id)]).await.unwrap().release().await;
    }
    let count = nodes.addresses.len() as u32;
    kill_and_flush(nodes, count);
    for id in 1..=count {
        fs::write(nodes.cluster.data(id).join("engine/0.jnl"), []).unwrap();
    }
}

/// Running nodes whose keys have the value `new`. The directories `old-ID` have the value `old`.
async fn nodes_with_old_copies(count: u32) -> Nodes {
    let mut nodes = durable_nodes(count, "", "[buckets.default]\ntransactions = true\n").await;
    write_and_flush(&mut nodes, "old").await;
    for id in 1..=count {
        copy(&nodes.cluster.data(id), &nodes.cluster.path(&format!("old-{id}")));
    }
    nodes.run_all().await;
    write_and_flush(&mut nodes, "new").await;
    nodes.run_all().await;
    nodes
}

/// Panics on any value but `new`.
async fn until_new(nodes: &Nodes, id: u32) {
    let commands = Vec::from_iter((0..KEYS).map(|key| format!("GET {key}")));
    until_true("every key is readable", async || {
        let Ok(mut redis) = Redis::dial(nodes.address(id)).await else { return false };
        let Some(replies) = redis.ask_all(&commands).await else { return false };
        let values = Vec::from_iter(replies.iter().filter(|reply| !matches!(reply, Reply::Error(_))));
        assert!(values.iter().all(|value| **value == Reply::Bulk("new".into())), "{values:?}");
        values.len() == commands.len()
    })
    .await;
}

#[tokio::test]
async fn a_single_node_refuses_older_files_until_the_current_ones_return() {
    let mut nodes = nodes_with_old_copies(1).await;
    let data = nodes.cluster.data(1);
    for (round, part) in [RECORDS, "engine/keyspaces", "engine", "coordination.redb"].into_iter().enumerate() {
        nodes.cluster.stop_all([Signal::TERM, Signal::KILL][round % 2]);
        let current = nodes.cluster.path(&format!("current-{round}"));
        copy(&data.join(part), &current);
        replace(&nodes.cluster.path("old-1").join(part), &data.join(part));
        let (code, output) = nodes.cluster.run_to_its_end(1, &[]).await;
        assert!(code == Some(1) && output.contains("is older than the rest of the store"), "{part}: {output}");
        replace(&current, &data.join(part));
        nodes.run_all().await;
        until_new(&nodes, 1).await;
    }
    for part in ["store.toml", "ring", "progress", "engine/ledger"] {
        nodes.cluster.stop_all(Signal::KILL);
        replace(&nodes.cluster.path("old-1").join(part), &data.join(part));
        nodes.run_all().await;
        until_new(&nodes, 1).await;
    }
}

#[tokio::test]
async fn a_leader_with_older_tables_is_rebuilt_from_the_intact_replicas() {
    let mut nodes = nodes_with_old_copies(3).await;
    let leader = nodes.healthy_leader(0).await;
    nodes.cluster.stop_all(Signal::KILL);
    replace(&nodes.cluster.path(&format!("old-{leader}")).join(RECORDS), &nodes.cluster.data(leader).join(RECORDS));
    (1..=3).for_each(|id| nodes.cluster.run(id));
    for id in 1..=3 {
        until_new(&nodes, id).await;
    }
    nodes.healthy_leader(0).await;
    for id in 1..=3 {
        let log = nodes.cluster.log(id);
        assert_eq!(log.contains("is older than the rest of the store"), id == leader, "{log}");
        assert_eq!(log.contains("is quarantined in"), id == leader, "{log}");
    }
    // The rebuilt replica now counts in the majority.
    nodes.cluster.kill(&[leader % 3 + 1]);
    until_new(&nodes, leader).await;
}
