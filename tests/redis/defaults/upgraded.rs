//! A cluster that the previous release has created, in which database 0 is an ordinary bucket.

use std::cell::Cell;
use std::time::Duration;

use kv_core::id::NodeId;
use kv_test_support::cli::{cli, cli_json};
use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::Release;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::until_true;
use kv_wire::report::{Inspect, Inspection};
use tokio::time::{Instant, sleep_until};

use super::{TWO_KEYS, prepare};

const TRANSFER: &str = "MULTI; DECRBY checking 1; INCRBY savings 1; EXEC";
const REFUSED: &str = "-EXECABORT Transaction discarded because of: this database cannot use several keys atomically";
const ENABLED: &str = "enabled the features of protocol version 10";
/// A restarted replica refuses ballots until at most this long after its stop (`replica/acceptor.rs`). If the next node
/// stopped within that time, two of three would miss a read-modify-write.
const BALLOT_CEILING_STEP: Duration = Duration::from_millis(500);

/// `None` if the test was skipped.
async fn start_previous_release(count: u32) -> Option<Nodes> {
    let server = Release::PREVIOUS.require("kv-server")?;
    let mut nodes = prepare(count);
    for id in 1..=count {
        nodes.cluster.run_program(id, &server);
    }
    nodes.run_all().await;
    nodes.connect(1).await.expect("MSET checking 100 savings 0", "OK").await;
    Some(nodes)
}

async fn upgrade(nodes: &mut Nodes, id: u32) {
    nodes.cluster.stop(id).await;
    nodes.run_all().await;
}

async fn upgrade_all(nodes: &mut Nodes) {
    for id in nodes.cluster.ids() {
        upgrade(nodes, id).await;
    }
    for id in nodes.cluster.ids() {
        nodes.cluster.until_logged(id, ENABLED).await;
    }
}

/// The next node may stop after this. The health check could still give its verdict from before a restart this fast.
async fn until_reconnected(nodes: &Nodes) {
    let client = nodes.cluster.patient_client().await;
    for id in nodes.cluster.ids() {
        until_true("the node has its lease and all its links", async || {
            match client.inspect(NodeId(id), Inspect::Status).await {
                Ok(Inspection::Status(status)) => status.leased && status.peers.iter().all(|peer| peer.up),
                _ => false,
            }
        })
        .await;
    }
}

/// Upgrades a node while a client of another one runs transactions, none of which may fail.
async fn upgrade_under_load(nodes: &mut Nodes, id: u32) {
    let mut redis = nodes.connect(id % 3 + 1).await;
    let is_done = Cell::new(false);
    let load = async {
        while !is_done.get() {
            let reply = redis.last_reply(TRANSFER).await;
            assert!(reply.starts_with('[') && !reply.contains(char::is_alphabetic), "{reply}");
        }
    };
    let restart = async {
        nodes.cluster.stop(id).await;
        let accepts_ballots_at = Instant::now() + BALLOT_CEILING_STEP;
        nodes.run_all().await;
        until_reconnected(nodes).await;
        sleep_until(accepts_ballots_at).await;
        is_done.set(true);
    };
    tokio::join!(load, restart);
}

async fn assert_accepted_everywhere(nodes: &Nodes) {
    for id in nodes.cluster.ids() {
        nodes.cluster.until_logged(id, ENABLED).await;
        for database in [0, 5, 6] {
            let reply = nodes.connect_to(id, database).await.last_reply(TRANSFER).await;
            assert!(reply.starts_with('['), "node {id}, database {database}: {reply}");
        }
    }
}

#[tokio::test]
async fn the_cluster_file_keeps_the_behaviour_of_the_previous_release() {
    let Some(mut nodes) = start_previous_release(3).await else { return };
    nodes.set_bucket("db5", "r", "all").await;
    let file = nodes.cluster.path("cluster.toml");
    files::replace(&file, "partitions =", "transactional_databases = false\npartitions =");
    for id in 1..=3 {
        upgrade_under_load(&mut nodes, id).await;
    }
    assert_accepted_everywhere(&nodes).await;

    // The choice is stored, so it holds for a node without that file too.
    files::replace(&file, "transactional_databases = false\n", "");
    upgrade(&mut nodes, 1).await;
    assert_accepted_everywhere(&nodes).await;
}

#[tokio::test]
async fn a_property_that_is_set_beside_the_previous_release_keeps_its_behaviour() {
    let Some(mut nodes) = start_previous_release(3).await else { return };
    upgrade_under_load(&mut nodes, 1).await;
    cli(&nodes, "bucket set default resp_strict=false");
    for id in 2..=3 {
        upgrade_under_load(&mut nodes, id).await;
    }
    assert_accepted_everywhere(&nodes).await;
}

#[tokio::test]
async fn a_database_of_the_previous_release_refuses_what_is_not_atomic() {
    let Some(mut nodes) = start_previous_release(3).await else { return };
    upgrade_all(&mut nodes).await;
    let mut redis = nodes.connect(1).await;
    redis.expect(TRANSFER, REFUSED).await;
    redis.expect("MULTI; FLUSHDB; SET checking 1; EXEC", REFUSED).await;
    redis.expect("MULTI; MGET checking savings; EXEC", REFUSED).await;
    for command in [
        "RENAME checking other",
        "MSETNX a 1 b 2",
        "SUNION a b",
        "MOVE checking 1",
        "BLMOVE a b LEFT LEFT 0",
        "BLPOP a b 0",
    ] {
        redis.expect(command, "-ERR this database cannot use several keys atomically").await;
    }
    redis.expect("MGET checking savings", "[100, 0]").await;
    redis.expect("MULTI; INCR savings; DECR savings; EXEC", "[1, 0]").await;
    redis.expect("MSET a 1 b 2; DEL a b", "2").await;
    let Reply::Array(ranges) = redis.pipeline(&["CLUSTER SLOTS"]).await.remove(0) else { panic!("no slots") };
    assert_eq!(ranges.len(), 1, "each primary would count all keys");
    assert_eq!(cli(&nodes, "read checking"), "100\n");

    // One remedy accepts that database 1 is not atomic.
    let mut other = nodes.connect_to(2, 1).await;
    other.expect(TRANSFER, REFUSED).await;
    cli(&nodes, "bucket set db1 transactions=false");
    other.expect(TRANSFER, "[-1, 1]").await;

    // The other moves database 0 into a transactional bucket.
    cli(&nodes, "backup before");
    cli(&nodes, "bucket set db0 transactions=true");
    cli(&nodes, "restore before --bucket default --into db0");
    cli(&nodes, "bucket set default database_zero=db0 databases_on_demand=16");
    redis.expect_closed().await;
    nodes.connect(3).await.expect(TRANSFER, "[99, 1]").await;
    nodes.connect_to(3, 2).await.expect(TWO_KEYS, "OK").await;
    assert_eq!(cli_json(&nodes, "bucket get db1")["properties"]["transactions"], false);
}

/// Which of 60 keys the command has changed. `#` stands for a key's number.
async fn acknowledged(redis: &mut Redis, command: &str) -> Vec<bool> {
    let commands = Vec::from_iter((0..60).map(|key| command.replace('#', &key.to_string())));
    let replies = redis.ask_all(&commands).await.unwrap();
    replies.iter().map(|reply| matches!(reply, Reply::Status(_) | Reply::Integer(1))).collect()
}

#[tokio::test]
async fn both_sides_of_a_partition_never_take_the_same_key_of_the_previous_release() {
    let Some(mut nodes) = start_previous_release(5).await else { return };
    upgrade_all(&mut nodes).await;
    let mut minority = nodes.connect(4).await;
    minority.expect(TRANSFER, REFUSED).await;
    nodes.cluster.kill(&[1, 2, 3]);
    let first = acknowledged(&mut minority, "SET seat# ann").await;

    for id in [4, 5] {
        nodes.cluster.stop(id).await;
    }
    for id in 1..=3 {
        nodes.cluster.run(id);
    }
    nodes.cluster.wait_until_ready().await;
    let mut majority = nodes.connect(1).await;
    let has_leases = async || acknowledged(&mut majority, "SET other# value NX").await.contains(&true);
    until_true("the majority accepts conditional writes", has_leases).await;
    let second = acknowledged(&mut majority, "SET seat# bob NX").await;
    assert!(second.contains(&true));
    assert_eq!(first.iter().zip(&second).filter(|(first, second)| **first && **second).count(), 0);
}
