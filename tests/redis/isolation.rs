//! No request exhausts a node's memory, holds a transactional bucket, or pays for other clients.

use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::until_true;

const TOO_LARGE: &str = "-ERR the transaction's reads, changes or replies exceed";

/// One node whose database 0 is transactional.
async fn start(tables: &str) -> (Nodes, Redis) {
    let mut nodes = Nodes::prepare_exactly(1, tables);
    files::append(&nodes.cluster.path("cluster.toml"), "[buckets.default]\ntransactions = true\n");
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    until_true("the bucket has a leader", async || redis.last_reply("SET ready 1").await == "OK").await;
    (nodes, redis)
}

fn eval(script: &str) -> String {
    format!("EVAL \"{script}\" 0")
}

#[tokio::test]
async fn a_transaction_is_charged_for_what_it_holds() {
    let nodes = Nodes::start_single_transactional().await;
    let (mut redis, before) = (nodes.connect(1).await, nodes.peak_memory_mib(1));
    for call in ["'rpush', 'k', v", "'hset', i % 10, i, v", "'xadd', 'k', '*', 'f', v"] {
        let script = format!("local v = ('x'):rep(500000) for i = 1, 1000 do redis.call({call}) end");
        redis.expect(&eval(&script), TOO_LARGE).await;
    }
    let grown = nodes.peak_memory_mib(1) - before;
    assert!(grown < 400, "the scripts took {grown} MiB");
    redis.expect("DBSIZE", "0").await;
    for call in ["'set', 's' .. i % 17, v", "'hset', 'h' .. i % 17, 'f', v"] {
        let script = format!("local v = ('x'):rep(100000) for i = 1, 1000 do redis.call({call}) end return 1");
        redis.expect(&eval(&script), "1").await;
    }
}

#[tokio::test]
async fn connections_take_turns_and_transactions_have_a_time_limit() {
    let (nodes, mut redis) = start("[timing]\nrequest_timeout_ms = 1000\n").await;
    let slow = "local function ms() local t = redis.call('time') return t[1] * 1000 + t[2] / 1000 end \
                local began = ms() repeat until ms() > began + 200 return redis.call('incr', 'scripts')";
    let mut busy = nodes.connect(1).await;
    busy.send(&encode(&eval(slow)).repeat(20)).await;
    // The first script may have travelled alone.
    busy.expect_next("1").await;
    busy.expect_next("2").await;
    let seen: u32 = redis.last_reply("GET scripts").await.parse().unwrap();
    assert!(seen < 15, "the read waited for {seen} scripts");
    drop(busy);

    redis.expect(&format!("RPUSH list{}", " x".repeat(20_000)), "20000").await;
    let searches = "SORT list ALPHA LIMIT 0 1; ".repeat(20_000);
    redis.expect(&format!("MULTI; DEL ready; {searches}EXEC"), "-ERR the transaction was stopped").await;
    redis.expect("GET ready", "1").await;
}

#[tokio::test]
async fn a_script_needs_a_permission_in_its_bucket() {
    let nodes = Nodes::start_single_transactional().await;
    let secret = nodes.cluster.cli("user add other").unwrap()["secret"].as_str().unwrap().to_owned();
    nodes.cluster.cli("user grant other read,write --bucket db2").unwrap();
    let mut redis = nodes.connect(1).await;
    redis.expect(&format!("AUTH other {secret}"), "OK").await;
    for call in ["EVAL \"return 1\" 0", "EVAL_RO \"return 1\" 2 a b", "FCALL f 0", "MULTI; EVAL \"return 1\" 0"] {
        redis.expect(call, "-NOPERM").await;
    }
    nodes.cluster.cli("user grant other write --bucket default --prefix own:").unwrap();
    redis.expect(&format!("DISCARD; {}", eval("return redis.call('set', 'own:1', 1)")), "OK").await;
}

#[tokio::test]
async fn an_entry_costs_the_same_however_many_consumers_are_blocked() {
    const ENTRIES: u32 = 40;
    let nodes = Nodes::start_single_transactional().await;
    for database in [0, 1] {
        let (mut redis, mut consumers, mut ticks) = (nodes.connect(1).await, vec![], vec![]);
        redis.expect(&format!("SELECT {database}; XGROUP CREATE s g 0 MKSTREAM"), "OK").await;
        for blocked in [ENTRIES, 600] {
            for index in 0..blocked {
                let consumer = consumers.push_mut(nodes.connect(1).await);
                let read = format!("XREADGROUP GROUP g c{index} COUNT 1 BLOCK 0 STREAMS s >");
                consumer.send(&[encode(&format!("SELECT {database}")), encode(&read)].concat()).await;
            }
            nodes.wait_for_blocked_clients(1, blocked).await;
            // The leader runs this after the blocked commands.
            redis.expect("TYPE s", "stream").await;
            let before = nodes.cpu_ticks(1);
            for index in 1..=ENTRIES {
                redis.last_reply(&format!("XADD s {blocked}-{index} a b; XACK s g {blocked}-{index}")).await;
            }
            nodes.wait_for_blocked_clients(1, blocked - ENTRIES).await;
            ticks.push(nodes.cpu_ticks(1) - before);
        }
        assert!(ticks[1] < 3 * ticks[0] + 15, "database {database}: {ticks:?}");
        redis.expect("XGROUP DESTROY s g", "1").await;
        nodes.wait_for_blocked_clients(1, 0).await;
    }
}
