//! RDB files and `DUMP` payloads go from real servers into KV and back. The server's `DEBUG DIGEST` judges the result.
//!
//! `KV_OLDER_REDIS`, `KV_NEWER_REDIS`, `KV_REDIS_8` and `KV_VALKEY` are the paths of Redis 6.2, 7.4 and 8.8, and of
//! Valkey 9.

use std::fs::{self, File};
use std::process::Command;

use ::redis::{Cmd, Connection, Value, cmd, from_redis_value};
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{named_by, run};
use kv_test_support::skip::skip;
use kv_testing::free_addresses;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::from_redis::{Source, connect, query};

const FAR_MS: u64 = 4_000_000_000_000;
const KEYS: u64 = 120;

pub fn kv(nodes: &Nodes, database: u32) -> Connection {
    connect(&format!("redis://{}", nodes.address(1)), database)
}

/// The reply or the error, for comparisons.
pub fn reply(connection: &mut Connection, command: &Cmd) -> Result<Value, String> {
    command.query(connection).map_err(|error| error.to_string())
}

pub fn words(line: &str) -> Cmd {
    Cmd::new().arg(Vec::from_iter(line.split(' '))).take()
}

/// Its file is `dump.rdb` in the working directory of `kv-cli`.
pub async fn start_source(nodes: &Nodes, program: &str, rdb_version: u16) -> Option<Source> {
    let arguments: &[&str] = if rdb_version > 9 { &["--enable-debug-command", "yes"] } else { &[] };
    Source::start_program(program, &nodes.cluster.path(""), free_addresses(1).unwrap().remove(0), arguments).await
}

/// Integers of every width, and strings at the bounds of every length encoding.
fn element(rng: &mut StdRng, style: u64) -> Vec<u8> {
    match rng.random_range(0..=style) {
        0 => (rng.random::<i64>() >> rng.random_range(0..64)).to_string().into(),
        1 => (0..rng.random_range(0..20)).map(|_| rng.random()).collect(),
        2 => (*["-0", "007", "1.5", "+1", "12"].choose(rng).unwrap()).into(),
        _ => vec![rng.random(); *[63, 64, 125, 126, 254, 4095, 4096, 16_377, 16_378, 16_384].choose(rng).unwrap()],
    }
}

fn fill_key(redis: &mut Connection, key: u64, has_field_ttls: bool) {
    let (rng, style, mut commands) = (&mut StdRng::seed_from_u64(key), key / 6 % 4, ::redis::pipe());
    for index in 1..=[1, 3, 12, 40, if style < 3 { 700 } else { 60 }][key as usize / 24] {
        let (one, other) = (element(rng, style), element(rng, style));
        let score = [f64::INFINITY, f64::NEG_INFINITY, index as f64, rng.random(), -1e300][rng.random_range(0..5)];
        let id = format!("{}-{}", 70_000 * (index / 3) + 1, index % 3);
        match key % 6 {
            0 => commands.cmd("SET").arg(key).arg(&one),
            1 => commands.cmd("RPUSH").arg(key).arg(&one),
            2 => commands.cmd("SADD").arg(key).arg(&one),
            3 => commands.cmd("ZADD").arg(key).arg(score.to_string()).arg(&one),
            4 => commands.cmd("HSET").arg(key).arg(&one).arg(other),
            _ => commands.cmd("XADD").arg(key).arg(id).arg(if index % 4 == 0 { &other[..] } else { b"f" }).arg(&one),
        };
        if has_field_ttls && key % 6 == 4 && style > 0 && rng.random() {
            commands.cmd("HPEXPIREAT").arg(key).arg(FAR_MS - index).arg("FIELDS").arg(1).arg(one);
        }
    }
    commands.exec(redis).unwrap();
    let groups = "XGROUP CREATE # g 0; XGROUP CREATE # idle $; XREADGROUP GROUP g a COUNT 2 STREAMS # >; \
                  XREADGROUP GROUP g b COUNT 9 STREAMS # >; XACK # g 1-2; XDEL # 1-1";
    for line in groups.split("; ").filter(|_| key % 6 == 5) {
        query(redis, &line.replace('#', &key.to_string()));
    }
    if key.is_multiple_of(5) {
        query(redis, &format!("PEXPIREAT {key} {}", FAR_MS + key));
    }
}

/// The digest, and what it leaves out: expiry times, consumer groups and functions. An old server refuses some of it.
fn state(redis: &mut Connection) -> Vec<(String, Result<Value, String>)> {
    let mut state = vec![("digest".into(), Ok(query(redis, "DEBUG DIGEST")))];
    for line in (0..KEYS).flat_map(|key| {
        ["PEXPIRETIME #", "XINFO GROUPS #", "XPENDING # g", "XREVRANGE # + -"]
            .map(|it| it.replace('#', &key.to_string()))
    }) {
        state.push((line.clone(), reply(redis, &words(&line))));
    }
    for key in (4..KEYS).step_by(6) {
        let mut fields: Vec<Vec<u8>> = cmd("HKEYS").arg(key).query(redis).unwrap();
        fields.sort();
        if reply(redis, &words("HPTTL none FIELDS 1 a")).is_ok() {
            let times = reply(redis, cmd("HPEXPIRETIME").arg(key).arg("FIELDS").arg(fields.len()).arg(fields));
            state.push((format!("field TTLs of {key}"), times));
        }
    }
    state.push(("functions".into(), reply(redis, &words("FCALL answer 0"))));
    state
}

async fn round_trip(program: Option<String>, rdb_version: u16, is_transactional: bool) {
    let Some(program) = program else { return skip("the path of this server is not set") };
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, &program, rdb_version).await else { return };
    cli(&nodes, &format!("bucket set default transactions={is_transactional}"));
    let (mut redis, mut kv) = (connect(&source.url(), 0), kv(&nodes, 0));
    _ = reply(&mut redis, &words("DEBUG QUICKLIST-PACKED-THRESHOLD 16380"));
    _ = reply(&mut redis, &words("CONFIG SET sanitize-dump-payload yes"));
    let library = "#!lua name=all\nredis.register_function('answer', function() return 42 end)";
    assert_eq!(reply(&mut redis, cmd("FUNCTION").arg("LOAD").arg(library)).is_ok(), rdb_version > 9);
    (0..KEYS).for_each(|key| fill_key(&mut redis, key, rdb_version >= 12));
    query(&mut connect(&source.url(), 11), "SET other database");
    query(&mut redis, "SAVE");
    let original = state(&mut redis);
    let assert_unchanged =
        |redis: &mut Connection| state(redis).iter().zip(&original).for_each(|(a, b)| assert_eq!(a, b));
    let export_and_load = |redis: &mut Connection| {
        cli(&nodes, &format!("export --format rdb --rdb-version {rdb_version} -o dump.rdb"));
        _ = reply(redis, &words("FUNCTION FLUSH"));
        query(redis, "DEBUG RELOAD NOSAVE");
        assert_unchanged(redis);
    };

    assert_eq!(cli_json(&nodes, "import dump.rdb")["keys"], KEYS + 1);
    cli(&nodes, "import dump.rdb --verify");
    export_and_load(&mut redis);

    query(&mut kv, "FLUSHDB");
    let expiry = |key: u64| if key.is_multiple_of(5) { FAR_MS + key } else { 0 };
    let transfer = |from: &mut Connection, to: &mut Connection, key: u64| {
        let payload: Vec<u8> = cmd("DUMP").arg(key).query(from).unwrap();
        cmd("RESTORE").arg(key).arg(expiry(key)).arg(payload).arg(&["REPLACE", "ABSTTL"]).exec(to).unwrap();
    };
    (0..KEYS).for_each(|key| transfer(&mut redis, &mut kv, key));
    export_and_load(&mut redis);
    for key in 0..KEYS {
        let payload: Vec<u8> = cmd("DUMP").arg(key).query(&mut kv).unwrap();
        let version = u16::from(payload[payload.len() - 10]);
        if version <= if rdb_version >= 80 { 11 } else { rdb_version } {
            transfer(&mut kv, &mut redis, key);
        } else {
            assert!(key % 6 >= 4, "only a hash or a stream needs version {version}");
        }
    }
    assert_unchanged(&mut redis);
}

#[tokio::test]
async fn the_data_of_redis_6_returns_unchanged() {
    round_trip(std::env::var("KV_OLDER_REDIS").ok(), 9, true).await;
}

#[tokio::test]
async fn the_data_of_redis_7_returns_unchanged() {
    round_trip(Some("redis-server".into()), 10, false).await;
}

#[tokio::test]
async fn the_data_of_redis_7_4_returns_unchanged() {
    round_trip(std::env::var("KV_NEWER_REDIS").ok(), 12, false).await;
}

#[tokio::test]
async fn the_data_of_redis_8_returns_unchanged() {
    round_trip(std::env::var("KV_REDIS_8").ok(), 14, true).await;
}

#[tokio::test]
async fn the_data_of_valkey_9_returns_unchanged() {
    round_trip(std::env::var("KV_VALKEY").ok(), 910, true).await;
}

#[tokio::test]
async fn restore_replies_like_redis_and_serves_migrate() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let (mut redis, mut kv) = (connect(&source.url(), 0), kv(&nodes, 0));
    query(&mut redis, "RPUSH list a b");
    let payload: Vec<u8> = from_redis_value(query(&mut redis, "DUMP list")).unwrap();
    let calls = "0; 0; x; x REPLACE; -1 REPLACE; 0 REPLACE FREQ 256; 0 IDLETIME -1; 0 IDLETIME 1 FREQ 1; 0 FREQ; 0 NX; \
                 1 REPLACE ABSTTL; 1 ABSTTL; 4000000000000 ABSTTL IDLETIME 5; 0 REPLACE FREQ 5";
    for (name, payload) in [("RESTORE", &payload[..]), ("RESTORE-ASKING", &payload[1..]), ("RESTORE", b"")] {
        for call in calls.split("; ").map(|call| Vec::from_iter(call.split(' '))) {
            let restore = cmd(name).arg("key").arg(call[0]).arg(payload).arg(&call[1..]).take();
            for command in [restore, words("PEXPIRETIME key"), words("DUMP none")] {
                assert_eq!(reply(&mut kv, &command), reply(&mut redis, &command), "{call:?}");
            }
        }
    }
    query(&mut redis, &format!("MIGRATE {} list 0 30000", nodes.address(1).replace(':', " ")));
    assert_eq!(query(&mut kv, "LLEN list"), Value::Int(2));
}

#[tokio::test]
async fn a_damaged_file_writes_nothing() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    for line in ["SET a 1", "HSET b c d", "SAVE"] {
        query(&mut connect(&source.url(), 0), line);
    }
    let file = fs::read(nodes.cluster.path("dump.rdb")).unwrap();
    let flipped = |offset: usize| [&file[..offset], &[!file[offset]], &file[offset + 1..]].concat();
    for offset in [0, 3, 8, 20, file.len() - 12, file.len() - 1] {
        for damaged in [file[..offset].into(), flipped(offset)] {
            fs::write(nodes.cluster.path("bad.rdb"), damaged).unwrap();
            assert_reports(&nodes, "import bad.rdb", false, "nothing was written");
        }
    }
    fs::write(nodes.cluster.path("old.aof"), [&file[..], b"*1\r\n$5\r\nMULTI\r\n"].concat()).unwrap();
    assert_reports(&nodes, "import old.aof", false, "redis-cli --rdb");
    assert_eq!(cli(&nodes, "keys"), "");
    assert!(Command::new("gzip").arg(nodes.cluster.path("dump.rdb")).status().unwrap().success());
    let (_, stdout, stderr) =
        run(nodes.cli(&["import", "-"]).stdin(File::open(nodes.cluster.path("dump.rdb.gz")).unwrap()));
    assert!(stdout.starts_with("imported 2 keys"), "{stdout}{stderr}");
}

#[tokio::test]
async fn what_kv_lacks_is_named() {
    let Some(program) = named_by("KV_REDIS_8") else { return };
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, &program, 12).await else { return };
    let writes = "ARSET array 5 1 2.5 a a-longer-string; VADD vectors VALUES 2 1 2 a; XADD s IDMP p m * f v; \
                  XADD t 1-1 f v; XGROUP CREATE t g 0; XREADGROUP GROUP g c STREAMS t >; XNACK t g FAIL IDS 1 1-1; \
                  SETRANGE page 2000000 x; CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lfu; SAVE";
    writes.split("; ").for_each(|line| drop(query(&mut connect(&source.url(), 0), line)));
    let (code, report, _) = run(&mut nodes.cli(&["import", &source.url(), "--check"]));
    for expected in ["KV lacks ARSET", "module vectorset", "array in database 0", "page in database 0", "eviction=lru"]
    {
        assert!(code == 2 && report.contains(expected), "{expected}: {report}");
    }
    cli(&nodes, report.lines().find_map(|line| line.strip_prefix("  kv-cli ")).unwrap());
    let (code, stdout, stderr) = run(&mut nodes.cli(&["import", "dump.rdb"]));
    for expected in ["the type array", "the module type vectorset"] {
        assert!(code == 2 && stdout.starts_with("imported 3 keys") && stderr.contains(expected), "{stdout}{stderr}");
    }
}

#[tokio::test]
async fn large_keys_pass_in_segments() {
    // No message holds one of the collections.
    let nodes = Nodes::start_with(1, "[limits]\nmessage_bytes_max = 16777216\n").await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    cli(&nodes, "bucket set default transactions=true");
    let mut redis = connect(&source.url(), 0);
    let script = "for i = 1, 1800 do local v = i .. string.rep('v', 10000) redis.call('HSET', 'hash', i, v) \
                  redis.call('RPUSH', 'list', v) redis.call('XADD', 'stream', i, 'f', v) end";
    cmd("EVAL").arg(script).arg(0).exec(&mut redis).unwrap();
    for line in
        ["XGROUP CREATE stream g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS stream >", "EXPIRE list 9999", "SAVE"]
    {
        query(&mut redis, line);
    }
    cli(&nodes, "import dump.rdb");
    query(&mut redis, "HSET hash 900 changed");
    let (_, stdout, stderr) = run(&mut nodes.cli(&["import", &source.url(), "--verify"]));
    assert!(stdout.contains("1 difference") && stderr.contains("hash in database 0"), "{stdout}{stderr}");
    let (mut import, mut reader) = (nodes.cli(&["import", &source.url()]).spawn().unwrap(), kv(&nodes, 0));
    while import.try_wait().unwrap().is_none() {
        assert_eq!(query(&mut reader, "EXISTS hash list stream"), Value::Int(3), "a key is replaced atomically");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert!(import.wait().unwrap().success());
    cli(&nodes, "export --format rdb -o dump.rdb");
    let reads = ["DEBUG DIGEST", "XPENDING stream g"];
    let original = reads.map(|line| query(&mut redis, line));
    query(&mut redis, "DEBUG RELOAD NOSAVE");
    assert_eq!(reads.map(|line| query(&mut redis, line)), original);
}

#[tokio::test]
async fn a_transactional_bucket_takes_values_of_16_mib() {
    let nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set db1 transactions=true");
    let set =
        |database, bytes| reply(&mut kv(&nodes, database), cmd("SET").arg("page").arg(&*"x".repeat(bytes))).is_ok();
    assert_eq!([set(1, 16 << 20), set(1, (16 << 20) + 1), set(0, (1 << 20) + 1)], [true, false, false]);
    cli(&nodes, "backup backup");
    query(&mut kv(&nodes, 1), "DEL page");
    cli(&nodes, "restore backup");
    assert!(matches!(query(&mut kv(&nodes, 1), "GET page"), Value::BulkString(page) if page.len() == 16 << 20));
}
