//! `kv-cli import --follow` and `--verify`, from real servers.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use ::redis::{Connection, Value};
use kv_test_support::cli::{assert_reports, cli};
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::programs::{Process, run};
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::free_addresses;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::cluster::from_redis::{Source, connect, query};
use crate::cluster::rdb::{kv, reply, start_source, words};

/// The rules that the manual gives.
pub const READER: &str = "ACL SETUSER reader on >p ~* &__redis__:* +@read +select +info +ping +subscribe +client|id \
                      +client|tracking +function|list +cluster|nodes +asking";
/// `#` is a random number.
const WRITES: &str = "SET k# #; INCR k#; DEL k#; EXPIRE k# 1000#; PERSIST k#; RENAME k# k#; MOVE k# 1; HSET k# # #; \
                      SADD k# #; ZADD k# # #; RPUSH jobs # #; LMOVE jobs running LEFT RIGHT; XADD stream * f #; \
                      XREADGROUP GROUP g # COUNT 1 STREAMS stream >; SET k# # PX 1; SELECT 0; SELECT 0; SELECT 1";

/// Killed on drop.
pub struct Follower(Process);

impl Follower {
    pub fn spawn(nodes: &Nodes, arguments: &str) -> Follower {
        let mut command = nodes.cli(&["import", "--follow"]);
        command.args(arguments.split_whitespace());
        command.stdout(Stdio::null()).stderr(File::create(nodes.cluster.path("log")).unwrap());
        Follower(Process(command.spawn().unwrap()))
    }

    pub async fn start(nodes: &Nodes, arguments: &str) -> Follower {
        let follower = Follower::spawn(nodes, arguments);
        until_logged(nodes, "following: lag").await;
        follower
    }

    pub fn terminate(&self) {
        assert!(Command::new("sh").args(["-c", &format!("kill {}", self.0.0.id())]).status().unwrap().success());
    }

    pub async fn exit_code(mut self) -> Option<i32> {
        until("the follower exits", async || self.0.0.try_wait().unwrap()).await.code()
    }

    async fn cut_over(self, nodes: &Nodes, url: &str) {
        self.terminate();
        assert_eq!(self.exit_code().await, Some(0), "{}", log(nodes));
        cli(nodes, &format!("import {url} --verify"));
    }
}

pub fn log(nodes: &Nodes) -> String {
    fs::read_to_string(nodes.cluster.path("log")).unwrap()
}

pub async fn until_logged(nodes: &Nodes, text: &str) {
    until_ok(text, async || log(nodes).contains(text).then_some(()).ok_or_else(|| log(nodes))).await;
}

/// Waits until a new write has arrived.
async fn catch_up(nodes: &Nodes, redis: &mut Connection) {
    query(redis, "INCR marker");
    let marker = Ok(query(redis, "GET marker"));
    let has_arrived = || reply(&mut kv(nodes, 0), &words("GET marker")) == marker;
    until_ok("the write arrives", async || has_arrived().then_some(()).ok_or_else(|| log(nodes))).await;
}

fn write_randomly(redis: &mut Connection, rng: &mut StdRng) {
    for _ in 0..300 {
        let template = *Vec::from_iter(WRITES.split("; ")).choose(rng).unwrap();
        let fill = |c: char| if c == '#' { rng.random_range(0..60).to_string() } else { c.into() };
        _ = reply(redis, &words(&String::from_iter(template.chars().map(fill))));
    }
    query(redis, "SELECT 0");
}

#[tokio::test]
async fn both_sides_are_equal_after_every_kind_of_failure() {
    let mut nodes = Nodes::start(3).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    cli(&nodes, "bucket set db1 transactions=true");
    let (mut redis, rng) = (connect(&source.url(), 0), &mut StdRng::seed_from_u64(0));
    query(&mut redis, READER);
    let url = format!("redis://reader:p@{}", source.address);
    let mut follower = Follower::start(&nodes, &url).await;
    for fault in
        ["PING", "CLIENT KILL TYPE pubsub", "SWAPDB 0 1", "CLIENT KILL USER reader", "FLUSHDB", "importer", "node"]
    {
        _ = reply(&mut redis, &words("XGROUP CREATE stream g 0 MKSTREAM"));
        write_randomly(&mut redis, rng);
        match fault {
            "node" => nodes.cluster.kill(&[3]),
            "importer" => {
                drop(follower);
                write_randomly(&mut redis, rng);
                follower = Follower::spawn(&nodes, &url);
            }
            _ => drop(query(&mut redis, fault)),
        }
        write_randomly(&mut redis, rng);
        // A later failure would repair what this one has lost, so each is checked.
        let verify = || run(&mut nodes.cli(&["import", &url, "--verify"]));
        until_ok(fault, async || Some(verify()).filter(|it| it.0 != 0).map_or(Ok(()), |it| Err(it.2 + &log(&nodes))))
            .await;
    }
    // Tracking reports none of these.
    query(&mut redis, "XREADGROUP GROUP g last STREAMS stream >");
    query(&mut redis, "XGROUP CREATE stream late 0");
    follower.cut_over(&nodes, &url).await;
    assert_eq!(query(&mut kv(&nodes, 0), "XPENDING stream g"), query(&mut redis, "XPENDING stream g"));
    let digest = query(&mut redis, "DEBUG DIGEST");
    cli(&nodes, "export --format rdb -o dump.rdb");
    query(&mut redis, "DEBUG RELOAD NOSAVE");
    assert_eq!(query(&mut redis, "DEBUG DIGEST"), digest);
}

#[tokio::test]
async fn a_follower_continues_while_the_bucket_gets_more_shards() {
    let nodes = Nodes::start_sharded(3, 1, TIMING).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let mut redis = connect(&source.url(), 0);
    let rng = &mut StdRng::seed_from_u64(1);
    write_randomly(&mut redis, rng);
    let follower = Follower::start(&nodes, &source.url()).await;
    let mut resharding = nodes.cli(&["bucket", "set", "default", "shards=3"]);
    let mut resharding = Process(resharding.stdout(Stdio::null()).spawn().unwrap());
    let status = until("the shards are swapped", async || {
        write_randomly(&mut redis, rng);
        resharding.0.try_wait().unwrap()
    });
    assert!(status.await.success());
    write_randomly(&mut redis, rng);
    catch_up(&nodes, &mut redis).await;
    follower.cut_over(&nodes, &source.url()).await;
}

#[tokio::test]
async fn a_follower_cannot_delete_live_data() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let (mut redis, mut kv, url) = (connect(&source.url(), 0), kv(&nodes, 0), source.url());
    let mut follower = Follower::start(&nodes, &url).await;
    catch_up(&nodes, &mut redis).await;
    follower.terminate();
    let mut write = || (query(&mut redis, "INCR marker"), follower.0.0.try_wait().unwrap()).1;
    assert_eq!(until("the cut-over fails", async || write()).await.code(), Some(2), "{}", log(&nodes));
    assert!(reply(&mut kv, &words("SET live 1")).is_err_and(|error| error.contains("--follow")));

    query(&mut redis, "FLUSHALL");
    assert_reports(&nodes, &format!("import {url} --follow"), false, "only copy");
    assert_eq!(query(&mut kv, "EXISTS marker"), Value::Int(1));
    let follower = Follower::start(&nodes, &format!("{url} --overwrite")).await;
    catch_up(&nodes, &mut redis).await;
    cli(&nodes, "bucket set default importer=none");
    query(&mut kv, "SET live 1");
    query(&mut redis, "SET stale 1");
    assert_eq!(follower.exit_code().await, Some(2));
    assert_reports(&nodes, &format!("import {url} --follow"), false, "--overwrite");
    assert_eq!([query(&mut kv, "EXISTS marker live"), query(&mut kv, "DBSIZE")], [2, 2].map(Value::Int));
}

#[tokio::test]
async fn notifications_replace_tracking_and_a_late_renewal_restores_its_key() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let (mut redis, url) = (connect(&source.url(), 0), source.url());
    query(&mut redis, "ACL SETUSER default -client");
    assert_reports(&nodes, &format!("import {url} --follow"), false, "notify-keyspace-events");
    query(&mut redis, "CONFIG SET notify-keyspace-events AE");
    query(&mut redis, "SET session 1 EX 999");
    let follower = Follower::start(&nodes, &url).await;
    // This has the effect of an expiry before the renewal arrives.
    cli(&nodes, "delete session");
    query(&mut redis, "EXPIRE session 9999");
    write_randomly(&mut redis, &mut StdRng::seed_from_u64(0));
    follower.cut_over(&nodes, &url).await;
}

#[tokio::test]
async fn verify_names_each_difference() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let cases = [
        ("SET 0 a", "SET 0 b", "its value differs"),
        ("RPUSH 1 a b", "RPUSH 1 b a", "its value differs"),
        ("ZADD 2 1 a", "ZADD 2 2 a", "its value differs"),
        ("XGROUP CREATE 3 g 1 MKSTREAM", "XGROUP CREATE 3 g 2 MKSTREAM", "its value differs"),
        ("SADD 4 a", "RPUSH 4 a", "its type differs"),
        ("SET 5 a EX 999", "SET 5 a", "its TTL differs"),
        ("SET 6 a", "HSET same b 2 a 1", "it is missing in KV"),
        ("HSET same a 1 b 2", "SET 7 a", "it is only in KV"),
    ];
    for (original, copy, _) in cases {
        query(&mut connect(&source.url(), 2), original);
        query(&mut kv(&nodes, 2), copy);
    }
    let (code, _, stderr) = run(&mut nodes.cli(&["import", &source.url(), "--verify"]));
    let mut lines = Vec::from_iter(stderr.lines().map(String::from));
    lines.sort();
    let expected = cases.iter().enumerate().map(|(key, (.., reason))| format!("{key} in database 2: {reason}"));
    assert_eq!((code, lines), (1, expected.collect()));
}

#[tokio::test]
async fn one_address_finds_all_primaries_of_a_cluster() {
    let (nodes, mut shards, mut meet) = (Nodes::start(1).await, vec![], None);
    for slots in ["0 8000", "8001 16383"] {
        let [address, bus] = free_addresses(2).unwrap().try_into().unwrap();
        let (host, bus) = bus.rsplit_once(':').unwrap();
        let arguments = format!(
            "--cluster-enabled yes --cluster-port {bus} --cluster-config-file {bus} --cluster-announce-ip {host}"
        );
        let Some(shard) = Source::start(&nodes.cluster.path(""), address, &Vec::from_iter(arguments.split(' '))).await
        else {
            return;
        };
        let mut redis = connect(&shard.url(), 0);
        query(&mut redis, &format!("CLUSTER ADDSLOTSRANGE {slots}"));
        query(&mut redis, meet.get_or_insert(format!("CLUSTER MEET {} {bus}", shard.address.replace(':', " "))));
        shards.push((shard, redis));
    }
    for ((_, redis), key) in shards.iter_mut().zip(["b", "a"]) {
        until_ok("the cluster is up", async || reply(redis, &words(&format!("MSET {key} 1 {{{key}}} 1")))).await;
    }
    let url = shards[0].0.url();
    let (_, advice, _) = run(&mut nodes.cli(&["import", &url, "--check"]));
    assert!(advice.contains("bucket set default transactions=true shards=12"), "{advice}");
    cli(&nodes, "bucket set default transactions=true shards=12");
    drop(Follower::start(&nodes, &url).await);
    query(&mut shards[1].1, "DEL {a}");
    let follower = Follower::start(&nodes, &url).await;
    query(&mut shards[1].1, "INCR a");
    follower.cut_over(&nodes, &url).await;
    assert_eq!(query(&mut kv(&nodes, 0), "DBSIZE"), Value::Int(3));
}

#[tokio::test]
async fn a_follower_outlives_a_sentinel_that_has_its_own_password() {
    let nodes = Nodes::start(1).await;
    let Some(primary) = start_source(&nodes, "redis-server", 10).await else { return };
    let mut redis = connect(&primary.url(), 0);
    query(&mut redis, "CONFIG SET requirepass data");
    let monitor = format!("monitor main {} 2", primary.address.replace(':', " "));
    let mut sentinels = vec![];
    for (file, address) in ["1.conf", "2.conf"].into_iter().zip(free_addresses(2).unwrap()) {
        // With an absent replica, only a Sentinel can confirm the primary.
        let absent = free_addresses(1).unwrap()[0].replace(':', " ");
        let config =
            format!("sentinel {monitor}\nsentinel auth-pass main data\nsentinel known-replica main {absent}\n");
        fs::write(nodes.cluster.path(file), config).unwrap();
        sentinels.push(Source::start(&nodes.cluster.path(""), address, &[file, "--sentinel"]).await.unwrap());
    }
    let others = || query(&mut connect(&sentinels[0].url(), 0), "SENTINEL SENTINELS main");
    until_true("the Sentinels meet", async || others() != Value::Array(vec![])).await;
    let mut command = nodes.cli(&["import", &sentinels[0].url(), "--follow"]);
    command.env("REDISCLI_AUTH", "data").stdout(Stdio::null()).stderr(File::create(nodes.cluster.path("log")).unwrap());
    let follower = Follower(Process(command.spawn().unwrap()));
    catch_up(&nodes, &mut redis).await;
    sentinels.remove(0);
    query(&mut redis, "INCR marker");
    follower.cut_over(&nodes, &format!("redis://:data@{}", primary.address)).await;
}

#[tokio::test]
async fn nothing_of_a_rehearsal_remains() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    let url = source.url();
    let mut redis = connect(&url, 1);
    let library = "#!lua name=old\nredis.register_function('f', function() end)";
    words("FUNCTION LOAD").arg(library).exec(&mut redis).unwrap();
    query(&mut redis, "RPUSH jobs a");
    cli(&nodes, &format!("import {url}"));
    for line in ["LPOP jobs", "FUNCTION FLUSH", "SELECT 0", "SET user ann"] {
        query(&mut redis, line);
    }
    assert_eq!(Follower::spawn(&nodes, &url).exit_code().await, Some(2));
    assert_reports(&nodes, &format!("import {url} --follow --overwrite"), false, "bucket db1, function library old");
    assert_eq!(query(&mut kv(&nodes, 1), "DBSIZE"), Value::Int(1));
    Follower::start(&nodes, &format!("{url} --overwrite --accept-loss")).await.cut_over(&nodes, &url).await;
    assert_eq!(query(&mut kv(&nodes, 1), "DBSIZE"), Value::Int(0));
}

#[tokio::test]
async fn only_writes_to_the_followed_database_prevent_a_cut_over() {
    let nodes = Nodes::start(1).await;
    let Some(source) = start_source(&nodes, "redis-server", 10).await else { return };
    query(&mut connect(&source.url(), 0), "SET counter 1000000");
    for (written, expected) in [(2, 2), (0, 0)] {
        let mut redis = connect(&source.url(), written);
        let mut follower = Follower::start(&nodes, &format!("{}/2 --bucket db5", source.url())).await;
        // After a quiet second, the follower could finish before the first of the next writes.
        query(&mut redis, "INCR counter");
        follower.terminate();
        let write = async || {
            query(&mut redis, "INCR counter");
            follower.0.0.try_wait().unwrap()
        };
        assert_eq!(until("the follower exits", write).await.code(), Some(expected), "{}", log(&nodes));
    }
    assert_eq!(query(&mut kv(&nodes, 5), "INCR counter"), query(&mut connect(&source.url(), 2), "INCR counter"));
}

#[tokio::test]
async fn values_may_change_across_a_restart_with_an_append_only_file() {
    let nodes = Nodes::start(1).await;
    let addresses = free_addresses(2).unwrap();
    let directory = nodes.cluster.path("");
    let arguments = ["--appendonly", "yes", "--appendfsync", "no"];
    let start = async |index: usize| Source::start(&directory, addresses[index].clone(), &arguments).await;
    let Some(source) = start(0).await else { return };
    let follower = Follower::start(&nodes, &source.url()).await;
    catch_up(&nodes, &mut connect(&source.url(), 0)).await;
    drop(source);
    // The follower cannot see this write before it compares both sides.
    let hidden = start(1).await.unwrap();
    until_ok("the file is loaded", async || reply(&mut connect(&hidden.url(), 0), &words("INCR marker"))).await;
    drop(hidden);
    let source = start(0).await.unwrap();
    follower.cut_over(&nodes, &source.url()).await;
}
