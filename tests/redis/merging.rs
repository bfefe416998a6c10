//! Buckets with `collections = merge`, through every interface. Two nodes that run at different times stand for the
//! sides of a partition.

use std::collections::BTreeSet;

use bytes::Bytes;
use kv_test_support::cli::Cli;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::Redis;
use kv_test_support::wait::until;
use serde_json::json;

const JSON: &[&str] = &["Content-Type: application/json"];

/// A connection that needs no other node.
async fn alone(nodes: &Nodes, id: u32) -> Redis {
    let mut redis = nodes.connect(id).await;
    redis.expect("KV.QUORUM R 1 W 1", "OK").await;
    redis
}

/// Kills all nodes and starts this one.
async fn only(nodes: &mut Nodes, id: u32) -> Redis {
    until("the node has saved the bucket's mode", async || {
        let ring = std::fs::read(nodes.cluster.data(id).join("ring")).ok()?;
        String::from_utf8_lossy(&ring).contains("\"merge\"").then_some(())
    })
    .await;
    let running = Vec::from_iter(nodes.cluster.running.keys().copied());
    nodes.cluster.kill(&running);
    nodes.cluster.run(id);
    until("the node serves reads", async || {
        let mut redis = Redis::dial(nodes.address(id)).await.ok()?;
        let replies = redis.ask_all(&["KV.QUORUM R 1", "EXISTS none"]).await?;
        (replies[1].to_string() == "0").then_some(())
    })
    .await;
    alone(nodes, id).await
}

fn cli(nodes: &Nodes, arguments: &str) -> String {
    let (_, stdout, stderr) = Cli::of(&nodes.cluster).run(&Vec::from_iter(arguments.split(' ')));
    (stdout + &stderr).trim_end().into()
}

fn members(prefix: &str, count: u32) -> String {
    Vec::from_iter((0..count).map(|number| format!("{prefix}{number}"))).join(" ")
}

#[tokio::test]
async fn both_sides_keep_their_writes_through_a_backup_and_a_repair() {
    let mut nodes = Nodes::start(3).await;
    nodes.connect(1).await.expect("KV.QUORUM W 3; SADD atomic a", "1").await;
    nodes.enable_merging("default").await;
    let mut redis = nodes.connect(1).await;
    redis.expect(&format!("KV.QUORUM W 3; SADD big {}", members("old", 2000)), "2000").await;
    redis.expect("HSET cart apples 1 pears 1; ZADD board 10 ann; SET stock 100; SADD gone a; RPUSH jobs a", "1").await;

    let mut left = only(&mut nodes, 1).await;
    left.expect("SADD big left; SREM big old1 old2; SCARD big", "1999").await;
    left.expect("HINCRBY cart apples 2; HDEL cart pears; ZINCRBY board 1 ann; DEL gone; DECRBY stock 3", "97").await;
    left.expect("MULTI; INCR window; EXPIRE window 1000; EXEC", "[1, 1]").await;
    for exclusive in
        ["HSETNX cart x 1", "SPOP big", "ZADD board NX 1 x", "RPUSH jobs b", "SET lock a NX", "SADD atomic b"]
    {
        left.expect(exclusive, "-NOREPLICAS").await;
    }
    left.expect("EVAL \"return redis.call('incr', KEYS[1])\" 1 stock", "-NOREPLICAS").await;
    left.expect("SET plain a; EXPIRE plain 10", "-NOREPLICAS").await;

    let mut right = only(&mut nodes, 2).await;
    right.expect("SADD big right old2; SREM big old3; SCARD big", "2000").await;
    right.expect("HINCRBY cart apples 4; HSET cart pears 5; ZINCRBY board 2 ann; SADD gone b; DECR stock", "99").await;
    right.expect("MULTI; INCR window; EXPIRE window 2000; EXEC", "[1, 1]").await;

    nodes.run_all().await;
    // The replicas still differ, so the client has to join their copies.
    let backup = nodes.cluster.path("backup");
    assert!(!cli(&nodes, &format!("backup {}", backup.display())).contains("error"));
    let mut restored = Nodes::start(1).await;
    restored.enable_merging("default").await;
    assert!(!cli(&restored, &format!("restore {}", backup.display())).contains("error"));
    for (nodes, id) in [(&mut nodes, 3), (&mut restored, 1)] {
        let mut redis = nodes.connect(id).await;
        redis.expect("KV.QUORUM R ALL; SMISMEMBER big left right old0 old1 old2 old3", "[1, 1, 1, 0, 1, 0]").await;
        redis.expect("SCARD big", "2000").await;
        redis.expect("HMGET cart apples pears", "[7, 5]").await;
        redis.expect("ZSCORE board ann", "13").await;
        redis.expect("SMEMBERS gone", "[b]").await;
        redis.expect("MGET stock window", "[96, 2]").await;
        redis.expect("EXPIRE window 1500 GT", "0").await;
        redis.expect("HSETNX cart x 1; SMOVE big gone left; RENAME gone moved; SCARD moved", "2").await;
    }
}

#[tokio::test]
async fn a_ttl_outlasts_concurrent_writes() {
    let cases = [
        ("counter", "INCR @", "EXPIRE @ 1000", "INCR @"),
        ("string", "SET @ 1; SET @ 2", "INCR @; EXPIRE @ 1000", "INCR @"),
        ("integer", "SET @ 1", "INCR @", "EXPIRE @ 1000"),
        ("assigned", "INCR @", "SET @ 0 EX 1000", "INCR @"),
        ("shortened", "SADD @ a; EXPIRE @ 9000", "PEXPIRE @ 1000000", "SADD @ b"),
        ("hash", "HSET @ a 1 b 2", "EXPIRE @ 1000 NX", "HINCRBY @ a 1; HDEL @ b"),
        ("board", "ZADD @ 1 a", "MULTI; ZADD @ 2 b; EXPIRE @ 1000; EXEC", "ZINCRBY @ 1 a"),
        ("new", "DEL @", "SADD @ a; EXPIRE @ 1000", "SADD @ b"),
    ];
    let mut nodes = Nodes::start(3).await;
    nodes.enable_merging("default").await;
    let mut redis = nodes.connect(1).await;
    for (key, before, ..) in cases {
        redis.expect(&format!("KV.QUORUM W 3; {before}; PING").replace('@', key), "PONG").await;
    }
    let mut left = only(&mut nodes, 1).await;
    for (key, _, expire, _) in cases {
        left.expect(&format!("{expire}; EXISTS @").replace('@', key), "1").await;
    }
    let mut right = only(&mut nodes, 2).await;
    for (key, .., write) in cases {
        right.expect(&format!("{write}; EXISTS @").replace('@', key), "1").await;
    }
    nodes.run_all().await;
    let mut redis = nodes.connect(3).await;
    for (key, ..) in cases {
        redis.expect(&format!("KV.QUORUM R ALL; EXISTS {key}"), "1").await;
        redis.expect(&format!("EXPIRE {key} 2000 GT"), "1").await;
    }
    redis.expect("GET integer", "2").await;
}

/// Paged values that differ are read through the key's queue, whose claim would be granted by any majority.
#[tokio::test]
async fn a_read_of_all_replicas_sees_the_writes_of_each() {
    const KEYS: u32 = 24;
    let mut nodes = Nodes::start_with(3, "[anti_entropy]\nenabled = false").await;
    nodes.enable_merging("default").await;
    let mut redis = nodes.connect(1).await;
    for key in 0..KEYS {
        redis.expect(&format!("KV.QUORUM W 3; SADD set{key} {}", members("old", 1000)), "1000").await;
    }
    for id in 1..=3 {
        let mut side = only(&mut nodes, id).await;
        for key in 0..KEYS {
            side.expect(&format!("SADD set{key} node{id}"), "1").await;
        }
    }
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("KV.QUORUM R ALL", "OK").await;
    for key in 0..KEYS / 3 {
        redis.expect(&format!("SMISMEMBER set{key} node1 node2 node3"), "[1, 1, 1]").await;
        redis.expect(&format!("SREM set{} node1 node2 node3", KEYS / 3 + key), "3").await;
    }
    nodes.set_bucket("default", "collections", "atomic").await;
    for key in 2 * KEYS / 3..KEYS {
        redis.expect(&format!("SCARD set{key}"), "1003").await;
    }
}

#[tokio::test]
async fn a_key_keeps_its_mode() {
    let mut nodes = Nodes::start(3).await;
    nodes.enable_merging("default").await;
    nodes.connect(1).await.expect("KV.QUORUM W 3; INCR counter; SADD set a", "1").await;
    only(&mut nodes, 1).await.expect("SADD set b; INCR counter", "2").await;
    nodes.run_all().await;
    nodes.set_bucket("default", "collections", "atomic").await;
    let mut redis = nodes.connect(2).await;
    redis.expect("KV.QUORUM R 3 W 3; SADD set c; INCR counter; MGET counter; TYPE counter", "string").await;
    redis.expect("GET counter", "3").await;
    assert_eq!(redis.sorted("SMEMBERS set").await, ["a", "b", "c"]);
    redis.expect("APPEND counter 0; INCR counter", "31").await;
}

#[tokio::test]
async fn the_typed_operations_take_quorums() {
    let mut nodes = Nodes::start(3).await;
    nodes.enable_merging("shop").await;
    assert_eq!(cli(&nodes, "counter add visits -2 --bucket shop --w 3"), "-2");
    only(&mut nodes, 1).await;
    let client = nodes.cluster.client().await;
    let (counter, set) = (client.counter("visits").bucket("shop"), client.set("tags").bucket("shop").r(1).w(1));
    assert!(counter.increment(1).await.is_err_and(|error| !error.outcome_unknown()));
    assert_eq!(counter.r(1).w(1).increment(5).await.unwrap(), 3);
    assert_eq!((set.add(["a", "b"]).await.unwrap(), set.remove(["a", "c"]).await.unwrap()), (2, 1));
    assert_eq!(set.members().await.unwrap(), BTreeSet::from([Bytes::from("b")]));
    let map = client.map("tags").bucket("shop").r(1).w(1);
    assert!(map.entries().await.unwrap_err().is_wrong_type());
    assert!(map.insert([("a", "b")]).await.unwrap_err().is_wrong_type());

    for (arguments, expected) in [
        ("map put ann city Oslo", "1"),
        ("map add ann visits 2", "2"),
        ("map put ann x y", "1"),
        ("map remove ann x z", "1"),
        ("map get ann", "city\tOslo\nvisits\t2"),
        ("sets add tags c", "1"),
        ("sets get tags", "b\nc"),
        ("counter get visits", "3"),
        ("counter get missing", "0"),
    ] {
        assert_eq!(cli(&nodes, &format!("{arguments} --bucket shop --r 1 --w 1")), expected);
    }
    assert!(cli(&nodes, "sets add tags d --bucket shop").contains("--r 1"));
}

#[tokio::test]
async fn riak_data_types_are_the_same_keys() {
    let mut nodes = Nodes::start(3).await;
    let http = nodes.http(1);
    assert_eq!(http.ask("PUT", "/types/sets/props", JSON, r#"{"props":{"datatype":"hll"}}"#).await.status, 400);
    assert_eq!(http.ask("PUT", "/types/sets/props", JSON, r#"{"props":{"datatype":"set"}}"#).await.status, 204);
    let (set, map) = ("/types/sets/buckets/b/datatypes/k", "/buckets/default/datatypes/ann");
    assert_eq!(http.get(set).await.json(), json!({ "type": "set", "error": "notfound" }));
    let post = async |path: &str, body: serde_json::Value| http.ask("POST", path, JSON, body.to_string()).await;

    let update = json!({ "update": { "city_register": "Oslo", "visits_counter": 2, "new_flag": "enable" } });
    assert_eq!(post(map, update).await.status, 204);
    nodes.connect(2).await.expect("HINCRBY ann visits_counter 1; HGET ann city", "Oslo").await;
    assert_eq!(
        http.get(map).await.json()["value"],
        json!({ "city_register": "Oslo", "visits_counter": 3, "new_flag": true })
    );
    let nested = post(map, json!({ "update": { "tags_set": { "add": "a" } } })).await;
    assert!(nested.status == 400 && nested.text().contains("not supported"), "{}", nested.text());
    assert_eq!(post(map, json!({ "increment": 1 })).await.status, 409);
    assert_eq!(post("/buckets/default/counters/n?returnvalue=true", json!(4)).await.text(), "4");
    assert_eq!(http.get("/buckets/default/datatypes/n").await.json(), json!({ "type": "counter", "value": 4 }));

    let read = post(&format!("{set}?returnbody=true&w=3"), json!({ "add_all": ["a", "b"] })).await.json();
    only(&mut nodes, 1).await;
    let set = format!("{set}?r=1&w=1&returnbody=true");
    assert_eq!(post(&set, json!({ "add": "a" })).await.status, 200);
    // The context has not seen the second add of "a".
    let removal = json!({ "remove_all": ["a", "b"], "context": read["context"] });
    assert_eq!(post(&set, removal).await.json()["value"], json!(["a"]));
}
