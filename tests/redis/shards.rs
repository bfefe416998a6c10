//! Transactional buckets with several shards. With six, the tags `b` and `f` are in shard 1, `c` in 2 and `a` in 5.

use std::cell::Cell;
use std::collections::BTreeMap;

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::inspection::counter;
use kv_test_support::nodes::{GATEWAY, Nodes, TIMING};
use kv_test_support::programs::{Release, run};
use kv_test_support::resp::{Redis, Reply, encode, leaves};
use kv_test_support::wait::{until_ok, until_true};
use kv_wire::handshake::VERSIONS;
use serde_json::Value;

use super::modules::until_enabled;

/// Returns the names in order.
pub async fn fill(redis: &mut Redis, count: usize) -> Vec<String> {
    let names = Vec::from_iter((0..count).map(|number| format!("key{number:04}")));
    let pairs = String::from_iter(names.iter().map(|name| format!(" {name} {name}")));
    redis.expect(&format!("MSET{pairs}"), "OK").await;
    names
}

/// The names of [`fill`] in order.
pub async fn scan(redis: &mut Redis) -> Vec<String> {
    scan_with(redis, "").await
}

/// Like [`scan`], with further options of `SCAN`.
pub async fn scan_with(redis: &mut Redis, options: &str) -> Vec<String> {
    let mut names = vec![];
    let mut cursor = "0".to_owned();
    loop {
        let reply = redis.pipeline(&[format!("SCAN {cursor} MATCH key* {options}")]).await.remove(0);
        assert!(matches!(reply, Reply::Array(_)), "{reply}");
        let mut page = leaves(&reply);
        cursor = page.remove(0);
        names.extend(page);
        if cursor == "0" {
            names.sort();
            return names;
        }
    }
}

/// Waits until each shard has all its voters and its preferred leader, and returns their reports.
pub async fn balanced(nodes: &Nodes) -> Vec<Value> {
    until_ok("the shards have their preferred leaders", async || {
        let report = nodes.cluster.cli("bucket shards default")?;
        let shards = report["shards"].as_array().unwrap();
        let is_settled = |shard: &Value| shard["group"]["leader"] == shard["nodes"][0] && shard["group"]["voters"] == 3;
        if shards.iter().all(is_settled) { Ok(shards.clone()) } else { Err(report.to_string()) }
    })
    .await
}

/// How often each of the nodes occurs.
pub fn counts<'a>(nodes: impl Iterator<Item = &'a Value>) -> Vec<usize> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        *counts.entry(node.as_u64()).or_default() += 1;
    }
    counts.into_values().collect()
}

#[tokio::test]
async fn a_transaction_has_one_slot_and_other_commands_span_all() {
    let nodes = Nodes::start_sharded(4, 6, TIMING).await;
    let mut redis = nodes.connect(1).await;
    let cross_slot = "-CROSSSLOT Keys in request don't hash to the same slot: 'b' and 'f'";
    for (commands, expected) in [
        ("MSET a 1 b 2 c 3 a 4; MGET c nothing a b", "[3, nil, 4, 2]"),
        ("MSET a 5 \"\" 5", "-ERR"),
        ("INCR a; INCR b; MGET a b", "[5, 3]"),
        ("RENAME b f", cross_slot),
        ("BLPOP b f 0", cross_slot),
        ("WATCH b; MULTI; SET f 1; EXEC", cross_slot),
        ("EVAL \"redis.call('incr', 'b') redis.pcall('incr', 'f')\" 0", cross_slot),
        ("MULTI; INCR b; EVAL redis.call('get','f') 0; EXEC", cross_slot),
        ("EVAL redis.call('flushdb') 0", "-CROSSSLOT a command on all keys"),
        ("EVAL return(redis.call('incr','b')) 0", "4"),
        ("MULTI; EVAL return(redis.call('incr','a')) 0; EXEC", "[6]"),
        ("WAIT 2 0", "2"),
        ("DEL a b c f", "3"),
        ("RANDOMKEY", "nil"),
    ] {
        redis.expect(commands, expected).await;
    }
    let mut waiter = nodes.block(2, "BLPOP {a}1 {a}2 0").await;
    redis.expect("RPUSH {a}2 job", "1").await;
    waiter.expect_next("[{a}2, job]").await;

    let names = fill(&mut redis, 3000).await;
    assert_eq!(scan(&mut waiter).await, names);
    assert_eq!(redis.sorted("KEYS *").await, names);
    assert_eq!(cli(&nodes, "keys").lines().count(), names.len());
    assert_eq!(nodes.http(3).get("/buckets/default/keys/key0007").await.text(), "key0007");
    assert_contains(nodes.http(3).get("/metrics").await.text(), &["kv_transactional_keys{bucket=\"default\"} 3000"]);
    assert_eq!(cli_json(&nodes, "status")["transactional_buckets"][0]["keys"], 3000);
    redis.expect("FLUSHDB; DBSIZE", "0").await;

    // After the start, leaders move to their preferred nodes, and each handover invalidates the whole cache.
    balanced(&nodes).await;
    let mut cache = nodes.connect(3).await;
    cache.expect("HELLO 3; CLIENT TRACKING ON", "OK").await;
    waiter.pipeline(&["CONFIG SET notify-keyspace-events Ex", "SUBSCRIBE __keyevent@0__:expired"]).await;
    for name in ["a", "b"] {
        cache.send(&encode("MGET a b")).await;
        skip_invalidations_until(&mut cache, |reply| reply == "[nil, nil]").await;
        redis.expect(&format!("SET {name} 1 PX 1"), "OK").await;
        waiter.expect_next(&format!("[message, __keyevent@0__:expired, {name}]")).await;
        let covers_name = |push: &str| push == "[\"invalidate\", nil]" || push.contains(&format!("\"{name}\""));
        skip_invalidations_until(&mut cache, covers_name).await;
    }
}

/// An election in any shard can add an invalidation of all keys, which the names from other shards then follow.
async fn skip_invalidations_until(cache: &mut Redis, is_expected: impl Fn(&str) -> bool) {
    loop {
        let message = cache.next().await.to_string();
        if is_expected(&message) {
            return;
        }
        assert!(message.starts_with("[\"invalidate\""), "{message}");
    }
}

#[tokio::test]
async fn clients_find_leaders_that_are_spread_evenly_and_return() {
    let mut nodes = Nodes::start_sharded(3, 6, TIMING).await;
    nodes.cluster.stop(2).await;
    nodes.run_all().await;
    let shards = balanced(&nodes).await;
    assert_eq!(counts(shards.iter().map(|shard| &shard["nodes"][0])), [2; 3]);
    let leader = |shard: &Value| shard["nodes"][0].as_u64().unwrap() as u32;
    let slots = nodes.connect(1).await.last_reply("CLUSTER SLOTS").await;
    for shard in &shards {
        let address = nodes.address(leader(shard)).replace(':', ", ");
        assert_contains(&slots, &[&format!("[{}, {}, [{address}", shard["slots"]["first"], shard["slots"]["last"])]);
    }
    let client = nodes.cluster.patient_client().await;
    for number in 0..20 {
        client.put(format!("{{a}}{number}"), "value").await.unwrap();
    }
    assert_eq!(counter(&client, leader(&shards[5]), "writes").await, 20);
    assert_contains(&cli(&nodes, "locate {a}1"), &["slot 15495, shard 5"]);
    let mut redis = nodes.connect(1).await;
    for number in 0..17 {
        redis.expect(&format!("SETRANGE {{a}}{number} 1000000 x"), "1000001").await;
    }
    assert_contains(&cli(&nodes, "status"), &["6 of 6 shards", "far more data in shard 5"]);
}

#[tokio::test]
async fn the_number_of_shards_changes_while_empty_or_by_a_restore() {
    let nodes = Nodes::start_sharded(3, 1, TIMING).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("MSET a 1 b 2; RENAME a {a}1; RENAME b c; MULTI; DEL {a}1; GET b; EXEC", "[1, nil]").await;
    assert_eq!(cli_json(&nodes, "bucket shards default")["cross_slot_transactions"], 2);
    assert_reports(&nodes, "bucket set default shards=6", false, "2 of its transactions, scripts or commands used");
    assert_reports(&nodes, "bucket set default shards=257", false, "from 1 to 256");
    assert_reports(&nodes, "bucket set db1 shards=2", false, "needs transactions=true");
    redis.expect("DEL c", "1").await;
    cli(&nodes, "bucket set default shards=6");
    redis.expect("SET a 1", "OK").await;
    assert_reports(&nodes, "bucket set default shards=1", false, "can only grow to a multiple of its 6");
    assert_reports(&nodes, "bucket set default transactions=false", false, "keeps transactions=true");
    let names = fill(&mut redis, 500).await;

    cli(&nodes, "backup copy");
    cli(&nodes, "bucket set db1 transactions=true shards=4");
    for (database, shards) in [(1, 4), (2, 6)] {
        cli(&nodes, &format!("restore copy --bucket default --into db{database}"));
        assert_eq!(cli_json(&nodes, &format!("bucket get db{database}"))["properties"]["shards"], shards);
        assert_eq!(scan(&mut nodes.connect_to(2, database).await).await, names);
    }
    let other = Nodes::start_sharded(1, 3, TIMING).await;
    cli(&other, &format!("restore {}", nodes.cluster.path("copy").display()));
    assert_eq!(cli_json(&other, "bucket get default")["properties"]["shards"], 3);
    assert_eq!(scan(&mut other.connect(1).await).await, names);

    redis.expect("FLUSHALL", "OK").await;
    cli(&nodes, "bucket set default shards=1");
    cli(&nodes, "bucket set db1 transactions=false");
    redis.expect("MSETNX a 1 b 2", "1").await;
}

#[tokio::test]
async fn a_write_during_a_change_of_shards_is_kept_or_refused() {
    let nodes = Nodes::start_sharded(3, 6, TIMING).await;
    let client = nodes.cluster.patient_client().await;
    let mut redis = nodes.connect(2).await;
    for shards in 2..8 {
        let has_ended = Cell::new(false);
        let change = async {
            _ = client.set_bucket("default", [("shards", shards.to_string().as_str())]).await;
            has_ended.set(true);
        };
        let write = async {
            while !has_ended.get() {
                if redis.last_reply("SET a 1").await == "OK" {
                    redis.expect("DEL a", "1").await;
                }
            }
        };
        tokio::join!(change, write);
        until_true("every shard serves", async || redis.last_reply("DBSIZE").await == "0").await;
    }
}

#[tokio::test]
async fn max_bytes_applies_to_all_shards_together() {
    let nodes = Nodes::start_sharded(3, 6, TIMING).await;
    cli(&nodes, "bucket set default max_bytes=100kB");
    let mut redis = nodes.connect(1).await;
    for number in 0..90 {
        redis.expect(&format!("SETRANGE {{a}}{number} 999 x"), "1000").await;
    }
    redis.expect("SET c 1; SETRANGE b 19999 x", "20000").await;
    until_true("the bucket is full", async || redis.last_reply("SET c 1").await.starts_with("-OOM")).await;
    cli(&nodes, "bucket set default eviction=lru");
    until_ok("the shard with the oldest keys has evicted the excess", async || {
        let bytes = cli_json(&nodes, "status")["transactional_buckets"][0]["bytes"].as_u64().unwrap();
        if (95_000..=100_000).contains(&bytes) { Ok(()) } else { Err(bytes) }
    })
    .await;
    redis.expect("EXISTS b c", "2").await;
}

#[tokio::test]
async fn a_sharded_bucket_of_the_previous_release_survives_a_rolling_upgrade() {
    let Some(server) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::start_mixed(&[1, 2, 3], &server).await;
    let shard = "bucket set default transactions=true shards=6";
    until_ok("the nodes know each other's release", async || nodes.cluster.cli(shard)).await;
    let mut names = fill(&mut nodes.connect(1).await, 100).await;
    for id in 1..=3 {
        let mut writer = nodes.connect(id % 3 + 1).await;
        let is_upgraded = Cell::new(false);
        let write = async {
            for round in (0..).take_while(|_| !is_upgraded.get()) {
                writer.expect(&format!("HINCRBY load{round} n 1; HINCRBY load{round} n 1"), "2").await;
                writer.expect(&format!("DEL load{round}"), "1").await;
            }
        };
        let upgrade = async {
            nodes.cluster.stop(id).await;
            nodes.run_all().await;
            is_upgraded.set(true);
        };
        tokio::join!(write, upgrade);
        let mut redis = nodes.connect(id).await;
        let count = names.len().to_string();
        until_true("every shard has a leader", async || redis.last_reply("DBSIZE").await == count).await;
        assert_eq!(scan(&mut redis).await, names);
        names = fill(&mut redis, names.len() + 20).await;
    }
    let (code, _, stderr) = run(&mut nodes.command(&server.with_file_name("kv-cli"), &["backup", "saved"]));
    assert_eq!(code, 0, "{stderr}");
    assert_eq!(cli_json(&nodes, "restore saved --check")["keys"], names.len());
    until_enabled(&nodes, VERSIONS.1).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("BF.ADD seen a; BF.MEXISTS seen a b", "[1, 0]").await;
    redis.expect("JSON.SET a $ [1]; FT.CREATE i ON JSON SCHEMA $[0] AS n NUMERIC; JSON.SET b $ [2]", "OK").await;
    redis.expect("FT.SEARCH i @n>0 SORTBY n NOCONTENT", "[2, a, b]").await;
}

#[tokio::test]
async fn room_in_one_shard_serves_the_others() {
    let nodes = Nodes::start_sharded(1, 6, TIMING).await;
    cli(&nodes, "bucket set default max_bytes=100kB eviction=ttl");
    let mut redis = nodes.connect(1).await;
    for removal in ["DEL a", "FLUSHDB"] {
        redis.expect("SETRANGE a 109999 x", "110000").await;
        until_true("the bucket is full", async || redis.last_reply("SET c 1").await.starts_with("-OOM")).await;
        redis.last_reply(removal).await;
        redis.expect("SET c 1; SET c 2", "OK").await;
    }
    redis.expect("SETRANGE b 9999 x; EXPIRE b 1000", "1").await;
    redis.expect("SETRANGE a 94999 x", "95000").await;
    until_true("the small shard has evicted", async || redis.last_reply("EXISTS b").await == "0").await;
    redis.expect("APPEND a x", "95001").await;
}

#[tokio::test]
async fn a_blocked_client_keeps_waiting_in_new_shards() {
    let nodes = Nodes::start_sharded(1, 2, TIMING).await;
    for change in ["shards=3", "transactions=false"] {
        let mut worker = nodes.block(1, "BLPOP jobs 0").await;
        cli(&nodes, &format!("bucket set default {change}"));
        nodes.connect(1).await.expect("RPUSH jobs a", "1").await;
        worker.expect_next("[jobs, a]").await;
    }
    nodes.connect(1).await.expect("MULTI; INCR a; INCR b; EXEC", "[1, 1]").await;
    assert_contains(&cli(&nodes, "status"), &["Bucket default ran 1 transaction", "not atomic"]);
    assert_reports(&nodes, "bucket set db0 r=1", true, "database 0 is the bucket default");
}

#[tokio::test]
async fn requests_that_reach_a_removed_shard_have_a_known_outcome() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let mut worker = nodes.connect(GATEWAY).await;
    worker.expect("DEL jobs", "0").await;
    let mut writers = vec![];
    for key in 0..32 {
        let mut writer = nodes.connect(GATEWAY).await;
        writer.expect(&format!("DEL {key}"), "0").await;
        writers.push(writer);
    }

    // The gateway reads the commands before it has fetched the new ring.
    nodes.cluster.pause(GATEWAY);
    worker.send(&encode("BLPOP jobs 0")).await;
    // With large values, most refusals arrive after the gateway has acted on the first.
    let value = "x".repeat(30_000);
    for (key, writer) in writers.iter_mut().enumerate() {
        writer.send(&encode(&format!("SET {key} {value}"))).await;
    }
    cli(&nodes, "bucket set default shards=3");
    let mut redis = nodes.connect(1).await;
    redis.expect("RPUSH jobs a", "1").await;
    nodes.cluster.resume(GATEWAY);

    worker.expect_next("[jobs, a]").await;
    for (key, writer) in writers.iter_mut().enumerate() {
        let reply = writer.reply().await.unwrap().to_string();
        assert!(reply == "OK" || reply.starts_with("-TRYAGAIN"), "{reply}");
        redis.expect(&format!("EXISTS {key}"), if reply == "OK" { "1" } else { "0" }).await;
    }
}

#[tokio::test]
async fn a_write_waits_for_a_primary_that_still_considers_the_bucket_transactional() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let mut redis = nodes.connect(GATEWAY).await;
    redis.expect("DEL a", "0").await;

    // Node 3 reads the forwarded writes before it has fetched the new ring.
    nodes.cluster.pause(3);
    cli(&nodes, "bucket set default transactions=false");
    let mut writers = vec![];
    for key in 0..32 {
        let mut writer = nodes.connect(GATEWAY).await;
        writer.send(&encode(&format!("INCR {key}"))).await;
        writers.push(writer);
    }
    nodes.cluster.resume(3);

    for writer in &mut writers {
        let reply = writer.reply().await.unwrap().to_string();
        assert!(!reply.contains("timed out"), "{reply}");
    }
}

#[tokio::test]
async fn a_blocked_client_outlasts_many_changes_of_shards() {
    // The request timeout limits the refusals for one change.
    let nodes = Nodes::start_sharded(1, 2, "[timing]\nrequest_timeout_ms = 5000\n").await;
    let mut worker = nodes.block(1, "BLPOP jobs 0").await;
    for change in 0..150 {
        cli(&nodes, &format!("bucket set default shards={}", 3 - change % 2));
    }
    nodes.connect(1).await.expect("RPUSH jobs a", "1").await;
    worker.expect_next("[jobs, a]").await;
}

#[tokio::test]
async fn pipelined_commands_over_several_shards_keep_their_order() {
    let nodes = Nodes::start_sharded(1, 6, TIMING).await;
    let mut redis = nodes.connect(1).await;
    for protocol in [2, 3] {
        redis.last_reply(&format!("HELLO {protocol}")).await;
        let round = |n| [format!("MSET a {n} b {n} c 0"), "INCR b".into(), "DEL c f".into(), "MGET b c a".into()];
        let replies = redis.pipeline(&Vec::from_iter((0..200).flat_map(round))).await;
        for (n, replies) in replies.chunks(4).enumerate() {
            let shown = Vec::from_iter(replies.iter().flat_map(leaves)).join(" ");
            assert_eq!(shown, format!("OK {0} 1 {0} nil {n}", n + 1));
        }
    }
}

#[tokio::test]
async fn transactions_that_spanned_slots_are_remembered_after_restarts() {
    // The second one only reads, so it would not reach the log by itself.
    for (command, reply) in [("RPUSH jobs a b; LMOVE jobs active LEFT LEFT", "a"), ("SINTER b c", "[]")] {
        let mut nodes = Nodes::start_sharded(3, 1, TIMING).await;
        until_enabled(&nodes, VERSIONS.1).await;
        let mut redis = nodes.connect(1).await;
        redis.expect("SET a 1", "OK").await;
        redis.expect(command, reply).await;
        nodes.cluster.kill(&[1, 2, 3]);
        nodes.run_all().await;
        nodes.healthy_leader(0).await;
        assert_reports(&nodes, "bucket set default shards=6", false, "1 of its transactions, scripts or commands used");
        assert_eq!(cli_json(&nodes, "bucket shards default")["cross_slot_transactions"], 1);
    }
}
