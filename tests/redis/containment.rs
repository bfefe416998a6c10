//! Bugs that a request or a document triggers. The test build has planted ones, which these words trigger:
//!
//! | word | place |
//! |---|---|
//! | `plantedcommand` | a command with this last argument, after it has changed its key |
//! | `plantedtask` | a command over different keys of an ordinary bucket |
//! | `plantedstem` | the stemmer, for a query or a document |
//! | `plantedfield` | the extraction of an indexed field with this value |
//! | `plantedoverflow` | the same, with a stack overflow |

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{cli, cli_json};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until, until_true};

const ERROR: &str = "-ERR an internal error";
/// The script has written when its last call panics, and tries to go on.
const SCRIPT: &str = "EVAL \"redis.call('rpush', KEYS[1], 'b') pcall(redis.call, 'rpush', KEYS[1], 'plantedcommand') \
                      return 1\" 1 list";

/// The planted panics of commands, which behave alike in both kinds of bucket.
async fn check_commands(redis: &mut Redis) {
    redis.expect("SET string a; RPUSH list a", "1").await;
    let long_script = SCRIPT.replace("EVAL \"", "EVAL \"for i = 1, 300000 do end ");
    for commands in [
        "SET string plantedcommand",
        "APPEND string plantedcommand",
        "RPUSH list b plantedcommand",
        "LPOS list plantedcommand",
        "MULTI; RPUSH list b; RPUSH list plantedcommand; EXEC",
        SCRIPT,
        &long_script,
    ] {
        redis.expect(commands, ERROR).await;
        redis.expect("GET string", "a").await;
        redis.expect("LRANGE list 0 -1", "[a]").await;
    }
    let replies = redis.pipeline(&["RPUSH list b", "RPUSH list plantedcommand", "RPUSH list c"]).await;
    assert!(replies[1].to_string().starts_with(ERROR), "{replies:?}");
    redis.expect("EVAL \"return redis.call('lrange', KEYS[1], 0, -1)\" 1 list", "[a, b, c]").await;
}

async fn until_indexed(redis: &mut Redis, index: &str) -> String {
    until("the index is built", async || {
        Some(redis.last_reply(&format!("FT.INFO {index}")).await).filter(|info| info.contains("indexing, 0"))
    })
    .await
}

#[tokio::test]
async fn a_panic_in_an_ordinary_bucket_fails_only_its_request() {
    let mut nodes = Nodes::start(3).await;
    let redis = &mut nodes.connect(1).await;
    check_commands(redis).await;
    redis.expect("SUNION set plantedtask", ERROR).await;
    redis.expect("SUNIONSTORE list set plantedtask", "-UNKNOWN an internal error").await;
    redis.expect("LLEN list", "3").await;
    assert_eq!(nodes.cluster.ended(), None);
}

#[tokio::test]
async fn a_panic_in_a_transactional_bucket_changes_no_replica() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let leader = nodes.healthy_leader(0).await;
    let redis = &mut nodes.connect(GATEWAY).await;
    check_commands(redis).await;
    redis.expect("MSET string b other plantedcommand", ERROR).await;

    // A build, and then a write, leaves out the documents that it cannot index.
    redis.expect("HSET d:1 t good; HSET d:2 t \"good plantedstem\"; HSET d:3 t plantedfield n 1", "2").await;
    until_true("the index is created", async || redis.ask("FT.CREATE i PREFIX 1 d: SCHEMA t TEXT").await == "OK").await;
    assert_contains(&until_indexed(redis, "i").await, &["hash_indexing_failures, 2", "an internal error"]);
    redis.expect("HSET d:4 t good; HSET d:4 t \"good plantedstem\"; HSET d:3 t good", "0").await;
    redis.expect("FT.SEARCH i plantedstem", ERROR).await;
    redis.expect("MULTI; SET string b; FT.SEARCH i plantedstem; EXEC", ERROR).await;
    redis.expect("KV.QUORUM R 1; FT.SEARCH i plantedstem", ERROR).await;

    let log = nodes.cluster.log(leader);
    assert_contains(&log, &["kv::containment", "in rpush, at src/", "in an index task, at src/"]);
    assert!(!log.contains("planted"), "{log}");
    assert!(!nodes.http(leader).get("/metrics").await.text().contains("kv_contained_panics_total 0"));
    assert_contains(&cli(&nodes, "status"), &[&format!("Node {leader} has had"), "internal errors"]);
    assert_eq!(nodes.cluster.ended(), None);

    // A replica accepts a snapshot only if its data has the leader's digest.
    let follower = leader % 3 + 1;
    nodes.cluster.kill(&[follower]);
    nodes.cluster.wipe(follower);
    nodes.run_all().await;
    nodes.healthy_leader(0).await;
    for id in 1..=3 {
        let redis = &mut nodes.connect(id).await;
        let read = "KV.QUORUM R 1; MULTI; MGET string other; LRANGE list 0 -1; FT.SEARCH i good NOCONTENT; EXEC";
        let expected = "[[a, nil], [a, b, c], [2, d:1, d:3]]";
        until_true("the replica has the expected state", async || redis.last_reply(read).await == expected).await;
        assert!(!nodes.cluster.log(id).contains("damaged"), "{}", nodes.cluster.log(id));
    }
}

#[tokio::test]
async fn an_index_that_keeps_aborting_its_node_is_paused() {
    let mut nodes = Nodes::start_single_transactional().await;
    let redis = &mut nodes.connect(1).await;
    redis.expect("HSET d:1 t plantedoverflow; HSET e:1 t good", "1").await;
    until_true("indexes are enabled", async || redis.ask("FT.CREATE first PREFIX 1 x SCHEMA t TEXT").await == "OK")
        .await;
    let mut aborts = 0;
    until_true("the node stays up", async || {
        if nodes.cluster.take_exited().is_some() {
            aborts += 1;
            nodes.cluster.run(1);
        }
        // The build may abort the node before the definition is committed, which does not count for the next one.
        let Ok(mut redis) = Redis::dial(nodes.address(1)).await else { return false };
        let replies = redis.ask_all(&["FT.CREATE i PREFIX 1 d: SCHEMA t TEXT"]).await;
        replies.is_some() && nodes.cluster.log(1).contains("it pauses that index")
    })
    .await;
    assert!(aborts >= 3, "{aborts}");

    let redis = &mut nodes.connect(1).await;
    redis.expect("FT.SEARCH i *", "-ERR the index is paused").await;
    redis.expect("FT.CREATE other PREFIX 1 e: SCHEMA t TEXT", "OK").await;
    until_indexed(redis, "other").await;
    assert_contains(&cli(&nodes, "status"), &["paused the index i of bucket default", "redis-cli FT.DROPINDEX i"]);
    redis.expect("FT.DROPINDEX i; HGET d:1 t", "plantedoverflow").await;
    assert_eq!(cli_json(&nodes, "status")["internal_errors"], serde_json::json!([]));
    assert_eq!(nodes.cluster.ended(), None);
}
