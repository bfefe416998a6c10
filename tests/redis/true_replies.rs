//! Replies that a program may act on are measured, or else they are errors or absent.

use kv_test_support::assertions::assert_contains;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_true;

const LIBRARY: &str = "#!lua name=jobs\nredis.register_function('tell', function(keys, args) \
                       return redis.call('publish', args[1], 'm') end)";

/// Subscribes through the addresses in turn, and checks what scripts count through the first.
async fn assert_scripts_count_receivers(addresses: &[&str], database: u32) {
    let mut redis = Redis::connect(addresses[0]).await;
    redis.expect(&format!("SELECT {database}"), "OK").await;
    let load = ["FUNCTION", "LOAD", "REPLACE", LIBRARY].map(|word| format!("${}\r\n{word}\r\n", word.len()));
    redis.send(format!("*4\r\n{}", load.concat()).as_bytes()).await;
    redis.expect_next("jobs").await;
    let queue = "EVAL \"local n = redis.call('publish', 'jobs', 'm') \
                 if n == 0 then redis.call('rpush', KEYS[1], 'm') end return n\" 1 backlog";
    redis.expect(&format!("DEL backlog; {queue}"), "0").await;

    let mut subscribers = vec![];
    let subscriptions = ["SUBSCRIBE jobs", "SUBSCRIBE jobs", "PSUBSCRIBE j*", "SSUBSCRIBE jobs", "PSUBSCRIBE x?"];
    for (subscription, address) in subscriptions.into_iter().zip(addresses.iter().cycle()) {
        subscribers.push_mut(Redis::connect(address).await).last_reply(subscription).await;
    }
    redis.expect(queue, "3").await;
    redis.expect("LLEN backlog", "1").await;
    // A script that has run twice for its count has published once.
    redis.expect("PUBLISH jobs next", "3").await;
    subscribers[1].expect_next("[message, jobs, m]").await;
    subscribers[1].expect_next("[message, jobs, next]").await;

    for (script, count) in [
        ("return redis.call('spublish', 'jobs', 'm')", "1"),
        ("return redis.pcall('publish', 'junk', 'm')", "1"),
        ("return redis.call('publish', 'nobody', 'm')", "0"),
        ("return select(2, pcall(redis.call, 'publish', 'jobs', 'm'))", "3"),
        ("redis.call('publish', 'jobs', 'm') return {redis.call('publish', 'x1', 'm')}", "[1]"),
        ("return redis.call('publish', 'j' .. math.random(1e9) .. redis.call('time')[2], 'm')", "1"),
        ("local n = 0 for i = 1, 200 do n = n + redis.call('publish', 'x' .. i, 'm') end return n", "9"),
    ] {
        redis.expect(&format!("EVAL \"{script}\" 0"), count).await;
        redis.expect(&format!("EVAL \"{script}\" 1 key"), count).await;
    }
    redis.expect("FCALL tell 0 jobs", "3").await;
    redis.expect("MULTI; PUBLISH jobs m; SPUBLISH jobs m; FCALL tell 0 junk; EXEC", "[3, 1, 1]").await;
    let pipeline = ["FCALL tell 1 key jobs", "INCR runs", "FCALL tell 1 key jobs", "FCALL tell 1 key junk"].repeat(2);
    let replies = Vec::from_iter(redis.pipeline(&pipeline).await.iter().map(ToString::to_string));
    assert_eq!(replies, ["3", "1", "3", "1", "3", "2", "3", "1"]);
    let calls = String::from_iter((0..100).map(|number| format!("FCALL tell 1 key j{number}; ")));
    redis.expect(&format!("MULTI; {calls}EXEC"), &format!("[{}]", ["1"; 100].join(", "))).await;

    subscribers[3].expect_next("[smessage, jobs, m]").await;
    subscribers[4].send(b"PUNSUBSCRIBE\r\n").await;
    while !subscribers[4].next().await.to_string().contains("punsubscribe") {}
    redis.expect("FCALL tell 0 x1", "0").await;
    drop(subscribers);
    until_true("the subscribers are gone", async || {
        redis.last_reply("MULTI; FCALL tell 0 jobs; SPUBLISH jobs m; EXEC").await == "[0, 0]"
    })
    .await;
}

#[tokio::test]
async fn scripts_count_receivers_on_one_node_as_in_redis() {
    if let Some(reference) = RedisServer::start_named("KV_REDIS_8").await {
        assert_scripts_count_receivers(&[&reference.address], 0).await;
    }
    let nodes = Nodes::start_single_transactional().await;
    for database in [0, 1] {
        assert_scripts_count_receivers(&[nodes.address(1)], database).await;
    }
}

#[tokio::test]
async fn scripts_count_the_receivers_on_all_nodes() {
    let nodes = Nodes::start_transactional(&[0]).await;
    for database in [0, 1] {
        assert_scripts_count_receivers(&[GATEWAY, 1, 2, 3].map(|id| nodes.address(id)), database).await;
    }
}

#[tokio::test]
async fn what_a_node_does_not_measure_is_an_error_or_absent() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    for database in [1, 0] {
        redis.expect(&format!("SELECT {database}; OBJECT IDLETIME key"), "nil").await;
        redis.expect("SET key 1; OBJECT IDLETIME key", "-ERR idle time not tracked").await;
    }
    redis.expect("COMMANDLOG GET 1 LARGE-REQUEST", "-ERR KV does not log").await;
    let keyspace = redis.last_reply("EXPIRE key 1000; INFO keyspace").await;
    assert_contains(&keyspace, &[r"db0:keys=1,expires=1\r\n", "db1:keys=1,expires=0,avg_ttl=0"]);
}

#[tokio::test]
async fn a_transactional_database_counts_its_expired_keys() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET a 1 PX 20; SET b 1 PX 20; SET c 1; DEL c", "1").await;
    until_true("the keys have expired", async || redis.last_reply("GET a; DBSIZE").await == "0").await;
    assert_contains(&redis.last_reply("INFO stats").await, &[r"expired_keys:2\r\n"]);
}

#[tokio::test]
async fn client_list_shows_the_input_that_a_connection_holds() {
    let nodes = Nodes::start_single_transactional().await;
    let mut blocked = nodes.block(1, "BLPOP list 0").await;
    blocked.send(b"PING\r\n").await;
    let mut redis = nodes.connect(1).await;
    until_true("the command is buffered", async || redis.last_reply("CLIENT LIST").await.contains(" qbuf=6 ")).await;
}
