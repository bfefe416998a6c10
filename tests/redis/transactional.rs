//! What the differential test cannot compare in a transactional bucket: limits, permissions, other databases, expiry
//! and changes of leader.

use kv_test_support::cli::cli;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::{SOON, until_true, within};

#[tokio::test]
async fn a_transactional_bucket_keeps_its_promises() {
    let mut nodes = Nodes::start_transactional(&[0, 1]).await;
    let redis = &mut nodes.connect(GATEWAY).await;
    other_databases_are_refused(&nodes, redis).await;
    a_limit_rolls_the_transaction_back(redis).await;
    keys_expire_and_scans_end(redis).await;
    grants_are_checked_on_each_access(&nodes, redis).await;
    watches_and_blocked_clients_survive_a_failover(&mut nodes, redis).await;
}

async fn other_databases_are_refused(nodes: &Nodes, redis: &mut Redis) {
    for other in [1, 2] {
        redis.expect(&format!("MULTI; SET a 1; SELECT {other}; SET a 1; EXEC"), "-EXECABORT").await;
        redis.expect(&format!("WATCH a; SELECT {other}; MULTI; SET a 1; EXEC"), "-EXECABORT").await;
        redis.expect("WATCH a; SELECT 0; MULTI; SET a 1; EXEC", "-EXECABORT").await;
        redis.expect(&format!("MULTI; COPY a b DB {other}; EXEC"), "-EXECABORT").await;
        redis.expect("DBSIZE", "0").await;
    }
    redis.expect("RPUSH a x y; COPY a b DB 2; SELECT 2; COPY b c DB 1; SELECT 1; LRANGE c 0 -1", "[x, y]").await;
    for refused in ["SELECT 2; EVAL \"return 1\" 2 a b", "WATCH a; MULTI; SET b 1; EXEC"] {
        let error = redis.last_reply(refused).await;
        assert!(error.contains("kv-cli bucket set db2 transactions=true"), "{error}");
    }
    for _ in 0..2 {
        redis.expect("MULTI; SET a 1; SET b 1; EXEC", "[OK, OK]").await;
    }
    assert_eq!(nodes.cluster.log(GATEWAY).matches("MULTI over several keys of bucket db2").count(), 1);
    redis.expect("FLUSHALL; SELECT 1; DBSIZE", "0").await;
    redis.expect("SELECT 0; DBSIZE", "0").await;
}

async fn a_limit_rolls_the_transaction_back(redis: &mut Redis) {
    redis.expect("SET kept 1", "OK").await;
    let too_much = "redis.call('flushdb') local v = ('x'):rep(1e6) for i = 1, 70 do redis.pcall('set', i, v) end";
    redis.expect(&format!("EVAL \"{too_much}\" 0"), "-ERR the transaction's reads, changes or replies exceed").await;
    let no_memory = "redis.call('set', 'b', 1) return string.rep('x', 1e8)";
    redis.expect(&format!("MULTI; DEL kept; EVAL \"{no_memory}\" 0; EXEC"), "-EXECABORT").await;
    redis.expect(&format!("MSET a 1 {} 2", "k".repeat(5000)), "-ERR").await;
    redis.expect("KEYS *", "[kept]").await;
}

async fn keys_expire_and_scans_end(redis: &mut Redis) {
    redis.expect("EVAL \"for i = 1, 2000 do redis.call('set', i, i, 'px', i % 2 * 1e6 + 1) end\" 0", "nil").await;
    until_true("the leader removes expired keys", async || redis.last_reply("DBSIZE").await == "1001").await;
    let scan = "local cursor, count = 0, 0 repeat local page = redis.call('scan', cursor) cursor = page[1] \
                for _, key in ipairs(page[2]) do count = count + redis.call('del', key) end until cursor == '0' \
                return {count, redis.call('dbsize')}";
    redis.expect(&format!("EVAL \"{scan}\" 0"), "[1001, 0]").await;
}

async fn grants_are_checked_on_each_access(nodes: &Nodes, admin: &mut Redis) {
    let (secret, mut user) = (cli(nodes, "user add app"), nodes.connect(2).await);
    cli(nodes, "user grant app read,write --bucket default --prefix app:");
    admin.expect("MSET app:1 own secret other", "OK").await;
    user.expect(&format!("AUTH app {}", secret.trim()), "OK").await;
    for call in
        ["'get', 'secret'", "'rename', 'secret', 'app:2'", "'copy', 'app:1', 'x'", "'flushdb'", "'publish', 'c', 'm'"]
    {
        user.expect(&format!("EVAL \"return redis.call({call})\" 0"), "-NOPERM").await;
    }
    let listings = "return {redis.call('keys', '*'), redis.call('dbsize'), redis.call('randomkey')}";
    user.expect(&format!("EVAL \"{listings}\" 0"), "[[app:1], 1, app:1]").await;
    block(nodes, 2, &mut user, "BLPOP app:queue 0").await;
    cli(nodes, "user revoke app read,write");
    assert!(user.next().await.to_string().starts_with("-NOPERM"));
    admin.expect("RPUSH app:queue x; LLEN app:queue", "1").await;
}

pub async fn block(nodes: &Nodes, node: u32, redis: &mut Redis, command: &str) {
    redis.send(&encode(command)).await;
    nodes.wait_for_blocked_clients(node, 1).await;
}

async fn watches_and_blocked_clients_survive_a_failover(nodes: &mut Nodes, redis: &mut Redis) {
    block(nodes, GATEWAY, &mut nodes.connect(GATEWAY).await, "BLPOP queue 0").await;
    nodes.wait_for_blocked_clients(GATEWAY, 0).await;
    redis.expect("RPUSH queue unclaimed; WATCH queue; LTRIM queue 0 -1; MULTI; EXEC", "nil").await;
    redis.expect("LPOP queue", "unclaimed").await;

    let (mut unchanged, mut changed, mut blocked) =
        (nodes.connect(GATEWAY).await, nodes.connect(GATEWAY).await, nodes.connect(GATEWAY).await);
    unchanged.expect("SET present 1; WATCH present absent", "OK").await;
    changed.expect("WATCH brief", "OK").await;
    redis.expect("SET brief 1; DEL brief", "1").await;
    block(nodes, GATEWAY, &mut blocked, "BLMOVE queue active LEFT LEFT 0").await;
    let leader = nodes.healthy_leader(0).await;
    nodes.cluster.kill(&[leader]);
    unchanged.expect("MULTI; RPUSH queue job; EXEC", "[1]").await;
    changed.expect("MULTI; DEL present; EXEC", "nil").await;
    blocked.expect_next("job").await;
    redis.expect("KV.QUORUM W 3; SET present 2", "-UNKNOWN").await;
}

#[tokio::test]
async fn a_slow_script_behind_a_forwarded_read_runs_without_another_request() {
    const SLOW: &str = "EVAL \"for i=1,1e7 do end return redis.call('get','a')\" 0";
    let nodes = Nodes::start_transactional(&[0]).await;
    let follower = nodes.healthy_leader(0).await % 3 + 1;
    let (mut a, mut b, mut c) = tokio::join!(nodes.connect(follower), nodes.connect(follower), nodes.connect(follower));
    a.expect("SET a 1", "OK").await;
    // An internal request wakes the leader every ten seconds, so only many such waits exceed the timeout.
    let rounds = async {
        for _ in 0..15 {
            tokio::join!(a.expect(SLOW, "1"), b.expect("GET a", "1"), c.expect(SLOW, "1"));
        }
    };
    within(SOON, "the scripts end", rounds).await;
}
