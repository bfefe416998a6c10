//! KV accepts the command names and the ACL files of Redis 6.2, 7.4 and 8.8, and of Valkey 9.

use std::fs;

use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply, leaves};

use super::Server;

/// Redis 6.2 does not save these rules, but derives others from the commands that they allow.
const USERS: [&str; 7] = [
    "~* &* +@read +@write -@dangerous",
    "~* &* +@all -@dangerous",
    "~* &* +@all -@admin -flushall -keys",
    "~a* resetchannels &a* +@all -@write",
    "~a* ~b* resetchannels +@string +@hash -set +ping",
    "~* resetchannels &b* +@fast +@pubsub",
    "~* &* +@read +slowlog|len +config|get",
];
/// Each has the same categories in all versions, unlike `SELECT` and `CLIENT GETNAME`.
const PROBES: &str = "GET a; GET c; SET a 1; SET c 1; INCR b; DEL a; HSET ah f 1; HGETALL ah; LPUSH al 1; SADD as 1; \
    ZCARD az; XLEN ax; EXPIRE a 100; SCAN 0; KEYS *; SORT al; FLUSHALL; PING; INFO server; CONFIG GET port; \
    CONFIG RESETSTAT; SLOWLOG LEN; PUBLISH a m; PUBLISH b m; EVAL return 0";

/// Commands and subcommands. Redis 6.2 has no `COMMAND LIST`.
async fn command_names(redis: &mut Redis) -> Vec<String> {
    match redis.pipeline(&["COMMAND LIST", "COMMAND"]).await.as_slice() {
        [names @ Reply::Array(_), _] => leaves(names),
        [_, Reply::Array(commands)] => commands.iter().map(|command| leaves(command).remove(0)).collect(),
        replies => panic!("{replies:?}"),
    }
}

async fn denied_probes(address: &str, user: &str) -> Vec<&'static str> {
    let mut redis = Redis::connect(address).await;
    redis.expect(&format!("AUTH {user} secret"), "OK").await;
    let probes = Vec::from_iter(PROBES.split("; "));
    let replies = redis.pipeline(&probes).await;
    let denied = probes.into_iter().zip(replies).filter(|(_, reply)| reply.to_string().starts_with("-NOPERM"));
    denied.map(|(probe, _)| probe).collect()
}

async fn accepts_the_names_and_the_file_of(variable: &str) {
    let mut server = Server::new();
    let saved = server.path("saved.acl");
    fs::write(&saved, "").unwrap();
    let options = ["--aclfile", saved.to_str().unwrap()];
    let Some(source) = RedisServer::start_with_options(variable, &options).await else { return };
    let mut redis = Redis::connect(&source.address).await;
    for (index, rules) in USERS.iter().enumerate() {
        redis.expect(&format!("ACL SETUSER user{index} on >secret {rules}"), "OK").await;
    }
    let names = command_names(&mut redis).await;
    assert!(names.len() > 200, "{names:?}");
    let categories = redis.sorted("ACL CAT").await;
    for category in &categories {
        redis.expect(&format!("ACL SETUSER only-{category} +@{category}"), "OK").await;
        redis.expect(&format!("ACL SETUSER without-{category} +@all -@{category}"), "OK").await;
    }
    redis.expect("ACL SAVE", "OK").await;

    fs::copy(&saved, server.path("users.acl")).unwrap();
    let mut kv = server.start("--databases 1 --aclfile users.acl").await;
    assert_eq!(kv.sorted("ACL USERS").await, redis.sorted("ACL USERS").await);
    for (index, rules) in USERS.iter().enumerate() {
        let user = format!("user{index}");
        let expected = denied_probes(&source.address, &user).await;
        assert!(!expected.is_empty(), "{rules}");
        assert_eq!(denied_probes(&server.address, &user).await, expected, "{rules}");
    }

    for sign in [" +", " -"] {
        kv.expect(&format!("ACL SETUSER any reset{sign}{}", names.join(sign)), "OK").await;
    }
    let typos = Vec::from_iter(names.iter().map(|name| format!("ACL SETUSER any -{name}q")));
    for (typo, reply) in typos.iter().zip(kv.pipeline(&typos).await) {
        assert!(reply.to_string().contains("Unknown command"), "{typo}: {reply}");
    }
}

#[tokio::test]
async fn redis_6() {
    accepts_the_names_and_the_file_of("KV_OLDER_REDIS").await;
}

#[tokio::test]
async fn redis_7() {
    accepts_the_names_and_the_file_of("KV_NEWER_REDIS").await;
}

#[tokio::test]
async fn redis_8() {
    accepts_the_names_and_the_file_of("KV_REDIS_8").await;
}

#[tokio::test]
async fn valkey() {
    accepts_the_names_and_the_file_of("KV_VALKEY").await;
}
