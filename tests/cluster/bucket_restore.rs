//! `kv-cli restore --bucket`.

use std::collections::BTreeMap;
use std::process::Stdio;

use ::redis::{Commands, pipe};
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use serde_json::Value;

use crate::cluster::backup_series::{back_up, fill};
use crate::cluster::from_redis::query;
use crate::cluster::rdb::kv;

const WRITES: &str = "SET string a; SET expiring b PXAT 4000000000000; INCRBY counter 7; HSET hash a 1 b 2; \
    HINCRBY hash n 3; SADD set a b c; SREM set b; ZADD zset 1.5 a 2 b; RPUSH list b a b; PEXPIREAT list 4000000000000; \
    XADD stream 1-1 f v; XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >; SET gone x; DEL gone";

/// The values of each key, without the times of their writes.
pub fn contents(nodes: &Nodes, bucket: &str) -> BTreeMap<String, Value> {
    let entry = |line| {
        let mut entry: Value = serde_json::from_str(line).unwrap();
        for value in entry["values"].as_array_mut().unwrap() {
            value["written_ms"].take();
            if value["type"] == "set" {
                value["value"].as_array_mut().unwrap().sort_by_key(Value::to_string);
            }
        }
        (entry["key"].as_str().unwrap().into(), entry["values"].take())
    };
    let exported = cli(nodes, &format!("export --bucket {bucket}"));
    exported.lines().map(entry).collect()
}

#[tokio::test]
async fn every_kind_of_bucket_is_copied_and_a_flush_is_undone() {
    let nodes = Nodes::start(3).await;
    for (database, kind) in [(1, "conflict=lww"), (2, "collections=merge"), (3, "transactions=true")] {
        let (bucket, copy, mut redis) = (format!("db{database}"), format!("db1{database}"), kv(&nodes, database));
        cli(&nodes, &format!("bucket set {bucket} {kind}"));
        WRITES.split("; ").for_each(|command| _ = query(&mut redis, command));
        if database != 2 {
            query(&mut redis, "HPEXPIREAT hash 4000000000000 FIELDS 1 a");
        }
        let (original, restore) = (contents(&nodes, &bucket), format!("restore series --bucket {bucket}"));
        assert_eq!(original.len(), 8);
        cli(&nodes, "backup series --series");
        query(&mut redis, "SADD set later");
        assert_reports(&nodes, &restore, false, "is not empty");

        assert_eq!(cli_json(&nodes, &format!("{restore} --into {copy}"))["keys"], 8);
        assert_eq!(contents(&nodes, &copy), original, "{kind}");
        let properties = |bucket| cli_json(&nodes, &format!("bucket get {bucket}"))["properties"].take();
        assert_eq!(properties(&copy), properties(&bucket));

        query(&mut redis, "FLUSHDB");
        cli(&nodes, &restore);
        assert_eq!(contents(&nodes, &bucket), original, "{kind}");
        let updated = pipe().incr("counter", 1).hincr("hash", "n", 1).sadd("set", &["a", "b"]).query(&mut redis);
        assert_eq!(updated, Ok((8, 4, 1)));

        pipe().del("list").set("expiring", "new").exec(&mut redis).unwrap();
        let mut expected = contents(&nodes, &bucket);
        expected.insert("list".into(), original["list"].clone());
        assert_eq!(cli_json(&nodes, &format!("{restore} --skip-existing"))["skipped"], 7);
        assert_eq!(contents(&nodes, &bucket), expected, "{kind}");
    }
}

#[tokio::test]
async fn siblings_and_metadata_are_kept_or_nothing_is_written() {
    let nodes = Nodes::start(1).await;
    for command in ["set cart a", "set cart b --sibling", "bucket set newest conflict=lww"] {
        cli(&nodes, command);
    }
    nodes.http(1).ask("PUT", "/buckets/default/keys/page", &["Content-Type: text/html"], "<p>").await;
    cli(&nodes, "backup plain");
    cli(&nodes, "restore plain --bucket default --into copy");
    let copy = contents(&nodes, "copy");
    assert!(copy["cart"][1]["value"] == "a" && !copy["page"][0]["metadata"].is_null(), "{copy:?}");
    assert_eq!(copy, contents(&nodes, "default"));

    assert_reports(&nodes, "restore plain --bucket typo", false, "no keys in bucket typo");
    assert_reports(&nodes, "restore plain --bucket default --into newest", false, "--drop-siblings");
    cli(&nodes, "restore plain --bucket default --into newest --drop-siblings");
    assert_eq!(cli(&nodes, "get cart --bucket newest"), "b\n");
}

#[tokio::test]
async fn concurrent_writes_are_never_replaced() {
    let (nodes, keys) = (Nodes::start(3).await, Vec::from_iter(0..1000));
    cli(&nodes, "bucket set db1 transactions=true");
    for (database, bucket) in [(0, "default"), (1, "db1")] {
        let mut redis = kv(&nodes, database);
        let () = redis.mset(&Vec::from_iter(keys.iter().map(|key| (key, "old")))).unwrap();
        cli(&nodes, "backup series --series");
        query(&mut redis, "FLUSHDB");
        let mut command = nodes.cli(&["restore", "series", "--bucket", bucket, "--skip-existing"]);
        let (mut restore, mut expected) = (command.stdout(Stdio::null()).spawn().unwrap(), vec!["old"; keys.len()]);
        for key in keys.iter().take_while(|_| restore.try_wait().unwrap().is_none()) {
            let () = redis.set(key, "new").unwrap();
            expected[*key] = "new";
        }
        assert!(restore.wait().unwrap().success());
        assert_eq!(redis.mget::<_, Vec<String>>(&keys).unwrap(), expected);
    }
}

#[tokio::test]
async fn a_full_bucket_is_restored_and_keeps_its_limit() {
    let nodes = Nodes::start(1).await;
    let max_bytes = |bucket: &str| cli_json(&nodes, &format!("bucket get {bucket}"))["properties"]["max_bytes"].take();
    for (database, kind) in [(1, "transactions=true"), (2, "conflict=siblings")] {
        let bucket = format!("db{database}");
        cli(&nodes, &format!("bucket set {bucket} {kind}"));
        fill(&nodes, database, 300);
        cli(&nodes, &format!("bucket set {bucket} max_bytes=10000"));
        cli(&nodes, "backup series --series");
        let original = (contents(&nodes, &bucket), max_bytes(&bucket));
        query(&mut kv(&nodes, database), "FLUSHDB");
        cli(&nodes, &format!("restore series --bucket {bucket}"));
        assert!((contents(&nodes, &bucket), max_bytes(&bucket)) == original, "{kind}");
    }

    // A run that is killed leaves this state.
    cli(&nodes, r#"coord set --force /kv/suspended-limits {"db1":10000}"#);
    cli(&nodes, "bucket set db1 max_bytes=none");
    cli(&nodes, "restore series --bucket db1 --skip-existing");
    assert_eq!(max_bytes("db1"), max_bytes("db2"));
}

#[tokio::test]
async fn nothing_is_written_if_a_key_exceeds_a_limit_of_the_target() {
    let source = Nodes::start(1).await;
    let target =
        Nodes::start_with(1, "[limits]\nkey_bytes_max = 50\nvalue_bytes_max = 2000\nobject_bytes_max = 9000\n").await;
    let restore = format!("restore {}", source.cluster.path("series").display());
    for (database, write, limit) in [
        (1, format!("SET large {}", "x".repeat(2001)), "value_bytes_max"),
        (2, format!("HSET large field {}", "x".repeat(2001)), "value_bytes_max"),
        (3, format!("RPUSH large{}", " 0123456789".repeat(1000)), "object_bytes_max"),
        (4, format!("SET {} value", "k".repeat(51)), "key_bytes_max"),
    ] {
        fill(&source, database, 30);
        query(&mut kv(&source, database), &write);
        back_up(&source, "");
        assert_reports(&target, &format!("{restore} --bucket db{database}"), false, limit);
    }
    assert_reports(&target, &restore, false, "key_bytes_max");
    assert!((1..=4).all(|database| contents(&target, &format!("db{database}")).is_empty()));

    cli(&target, "set large smaller --bucket db1");
    assert_eq!(cli_json(&target, &format!("{restore} --bucket db1 --skip-existing"))["keys"], 30);
}

#[tokio::test]
async fn a_database_in_use_gets_the_notifications_of_the_backup() {
    let source = Nodes::start_single_transactional().await;
    source.connect(1).await.expect("CONFIG SET notify-keyspace-events Ex", "OK").await;
    cli(&source, "backup monday");
    let target = Nodes::start_single_transactional().await;
    let mut redis = target.connect(1).await;
    redis.expect("SET a 1", "OK").await;
    cli(&target, &format!("restore {}", source.cluster.path("monday").display()));
    redis.expect("CONFIG GET notify-keyspace-events", "[notify-keyspace-events, xE]").await;
}
