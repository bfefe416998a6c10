//! Sharded buckets while nodes fail, join and leave.

use std::cell::Cell;
use std::time::Duration;

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{assert_reports, cli_json};
use kv_test_support::files;
use kv_test_support::libraries::libraries;
use kv_test_support::moving::{commit, ended, is_known, join, leave, plan};
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::programs::run;
use kv_test_support::resp::encode;
use kv_test_support::wait::{until_true, within};
use serde_json::Value;

use super::job_queues::Queue;
use super::shards::{balanced, counts, fill, scan};

fn replicas(shard: &Value) -> &Vec<Value> {
    shard["nodes"].as_array().unwrap()
}

#[tokio::test]
async fn cluster_clients_lose_nothing_while_the_cluster_doubles_and_a_node_is_killed() {
    let Some(libraries) = libraries() else { return };
    let mut nodes = Nodes::start_sharded(3, 12, TIMING).await;
    let mut redis = nodes.connect(1).await;
    let names = fill(&mut redis, 1000).await;
    let url = format!("redis://{}", nodes.address(1));
    let scripts = ["redis_cluster.py", "redis_cluster.cjs", "redis_bullmq_cluster.cjs"];
    let mut clients = scripts.map(|script| Queue::start(script, &libraries, &url));
    for client in &mut clients {
        client.advance_to(1).await;
    }
    for _ in 4..=6 {
        let id = nodes.cluster.prepare_joiner().unwrap();
        files::replace(&nodes.cluster.config(id), "[resp]", "[resp]\ncluster_mode = true");
        nodes.cluster.run(id);
        is_known(&nodes.cluster, id).await;
    }
    let operator = nodes.cluster.patient_client().await;
    let joins = [4, 5, 6].map(join);
    plan(&operator, &joins).await;
    let moves = cli_json(&nodes, "cluster plan")["shards"].take();
    assert_eq!(counts(moves.as_array().unwrap().iter().flat_map(|one| one["to"].as_array().unwrap())), [6; 3]);

    let has_ended = Cell::new(false);
    let grow = async {
        let (number, _) = commit(&operator, &joins).await;
        nodes.cluster.kill(&[2]);
        for client in &mut clients {
            client.advance_to(client.done() + 100).await;
        }
        nodes.cluster.run(2);
        ended(&operator, number).await;
        has_ended.set(true);
    };
    let keep_scanning = async {
        while !has_ended.get() {
            assert_eq!(scan(&mut redis).await, names);
        }
    };
    tokio::join!(grow, keep_scanning);
    for client in clients {
        client.allow_to_finish();
        client.finish().await;
    }
    let shards = balanced(&nodes).await;
    assert_eq!(counts(shards.iter().flat_map(replicas)), [6; 6]);
    assert_eq!(counts(shards.iter().map(|shard| &shard["nodes"][0])), [2; 6]);

    ended(&operator, commit(&operator, &[2, 3].map(leave)).await.0).await;
    assert_eq!(counts(balanced(&nodes).await.iter().flat_map(replicas)), [9; 4]);
    assert_eq!(scan(&mut redis).await, names);
}

#[tokio::test]
async fn a_shard_without_a_majority_stops_no_other_and_recovers() {
    let mut nodes = Nodes::start_sharded(5, 12, "").await;
    let names = fill(&mut nodes.connect(1).await, 100).await;
    let shards = balanced(&nodes).await;
    // Two of the nodes 1 to 3 are needed for coordination.
    let has_both = |shard: &Value, pair: &[u32; 2]| pair.iter().all(|id| replicas(shard).contains(&(*id).into()));
    let mut pairs = [[4, 5], [3, 5], [2, 5]].into_iter();
    let pair = pairs.find(|pair| shards.iter().any(|shard| has_both(shard, pair))).unwrap();
    let (stopped, served): (Vec<_>, Vec<_>) = names.iter().partition(|name| {
        let slot = kv_core::shard::hash_slot(name.as_bytes());
        has_both(shards.iter().find(|shard| shard["slots"]["last"].as_u64() >= Some(slot.into())).unwrap(), &pair)
    });
    // Every replica has the keys, so any may be the survivor.
    nodes.connect(1).await.expect("DBSIZE; WAIT 2 0", "2").await;
    nodes.cluster.kill(&pair);

    let mut waiting = vec![];
    let large = format!("SET {{{}}} {}", stopped[0], "x".repeat(8 << 20));
    for command in [&large, &large, "DBSIZE", "SCAN 0"] {
        waiting.push_mut(nodes.connect(1).await).send(&encode(command)).await;
    }
    let mut redis = nodes.connect(1).await;
    for name in served {
        redis.expect(&format!("SET {name} new GET"), name).await;
    }
    for connection in &mut waiting {
        assert_contains(
            &connection.next().await.to_string(),
            &["no leader of the transactional bucket default (shard"],
        );
    }
    until_true("the slots count as failed", async || !redis.ask("CLUSTER INFO").await.contains("slots_fail:0")).await;
    // The request timeout is 20 seconds.
    let refusals = within(Duration::from_secs(15), "the refusals", async {
        redis.ask_all(&vec![format!("GET {}", stopped[0]); 100]).await.unwrap()
    });
    assert!(refusals.await.iter().all(|reply| reply.to_string().starts_with("-NOREPLICAS")));
    assert_contains(&run(&mut nodes.cli(&["status"])).1, &["has no leader in shard"]);
    assert_reports(&nodes, "backup partial", false, "");

    for id in pair {
        nodes.cluster.wipe(id);
        nodes.cluster.run_on_new_disk(id);
    }
    nodes.run_all().await;
    balanced(&nodes).await;
    assert_eq!(scan(&mut redis).await, names);
}
