//! Changes of the replication factor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kv::client::Client;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::inspection::{cluster, roles};
use kv_test_support::moving::{are_where_they_belong, ended, fill, is_known, loads};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Release, run};
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::{until, until_true};
use tokio::task::JoinSet;
use tokio::time::sleep;

const KEYS: usize = 200;
const PAUSE: Duration = Duration::from_millis(20);

/// Changes a counter and a list through each node in turn. Every reply must be exact.
async fn count(mut connections: Vec<Redis>, stop: Arc<AtomicBool>) {
    for number in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let turn = number as usize % connections.len();
        let replies = connections[turn].ask_all(&["LLEN list", "RPUSH list x", "INCR counter"]).await.unwrap();
        assert_eq!(replies, [number - 1, number, number].map(Reply::Integer));
        sleep(PAUSE).await;
    }
}

/// Reads and overwrites each key in turn, with strict quorums.
async fn overwrite(client: Client, keys: Vec<String>, stop: Arc<AtomicBool>) {
    let mut values = keys.clone();
    for i in (0..keys.len()).cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        let read = client.get(&keys[i]).strict().await.unwrap();
        assert_eq!(Vec::from_iter(read.values.iter().map(|value| &value.bytes)), [&values[i]]);
        values[i].push('+');
        client.put(&keys[i], values[i].clone()).context(read.context.as_ref()).strict().await.unwrap();
        sleep(PAUSE).await;
    }
}

async fn until_reported(client: &Client, replication: u8, voters: [u32; 3]) {
    until("the factor and the voters have changed", async || {
        let report = cluster(client, 1).await?;
        (report.replication == replication && roles(&report).0 == voters).then_some(())
    })
    .await;
    assert_eq!(loads(client, 1).await, Vec::from_iter((1..=replication.into()).map(|id| (id, 16))));
}

/// Three nodes become six in two zones, with three replicas in each, and then three again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_is_added_and_removed_under_load() {
    let mut nodes = Nodes::start(3).await;
    for properties in ["db1 transactions=true", "db2 n=3", "db3 collections=merge"] {
        cli(&nodes, &format!("bucket set {properties}"));
    }
    let client = nodes.cluster.patient_client().await;
    let (idle, busy) = (fill(&client, "idle", KEYS).await, fill(&client, "busy", KEYS / 10).await);
    for _ in 4..=6 {
        let id = nodes.cluster.add(1);
        nodes.cluster.restart(id).await;
        is_known(&nodes.cluster, id).await;
        cli(&nodes, &format!("cluster set {id} --zone b"));
    }
    cli(&nodes, "cluster replication 6");
    assert_reports(&nodes, "cluster commit --yes --force", false, "3 replicas instead of 6");
    assert_reports(&nodes, "cluster voters 1 2 9", false, "node 9 is not a cluster member");

    let (stop, mut load) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
    load.spawn(overwrite(client.clone(), busy, stop.clone()));
    for database in 0..4 {
        let mut connections = vec![nodes.connect(1).await, nodes.connect(2).await, nodes.connect(3).await];
        for connection in &mut connections {
            connection.ask(&format!("SELECT {database}")).await;
        }
        load.spawn(count(connections, stop.clone()));
    }

    for command in ["join 4 5 6", "commit --yes", "voters 1 2 4"] {
        cli(&nodes, &format!("cluster {command}"));
    }
    ended(&client, 1).await;
    until_reported(&client, 6, [1, 2, 4]).await;
    are_where_they_belong(&client, &idle).await;
    assert_eq!(cli_json(&nodes, "status")["transactional_buckets"][0]["replicas"], 6);
    cli(&nodes, "backup six");

    for command in ["leave 4", "leave 5", "leave 6", "replication 3", "commit --yes --force"] {
        cli(&nodes, &format!("cluster {command}"));
    }
    ended(&client, 2).await;
    until_reported(&client, 3, [1, 2, 3]).await;
    stop.store(true, Ordering::Relaxed);
    load.join_all().await;
    are_where_they_belong(&client, &idle).await;
}

#[tokio::test]
async fn a_new_factor_works_with_the_previous_release_and_overrides_the_cluster_file() {
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[3], &released).await;
    let stage = || run(&mut nodes.cli(&["cluster", "replication", "2"])).0;
    until_true("the nodes know each other's release", async || stage() == 0).await;
    cli(&nodes, "cluster commit --yes");
    let client = nodes.cluster.patient_client().await;
    ended(&client, 1).await;
    nodes.cluster.stop(3).await;
    nodes.cluster.restart(3).await;
    assert_eq!(until("node 3 answers", async || cluster(&client, 3).await).await.replication, 2);
}
