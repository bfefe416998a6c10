//! Commands that need a server of their own, compared with Redis 8.

use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;

use super::Server;

/// The last reply of each line is compared.
const CASES: &[&str] = &[
    "EVAL \"return {redis.call('select', 0), redis.call('wait', 0, 0)}\" 0",
    "EVAL \"for i = 1, 1000 do redis.call('xadd', 's', i, 'f', 'v') end\" 0; XTRIM s MAXLEN 555; XTRIM s MAXLEN ~ 444",
    "EVAL \"return redis.call('xinfo', 'stream', 's')[4]\" 0",
    "XIDMPRECORD s \"\" m 999",
    "CLIENT TRACKING ON BCAST PREFIX b PREFIX a PREFIX ab",
    "CLIENT TRACKING ON BCAST PREFIX ab; CLIENT TRACKING ON BCAST PREFIX a",
    "FUNCTION LOAD \"#!lua name=a\nredis.register_function{function_name = 'f', \
        callback = function() end, flags = {'no-writes'}}\"",
    "CLIENT TRACKING OFF; MULTI; CLIENT PAUSE 1000000 WRITE; SET a 1; EXEC",
    "FCALL f 0",
    "MULTI; GET a; EVAL \"#!lua flags=no-writes\nreturn 1\" 0; EXEC",
    "CLIENT UNPAUSE; CONFIG SET min-replicas-to-write 1; EVAL \"#!lua flags=no-writes\nreturn 2\" 0",
    "HELLO 3; SUBSCRIBE c; MULTI; PUBLISH c m; EXEC",
];

#[tokio::test]
async fn scripts_trimming_and_pauses_match_redis_8() {
    let Some(server) = RedisServer::start_named("KV_REDIS_8").await else { return };
    let mut own = Server::new();
    let mut kv = own.start("--databases 1").await;
    let mut reference = Redis::connect(&server.address).await;
    for case in CASES {
        assert_eq!(kv.last_reply(case).await, reference.last_reply(case).await, "{case}");
    }
}
