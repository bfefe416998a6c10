//! The databases of a new cluster, the choice of another kind, and the tools that must know database 0's bucket.

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Reply, encode};
use kv_test_support::wait::until_true;

use super::{TWO_KEYS, prepare, start};

#[tokio::test]
async fn each_database_is_created_by_its_first_write_and_bare_keys_stay_ordinary() {
    let mut nodes = start(3).await;
    assert_contains(&cli(&nodes, "write foo bar 3"), &["held by node 1, 2, 3"]);
    let mut redis = nodes.connect(1).await;
    redis.expect("EXISTS foo", "0").await;
    let status = cli_json(&nodes, "status");
    assert_eq!(status["transactional_buckets"], serde_json::json!([]));
    assert_eq!(status["database_zero"], "db0");
    assert_contains(&cli(&nodes, "status"), &["Redis database 0 is the bucket db0"]);

    // A majority is enough to create a database.
    nodes.cluster.kill(&[3]);
    until_true("the coordination service has a leader", async || redis.last_reply("DBSIZE").await == "0").await;
    redis.expect(&format!("{TWO_KEYS}; SELECT 15; {TWO_KEYS}"), "OK").await;
    assert_eq!(cli(&nodes, "read two --bucket db0"), "2\n");
    assert_eq!(cli(&nodes, "read foo 2"), "bar\n");
    let buckets = &cli_json(&nodes, "bucket list")["buckets"];
    assert!(buckets["default"]["database"].is_null());
    for (name, database) in [("db0", 0), ("db15", 15)] {
        assert_eq!(buckets[name]["database"], database);
        assert_eq!(buckets[name]["transactions"], true);
        assert_eq!(buckets[name]["read_lease"], false);
    }
}

#[tokio::test]
async fn a_kind_of_the_default_bucket_makes_it_database_0() {
    for (key, is_zero_transactional, are_others_transactional) in [
        ("transactional_databases = true", true, true),
        ("transactional_databases = false", false, false),
        ("buckets.default.transactions = true", true, true),
        ("buckets.default.transactions = false", false, true),
        ("buckets.default.collections = 'merge'", false, false),
    ] {
        let mut nodes = prepare(1);
        files::replace(&nodes.cluster.path("cluster.toml"), "partitions =", &format!("{key}\npartitions ="));
        nodes.run_all().await;
        cli(&nodes, "write foo bar");
        nodes.connect(1).await.expect("GET foo", "bar").await;
        for (database, is_transactional) in [(0, is_zero_transactional), (1, are_others_transactional)] {
            let mut redis = nodes.connect_to(1, database).await;
            assert_eq!(redis.last_reply(TWO_KEYS).await == "OK", is_transactional, "{key}: database {database}");
            redis.expect("MULTI; SET a 1; SET b 2; EXEC", "[OK, OK]").await;
        }
    }
}

#[tokio::test]
async fn an_empty_database_can_get_another_kind() {
    let nodes = start(3).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET key value", "OK").await;
    assert_reports(&nodes, "bucket set db0 collections=merge", false, "it is not empty");
    redis.expect("GET key", "value").await;
    redis.expect("DEL key", "1").await;
    assert_reports(&nodes, "bucket set db0 collections=merge w=9", false, "must be from 1 to n");
    // Database 0 has been used, and the others have not.
    for (database, properties, is_transactional) in [
        (0, "collections=merge", false),
        (1, "collections=merge r=1", false),
        (2, "transactions=false", false),
        (3, "locality=zone", false),
        (4, "w=all", true),
    ] {
        let set = cli_json(&nodes, &format!("bucket set db{database} {properties}"));
        assert_eq!(set["properties"]["transactions"], is_transactional, "{properties}");
        assert_eq!(set["properties"]["collections"] == "merge", properties.contains("merge"));
        nodes.connect_to(2, database).await.expect("MULTI; SADD a 1; SADD b 2; EXEC", "[1, 1]").await;
    }
}

#[tokio::test]
async fn notifications_are_set_for_all_databases() {
    let nodes = start(3).await;
    nodes.connect_to(1, 1).await.expect("SET used 1", "OK").await;
    nodes.connect(1).await.expect("CONFIG SET notify-keyspace-events E$", "OK").await;
    let mut subscriber = nodes.connect(2).await;
    subscriber.expect("PSUBSCRIBE __keyevent@*", "[psubscribe, __keyevent@*, 1]").await;
    for database in [0, 1, 2] {
        nodes.connect_to(3, database).await.expect("SET key value", "OK").await;
        subscriber.expect_next(&format!("[pmessage, __keyevent@*, __keyevent@{database}__:set, key]")).await;
    }
}

#[tokio::test]
async fn cluster_clients_get_one_primary_before_and_after_the_first_write() {
    let nodes = start(3).await;
    let mut redis = nodes.connect(2).await;
    for _ in 0..2 {
        let Reply::Array(ranges) = redis.pipeline(&["CLUSTER SLOTS"]).await.remove(0) else { panic!("no slots") };
        assert_eq!(ranges.len(), 1);
        redis.expect("SET key value", "OK").await;
    }
}

#[tokio::test]
async fn an_rdb_file_has_database_0_whichever_bucket_that_is() {
    let source = start(1).await;
    source.connect(1).await.expect("SET key redis", "OK").await;
    cli(&source, "write key native");
    let file = source.cluster.path("dump.rdb").display().to_string();
    cli(&source, &format!("export --format rdb --output {file}"));
    for (target, bucket) in [(start(1).await, "db0"), (Nodes::start(1).await, "default")] {
        cli(&target, &format!("import {file}"));
        target.connect(1).await.expect("GET key", "redis").await;
        assert_eq!(cli(&target, &format!("read key --bucket {bucket}")), "redis\n");
    }
}

#[tokio::test]
async fn a_restore_gives_redis_clients_the_database_0_of_the_backup() {
    let shared = Nodes::start(1).await;
    cli(&shared, "bucket set db2 collections=merge");
    let separate = start(1).await;
    for source in [&shared, &separate] {
        source.connect(1).await.expect("SET key restored; SELECT 2; SADD cart apples", "1").await;
        cli(source, "backup backup");
    }
    for (source, target) in [(&shared, start(1).await), (&separate, Nodes::start(1).await)] {
        let restore = format!("restore {}", source.cluster.path("backup").display());
        let mut redis = target.connect(1).await;
        redis.expect("SET own value", "OK").await;
        assert_reports(&target, &restore, false, "nothing was restored: Redis database 0 is the bucket");
        redis.expect("DEL own", "1").await;

        // A blocked client must not keep waiting in the former bucket.
        redis.send(&encode("BLPOP jobs 0")).await;
        target.wait_for_blocked_clients(1, 1).await;
        cli(&target, &restore);
        redis.expect_closed().await;
        target.connect(1).await.expect("GET key", "restored").await;
        target.connect_to(1, 2).await.expect("SMEMBERS cart", "[apples]").await;
        let kind = |nodes| {
            let properties = &cli_json(nodes, "bucket get db2")["properties"];
            [properties["transactions"].clone(), properties["collections"].clone()]
        };
        assert_eq!(kind(&target), kind(source));
    }
}

#[tokio::test]
async fn a_restored_database_0_keeps_its_kind_and_its_notifications() {
    let source = Nodes::start_single_transactional().await;
    source.connect(1).await.expect("SET key restored", "OK").await;
    cli(&source, "backup backup");
    let restore = format!("restore {}", source.cluster.path("backup").display());
    for options in ["", " --data-only"] {
        let target = start(1).await;
        target.connect(1).await.expect("CONFIG SET notify-keyspace-events Ex", "OK").await;
        assert_reports(&target, &format!("{restore} --bucket default"), false, "Add --into db0");
        cli(&target, "write native value");
        assert_reports(&target, &format!("{restore}{options}"), false, "that bucket is ordinary and has keys");
        cli(&target, "delete native");
        cli(&target, &format!("{restore}{options}"));
        let mut redis = target.connect(1).await;
        redis.expect(&format!("{TWO_KEYS}; GET key"), "restored").await;
        redis.expect("CONFIG GET notify-keyspace-events", "[notify-keyspace-events, xE]").await;
    }
}

#[tokio::test]
async fn a_restore_refuses_siblings_that_an_unused_database_would_not_keep() {
    let source = Nodes::start(1).await;
    cli(&source, "write cart apples --bucket db3 --sibling");
    cli(&source, "write cart pears --bucket db3 --sibling");
    cli(&source, "backup backup");
    let target = start(1).await;
    let restore = format!("restore {}", source.cluster.path("backup").display());
    assert_reports(&target, &restore, false, "transactional buckets cannot store: db3");
    cli(&target, "bucket set db3 transactions=false");
    cli(&target, &restore);
    assert_eq!(cli_json(&target, "read cart --bucket db3")["values"].as_array().unwrap().len(), 2);
}

#[tokio::test]
async fn resetting_the_default_bucket_keeps_the_databases() {
    let nodes = start(1).await;
    nodes.connect(1).await.expect("SET key value", "OK").await;
    assert_eq!(nodes.http(1).ask("DELETE", "/buckets/default/props", &[], b"").await.status, 204);
    nodes.connect(1).await.expect("GET key", "value").await;
    nodes.connect_to(1, 1).await.expect(TWO_KEYS, "OK").await;
    assert!(!nodes.cluster.log(1).contains("closing all Redis connections"));
}
