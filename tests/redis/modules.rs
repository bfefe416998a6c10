//! JSON documents and Bloom filters as whole types. Redis Stack 7.4 and Redis 8.8 have written the files in `fixtures`.

use std::fs;

use kv_test_support::cli::{assert_reports, cli};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::programs::{Release, run};
use kv_test_support::resp::{Redis, encode};
use kv_test_support::wait::until_true;

/// Each line has a command and the start of its reply. An apostrophe stands for a quotation mark.
const COMMANDS: &str = "
    JSON.SET d $.a 1 => -ERR new objects must be created at the root
    JSON.SET d $ {'z':1.0,'a':[1,'x'],'o':{'a':true}} NX => OK
    EXPIREAT d 4000000000 => 1
    JSON.SET d $ {'z': => -ERR invalid JSON
    JSON.SET d o.n 7 => OK
    JSON.SET d $.none.n 7 => nil
    JSON.NUMINCRBY d $..n 2 => [9]
    JSON.NUMMULTBY d z 3 => 3.0
    JSON.NUMPOWBY d o.n 99 => -ERR numeric overflow
    JSON.ARRAPPEND d $..a null => [3, nil]
    JSON.ARRINSERT d a -1 [] => 4
    JSON.ARRINDEX d $.a 'x' => [1]
    JSON.ARRPOP d a => null
    JSON.ARRTRIM d a 1 9 => 2
    JSON.STRAPPEND d a[0] 'y' => 2
    JSON.TOGGLE d $..a => [nil, 0]
    JSON.MERGE d $ {'z':null,'m':{}} => OK
    JSON.GET d => {'a':['xy',[]],'o':{'a':false,'n':9},'m':{}}
    JSON.GET d INDENT _ NEWLINE / $.m o.n => {/_'$.m':[/__{}/_],/_'o.n':[/__9/_]/}
    JSON.GET d .none => -ERR Path '$.none' does not exist
    JSON.TYPE d $.o.* => [boolean, integer]
    JSON.OBJKEYS d => [a, o, m]
    JSON.OBJLEN d a => -WRONGTYPE
    JSON.ARRLEN d $..a => [2, nil]
    JSON.STRLEN d a[0] => 2
    JSON.RESP d o => [{, a, false, n, 9]
    JSON.CLEAR d $.* => 2
    JSON.FORGET d $['a','o'] => 2
    JSON.DEBUG MEMORY d => 8
    JSON.MSET d $ 5 e $.a 1 => -ERR new objects
    JSON.MSET e $ {} d $.m 1 e $.m 2 => OK
    BF.RESERVE f 0.01 10 => OK
    JSON.MGET d e f none $.m => [[1], [2], nil, nil]
    JSON.SET d . [] => OK
    EXPIRETIME d => 4000000000
    GET d => -WRONGTYPE
    SORT d => -WRONGTYPE
    JSON.SET f $ 1 => -WRONGTYPE
    RENAME d e => OK
    TYPE e => ReJSON-RL
    JSON.DEL e => 1
    EVAL \"for i = 0, 99 do redis.call('bf.add', KEYS[1], i) end return redis.call('bf.card', KEYS[1])\" 1 f => 99
    COPY f g => 1
    BF.MEXISTS g 0 99 absent => [1, 1, 0]
    BF.INFO g FILTERS => [4]
    BF.INSERT h CAPACITY 2 NONSCALING ITEMS a a b c => [1, 0, 1, -ERR non scaling filter is full]
    BF.RESERVE i 0.00001 1000000000 => -ERR the filter would exceed
    BF.LOADCHUNK i 1 x => -ERR received bad data
    DEL d e f g h i => 3";
/// Both keys have pages.
const LARGE_KEYS: &str = "
    EVAL \"return redis.call('json.set', KEYS[1], '$', '[' .. string.rep('0.1,', 30000) .. '2]')\" 1 doc => OK
    BF.RESERVE filter 0.01 500000 => OK
    BF.MADD filter a b c => [1, 1, 1]";
const LARGE_READS: &str = "
    JSON.GET doc $[29999:] => [0.1,2]
    BF.MEXISTS filter a c d => [1, 1, 0]";

async fn check(redis: &mut Redis, lines: &str) {
    for (command, expected) in lines.trim().lines().map(|line| line.trim().split_once(" => ").unwrap()) {
        redis.send(String::from_utf8(encode(command)).unwrap().replace('\'', "\"").as_bytes()).await;
        let reply = redis.next().await.to_string().replace("\\\"", "'").replace('"', "");
        assert!(reply == expected || reply.starts_with('-') && reply.starts_with(expected), "{command}: {reply}");
    }
}

pub async fn until_enabled(nodes: &Nodes, version: u16) {
    let message = format!("enabled the features of protocol version {version}");
    let is_enabled = async || nodes.cluster.ids().into_iter().all(|id| nodes.cluster.log(id).contains(&message));
    until_true("the formats are enabled", is_enabled).await;
}

#[tokio::test]
async fn the_commands_work_in_every_kind_of_bucket() {
    let nodes = Nodes::start_transactional(&[1]).await;
    nodes.enable_merging("db2").await;
    let deep = "[".repeat(127) + &"]".repeat(127);
    for database in 0..3 {
        let redis = &mut nodes.connect_to(GATEWAY, database).await;
        for lines in [COMMANDS, LARGE_KEYS, LARGE_READS] {
            check(redis, lines).await;
        }
        redis.expect("MULTI; JSON.NUMINCRBY doc [-1] 1; JSON.TYPE doc; EXEC", "[3, array]").await;
        let script = "redis.setresp(3) return redis.call('json.numincrby', KEYS[1], '[-1]', 1)[1]";
        redis.expect(&format!("EVAL \"{script}\" 1 doc"), "4").await;
        redis.expect(&format!("JSON.ARRAPPEND doc $ {deep}"), "-ERR recursion limit").await;
        let nested = redis.last_reply(&format!("MULTI; JSON.SET deep $ {deep}; JSON.RESP deep; EXEC")).await;
        assert_eq!(nested.matches(']').count(), 128, "{nested}");
        let next = (database + 1) % 3;
        redis.expect(&format!("COPY doc copy DB {next}; SELECT {next}; JSON.GET copy [-1]"), "4").await;
    }
}

#[tokio::test]
async fn changes_are_published_and_respect_max_bytes() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    let mut subscriber = nodes.connect(1).await;
    subscriber.ask("SUBSCRIBE __keyspace@0__:k").await;
    redis.expect("CONFIG SET notify-keyspace-events Kd; JSON.MSET k $ 1; JSON.FORGET k; BF.MADD k a", "[1]").await;
    for event in ["json.mset", "json.del", "bf.add"] {
        subscriber.expect_next(&format!("[message, __keyspace@0__:k, {event}]")).await;
    }
    check(&mut redis, LARGE_KEYS).await;
    nodes.set_bucket("default", "max_bytes", "100000").await;
    until_true("the bucket is full", async || redis.ask("BF.ADD k a").await.starts_with("-OOM")).await;
    redis.expect("JSON.ARRAPPEND doc $ 1", "-OOM").await;
    redis.expect("JSON.ARRPOP doc", "2").await;
    nodes.set_bucket("default", "eviction", "lru").await;
    let is_evicted = async || redis.last_reply("BF.ADD k b; EXISTS doc").await == "0";
    until_true("the document is evicted", is_evicted).await;
}

#[tokio::test]
async fn the_files_of_redis_import_and_export_unchanged() {
    const DOCUMENT: &str = r#"{"tag":"a","n":1.0,"text":"red apples","v":[0.1,0.25],"ints":[1,300],"none":null}"#;
    let targets = [Nodes::start(1).await, Nodes::start_single_transactional().await];
    for (name, nodes) in ["stack-7.4.rdb", "modules-8.8.rdb"].into_iter().zip(targets) {
        let mut redis = nodes.connect(1).await;
        fs::copy(format!("tests/redis/fixtures/{name}"), nodes.cluster.path(name)).unwrap();
        redis.expect("FLUSHALL", "OK").await;
        cli(&nodes, &format!("import {name}"));
        for export in ["out.rdb", "out.json"] {
            cli(&nodes, &format!("export --bucket default -o {export}"));
            redis.expect("FLUSHALL", "OK").await;
            cli(&nodes, &format!("import {export}"));
            cli(&nodes, &format!("import {name} --verify"));
        }
        assert_eq!(cli(&nodes, "read doc:1").trim(), format!(r#"{{"type":"ReJSON-RL","value":{DOCUMENT}}}"#));
        assert_reports(&nodes, "export -o out.rdb", true, "needs RedisJSON");
        assert!(cli(&nodes, "read doc:1 --json").contains(DOCUMENT));
        redis.expect("BF.MADD own a b c", "[1, 1, 1]").await;
        assert_eq!(redis.ask("DUMP own").await, redis.ask("DUMP seen").await);
        redis.expect("DEL own; BF.ADD seen d", "1").await;
        assert_reports(&nodes, &format!("import {name} --verify"), false, "its value differs");
    }
}

#[tokio::test]
async fn large_values_pass_through_servers_and_backups() {
    let source = Nodes::start_single_transactional().await;
    check(&mut source.connect(1).await, LARGE_KEYS).await;
    cli(&source, "backup saved");
    let backup = source.cluster.path("saved");
    for command in [format!("import redis://{}", source.address(1)), format!("restore {}", backup.display())] {
        for target in [Nodes::start(1).await, Nodes::start_single_transactional().await] {
            cli(&target, &command);
            check(&mut target.connect(1).await, LARGE_READS).await;
        }
    }
}

#[tokio::test]
async fn the_previous_release_shares_and_restores_them() {
    let Some(old_server) = Release::PREVIOUS.require("kv-server") else { return };
    let Some(old_cli) = Release::PREVIOUS.require("kv-cli") else { return };
    let mixed = Nodes::start_mixed(&[3], &old_server).await;
    check(&mut mixed.connect(1).await, LARGE_KEYS).await;
    check(&mut mixed.connect(3).await, LARGE_READS).await;
    let (code, _, stderr) = run(&mut mixed.command(&old_cli, &["backup", "old"]));
    assert_eq!(code, 0, "{stderr}");
    let target = Nodes::start(1).await;
    cli(&target, &format!("restore {}", mixed.cluster.path("old").display()));
    check(&mut target.connect(1).await, LARGE_READS).await;
}
