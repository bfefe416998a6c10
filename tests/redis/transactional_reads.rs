//! What the reads of a transactional bucket wait for, with and without `read_lease`.

use std::time::Duration;

use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::Setup;
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::until;
use kv_testing::relay::{Cut, Link};
use tokio::time::timeout;

const PLAIN: &str = "[buckets.default]\ntransactions = true\n";
const LEASED: &str = "[buckets.default]\ntransactions = true\nread_lease = true\n";
/// A reply that takes longer counts as held back.
const PATIENCE: Duration = Duration::from_millis(200);

fn prepare(buckets: &'static str) -> Nodes {
    Nodes::prepare_setup(Setup { buckets, relayed: true, sync: "always", ..Nodes::setup(3, TIMING) })
}

async fn send(nodes: &Nodes, id: u32, command: &str) -> Redis {
    let mut redis = nodes.connect(id).await;
    redis.send(&encode(command)).await;
    redis
}

/// Repeats a command until its reply is held back. Until then, the reply must be `earlier`.
async fn until_held(nodes: &Nodes, id: u32, command: &str, earlier: &str) -> Redis {
    until("the reply is held back", async || {
        let mut redis = send(nodes, id, command).await;
        let Ok(reply) = timeout(PATIENCE, redis.reply()).await else { return Some(redis) };
        assert_eq!(reply.unwrap().to_string(), earlier);
        None
    })
    .await
}

#[tokio::test]
async fn only_the_reads_of_uncommitted_changes_wait_for_the_disks() {
    for buckets in [PLAIN, LEASED] {
        let mut nodes = prepare(buckets);
        if !nodes.cluster.enable_disk_faults_or_skip() {
            return;
        }
        nodes.run_all().await;
        let leader = nodes.healthy_leader(0).await;
        let client = nodes.cluster.patient_client().await;
        nodes.connect(leader).await.expect("HSET hash f v; MSET kept v deleted v", "OK").await;
        let delay_disks = |delay| (1..=3).try_for_each(|id| nodes.cluster.delay_fsync(id, delay)).unwrap();

        delay_disks(Duration::from_secs(3600));
        let mut write = send(&nodes, leader, "RENAME deleted created").await;
        let held = tokio::join!(
            until_held(&nodes, leader, "EXISTS deleted", "1"),
            until_held(&nodes, leader % 3 + 1, "EXISTS created", "0"),
        );
        for id in 1..=3 {
            let mut redis = nodes.connect(id).await;
            redis.expect("GET kept", "v").await;
            redis.expect("WATCH kept missing; MULTI; HGET hash f; EXISTS missing; EXEC", "[v, 0]").await;
            redis.expect("EVAL return(redis.call('get','kept')) 0", "v").await;
            assert_eq!(nodes.http(id).get("/buckets/default/keys/kept").await.text(), "v");
        }
        client.get("kept").await.unwrap();

        delay_disks(Duration::ZERO);
        assert_eq!(write.reply().await.unwrap().to_string(), "OK");
        for mut read in [held.0, held.1] {
            assert!(matches!(&*read.reply().await.unwrap().to_string(), "0" | "1"));
        }
    }
}

#[tokio::test]
async fn a_leader_reads_without_its_followers_only_until_the_lease_ends() {
    let mut nodes = prepare(LEASED);
    nodes.run_all().await;
    let leader = nodes.healthy_leader(0).await;
    let mut redis = nodes.connect(leader).await;
    until("the leader has a lease", async || {
        nodes.cluster.relays().set_all(|_, _| Link::default());
        redis.expect("SET key v", "OK").await;
        nodes.cluster.relays().set_all(|_, _| Link::cut(Cut::Hold));
        timeout(PATIENCE, send(&nodes, leader, "GET key").await.reply()).await.ok()
    })
    .await;
    let mut read = until_held(&nodes, leader, "EXISTS key", "1").await;
    nodes.cluster.relays().set_all(|_, _| Link::default());
    assert_eq!(read.reply().await.unwrap().to_string(), "1");
}

#[tokio::test]
async fn a_leader_that_was_paused_with_a_lease_returns_no_stale_value() {
    let mut nodes = prepare(LEASED);
    nodes.run_all().await;
    let leader = nodes.healthy_leader(0).await;
    let mut redis = nodes.connect(leader).await;
    redis.expect("SET key old; GET key", "old").await;
    nodes.cluster.pause(leader);
    nodes.connect(leader % 3 + 1).await.expect("SET key new", "OK").await;
    redis.send(&encode("GET key")).await;
    nodes.cluster.resume(leader);
    assert_eq!(redis.reply().await.unwrap().to_string(), "\"new\"");
}

#[tokio::test]
async fn stale_reads_work_after_a_request_has_failed_without_a_leader() {
    let mut nodes = prepare(PLAIN);
    nodes.run_all().await;
    let survivor = nodes.healthy_leader(0).await;
    nodes.connect(survivor).await.expect("SET key v", "OK").await;
    nodes.cluster.kill(&Vec::from_iter((1..=3).filter(|id| *id != survivor)));

    let http = nodes.http(survivor);
    let path = "/buckets/default/keys/key";
    assert_ne!(http.get(&format!("{path}?r=2&timeout=300")).await.status, 200);
    assert_eq!(http.get(&format!("{path}?r=1")).await.text(), "v");
    assert_ne!(http.ask("PUT", &format!("{path}?timeout=300"), &[], "new").await.status, 204);
    for _ in 0..3 {
        assert_eq!(http.get(&format!("{path}?r=1")).await.text(), "v");
    }
}
