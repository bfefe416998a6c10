//! The commands of Redis 8 and Valkey 9 that depend on time, on the server or on binary payloads.

use ::redis::cmd;
use kv_test_support::cli::cli;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_true;

#[tokio::test]
async fn a_blocked_reader_claims_released_and_idle_entries() {
    let nodes = Nodes::start_transactional(&[1]).await;
    for database in 0..2 {
        let mut redis = nodes.connect_to(GATEWAY, database).await;
        redis.last_reply("XADD s 1 f a; XADD s 2 f b; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >").await;
        redis.expect("XREADGROUP GROUP g d BLOCK 10 CLAIM 600000 STREAMS s >", "nil").await;
        redis.expect("XNACK s g SILENT IDS 1 2", "1").await;
        let released = redis.last_reply("XREADGROUP GROUP g d COUNT 1 CLAIM 0 STREAMS s >").await;
        assert!(released.starts_with("[[s, [[2-0, [f, b], ") && released.ends_with(", 0]]]]"), "{released}");
        let idle = redis.last_reply("XDEL s 1; XREADGROUP GROUP g e BLOCK 0 CLAIM 300 STREAMS s >").await;
        let idle_ms = idle.strip_prefix("[[s, [[2-0, [f, b], ").and_then(|rest| rest.strip_suffix(", 1]]]]"));
        assert!(idle_ms.is_some_and(|ms| ms.parse::<u64>().unwrap() >= 300), "{idle}");

        redis.send(b"XREADGROUP GROUP g c BLOCK 0 STREAMS s >\r\n").await;
        nodes.wait_for_blocked_clients(GATEWAY, 1).await;
        nodes.connect_to(1, database).await.expect("DEL s", "1").await;
        assert!(redis.next().await.to_string().starts_with("-NOGROUP No such key"));
    }
}

#[tokio::test]
async fn libraries_and_message_ids_pass_to_redis_and_back() {
    const ADD: &str = "XADD s IDMP p m * f v";
    let Some(server) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let nodes = Nodes::start(1).await;
    let mut kv = nodes.connect(1).await;
    kv.expect("FUNCTION LOAD \"#!lua name=lib\nredis.register_function('f', function() return 7 end)\"", "lib").await;
    kv.expect("XGROUP CREATE s g 0 MKSTREAM; XGROUP CREATECONSUMER s g c; XCFGSET s IDMP-DURATION 900", "OK").await;
    let id = kv.last_reply(ADD).await;
    for addresses in [[nodes.address(1), &server.address], [&server.address, nodes.address(1)]] {
        let connect = |address| ::redis::Client::open(format!("redis://{address}")).unwrap().get_connection().unwrap();
        let [from, to] = &mut addresses.map(connect);
        let mut target = Redis::connect(addresses[1]).await;
        target.expect("FUNCTION FLUSH; FLUSHALL", "OK").await;
        let libraries: Vec<u8> = cmd("FUNCTION").arg("DUMP").query(from).unwrap();
        for (policy, succeeds) in [("APPEND", true), ("APPEND", false), ("REPLACE", true), ("FLUSH", true)] {
            assert_eq!(cmd("FUNCTION").arg("RESTORE").arg(&libraries).arg(policy).exec(to).is_ok(), succeeds);
        }
        let stream: Vec<u8> = cmd("DUMP").arg("s").query(from).unwrap();
        cmd("RESTORE").arg("s").arg(0).arg(stream).exec(to).unwrap();
        target.expect("FCALL f 0", "7").await;
        target.expect(ADD, &id).await;
    }
    cli(&nodes, "export --bucket default -o out.json");
    kv.expect("DEL s", "1").await;
    cli(&nodes, "import out.json");
    kv.expect(ADD, &id).await;

    let id = kv.last_reply(&format!("XCFGSET s IDMP-DURATION 1; {ADD}")).await;
    until_true("the message has expired", async || kv.last_reply(ADD).await != id).await;
}

#[tokio::test]
async fn server_commands_describe_the_node() {
    let nodes = Nodes::start(1).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("MSET a 1 {a}b 1 c 1; CLUSTERSCAN 0 SLOT 7365 COUNT 999", "[0, [c]]").await;
    redis.expect("CLUSTER SLOT-STATS ORDERBY KEY-COUNT LIMIT 1", "[[15495, [key-count, 2]]]").await;
    redis.expect("CLUSTER SLOT-STATS SLOTSRANGE 7365 7366", "[[7365, [key-count, 1]], [7366, [key-count, 0]]]").await;
    redis.expect("CONFIG SET slowlog-log-slower-than 0; GET a; COMMANDLOG LEN LARGE-REPLY", "-ERR").await;
    assert!(redis.last_reply("COMMANDLOG GET 9 SLOW").await.contains("[GET, a]"));
    let digest = redis.last_reply("SCRIPT LOAD return").await;
    redis.expect(&format!("SCRIPT SHOW {digest}"), "return").await;
    redis.expect("CLIENT CAPA redirect", "OK").await;
    redis.expect("CLIENT IMPORT-SOURCE ON", "-ERR").await;
    assert!(redis.last_reply("MODULE LIST").await.contains("name, ReJSON, ver, 80800"));
}
