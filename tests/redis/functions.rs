//! `FUNCTION` and `FCALL`.

use futures_util::future::join_all;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_true;

/// The top levels of libraries. Each is followed by the [`CALLS`], which use the last one that was valid.
const LIBRARIES: &[&str] = &[
    "",
    "redis.register_function('f', function(keys, args) return {keys, args, redis.call('incr', keys[1])} end)",
    "local function twice(n) return 2 * n end redis.register_function('F', function(_, a) return twice(a[1]) end)",
    "redis.register_function{function_name = 'f', description = 'reads', flags = {'allow-stale', 'NO-WRITES'},
        callback = function(keys) return {redis.call('get', keys[1]), redis.pcall('del', keys[1])} end}",
    "redis.register_function('f', function(keys) return redis.call('lpop', keys[1]) end)",
    "redis.register_function('f', function() return KEYS end)",
    "redis.register_function('f', function() redis = nil end)",
    "redis.register_function('f', function() redis.call = nil end)",
    "redis.register_function('f', function() redis.register_function('g', function() end) end)",
    "redis.register_function('f', function() return {map = {a = cjson.encode({1.5})}} end)",
    "redis.register_function('f', function() end) redis.register_function('f', function() end)",
    "redis.register_function('f', 1)",
    "redis.register_function()",
    "redis.register_function('f-1', function() end)",
    "redis.register_function{function_name = 'f'}",
    "redis.register_function{function_name = 'f', callback = function() end, flags = {'odd'}}",
    "redis.register_function{function_name = 'f', callback = function() end, odd = 1}",
    "global = 1",
    "not Lua",
];
const CALLS: &[&str] =
    &["FCALL f 1 k 21", "FCALL_RO F 1 k 1", "MULTI; FCALL f 1 k 4; GET k; EXEC", "FUNCTION LIST WITHCODE"];
const OTHER_COMMANDS: &[&str] = &[
    "FUNCTION LOAD \"#!lua name=lib\nredis.register_function('g', function() end)\"",
    "FUNCTION LOAD \"#!LUA name=other\nredis.register_function('F', function() end)\"",
    "FUNCTION LOAD \"#!js name=other\n\"",
    "FUNCTION LOAD \"#!lua\n\"",
    "FUNCTION LOAD \"#!lua name=a name=b\n\"",
    "FUNCTION LOAD \"#!lua name=a flags=\n\"",
    "FUNCTION LOAD \"#!lua name=a-b\n\"",
    "FUNCTION LOAD \"#! name=a\n\"",
    "FUNCTION LOAD #!lua",
    "FUNCTION LOAD return",
    "FUNCTION LOAD odd return",
    "FUNCTION LIST LIBRARYNAME L*",
    "FUNCTION LIST LIBRARYNAME other",
    "FUNCTION LIST LIBRARYNAME",
    "FUNCTION LIST odd",
    "FUNCTION STATS",
    "FUNCTION KILL",
    "FCALL g 0",
    "FCALL f 2 k",
    "FCALL f -1",
    "FCALL f x",
    "COMMAND GETKEYS FCALL f 2 a b c",
    "EVAL \"return {KEYS[1], type(redis.register_function)}\" 1 k",
    "FLUSHALL; SCRIPT FLUSH; FCALL f 0",
    "FUNCTION LOAD \"#!lua name=once\nredis.register_function('once', function() return 1 end)\"",
    "MULTI; FCALL once 1 k; FUNCTION DELETE once; SET k 1; FUNCTION LIST LIBRARYNAME once; EXEC",
    "FUNCTION DELETE other",
    "FUNCTION DELETE lib; FCALL f 0",
    "FUNCTION FLUSH odd",
    "FUNCTION FLUSH SYNC",
];

fn load(library: &str, top_level: &str) -> String {
    format!("FUNCTION LOAD REPLACE \"#!lua name={library}\n{top_level}\"")
}

/// A library with one function of the same name.
fn define(name: &str, body: &str) -> String {
    load(name, &format!("redis.register_function('{name}', function(keys) {body} end)"))
}

#[tokio::test]
async fn functions_match_redis() {
    let Some(server) = RedisServer::start().await else { return };
    let nodes = Nodes::start_transactional(&[1]).await;
    let (kv, reference) = (&mut nodes.connect(GATEWAY).await, &mut Redis::connect(&server.address).await);
    let mut differences = vec![];
    for setup in ["SELECT 0", "HELLO 3; SELECT 1"] {
        let mut commands = vec![setup.to_owned()];
        for top_level in LIBRARIES {
            commands.push(load("lib", top_level));
            commands.extend(CALLS.iter().copied().map(String::from));
        }
        for command in commands.iter().map(String::as_str).chain(OTHER_COMMANDS.iter().copied()) {
            let (own, expected) = (kv.last_reply(command).await, reference.last_reply(command).await);
            differences.extend((own != expected).then(|| format!("{command}\n  kv: {own}\n  redis: {expected}\n")));
        }
    }
    assert!(differences.is_empty(), "{}", differences.concat());

    kv.expect(&define("swap", "redis.call('rename', keys[1], keys[2]) return redis.call('get', 'b')"), "swap").await;
    kv.expect("SET a 1; FCALL swap 2 a b", "1").await;
    kv.expect("SELECT 0; FCALL swap 2 a b", "-ERR a script may have at most one key").await;
    kv.expect("MULTI; FUNCTION FLUSH; FCALL swap 0; EXEC", "-EXECABORT").await;
    for top_level in ["while true do end", "redis.call('ping')", "redis.register_function('a b', function() end)"] {
        kv.expect(&load("bad", &format!("redis.register_function('g', function() end) {top_level}")), "-ERR").await;
    }
    let large = |name| define(name, &format!("return #'{}'", "x".repeat(999_000)));
    kv.expect(&format!("{}; FCALL large 1 k", large("large")), "999000").await;
    kv.expect(&large("larger"), "-ERR all function libraries together are limited").await;
}

#[tokio::test]
async fn every_node_runs_the_latest_library_also_after_a_restart_or_a_restore() {
    let mut nodes = Nodes::start(3).await;
    let mut all = join_all((1..=3).map(|id| nodes.connect(id))).await;
    for version in 0..12 {
        all[version % 3].expect(&define("version", &format!("return {version}")), "version").await;
        join_all(all.iter_mut().map(async |redis| redis.expect("FCALL version 1 k", &version.to_string()).await)).await;
    }
    join_all(all.iter_mut().zip(["a", "b", "c"]).map(async |(redis, prefix)| {
        for name in (0..5).map(|number| format!("{prefix}{number}")) {
            redis.expect(&define(&name, ""), &name).await;
        }
    }))
    .await;
    let stats = "[running_script, nil, engines, [LUA, [libraries_count, 16, functions_count, 16]]]";
    all[0].expect("FUNCTION STATS", stats).await;

    // Only the watch tells a node of these changes.
    let until_reply = async |redis: &mut Redis, expected: &str| {
        until_true(expected, async || redis.last_reply("FCALL version 0").await.starts_with(expected)).await;
    };
    let backup = nodes.cluster.path("backup");
    nodes.cluster.cli(&format!("backup {}", backup.display())).unwrap();
    nodes.cluster.cli("coord set /kv-functions damaged").unwrap();
    until_reply(&mut all[2], "-ERR the znode /kv-functions").await;
    all[2].expect("FUNCTION FLUSH; FUNCTION LIST", "[]").await;
    nodes.cluster.cli(&format!("restore --overwrite-metadata {}", backup.display())).unwrap();
    until_reply(&mut all[2], "11").await;

    for id in 1..=2 {
        assert!(nodes.cluster.stop(id).await.success());
    }
    all[2].expect("FCALL version 0", "11").await;
    nodes.cluster.kill(&[3]);
    nodes.run_all().await;
    nodes.connect(1).await.expect("FUNCTION STATS", stats).await;
}
