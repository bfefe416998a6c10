//! `kv-cli import redis://...` from a real `redis-server`.
//!
//! `KV_IMPORT_KEYS` sets the number of generated keys, and `KV_BIN` the directory of the programs to test.
//! `KV_NEWER_REDIS` is the path of a `redis-server` 7.4 or newer, for the TTLs of hash fields.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::{fs, io, thread};

use ::redis::{Connection, Pipeline, Value, cmd, pipe};
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Process, named_by, run};
use kv_test_support::redis_server;
use kv_test_support::wait::until_true;
use kv_testing::free_addresses;
use serde_json::json;

use crate::cluster::following::{Follower, until_logged};

pub const PASSWORD: &str = "s3/cret";
const DATABASES: [u32; 3] = [0, 1, 5];
const BATCH: usize = 1000;

/// A `redis-server` with a password, killed on drop.
pub struct Source {
    pub address: String,
    _process: Process,
}

impl Source {
    /// Starts a server on a free port, in the working directory of `kv-cli`.
    async fn start_beside(nodes: &Nodes, arguments: &[&str]) -> Option<Source> {
        Source::start(&nodes.cluster.path(""), free_addresses(1).unwrap().remove(0), arguments).await
    }

    pub async fn start(directory: &Path, address: String, arguments: &[&str]) -> Option<Source> {
        Source::start_program("redis-server", directory, address, arguments).await
    }

    pub async fn start_program(program: &str, directory: &Path, address: String, arguments: &[&str]) -> Option<Source> {
        let mut command = Command::new(program);
        command.args(arguments).args(["--requirepass", PASSWORD]).current_dir(directory);
        Some(Source { _process: redis_server::spawn(&mut command, &address).await?, address })
    }

    pub fn url(&self) -> String {
        format!("redis://:s3%2Fcret@{}", self.address)
    }
}

pub fn connect(url: &str, database: u32) -> Connection {
    ::redis::Client::open(format!("{url}/{database}")).unwrap().get_connection().unwrap()
}

fn key(number: usize) -> Vec<u8> {
    [if number.is_multiple_of(7) { &b"\xff\x00"[..] } else { b"key:" }, number.to_string().as_bytes()].concat()
}

/// Half of the keys are strings. The first collections of each type, and a few later ones, have several pages.
fn generate(number: usize, commands: &mut Pipeline) {
    let count = if number % 50_000 < 8 { 1300 } else { 1 + number % 9 };
    let element = |i: usize| match number % 5 {
        0 => i.to_string().into_bytes(),
        _ => [b"\xfe\r\n", format!("{number}-{i}").as_bytes()].concat(),
    };
    let score = |i: usize| [f64::INFINITY, f64::NEG_INFINITY].get(i).copied().unwrap_or((number + i) as f64 / 7.0);
    let (key, all) = (key(number), 0..count);
    match number % 8 {
        0 => commands.cmd("HSET").arg(&key).arg(Vec::from_iter(all.map(|i| (element(i), element(i + 1))))),
        1 => commands.cmd("SADD").arg(&key).arg(Vec::from_iter(all.map(element))),
        2 => commands.cmd("ZADD").arg(&key).arg(Vec::from_iter(all.map(|i| (score(i).to_string(), element(i))))),
        3 => commands.cmd("RPUSH").arg(&key).arg(Vec::from_iter(all.map(|i| element(i / 2)))),
        _ => commands.cmd("SET").arg(&key).arg(element(number).repeat(number % 11)),
    };
    if number % 13 < 4 {
        commands.cmd("EXPIRE").arg(&key).arg(100_000 + number);
    }
}

/// The value, in a canonical order, and the expiry time of each key.
fn dump(connection: &mut Connection, numbers: &[usize]) -> Vec<(Vec<Vec<Vec<u8>>>, i64)> {
    let mut commands = pipe();
    for number in numbers {
        let key = key(*number);
        match number % 8 {
            0 => commands.cmd("HGETALL").arg(&key),
            1 => commands.cmd("SMEMBERS").arg(&key),
            2 => commands.cmd("ZRANGE").arg(&key).arg(0).arg(-1).arg("WITHSCORES"),
            3 => commands.cmd("LRANGE").arg(&key).arg(0).arg(-1),
            _ => commands.cmd("GET").arg(&key),
        };
        commands.cmd("PEXPIRETIME").arg(&key);
    }
    let replies: Vec<Value> = commands.query(connection).unwrap();
    let dump = |(number, replies): (&usize, &[Value])| {
        let items: Vec<Vec<u8>> = match &replies[0] {
            Value::BulkString(string) => vec![string.clone()],
            other => ::redis::from_redis_value_ref(other).unwrap(),
        };
        let mut items: Vec<_> = items.chunks(if matches!(number % 8, 0 | 2) { 2 } else { 1 }).map(Vec::from).collect();
        if number % 8 < 2 {
            items.sort();
        } else if number % 8 == 2 {
            // Redis 7.0 prints more digits of the same score.
            let bits = |score: &[u8]| str::from_utf8(score).unwrap().parse::<f64>().unwrap().to_be_bytes();
            items.iter_mut().for_each(|item| item[1] = bits(&item[1]).into());
        }
        (items, ::redis::from_redis_value_ref(&replies[1]).unwrap())
    };
    numbers.iter().zip(replies.chunks(2)).map(dump).collect()
}

#[tokio::test]
async fn mixed_keys_compare_equal_after_an_import() {
    let keys = std::env::var("KV_IMPORT_KEYS").map_or(1000, |keys| keys.parse::<usize>().unwrap());
    let nodes = Nodes::start(3).await;
    let Some(source) = Source::start_beside(&nodes, &[]).await else { return };
    let numbers = |index: usize| Vec::from_iter((index..keys).step_by(DATABASES.len()));
    for (index, database) in DATABASES.into_iter().enumerate() {
        let mut redis = connect(&source.url(), database);
        for batch in numbers(index).chunks(BATCH) {
            let mut commands = pipe();
            batch.iter().for_each(|number| generate(*number, &mut commands));
            commands.exec(&mut redis).unwrap();
        }
    }
    // The second import replaces the keys of the first, and must not append to lists.
    for url in [format!("{}/5", source.url()), source.url()] {
        let printed = nodes.prints(&["import", &url]);
        let expected = if url.ends_with("/5") { numbers(2).len() } else { keys };
        assert!(printed.replace(',', "").starts_with(&format!("imported {expected} keys;")), "{printed}");
        print!("{printed}");
    }
    for (index, database) in DATABASES.into_iter().enumerate() {
        let mut redis = connect(&source.url(), database);
        let mut kv = connect(&format!("redis://{}", nodes.address(index as u32 + 1)), database);
        assert_eq!(cmd("DBSIZE").query::<usize>(&mut kv).unwrap(), numbers(index).len());
        for batch in numbers(index).chunks(BATCH) {
            for ((number, original), copy) in batch.iter().zip(dump(&mut redis, batch)).zip(dump(&mut kv, batch)) {
                assert!(!original.0.is_empty() && original.0 == copy.0, "key {number}: {original:?} became {copy:?}");
                // A TTL is relative, so the time in transit shifts it.
                assert!(original.1.abs_diff(copy.1) < 30_000, "key {number}: {} became {}", original.1, copy.1);
            }
        }
    }
}

#[tokio::test]
async fn an_import_lists_what_it_skips_and_never_prints_the_password() {
    let nodes = Nodes::start_with(1, "[limits]\nvalue_bytes_max = 1000\nobject_bytes_max = 100000\n").await;
    let [address, secure, unused] = free_addresses(3).unwrap().try_into().unwrap();
    let (host, port) = secure.rsplit_once(':').unwrap();
    let certified = rcgen::generate_simple_self_signed([host.to_string()]).unwrap();
    fs::write(nodes.cluster.path("redis.crt"), certified.cert.pem()).unwrap();
    fs::write(nodes.cluster.path("redis.key"), certified.signing_key.serialize_pem()).unwrap();
    let tls = "--tls-cert-file redis.crt --tls-key-file redis.key --tls-ca-cert-file redis.crt --tls-port";
    let tls: Vec<_> = tls.split(' ').chain([port]).collect();
    let Some(source) = Source::start(&nodes.cluster.path(""), address, &tls).await else { return };
    let mut commands = pipe();
    commands.cmd("SET").arg(&["string", "copied"]).cmd("SADD").arg(&["set", "copied"]);
    commands.cmd("SELECT").arg(3).cmd("SET").arg(&["other", "copied"]);
    commands.cmd("SET").arg(&["", "v"]).cmd("SET").arg("long").arg("x".repeat(1001));
    commands.cmd("RPUSH").arg("wide").arg("x".repeat(1001)).cmd("RPUSH").arg("many").arg(vec!["x".repeat(100); 1100]);
    let reader = ["SETUSER", "reader", "on", &format!(">{PASSWORD}"), "~*", "+@read", "+select"];
    commands.cmd("ACL").arg(&reader).exec(&mut connect(&source.url(), 0)).unwrap();
    let import = |arguments: &[&str], password: &str| {
        let (code, stdout, stderr) = run(nodes.cli(&[&["import"], arguments].concat()).env("REDISCLI_AUTH", password));
        let printed = format!("{stdout}{stderr}");
        assert!(!printed.contains("s3") && !printed.contains("cret"), "{printed}");
        (code, stdout, stderr)
    };

    let (code, stdout, stderr) = import(&[&source.url(), "--json"], "");
    let report: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(
        (code, &report["keys"], &report["failed"], &report["complete"]),
        (2, &json!(3), &json!(4), &json!(true))
    );
    for (key, reason) in [("''", "empty"), ("long", "1000"), ("wide", "value_bytes"), ("many", "object_bytes")] {
        let start = format!("skipped {key} in database 3: ");
        assert!(stderr.lines().any(|line| line.starts_with(&start) && line.contains(reason)), "{key}: {stderr}");
    }
    assert_eq!(nodes.prints(&["keys", "--bucket", "db3"]), "other\n");

    let mut kv = nodes.connect(1).await;
    assert_eq!((kv.ask("SADD set later").await, kv.ask("DEL string").await), ("1".into(), "1".into()));
    let secure_url = format!("rediss://reader@{secure}/0");
    let certificates = ["--redis-ca", "redis.crt", "--redis-cert", "redis.crt", "--redis-key", "redis.key"];
    let (code, stdout, stderr) = import(&[&[&secure_url, "--skip-existing"], &certificates[..]].concat(), PASSWORD);
    assert!(code == 0 && stdout.starts_with("imported 1 key, 1 already present;"), "{stdout}{stderr}");
    assert_eq!((kv.ask("SCARD set").await, kv.ask("GET string").await), ("2".into(), "\"copied\"".into()));

    let unverified = [&[&secure_url, "--skip-existing"], &certificates[2..]].concat();
    let (code, _, stderr) = import(&unverified, PASSWORD);
    assert!(code == 5 && stderr.contains("--redis-insecure"), "{stderr}");
    assert_eq!(import(&[&unverified[..], &["--redis-insecure"]].concat(), PASSWORD).0, 0);

    let address = &source.address;
    for (url, exit, reason) in [
        (format!("redis://{address}"), 6, "NOAUTH"),
        (format!("redis://{address}/3"), 6, "REDISCLI_AUTH"),
        (format!("redis://:s3cret@{address}"), 6, "REDISCLI_AUTH"),
        (format!("redis://reader:s3%2Fcret@{address}"), 6, "must name a database"),
        (format!("redis://:s3cret@{unused}"), 5, "refused"),
        (format!("rediss://:s3%2Fcret@{secure}"), 5, "--redis-ca"),
        (format!("redis://:s3%2Fcret@{secure}"), 5, "rediss://"),
        (format!("redis://:s3/cret@{address}"), 2, "%2F"),
        (format!("redis:/:s3cret@{address}"), 2, "invalid Redis URL"),
        (format!("{}/first", source.url()), 2, "invalid Redis URL"),
        (format!("{}/99", source.url()), 2, "out of range"),
    ] {
        let (code, _, stderr) = import(&[&url], "");
        assert!(code == exit && stderr.contains(reason), "{url}: {code}: {stderr}");
    }
}

pub fn query(connection: &mut Connection, command: &str) -> Value {
    ::redis::Cmd::new().arg(Vec::from_iter(command.split(' '))).query(connection).expect(command)
}

/// Times are copied as durations, so the time in transit shifts them. Servers differ in some fields of `XINFO`.
fn assert_similar(original: &Value, copy: &Value) {
    fn comparable(items: &[Value]) -> Vec<&Value> {
        let text = |item| ::redis::from_redis_value_ref::<String>(item).unwrap_or_default();
        let prefixes = ["radix-tree", "active-time", "idmp-", "pids-", "iids-", "nacked-"];
        let differs = |field: String| prefixes.iter().any(|prefix| field.starts_with(prefix));
        items.chunks(2).filter(|pair| !differs(text(&pair[0]))).flatten().collect()
    }
    match (original, copy) {
        (Value::Int(original @ 1_000_000_000_000..), Value::Int(copy)) => assert!(original.abs_diff(*copy) < 30_000),
        (Value::Array(original), Value::Array(copy)) if comparable(original).len() == comparable(copy).len() => {
            comparable(original).into_iter().zip(comparable(copy)).for_each(|(a, b)| assert_similar(a, b))
        }
        _ => assert_eq!(original, copy),
    }
}

/// Runs `writes` on the server, imports it as a user who may only read, and compares the replies to `reads`.
async fn compare_after_import(program: &str, writes: &[String], reads: &[&str]) {
    let (nodes, address) = (Nodes::start(1).await, free_addresses(1).unwrap().remove(0));
    let Some(source) = Source::start_program(program, &nodes.cluster.path(""), address, &[]).await else { return };
    let (mut redis, mut kv) = (connect(&source.url(), 0), connect(&format!("redis://{}", nodes.address(1)), 0));
    writes.iter().for_each(|write| drop(query(&mut redis, write)));
    query(&mut redis, "ACL SETUSER reader on >p ~* +@read +info");
    nodes.prints(&["import", &format!("redis://reader:p@{}", source.address)]);
    reads.iter().for_each(|read| assert_similar(&query(&mut redis, read), &query(&mut kv, read)));
}

#[tokio::test]
async fn streams_hyperloglogs_and_geo_indexes_are_imported() {
    let mut writes = Vec::from_iter((1..1300).map(|i| format!("XADD jobs {}-{} f {i} f again", i / 3, i % 3)));
    writes.push(format!("PFADD dense{}", String::from_iter((0..5000).map(|i| format!(" {i}")))));
    writes.push(format!("XADD last {0}-{0} f v", u64::MAX));
    let others = [
        "XGROUP CREATE jobs workers 0",
        "XGROUP CREATE jobs late 7",
        "XGROUP CREATECONSUMER jobs late idle",
        "XREADGROUP GROUP workers ann COUNT 700 STREAMS jobs >",
        "XCLAIM jobs workers bob 0 5-1 IDLE 9000000 RETRYCOUNT 7",
        "XDEL jobs 6-0 433-0",
        "EXPIRE jobs 100000",
        "XGROUP CREATE empty g $ MKSTREAM",
        "PFADD sparse a b c",
        "GEOADD places 10.75 59.91 Oslo",
    ];
    writes.extend(others.map(String::from));
    let reads = [
        "XINFO STREAM jobs FULL COUNT 0",
        "XINFO STREAM empty FULL",
        "XRANGE last - +",
        "PEXPIRETIME jobs",
        "PFCOUNT dense",
        "PFCOUNT sparse",
        "GEOHASH places Oslo",
    ];
    compare_after_import("redis-server", &writes, &reads).await;
}

#[tokio::test]
async fn field_ttls_are_imported() {
    let Some(program) = named_by("KV_NEWER_REDIS") else { return };
    let mut writes = Vec::from_iter((0..1300).map(|i| format!("HSET large {i} v")));
    writes.extend((0..1300).step_by(2).map(|i| format!("HEXPIRE large {} FIELDS 1 {i}", 100_000 + 100 * i)));
    writes.extend(["some", "all", "none"].map(|key| format!("HSET {key} a 1 b 2")));
    writes.extend(["HEXPIRE some 5000 FIELDS 1 b", "HEXPIRE all 7000 FIELDS 2 a b", "XADD s 1 f v"].map(String::from));
    let reads = [
        &format!("HPEXPIRETIME large FIELDS 1300{}", String::from_iter((0..1300).map(|i| format!(" {i}")))),
        "HPEXPIRETIME some FIELDS 2 a b",
        "HPEXPIRETIME all FIELDS 2 a b",
        "HPEXPIRETIME none FIELDS 2 a b",
        "PEXPIRETIME all",
        "XRANGE s - +",
    ];
    compare_after_import(&program, &writes, &reads).await;
}

fn evicted_keys(redis: &mut Connection) -> u64 {
    cmd("INFO").query::<::redis::InfoDict>(redis).unwrap().get("evicted_keys").unwrap()
}

/// Sets `maxmemory` to `headroom` above the memory in use.
fn limit_memory(redis: &mut Connection, headroom: u64) {
    let used: u64 = cmd("INFO").query::<::redis::InfoDict>(redis).unwrap().get("used_memory").unwrap();
    cmd("CONFIG").arg(&["SET", "maxmemory"]).arg(used + headroom).exec(redis).unwrap();
}

#[tokio::test]
async fn a_nearly_full_cache_keeps_its_keys() {
    let nodes = Nodes::start_with(1, "[limits]\nvalue_bytes_max = 4000000\n").await;
    let (address, policy) = (free_addresses(1).unwrap().remove(0), ["--maxmemory-policy", "allkeys-lru"]);
    let Some(source) = Source::start(&nodes.cluster.path(""), address, &policy).await else { return };
    let mut redis = connect(&source.url(), 0);
    let large = |i: usize| format!("{i:05}").repeat(20_000);
    for i in 0..30 {
        let mut commands = pipe();
        commands.cmd("SET").arg(format!("string{i}")).arg(large(i)).cmd("APPEND").arg("long").arg(large(i));
        commands.cmd("HSET").arg(format!("hash{i}")).arg("field").arg(large(i));
        commands.cmd("HSET").arg("wide").arg(i).arg(large(i)).cmd("RPUSH").arg("skewed").arg(large(i));
        commands.cmd("LPUSH").arg("skewed").arg(Vec::from_iter(0..20)).exec(&mut redis).unwrap();
    }
    let user = ["SETUSER", "plain", "on", ">p", "~*", "+@read", "+info", "-memory"];
    cmd("ACL").arg(&user).exec(&mut redis).unwrap();
    limit_memory(&mut redis, 2 << 20);
    assert!(nodes.prints(&["import", &source.url()]).starts_with("imported 63 keys;"));
    assert_eq!(evicted_keys(&mut redis), 0);
    let mut kv = connect(&format!("redis://{}", nodes.address(1)), 0);
    assert!(cmd("GET").arg("long").query::<String>(&mut kv).unwrap() == String::from_iter((0..30).map(large)));
    assert_eq!(pipe().cmd("LLEN").arg("skewed").cmd("HLEN").arg("wide").query(&mut kv), Ok((630, 30)));

    // Only `MEMORY USAGE` can announce large elements after small ones.
    cmd("LTRIM").arg(&["skewed", "0", "0"]).exec(&mut redis).unwrap();
    limit_memory(&mut redis, 2 << 20);
    assert!(nodes.prints(&["import", &format!("redis://plain:p@{}", source.address)]).starts_with("imported 63 keys;"));
    assert_eq!(evicted_keys(&mut redis), 0);

    limit_memory(&mut redis, 300_000);
    let (code, _, stderr) = run(&mut nodes.cli(&["import", &source.url()]));
    assert!(code == 2 && stderr.contains("Raise its maxmemory"), "{stderr}");
    assert_eq!(evicted_keys(&mut redis), 0);
}

#[tokio::test]
async fn a_server_without_all_the_data_is_refused() {
    let nodes = Nodes::start(1).await;
    let [sentinel, replica, shard, bus, absent] = free_addresses(5).unwrap().try_into().unwrap();
    let (host, port) = absent.rsplit_once(':').unwrap();
    fs::write(nodes.cluster.path("sentinel.conf"), format!("sentinel monitor main {host} {port} 1\n")).unwrap();
    let reader = ["SETUSER", "reader", "on", ">p", "~*", "+@read"];
    let clustered = ["--cluster-enabled", "yes", "--cluster-port", bus.rsplit(':').next().unwrap()];
    for (address, arguments, reason, reason_without_info) in [
        (sentinel, &["sentinel.conf", "--sentinel"][..], &*absent, "Sentinel"),
        (replica, &["--replicaof", host, port], "not in sync", "it is a replica"),
        (shard, &clustered, "--redis-shard", "--redis-shard"),
    ] {
        let Some(source) = Source::start(&nodes.cluster.path(""), address, arguments).await else { return };
        cmd("ACL").arg(&reader).exec(&mut connect(&source.url(), 0)).unwrap();
        let restricted = format!("redis://reader:p@{}/0", source.address);
        for (url, reason) in [(source.url(), reason), (restricted, reason_without_info)] {
            let (code, _, stderr) = run(&mut nodes.cli(&["import", &url]));
            assert!(code == if reason == absent { 5 } else { 2 } && stderr.contains(reason), "{url}: {code}: {stderr}");
        }
        if reason == "--redis-shard" {
            nodes.prints(&["import", &source.url(), reason]);
        }
    }
}

#[tokio::test]
async fn keys_that_vanish_during_an_import_make_it_fail() {
    let nodes = Nodes::start(1).await;
    let (address, policy) = (free_addresses(1).unwrap().remove(0), ["--maxmemory-policy", "allkeys-random"]);
    let Some(source) = Source::start(&nodes.cluster.path(""), address, &policy).await else { return };
    let mut redis = connect(&source.url(), 0);
    cmd("ACL").arg(&["SETUSER", "reader", "on", ">p", "~*", "+@read"]).exec(&mut redis).unwrap();
    for (user, fault, reason) in [
        ("default:s3%2Fcret", "FLUSHDB", Some("flushed")),
        ("default:s3%2Fcret", "SELECT 1; FLUSHDB; SELECT 0", None),
        ("reader:p", "FLUSHDB", Some("lost 1 of its keys")),
        ("default:s3%2Fcret", "CONFIG SET maxmemory 1", Some("evicted 1 of its keys")),
    ] {
        cmd("SET").arg(&["key", "value"]).exec(&mut redis).unwrap();
        // A relay causes the fault when the import starts its scan.
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("redis://{user}@{}/0", relay.local_addr().unwrap());
        let (code, _, stderr) = thread::scope(|scope| {
            scope.spawn(|| {
                let (mut client, mut server) =
                    (relay.accept().unwrap().0, TcpStream::connect(&source.address).unwrap());
                let (mut replies, mut receiver) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut replies, &mut receiver));
                let mut buffer = [0; 4096];
                while let Ok(read @ 1..) = client.read(&mut buffer) {
                    if buffer[..read].windows(4).any(|word| word == b"SCAN") {
                        for command in fault.split("; ") {
                            query(&mut redis, command);
                        }
                    }
                    server.write_all(&buffer[..read]).unwrap();
                }
            });
            run(&mut nodes.cli(&["import", &url]))
        });
        assert!(reason.map_or(code == 0, |reason| code == 2 && stderr.contains(reason)), "{fault}: {code}: {stderr}");
    }
}

#[tokio::test]
async fn function_libraries_are_copied_or_reported() {
    let nodes = Nodes::start(1).await;
    let Some(source) = Source::start_beside(&nodes, &[]).await else { return };
    let (target, import) = (format!("redis://{}", nodes.address(1)), format!("import {}", source.url()));
    let load = |url: &str, library: &str, function: &str, result: u32| {
        let code =
            format!("#!lua name={library}\nredis.register_function('{function}', function() return {result} end)");
        cmd("FUNCTION").arg(&["LOAD", "REPLACE", &code]).exec(&mut connect(url, 0)).unwrap();
    };
    load(&target, "own", "kept", 1);
    load(&target, "shop", "price", 2);
    load(&source.url(), "shop", "price", 3);
    assert_eq!(cli_json(&nodes, &format!("{import} --skip-existing"))["libraries"], 0);
    assert_eq!(cli_json(&nodes, &import)["libraries"], 1);
    let mut redis = nodes.connect(1).await;
    until_true("the node has the library", async || redis.ask("FCALL price 0").await == "3").await;

    load(&source.url(), "other", "kept", 4);
    assert_reports(&nodes, &import, false, "function kept already exists");
    assert_eq!(redis.ask("FCALL kept 0").await, "1");
    cmd("ACL").arg(&["SETUSER", "default", "-function"]).exec(&mut connect(&source.url(), 0)).unwrap();
    assert_reports(&nodes, &import, false, "cannot copy the function libraries");
}

#[tokio::test]
async fn an_import_fails_if_its_target_evicts() {
    let nodes = Nodes::start(1).await;
    let Some(source) = Source::start_beside(&nodes, &[]).await else { return };
    cli(&nodes, "bucket set db1 transactions=true max_bytes=1MiB eviction=ttl");
    for key in 0..4 {
        cmd("SETEX").arg(key).arg(1000).arg("x".repeat(400_000)).exec(&mut connect(&source.url(), 1)).unwrap();
    }
    assert_reports(&nodes, &format!("import {}", source.url()), false, "bucket db1 evicted");
    let follower = Follower::spawn(&nodes, &format!("{} --overwrite", source.url()));
    assert_eq!(follower.exit_code().await, Some(2));
    until_logged(&nodes, "bucket db1 evicted").await;
}
