//! More shards for a bucket with keys.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::process::Stdio;

use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::files;
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::Setup;
use kv_test_support::programs::{Outcome, Process, run};
use kv_test_support::resp::{Redis, Reply, leaves};
use kv_test_support::small_disk::SmallDisk;
use kv_test_support::wait::{until, until_ok, until_true};
use serde_json::Value;

use super::shards::{fill, scan};

const KEYS: usize = 500;
/// Each command reads one of the values of [`write_all_types`] whole.
const READS: [&str; 11] = [
    "LRANGE list 0 -1",
    "HGETALL hash",
    "HPEXPIRETIME hash FIELDS 1 field7",
    "ZRANGE scores 0 -1 WITHSCORES",
    "GET string",
    "PEXPIRETIME expiring",
    "XRANGE stream - +",
    "XPENDING stream group",
    "JSON.GET document",
    "BF.MEXISTS filter one two",
    "CONFIG GET notify-keyspace-events",
];

/// Runs `kv-cli` without stalling the test's other tasks.
async fn spawn_cli(nodes: &Nodes, arguments: &str) -> Outcome {
    let mut command = nodes.cli(&Vec::from_iter(arguments.split(' ')));
    tokio::task::spawn_blocking(move || run(&mut command)).await.unwrap()
}

async fn reshard(nodes: &Nodes, arguments: &str) -> String {
    let (code, stdout, stderr) = spawn_cli(nodes, &format!("bucket set default {arguments}")).await;
    assert_eq!(code, 0, "{stdout}{stderr}");
    stdout
}

async fn report(nodes: &Nodes) -> Value {
    let (_, stdout, _) = spawn_cli(nodes, "bucket shards default --json").await;
    serde_json::from_str(&stdout).unwrap_or_default()
}

/// Returns once the first copy waits for the transfer rate. The command's process has ended by then.
async fn start_slow_copy(nodes: &Nodes, arguments: &str) {
    cli(nodes, "cluster rate --transfer 16KiB");
    let arguments = format!("bucket set default {arguments}");
    let _client = Process(nodes.cli(&Vec::from_iter(arguments.split(' '))).stdout(Stdio::null()).spawn().unwrap());
    until_true("the copy waits", async || report(nodes).await["resharding"]["detail"].to_string().contains("rate"))
        .await;
}

async fn await_end(nodes: &Nodes, shards: usize) {
    until_true("the resharding has ended", async || {
        let report = report(nodes).await;
        report["resharding"].is_null() && report["shards"].as_array().is_some_and(|all| all.len() == shards)
    })
    .await;
}

async fn await_removals(nodes: &Nodes, ids: &[u32], count: usize) {
    for id in ids {
        let removals =
            || nodes.cluster.log(*id).matches("removed the records of a former transactional bucket").count();
        until_true("the unused shards are deleted", async || removals() >= count).await;
    }
}

async fn assert_succeed(redis: &mut Redis, commands: &[impl AsRef<str>]) -> Vec<Reply> {
    let replies = redis.pipeline(commands).await;
    for (command, reply) in commands.iter().zip(&replies) {
        assert!(!matches!(reply, Reply::Error(_)), "{:.80}: {reply}", command.as_ref());
    }
    replies
}

async fn write_all_types(redis: &mut Redis) {
    let padding = "x".repeat(200);
    let mut commands = vec![];
    for number in 0..2000 {
        commands.push(format!("RPUSH list {number}{padding}"));
        commands.push(format!("HSET hash field{number} {padding}"));
        commands.push(format!("ZADD scores {number} {number}{padding}"));
        commands.push(format!("XADD stream * number {number}"));
    }
    commands.extend(
        [
            "HEXPIRE hash 100000 FIELDS 1 field7",
            "SETRANGE string 900000 end",
            "SETRANGE string 70000 middle",
            "SET expiring 1 EX 100000",
            "XGROUP CREATE stream group 0",
            "XREADGROUP GROUP group consumer COUNT 10 STREAMS stream >",
            "JSON.SET document $ [1,2,3]",
            "BF.ADD filter one",
            "CONFIG SET notify-keyspace-events Ex",
        ]
        .map(String::from),
    );
    for chunk in commands.chunks(1000) {
        assert_succeed(redis, chunk).await;
    }
}

/// Each round changes the same keys in a pipeline, so a command that is lost, repeated or overtaken shows in a reply.
async fn run_transactions(mut redis: Redis, tag: u32, is_done: &Cell<bool>) -> i64 {
    let mut round = 0;
    while !is_done.get() {
        round += 1;
        let mut commands = Vec::from_iter((0..8).map(|key| format!("INCR counter:{tag}:{key}")));
        commands.push(format!("MGET counter:{tag}:0 counter:{tag}:7"));
        commands.extend(["MULTI".into(), format!("INCR {{{tag}}}a"), format!("INCR {{{tag}}}b"), "EXEC".into()]);
        commands.push(format!("EVAL \"return redis.call('incr', KEYS[1])\" 1 script:{tag}"));
        commands.push(format!("HSET doc:{tag} round {round}"));
        commands.push(format!("FT.SEARCH docs \"@round:[1 +inf]\" INKEYS 1 doc:{tag} RETURN 1 round"));
        commands.push(format!("RPUSH jobs {tag}:{round}"));
        let replies = assert_succeed(&mut redis, &commands).await;
        assert!(replies[..8].iter().all(|reply| *reply == Reply::Integer(round)), "round {round}: {replies:?}");
        assert_eq!(leaves(&replies[8]), [round.to_string(), round.to_string()]);
        assert_eq!(replies[12], Reply::Array(vec![Reply::Integer(round); 2]));
        assert_eq!(replies[13], Reply::Integer(round));
        assert_eq!(leaves(&replies[15]).last(), Some(&round.to_string()));
    }
    round
}

/// Only simple commands, which a bucket with one shard passes on without planning them.
async fn run_counter(mut redis: Redis, is_done: &Cell<bool>) {
    let mut count = 0;
    while !is_done.get() {
        for reply in assert_succeed(&mut redis, &["INCR plain"; 20]).await {
            count += 1;
            assert_eq!(reply, Reply::Integer(count));
        }
    }
}

async fn run_scans(mut redis: Redis, names: &[String], is_done: &Cell<bool>) {
    while !is_done.get() {
        let found = scan(&mut redis).await;
        assert_eq!(Vec::from_iter(found.iter().filter(|name| name.starts_with("key"))), Vec::from_iter(names));
        assert_eq!(redis.sorted("KEYS key*").await, names);
    }
}

async fn consume(mut redis: Redis) -> Vec<String> {
    let mut jobs = vec![];
    loop {
        match leaves(&assert_succeed(&mut redis, &["BLPOP jobs 0"]).await[0]).pop().unwrap() {
            job if job == "end" => return jobs,
            job => jobs.push(job),
        }
    }
}

#[tokio::test]
async fn a_bucket_grows_to_twelve_shards_while_it_serves() {
    let nodes = Nodes::start_sharded(3, 1, TIMING).await;
    let mut redis = nodes.connect(1).await;
    let names = fill(&mut redis, KEYS).await;
    write_all_types(&mut redis).await;
    redis.expect("FT.CREATE docs PREFIX 1 doc: SCHEMA round NUMERIC", "OK").await;
    let before = assert_succeed(&mut redis, &READS).await;
    let client = nodes.cluster.patient_client().await;
    let context = client.get("key0001").await.unwrap().context.unwrap();
    let mut watching = nodes.connect(2).await;
    watching.expect("WATCH absent", "OK").await;
    redis.expect("SET absent 1; DEL absent", "1").await;

    let is_done = Cell::new(false);
    let writers = async {
        let (first, second, ..) = tokio::join!(
            run_transactions(nodes.connect(1).await, 1, &is_done),
            run_transactions(nodes.connect(2).await, 2, &is_done),
            run_counter(nodes.connect(3).await, &is_done),
            run_scans(nodes.connect(3).await, &names, &is_done),
        );
        nodes.connect(1).await.pipeline(&["RPUSH jobs end end"]).await;
        [(1, first), (2, second)]
    };
    let operator = async {
        assert_contains(&reshard(&nodes, "shards=3").await, &["from 1 to 3 shards", "AVAILABLE"]);
        assert_reports(&nodes, "bucket set default shards=4", false, "multiple of its 3: 6, 9, 12");
        reshard(&nodes, "shards=12").await;
        await_end(&nodes, 12).await;
        is_done.set(true);
    };
    let consumers = [consume(nodes.connect(2).await), consume(nodes.connect(3).await)];
    let (rounds, (), taken) = tokio::join!(writers, operator, futures_util::future::join_all(consumers));

    let mut taken = taken.concat();
    taken.sort();
    let pushed = rounds.into_iter().flat_map(|(tag, count)| (1..=count).map(move |round| format!("{tag}:{round}")));
    assert_eq!(taken, Vec::from_iter(BTreeSet::from_iter(pushed)));
    assert_eq!(assert_succeed(&mut redis, &READS).await, before);
    watching.expect("MULTI; SET absent 2; EXEC", "nil").await;
    client.put("key0001", "new").context(&context).await.unwrap();
    assert!(client.put("key0001", "stale").context(&context).await.is_err());
    await_removals(&nodes, &[1, 2, 3], 4).await;
}

#[tokio::test]
async fn a_shard_without_a_leader_is_not_taken_for_empty() {
    let mut nodes = Nodes::start_sharded(3, 1, TIMING).await;
    cli(&nodes, "bucket set db1 transactions=true n=1 shards=3");
    // The key is in the last shard. The first one, which the command asks for indexes, keeps its leader.
    nodes.connect(1).await.expect("SELECT 1; SET a value", "OK").await;
    let leader = until("the last shard has a leader", async || {
        cli_json(&nodes, "bucket shards db1")["shards"][2]["group"]["leader"].as_u64()
    })
    .await;
    nodes.cluster.kill(&[leader as u32]);
    until_ok("the coordination service has a leader", async || nodes.cluster.cli("bucket set other r=1")).await;
    // Only the plan of a copy gives this refusal. An attempt to replace an empty bucket gives another one.
    assert_reports(&nodes, "bucket set db1 shards=6", false, "bucket 'db1' keeps its shards");
}

#[tokio::test]
async fn changes_during_the_copy_come_along() {
    let nodes = Nodes::start_sharded(1, 1, TIMING).await;
    let mut redis = nodes.connect(1).await;
    fill(&mut redis, KEYS).await;
    write_all_types(&mut redis).await;
    assert_succeed(&mut redis, &["COPY list other", "COPY hash dropped", "COPY scores {b}scores"]).await;
    assert_reports(&nodes, "bucket set default shards=4", false, "CROSSSLOT");
    start_slow_copy(&nodes, "shards=4 --force").await;
    assert_contains(&cli(&nodes, "status"), &["Resharding of bucket default to 4 shards: copying", "--cancel"]);
    assert_reports(&nodes, "bucket set default shards=8", false, "its change to 4 shards has not ended");
    assert_reports(&nodes, "bucket set default transactions=false", false, "is getting more shards");

    // Pages change their owner, are replaced by another kind, and are removed in the background.
    let changes = [
        "RENAME list swapped",
        "RENAME other list",
        "LTRIM list 1500 1600",
        "RENAME {b}scores {b}moved",
        "RENAME {b}moved scores",
        "ZREMRANGEBYSCORE scores 100 1900",
        "SETRANGE dropped2 100000 x",
        "RENAME dropped2 dropped",
        "SETRANGE string 1000000 longer",
        "HDEL hash field1",
        "DEL key0001",
        "FT.CREATE late PREFIX 1 hash SCHEMA field2 TAG",
    ];
    assert_succeed(&mut redis, &changes).await;
    let reads = [&READS[..], &["LRANGE swapped 0 -1", "GET dropped", "DBSIZE", "FT.SEARCH late * NOCONTENT"]].concat();
    let before = assert_succeed(&mut redis, &reads).await;
    cli(&nodes, "cluster rate --transfer default");
    reshard(&nodes, "shards=4").await;
    assert_eq!(assert_succeed(&mut redis, &reads).await, before);
    cli(&nodes, "backup copy");
}

#[tokio::test]
async fn a_flush_or_a_cancellation_ends_the_copy() {
    let nodes = Nodes::start_sharded(1, 2, TIMING).await;
    let mut redis = nodes.connect(1).await;
    write_all_types(&mut redis).await;
    start_slow_copy(&nodes, "shards=4").await;
    assert_contains(&cli(&nodes, "bucket shards default --cancel"), &["turned back: it was cancelled"]);
    assert_reports(&nodes, "bucket shards default --cancel", false, "no resharding that can be cancelled");
    await_removals(&nodes, &[1], 4).await;
    redis.expect("LLEN list", "2000").await;

    start_slow_copy(&nodes, "shards=6").await;
    redis.expect("FLUSHDB; SET after 1", "OK").await;
    cli(&nodes, "cluster rate --transfer default");
    await_end(&nodes, 6).await;
    redis.expect("KEYS *", "[after]").await;
}

#[tokio::test]
async fn it_finishes_after_the_kill_of_each_node() {
    let mut nodes = Nodes::start_sharded(3, 1, TIMING).await;
    let mut redis = nodes.connect(1).await;
    write_all_types(&mut redis).await;
    let before = assert_succeed(&mut redis, &READS).await;
    start_slow_copy(&nodes, "shards=3").await;
    for id in 1..=3 {
        nodes.cluster.kill(&[id]);
        nodes.run_all().await;
    }
    cli(&nodes, "cluster rate --transfer default");
    await_end(&nodes, 3).await;
    assert_eq!(assert_succeed(&mut nodes.connect(1).await, &READS).await, before);
    await_removals(&nodes, &[1, 2, 3], 1).await;
}

#[tokio::test]
async fn a_disk_that_fills_up_at_once_turns_it_back() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
    let mut nodes = Nodes::prepare_setup(Setup { disks: [(3, disk.path().into())].into(), ..Nodes::setup(3, TIMING) });
    files::append(&nodes.cluster.path("cluster.toml"), "[buckets.default]\ntransactions = true\n");
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    write_all_types(&mut redis).await;
    start_slow_copy(&nodes, "shards=3").await;
    disk.fill(0).unwrap();
    let reason = until("it is turned back", async || {
        redis.last_reply(&format!("SET filler {}", "x".repeat(20_000))).await;
        let report = report(&nodes).await["resharding"].clone();
        (report["phase"] == "turned_back").then(|| report["detail"].to_string())
    });
    assert_contains(&reason.await, &["the disk of node 3 is nearly full"]);
}

#[tokio::test]
async fn a_full_disk_turns_it_back() {
    let Some(disk) = SmallDisk::mount_or_skip() else { return };
    let mut nodes = Nodes::prepare_setup(Setup { disks: [(1, disk.path().into())].into(), ..Nodes::setup(1, TIMING) });
    files::append(&nodes.cluster.path("cluster.toml"), "[buckets.default]\ntransactions = true\n");
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    write_all_types(&mut redis).await;
    let before = assert_succeed(&mut redis, &READS).await;
    start_slow_copy(&nodes, "shards=3").await;
    disk.fill(100 << 20).unwrap();
    let reason = until("it is turned back", async || {
        let report = report(&nodes).await["resharding"].clone();
        (report["phase"] == "turned_back").then(|| report["detail"].to_string())
    });
    assert_contains(&reason.await, &["the disk of node 1 is nearly full"]);
    assert_reports(&nodes, "bucket set default shards=3", false, "free some space");
    await_removals(&nodes, &[1], 3).await;

    disk.empty().unwrap();
    cli(&nodes, "cluster rate --transfer default");
    until_true("the node notices", async || nodes.cluster.log(1).contains("the disk has free space again")).await;
    reshard(&nodes, "shards=3").await;
    assert_eq!(assert_succeed(&mut redis, &READS).await, before);
    assert_eq!(cli_json(&nodes, "bucket get default")["properties"]["shards"], 3);
}
