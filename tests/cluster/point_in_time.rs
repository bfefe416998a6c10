//! `kv-cli backup --follow`, and restores to a point in time.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kv_archive::time::format_ms;
use kv_cli_runtime::now_ms;
use kv_coordination::registry::{ArchiveWindow, BackupPlace, BackupPlaces};
use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{cli, cli_json};
use kv_test_support::files::append;
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::programs::{Outcome, Process, Release, run};
use kv_test_support::resp::{Redis, Reply, leaves};
use kv_test_support::wait::{SOON, until, until_true, within};
use kv_wire::tree::TreeRequest;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::backup_series::write_key;
use crate::cluster::s3::S3;

const LIBRARY: &str = "\"#!lua name=lib\nredis.register_function('answer', function() return 42 end)\"";

struct Archiver {
    process: Process,
    log: PathBuf,
}

impl Archiver {
    fn spawn(nodes: &Nodes, mut command: Command) -> Archiver {
        let log = nodes.cluster.path("archiver.log");
        command.stdout(Stdio::null()).stderr(File::options().create(true).append(true).open(&log).unwrap());
        Archiver { process: Process(command.spawn().unwrap()), log }
    }

    /// Returns once the window has begun.
    async fn start(nodes: &Nodes, options: &str) -> Archiver {
        let archiver = Archiver::spawn(nodes, command(nodes, &format!("backup shop --follow{options}")));
        await_archived(nodes).await;
        archiver
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// Archives the writes so far.
    async fn stop(mut self) -> String {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        let status = until("the archiver exits", async || self.process.0.try_wait().unwrap()).await;
        assert!(status.success(), "{status}: {}", self.log());
        self.log()
    }
}

fn command(nodes: &Nodes, arguments: &str) -> Command {
    nodes.cli(&Vec::from_iter(arguments.split(' ')))
}

fn outcome(nodes: &Nodes, arguments: &str) -> Outcome {
    run(&mut command(nodes, arguments))
}

fn assert_refused(nodes: &Nodes, arguments: &str, parts: &[&str]) -> String {
    let (code, stdout, stderr) = outcome(nodes, arguments);
    assert_eq!(code, 2, "{arguments}: {stdout}{stderr}");
    assert_contains(&stderr, parts);
    stderr
}

/// Waits until status shows a window that reaches the present.
async fn await_archived(nodes: &Nodes) {
    let began_ms = now_ms();
    until_true("the window reaches the present", async || {
        let (_, status, _) = outcome(nodes, "status --json");
        let archive = &serde_json::from_str::<Value>(&status).unwrap_or_default()["archives"][0];
        archive["from_ms"].is_u64() && archive["until_ms"].as_u64() >= Some(began_ms)
    })
    .await;
}

/// A time after every earlier write and before every later one.
async fn moment() -> String {
    let time_ms = now_ms() + 1;
    until_true("the clock has advanced", async || now_ms() > time_ms).await;
    format_ms(time_ms)
}

fn window(nodes: &Nodes) -> Vec<Value> {
    let (_, listed, _) = outcome(nodes, "backups shop --json");
    serde_json::from_str::<Value>(&listed).unwrap()["archive"]["window"].as_array().unwrap().clone()
}

/// The files of all chains whose names start with `kind`, in order.
fn files(nodes: &Nodes, kind: &str) -> Vec<PathBuf> {
    let list = |path: &Path| Vec::from_iter(fs::read_dir(path).into_iter().flatten().map(|file| file.unwrap().path()));
    let top = list(&nodes.cluster.path("shop/archive"));
    let all = BTreeSet::from_iter(top.iter().flat_map(|chain| list(chain)).chain(top.clone()));
    all.into_iter().filter(|path| path.file_name().unwrap().to_str().unwrap().starts_with(kind)).collect()
}

/// Pushes and takes jobs, and remembers those that must be in the queue.
#[derive(Default)]
struct Queue {
    next: u32,
    waiting: BTreeSet<String>,
}

impl Queue {
    async fn work(&mut self, redis: &mut Redis, rounds: u32) {
        for _ in 0..rounds {
            let jobs = [0, 1, 2].map(|index| format!("job-{}-{}", self.next + index, "x".repeat(100)));
            self.next += 3;
            // The gateway resubmits a command after a failover, so each has a known outcome.
            let replies = redis.pipeline(&[format!("LPUSH queue {}", jobs.join(" ")), "RPOP queue".into()]).await;
            assert!(matches!(replies[..], [Reply::Integer(_), Reply::Bulk(_)]), "{replies:?}");
            self.waiting.extend(jobs);
            assert!(self.waiting.remove(&leaves(&replies[1])[0]), "{replies:?}");
        }
    }
}

#[tokio::test]
async fn a_flushed_queue_returns_after_a_failover_a_killed_archiver_and_an_outage() {
    let Some(s3) = S3::start().await else { return };
    let mut nodes = Nodes::start_transactional(&[0]).await;
    write_key(&nodes.cluster.path("backup.key"));
    let follow = |nodes: &Nodes| {
        Archiver::spawn(nodes, s3.cli(nodes, "backup s3://backups/shop --follow --key-file backup.key"))
    };
    let mut redis = nodes.connect(GATEWAY).await;
    let mut queue = Queue::default();
    queue.work(&mut redis, 100).await;
    let archiver = follow(&nodes);
    await_archived(&nodes).await;

    let leader = nodes.healthy_leader(0).await;
    queue.work(&mut redis, 100).await;
    nodes.cluster.kill(&[leader]);
    queue.work(&mut redis, 100).await;
    await_archived(&nodes).await;

    drop(archiver);
    queue.work(&mut redis, 100).await;
    nodes.run_all().await;
    nodes.healthy_leader(0).await;
    queue.work(&mut redis, 100).await;
    let archiver = follow(&nodes);
    await_archived(&nodes).await;

    let refused = Arc::new(AtomicU32::new(0));
    let counter = refused.clone();
    s3.set_fault(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        Some((503, "SlowDown"))
    });
    let outage = async {
        while refused.load(Ordering::Relaxed) < 10 {
            queue.work(&mut redis, 10).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    // The archiver's backoff may take over 30 seconds for these attempts.
    within(2 * SOON, "ten refused requests", outage).await;
    // These share their batch with the flush.
    redis.pipeline(&["LPUSH queue last-1", "LPUSH queue last-2", "FLUSHALL"]).await;
    queue.waiting.extend(["last-1".into(), "last-2".into()]);
    s3.set_fault(|_| None);
    await_archived(&nodes).await;

    let (code, stdout, stderr) =
        run(&mut s3.cli(&nodes, "restore s3://backups/shop --before-flush --key-file backup.key"));
    assert_eq!(code, 0, "{stdout}{stderr}");
    assert_eq!(BTreeSet::from_iter(redis.sorted("LRANGE queue 0 -1").await), queue.waiting);
    let (code, listed, _) = run(&mut s3.cli(&nodes, "backups s3://backups/shop"));
    assert_eq!((code, listed.matches("recovery window:").count()), (0, 1), "{listed}{}", archiver.stop().await);
    let (code, _, stderr) = run(&mut s3.cli(&nodes, "restore s3://backups/shop --at latest --check"));
    assert!(code == 2 && stderr.contains("--key-file"), "{stderr}");
}

#[tokio::test]
async fn a_new_cluster_gets_the_keys_indexes_functions_and_ttls_of_a_moment() {
    let nodes = Nodes::start_sharded(1, 3, "").await;
    let client = nodes.cluster.patient_client().await;
    client.put("plain", "old").bucket("carts").await.unwrap();
    let mut redis = nodes.connect(1).await;
    let large = "v".repeat(300_000);
    redis.pipeline(&["SET before 1", &format!("SET large {large}")]).await;
    let archiver = Archiver::start(&nodes, "").await;
    until_true("the first backup exists", async || outcome(&nodes, "backups shop").1.contains("full")).await;
    redis.expect(&format!("FUNCTION LOAD {LIBRARY}"), "lib").await;
    redis.expect("FT.CREATE people PREFIX 1 person: SCHEMA age NUMERIC", "OK").await;
    for number in 0..500 {
        let commands =
            [format!("HSET person:{} age {number}", number % 50), format!("ZADD ranks {number} member-{number}")];
        redis.pipeline(&commands).await;
    }
    redis.pipeline(&["SET lease x EX 9000", "SETRANGE large 200000 changed", "XADD log 1-1 a b", "DEL before"]).await;
    await_archived(&nodes).await;
    let expected = cli(&nodes, "export");
    let time = moment().await;
    redis.pipeline(&["FUNCTION FLUSH", "SET lease y", "SET after 1", "DEL ranks", "FT.DROPINDEX people"]).await;
    client.put("later", "new").bucket("carts").await.unwrap();
    assert_contains(&archiver.stop().await, &["archived continuously: default;", "only in the backups"]);

    assert_eq!(cli(&nodes, &format!("export --backup shop --at {time}")), expected);
    assert_contains(&cli(&nodes, "export --backup shop --at latest --prefix lease"), &["\"y\""]);
    assert_contains(
        &cli(&nodes, &format!("restore shop --at {time} --bucket default --check")),
        &["verified: 54 keys"],
    );
    assert_refused(&nodes, &format!("restore shop --at {time} --bucket carts"), &["not transactional"]);
    assert_refused(&nodes, "restore shop --at 2020-01-01T00:00:00Z", &["outside the recovery window. It begins at"]);
    assert_refused(&nodes, "restore shop --at 2120-01-01T00:00:00Z", &["outside the recovery window. It ends at"]);
    assert_refused(&nodes, "restore shop --before-flush", &["no flush"]);

    let new = Nodes::start(1).await;
    let place = nodes.cluster.path("shop").display().to_string();
    let (code, stdout, stderr) = outcome(&new, &format!("restore {place} --at {time}"));
    assert_eq!(code, 2, "{stdout}{stderr}");
    assert_contains(&stderr, &[&time, "may lack keys of bucket carts (not transactional, so as in the backup of"]);
    let mut redis = new.connect(1).await;
    for (command, reply) in [("FCALL answer 0", "42"), ("ZCARD ranks", "500"), ("DBSIZE", "54"), ("GET lease", "x")] {
        redis.expect(command, reply).await;
    }
    redis.expect("GETRANGE large 199999 200007", "vchangedv").await;
    assert!((8000..=9000).contains(&redis.ask("TTL lease").await.parse().unwrap()));
    until_true("the index is built", async || {
        leaves(&redis.pipeline(&["FT.SEARCH people \"@age:[490 499]\" LIMIT 0 0"]).await[0]) == ["10"]
    })
    .await;
    assert_eq!(cli(&new, "keys --bucket carts"), "plain\n");
    assert_refused(&new, &format!("backup {place} --follow"), &["another cluster"]);
}

#[tokio::test]
async fn each_flush_of_several_shards_and_of_a_new_database_can_be_undone() {
    let nodes = Nodes::start_sharded(1, 4, "").await;
    let archiver = Archiver::start(&nodes, "").await;
    let mut redis = nodes.connect(1).await;
    redis.pipeline(&Vec::from_iter((0..100).map(|number| format!("SET key-{number} first")))).await;
    for command in ["FLUSHDB", "SET key-1 second", "FLUSHDB", "FLUSHDB"] {
        redis.expect(command, "OK").await;
        moment().await;
    }
    let (code, exported, stderr) = outcome(&nodes, "export --backup shop --before-flush");
    assert!(code == 0 && exported.lines().count() == 1 && exported.contains("second"), "{exported}{stderr}");
    let earlier = stderr.lines().find_map(|line| line.split_once("instead, add ")).expect(&stderr).1;
    assert_eq!(cli_json(&nodes, &format!("restore shop --before-flush {earlier}"))["keys"], 100);
    redis.expect("GET key-1", "first").await;

    // The archiver cannot have a base from before this flush.
    cli(&nodes, "bucket set jobs transactions=true");
    cli(&nodes, "write job 1 --bucket jobs");
    let time = moment().await;
    cli(&nodes, "delete job --bucket jobs");
    assert_eq!(cli_json(&nodes, &format!("restore shop --at {time} --bucket jobs --into copy"))["keys"], 1);
    let metrics = nodes.http(1).get("/metrics").await;
    assert_contains(metrics.text(), &["kv_archive_age_seconds{", "kv_archive_window_seconds{"]);
    assert_contains(&cli(&nodes, "status"), &["shop: window of"]);
    let log = archiver.stop().await;
    assert_eq!(window(&nodes).len(), 1, "{log}");
}

#[tokio::test]
async fn a_damaged_file_shortens_the_window_and_never_gives_another_state() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    let archiver = Archiver::start(&nodes, "").await;
    let mut times = vec![];
    for value in 0..3 {
        redis.expect(&format!("SET key {value}"), "OK").await;
        times.push(moment().await);
        await_archived(&nodes).await;
    }
    archiver.stop().await;
    // The archiver may have stopped before it deleted the previous head, whose loss is no damage.
    for superseded in files(&nodes, "head").iter().rev().skip(1) {
        fs::remove_file(superseded).unwrap();
    }
    let read = |index: usize| outcome(&nodes, &format!("export --backup shop --at {}", times[index]));
    let has_value = |index: usize| read(index).1.contains(&format!("\"value\":\"{index}\""));
    assert!((0..3).all(has_value));

    type Damage = fn(&Path, &[u8]);
    let remove: Damage = |path, _| fs::remove_file(path).unwrap();
    let cut: Damage = |path, content| fs::write(path, &content[..content.len() - 1]).unwrap();
    let flip: Damage = |path, content| fs::write(path, [&[!content[0]], &content[1..]].concat()).unwrap();
    let kinds = ["segment", "base", "chain", "catalog", "head"];
    for path in kinds.into_iter().flat_map(|kind| files(&nodes, kind)) {
        let content = fs::read(&path).unwrap();
        for (name, damage) in [("removed", remove), ("cut", cut), ("changed", flip)] {
            damage(&path, &content);
            let what = format!("{} was {name}", path.display());
            for index in 0..3 {
                let (code, stdout, stderr) = read(index);
                let is_right = code == 0 && stdout.contains(&format!("\"value\":\"{index}\""));
                assert!(
                    is_right || code == 2 && stdout.is_empty() && stderr.contains("damaged"),
                    "{what}: {stdout}{stderr}"
                );
            }
            assert_eq!(outcome(&nodes, "restore shop --at latest --check").0, 2, "{what}");
            assert!(name == "changed" || outcome(&nodes, "backups shop").0 == 2, "{what}");
            fs::write(&path, &content).unwrap();
        }
    }

    // The times before a missing segment remain, and the error names the last of them.
    let segments = files(&nodes, "segment");
    fs::remove_file(&segments[1]).unwrap();
    let error =
        assert_refused(&nodes, &format!("restore shop --check --bucket default --at {}", times[2]), &["It ends at"]);
    let last = error.split_once("It ends at ").unwrap().1.split_whitespace().next().unwrap();
    assert_contains(&cli(&nodes, &format!("export --backup shop --at {last}")), &["\"value\":\"0\""]);
    // The node still has those batches.
    Archiver::start(&nodes, "").await.stop().await;
    assert!((0..3).all(has_value));
    cli(&nodes, "backups shop");
}

#[tokio::test]
async fn a_restart_keeps_the_log_and_a_longer_outage_leaves_a_gap_that_is_pruned() {
    let mut nodes = Nodes::start_single_transactional().await;
    let write = async |nodes: &Nodes, value: &str| {
        let commands = Vec::from_iter((0..100).map(|number| format!("SET key-{number} {}", value.repeat(2000))));
        nodes.connect(1).await.pipeline(&commands).await;
    };
    Archiver::start(&nodes, " --log-size 1MiB").await.stop().await;
    write(&nodes, "a").await;
    let kept = moment().await;
    nodes.cluster.kill(&[1]);
    nodes.run_all().await;
    write(&nodes, "b").await;
    Archiver::start(&nodes, " --log-size 1MiB").await.stop().await;
    assert_eq!(window(&nodes).len(), 1);
    assert_contains(&cli(&nodes, &format!("export --backup shop --at {kept} --prefix key-99")), &["aaa"]);

    write(&nodes, "c").await;
    let lost = moment().await;
    // The log is truncated after a checkpoint, which a backup forces.
    let mut values = ('d'..='z').cycle();
    for attempt in 0..3 {
        for value in values.by_ref().take(10) {
            write(&nodes, &value.to_string()).await;
        }
        cli(&nodes, &format!("backup checkpoint-{attempt}"));
    }
    until_true("the log is truncated", async || {
        cli_json(&nodes, "status")["transactional_buckets"][0]["log_bytes"].as_u64() < Some(4 << 20)
    })
    .await;
    assert_contains(&Archiver::start(&nodes, "").await.stop().await, &["has a gap after"]);
    assert_eq!(window(&nodes).len(), 2);
    assert_refused(&nodes, &format!("restore shop --at {lost}"), &["The nearest times inside it are"]);

    let archiver = Archiver::start(&nodes, " --every 1s --keep 2").await;
    until_true("the old base is pruned", async || archiver.log().contains("pruned 1 base")).await;
    archiver.stop().await;
    assert_eq!((window(&nodes).len(), files(&nodes, "chain").len()), (1, 1));
    assert_contains(&cli(&nodes, "restore shop --at latest --check"), &["verified: 100 keys"]);
}

#[tokio::test]
async fn the_archive_continues_across_a_resharding() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    let archiver = Archiver::start(&nodes, "").await;
    redis.expect("MSET a 1 b 1", "OK").await;
    let before = moment().await;
    redis.expect("MSET a 2 b 2", "OK").await;
    cli(&nodes, "bucket set default shards=3");
    redis.expect("SET a swapped", "OK").await;
    let swapped = moment().await;
    await_archived(&nodes).await;
    let (code, exported, stderr) = outcome(&nodes, &format!("export --backup shop --at {swapped}"));
    let is_in_gap = code != 0 && stderr.contains("outside the recovery window");
    assert!(is_in_gap || exported.contains("swapped"), "{exported}{stderr}");
    redis.expect("MSET a 3 b 3", "OK").await;
    let after = moment().await;
    redis.expect("MSET a 4 b 4", "OK").await;
    archiver.stop().await;
    for (database, time, values) in [(1, before, "[1, 1]"), (2, after, "[3, 3]")] {
        cli(&nodes, &format!("restore shop --at {time} --bucket default --into db{database}"));
        nodes.connect_to(1, database).await.expect("MGET a b", values).await;
    }
}

#[tokio::test]
async fn a_dropped_bucket_returns_with_its_last_write() {
    let nodes = Nodes::start_single_transactional().await;
    cli(&nodes, "bucket set db1 transactions=true");
    let _archiver = Archiver::start(&nodes, "").await;
    let mut redis = nodes.connect_to(1, 1).await;
    redis.expect("SET last 1", "OK").await;
    let (_, _, notes) = outcome(&nodes, "bucket drop db1 --yes");
    let (_, options) = notes.trim().split_once("restore with ").expect(&notes);
    redis.expect("DBSIZE", "0").await;
    cli(&nodes, &format!("restore shop {options}"));
    redis.expect("GET last", "1").await;
}

#[tokio::test]
async fn a_drop_does_not_offer_an_archive_that_has_stopped() {
    let nodes = Nodes::start_single_transactional().await;
    cli(&nodes, "bucket set db1 transactions=true");
    let places = r#"{"places":{"/a":{"added_ms":0,"pruning_failed":false,"archive":{"from_ms":0,"until_ms":1}}}}"#;
    cli(&nodes, &format!("coord create --force {} {places}", BackupPlaces::PATH));
    let (code, _, notes) = outcome(&nodes, "bucket drop db1 --yes");
    assert_eq!(code, 0, "{notes}");
    assert!(notes.contains("the archive /a is behind") && !notes.contains("restore with"), "{notes}");
}

#[tokio::test]
async fn an_unreadable_record_of_archives_does_not_mean_that_there_is_none() {
    let nodes = Nodes::start_single_transactional().await;
    cli(&nodes, "bucket set db1 transactions=true");
    let mut redis = nodes.connect_to(1, 1).await;
    redis.expect("SET last 1", "OK").await;
    let path = BackupPlaces::PATH.into();
    let create = TreeRequest::Create { path, data: "not JSON".into(), sequential: false, held: false };
    nodes.cluster.patient_client().await.tree(create).await.unwrap();

    assert_contains(&cli(&nodes, "status"), &["archives: unknown"]);
    assert_eq!(cli_json(&nodes, "status")["archives"], Value::Null);
    let (code, _, stderr) = outcome(&nodes, "bucket drop db1 --yes");
    assert_ne!(code, 0, "{stderr}");
    redis.expect("GET last", "1").await;
}

#[tokio::test]
async fn an_archiver_exits_once_its_node_denies_it() {
    let nodes = Nodes::start_single_transactional().await;
    let mut archiver = Archiver::start(&nodes, "").await;
    nodes.connect(1).await.expect("CONFIG SET requirepass a-long-secret", "OK").await;
    let status = until("the archiver exits", async || archiver.process.0.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(6));
    assert_contains(&archiver.log(), &["KV_SECRET"]);
}

#[tokio::test]
async fn a_flush_is_undone_without_its_neighbours_and_only_if_it_is_the_last() {
    let nodes = Nodes::start_single_transactional().await;
    cli(&nodes, "bucket set db1 transactions=true");
    let archiver = Archiver::start(&nodes, "").await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET precious 0; SELECT 1; SET precious 1; FLUSHALL", "OK").await;
    let between = moment().await;
    redis.expect("SET junk 1; FLUSHDB", "OK").await;
    let (_, exported, stderr) = outcome(&nodes, "export --backup shop --before-flush --bucket db1");
    assert!(exported.contains("junk") && stderr.contains("to undo an earlier flush"), "{exported}{stderr}");
    assert_eq!(cli_json(&nodes, &format!("restore shop --before-flush --at {between}"))["keys"], 2);
    redis.expect("KEYS *", "[precious]").await;

    archiver.stop().await;
    redis.expect("FLUSHDB", "OK").await;
    assert_refused(&nodes, "restore shop --before-flush", &["until an archiver has caught up"]);
}

#[tokio::test]
async fn an_ordinary_database_is_reported_only_if_it_had_keys() {
    let nodes = Nodes::start_single_transactional().await;
    cli(&nodes, "bucket set db1 transactions=false");
    let archiver = Archiver::start(&nodes, "").await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET precious 0; FLUSHALL", "OK").await;
    assert_contains(&cli(&nodes, "restore shop --before-flush --check"), &["verified: 1 key"]);
    cli(&nodes, "restore shop --at latest --check");

    redis.expect("SET precious 0; SELECT 1; SET precious 1", "OK").await;
    assert_refused(&nodes, "restore shop --at now --check", &["may lack keys of bucket db1 (not transactional"]);
    redis.expect("FLUSHALL", "OK").await;
    let flushed = moment().await;
    redis.expect("SET precious 1; FLUSHDB", "OK").await;
    assert_refused(&nodes, "restore shop --before-flush", &["--bucket db1"]);
    let command = format!("restore shop --before-flush --at {flushed} --check");
    assert_refused(&nodes, &command, &["may lack keys of bucket db1 (it is not transactional"]);
    archiver.stop().await;
}

#[tokio::test]
async fn an_idle_archiver_writes_only_for_a_reader() {
    let nodes = Nodes::start_single_transactional().await;
    let _archiver = Archiver::start(&nodes, "").await;
    until_true("two rounds pass without a new head", async || {
        let heads = files(&nodes, "head");
        await_archived(&nodes).await;
        await_archived(&nodes).await;
        files(&nodes, "head") == heads
    })
    .await;
    cli(&nodes, &format!("restore shop --at {} --check", moment().await));
}

#[tokio::test]
#[ignore = "a measurement for the manual, which takes four minutes"]
async fn count_requests() {
    let Some(s3) = S3::start().await else { return };
    let nodes = Nodes::start_single_transactional().await;
    let _archiver = Archiver::spawn(&nodes, s3.cli(&nodes, "backup s3://backups/shop --follow"));
    let mut redis = nodes.connect(1).await;
    await_archived(&nodes).await;
    for (is_busy, seconds) in [(true, 60), (false, 150)] {
        // The first backup, or the last writes, do not count.
        tokio::time::sleep(Duration::from_secs(15)).await;
        let (sender, methods) = std::sync::mpsc::channel();
        s3.set_fault(move |line| {
            _ = sender.send(line.split(' ').next()?.to_owned());
            None
        });
        let began = std::time::Instant::now();
        while began.elapsed().as_secs() < seconds {
            if is_busy {
                redis.pipeline(&["INCR counter"]).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut counts = std::collections::BTreeMap::<String, u32>::new();
        for method in methods.try_iter() {
            *counts.entry(method).or_default() += 1;
        }
        println!("busy: {is_busy}, in {seconds} s: {counts:?}");
    }
}

#[tokio::test]
async fn an_archive_of_the_previous_release_is_restored() {
    let Some(server) = Release::PREVIOUS.require("kv-server") else { return };
    let mut nodes = Nodes::prepare(1, "");
    append(&nodes.cluster.path("cluster.toml"), "[buckets.default]\ntransactions = true\n");
    nodes.cluster.run_program(1, &server);
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET first 1", "OK").await;
    let program = Release::PREVIOUS.find("kv-cli").unwrap();
    let archiver = Archiver::spawn(&nodes, nodes.command(&program, &["backup", "shop", "--follow"]));
    await_archived(&nodes).await;
    let time = moment().await;
    redis.expect("SET second 2; FLUSHALL; SET third 3", "OK").await;
    assert_contains(&cli(&nodes, "restore shop --before-flush --check"), &["verified: 2 keys"]);
    archiver.stop().await;

    let place = nodes.cluster.path("shop").display().to_string();
    let new = Nodes::start_single_transactional().await;
    cli(&new, &format!("restore {place} --at {time}"));
    new.connect(1).await.expect("KEYS *", "[first]").await;
    assert_contains(&cli(&new, &format!("export --backup {place} --at latest")), &["third"]);
}

#[tokio::test]
async fn an_archiver_notices_at_once_that_its_place_is_gone() {
    let nodes = Nodes::start_single_transactional().await;
    let archiver = Archiver::start(&nodes, "").await;
    nodes.connect(1).await.expect("SET a 1", "OK").await;
    await_archived(&nodes).await;
    fs::rename(nodes.cluster.path("shop/archive"), nodes.cluster.path("moved")).unwrap();
    until_true("it takes a new base", async || archiver.log().contains("taking a new base")).await;
}

#[test]
fn a_window_that_ends_in_the_future_is_not_current() {
    let archive = Some(ArchiveWindow { from_ms: Some(0), until_ms: 900_000 });
    let places = BackupPlaces { places: [("shop".into(), BackupPlace { archive, ..BackupPlace::new(0) })].into() };
    assert_eq!(places.archives(100_000)[0].age_s, 800);
}
