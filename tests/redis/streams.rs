//! What the differential test cannot compare about streams: readers on other nodes, failures, limits and cost.

use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::numbers::number;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::until_true;

use crate::redis::transactional::block;

/// Database 0 is ordinary, 1 is transactional and 2 merges.
#[tokio::test]
async fn streams_work_across_nodes_in_every_kind_of_bucket() {
    let limits = "[limits]\nvalue_bytes_max = 20000\nobject_bytes_max = 400000\nmessage_bytes_max = 8000000";
    let mut nodes = Nodes::prepare(GATEWAY, limits).run_transactional(&[1]).await;
    nodes.enable_merging("db2").await;
    for database in 0..3 {
        readers_wait_on_any_node(&nodes, database).await;
    }
    a_full_stream_can_be_consumed(&mut nodes.connect_to(GATEWAY, 0).await).await;
    a_transactional_stream_may_exceed_a_message(&mut nodes.connect_to(GATEWAY, 1).await).await;
    a_consumer_is_deleted_in_the_background(&mut nodes.connect_to(GATEWAY, 1).await).await;
    fields_expire(&nodes).await;

    let (mut reader, mut writer) = (nodes.connect_to(GATEWAY, 1).await, nodes.connect_to(GATEWAY, 1).await);
    block(&nodes, GATEWAY, &mut reader, "XREAD BLOCK 0 STREAMS log $").await;
    let leader = nodes.healthy_leader(1).await;
    nodes.cluster.kill(&[leader]);
    writer.expect("XADD log 7 f v", "7-0").await;
    reader.expect_next("[[log, [[7-0, [f, v]]]]]").await;
    writer.expect("SELECT 0; XPENDING s kept", "[1, 1-0, 1-0, [[c, 1]]]").await;
}

#[tokio::test]
async fn groups_report_their_lag_and_the_activity_of_consumers() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    redis.pipeline(&["XADD s 1-* f v"; 9]).await;
    redis.expect("XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 2 STREAMS s >; XTRIM s MAXLEN 1", "8").await;
    for (commands, end) in [
        ("XINFO GROUPS s", "lag, 1]]"),
        ("XREADGROUP GROUP g c STREAMS s >; XINFO GROUPS s", "entries-read, 9, lag, 0]]"),
        ("XREADGROUP GROUP g d STREAMS s >; XINFO CONSUMERS s g", "inactive, -1]]"),
        ("MULTI; XCLAIM s g d 0 1-8; XINFO CONSUMERS s g; EXEC", "idle, 0, inactive, 0]]]"),
    ] {
        let reply = redis.last_reply(commands).await;
        assert!(reply.ends_with(end), "{commands}: {reply}");
    }
}

/// The pending entries are larger than a transaction may be.
async fn a_consumer_is_deleted_in_the_background(redis: &mut Redis) {
    let name = "c".repeat(900);
    let add = "EVAL \"for i = 1, 500 do redis.call('xadd', 'jobs', '0-*', 'f', 'v') end\" 0";
    redis.expect("XGROUP CREATE jobs g 0 MKSTREAM", "OK").await;
    redis.pipeline(&[add, &format!("XREADGROUP GROUP g {name} STREAMS jobs >")].repeat(6)).await;
    let delete = format!("XCLAIM jobs g d 0 0-2000; MULTI; XGROUP DELCONSUMER jobs g {name}; XPENDING jobs g; EXEC");
    redis.expect(&delete, "[2999, [1, 0-2000, 0-2000, [[d, 1]]]]").await;
    until_true("the pending entries are removed", async || {
        redis.last_reply("MEMORY USAGE jobs").await.parse::<u64>().unwrap() < 100_000
    })
    .await;
}

async fn readers_wait_on_any_node(nodes: &Nodes, database: u32) {
    let mut writer = nodes.connect_to(1, database).await;
    let (mut first, mut second) = (nodes.connect_to(2, database).await, nodes.connect_to(2, database).await);
    let mut consumer = nodes.connect_to(GATEWAY, database).await;
    writer.expect("XADD s 1 f old; XGROUP CREATE s g $; XGROUP CREATE s kept 0", "OK").await;
    writer.expect("XREADGROUP GROUP kept c STREAMS s >", "[[s, [[1-0, [f, old]]]]]").await;

    block(nodes, 2, &mut first, "XREAD BLOCK 0 STREAMS other s $ $").await;
    second.send(&kv_test_support::resp::encode("XREAD BLOCK 0 STREAMS s 1")).await;
    nodes.wait_for_blocked_clients(2, 2).await;
    block(nodes, GATEWAY, &mut consumer, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >").await;
    writer.expect("XADD s 2 f new", "2-0").await;
    for reader in [&mut first, &mut second, &mut consumer] {
        reader.expect_next("[[s, [[2-0, [f, new]]]]]").await;
    }
    consumer.expect("XREADGROUP GROUP g c BLOCK 1 STREAMS s >", "nil").await;

    let id = first.last_reply("CLIENT ID").await;
    for (reason, reply) in [("TIMEOUT", "nil"), ("ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK")] {
        block(nodes, 2, &mut first, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >").await;
        writer.expect(&format!("CLIENT UNBLOCK {id}"), "0").await;
        second.expect(&format!("CLIENT UNBLOCK {id} {reason}"), "1").await;
        first.expect_next(reply).await;
    }
    second.expect(&format!("CLIENT UNBLOCK {id}"), "0").await;

    block(nodes, GATEWAY, &mut consumer, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >").await;
    writer.expect("XGROUP DESTROY s g", "1").await;
    assert!(consumer.next().await.to_string().starts_with("-NOGROUP"));
}

async fn a_full_stream_can_be_consumed(redis: &mut Redis) {
    redis.expect("XGROUP CREATE full g 0 MKSTREAM", "OK").await;
    let add = |length| vec![format!("XADD full * f {}", "v".repeat(length)); 45];
    let refusal = redis.pipeline(&[add(10_000), add(400), add(1)].concat()).await.pop().unwrap().to_string();
    assert!(refusal.contains("limits.object_bytes_max"), "{refusal}");
    let length = redis.last_reply("XREADGROUP GROUP g c STREAMS full >; XLEN full").await;
    assert!(redis.last_reply("XPENDING full g").await.starts_with(&format!("[{length},")));
    redis.expect("XADD full MAXLEN 3 * f v; XLEN full", "3").await;
    redis.pipeline(&vec![format!("XADD capped MAXLEN ~ 5 * f {}", "v".repeat(10_000)); 45]).await;
    redis.expect("XLEN capped", "5").await;
}

async fn a_transactional_stream_may_exceed_a_message(redis: &mut Redis) {
    let add = "EVAL \"for i = 1, 100 do redis.call('xadd', 'big', '0-*', 'f', string.rep('v', 1e4)) end\" 0";
    redis.pipeline(&[add; 9]).await;
    redis.expect("XRANGE big - +", "-ERR the transaction's reads, changes or replies exceed").await;
    redis.expect("RENAME big large; XLEN large", "900").await;
    redis.expect("XRANGE large 0-450 + COUNT 1", &format!("[[0-450, [f, {}]]]", "v".repeat(10_000))).await;
    redis.expect("MULTI; DEL large; XADD large 1 f v; EXEC; XRANGE large - +", "[[1-0, [f, v]]]").await;
}

async fn fields_expire(nodes: &Nodes) {
    let mut redis = nodes.connect_to(GATEWAY, 2).await;
    redis.expect("HSET h a 1; HEXPIRE h 9 FIELDS 1 a", "-ERR the fields of a hash that merges").await;
    for database in 0..2 {
        let set = "HSET part a 1; HPEXPIRE part 50 FIELDS 1 a; HSET part b 2; HSET all a 1; HPEXPIRE all 50 FIELDS 1 a";
        redis.expect(&format!("SELECT {database}; {set}"), "[1]").await;
        until_true("the last field expires", async || redis.last_reply("KEYS all").await == "[]").await;
        until_true("the field expires", async || redis.last_reply("HGETALL part").await == "[b, 2]").await;
        redis.expect("HEXPIRE part 999 FIELDS 1 b; RENAME part moved; TTL moved", "-1").await;
    }
}

/// Prints the CPU time of all nodes. Only a full-size run has the machine to itself, so only that limits the ratio.
#[tokio::test]
async fn the_cost_of_an_entry_hardly_depends_on_the_length() {
    let long = number("KV_STREAM_ENTRIES").unwrap_or(1000);
    let (rounds, per_round) = (6, long / 1000);
    let nodes = Nodes::prepare(GATEWAY, "[limits]\nobject_bytes_max = 60000000").run_transactional(&[1]).await;
    let ticks = || (1..=GATEWAY).map(|id| nodes.cpu_ticks(id)).sum::<u64>();
    for (database, bucket) in [(0, "ordinary"), (1, "transactional")] {
        let mut redis = nodes.connect_to(1, database).await;
        for length in [100, long] {
            for _ in 0..length / 100 {
                redis.pipeline(&vec![format!("XADD {length} 1-* field 0123456789"); 100]).await;
            }
            redis.expect(&format!("XGROUP CREATE {length} g $; XLEN {length}"), &length.to_string()).await;
        }
        let mut costs = [[0; 2]; 2];
        // The long stream is read at its end, and the short one stays between 100 and 200 entries.
        for (size, length) in
            [100, long].into_iter().enumerate().cycle().take(2 * (rounds * per_round.div_ceil(100)) as usize)
        {
            let (before, mut ids) = (ticks(), vec![]);
            for _ in 0..per_round.min(100) {
                ids.push(redis.last_reply(&format!("XADD {length} 1-* field 0123456789")).await);
            }
            let between = ticks();
            for id in ids {
                let read = redis.pipeline(&[format!("XREADGROUP GROUP g c COUNT 1 STREAMS {length} >")]).await;
                assert!(matches!(read[0], Reply::Array(_)) && read[0].to_string().contains(&id));
                redis.expect(&format!("XACK {length} g {id}"), "1").await;
            }
            costs[0][size] += between - before;
            costs[1][size] += ticks() - between;
            redis.expect(&format!("XTRIM {length} MAXLEN {length}"), &per_round.min(100).to_string()).await;
        }
        for (name, [short, large]) in ["XADD", "XREADGROUP and XACK"].into_iter().zip(costs) {
            println!("{bucket} {name}: {short} ticks with 100 entries, {large} with {long}");
            assert!(long < 1_000_000 || large <= 2 * short);
        }
    }
}
