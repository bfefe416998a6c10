//! `kv-cli restore --replace`, and what a restore without it does with keys that exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use ::redis::Commands;
use kv_archive::time::format_ms;
use kv_cli_runtime::now_ms;
use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use kv_test_support::process::Setup;
use kv_test_support::programs::{Process, run};
use kv_test_support::wait::until_true;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::cluster::bucket_restore::contents;
use crate::cluster::from_redis::query;
use crate::cluster::rdb::kv;

/// A collection of a few hundred elements is then stored in segments.
const SMALL_OBJECTS: &str = "[limits]\nvalue_bytes_max = 2000\nobject_bytes_max = 9000\n";

/// For each type, the commands that create a key and those that damage it. `@` stands for the key.
const EVERY_BUCKET: [(&str, &str, &str); 8] = [
    ("string", "SET @ a", "SET @ b"),
    ("counter", "INCRBY @ 5000", "INCR @"),
    ("deadline", "SET @ a PXAT 4000000000000", "PEXPIREAT @ 4000000000001"),
    ("hash", "HSET @ a 1 b 2", "HDEL @ a; HSET @ c 3"),
    ("set", "SADD @ a b; PEXPIREAT @ 4000000000000", "PERSIST @"),
    ("zset", "ZADD @ 1.5 a 2 b", "ZINCRBY @ 1 a"),
    ("list", "RPUSH @ a b a", "DEL @; SET @ text"),
    ("stream", "XADD @ 1-1 f v; XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >", "XACK @ g 1-1"),
];
const TRANSACTIONAL: [(&str, &str, &str); 4] = [
    ("fields", "HSET @ a 1 b 2; HPEXPIREAT @ 4000000000000 FIELDS 1 a", "HPERSIST @ FIELDS 1 a"),
    ("json", "JSON.SET @ $ {\"a\":[1,2]}", "JSON.ARRAPPEND @ $.a 3"),
    ("bloom", "BF.ADD @ a", "BF.ADD @ b"),
    ("sketch", "PFADD @ a b", "PFADD @ c"),
];

type Kind = (&'static str, &'static str, &'static str);

fn send(nodes: &Nodes, database: u32, commands: &str) {
    let mut redis = kv(nodes, database);
    commands.split("; ").for_each(|command| _ = query(&mut redis, command));
}

fn create_keys(nodes: &Nodes, database: u32, kinds: &[Kind]) {
    for (kind, create, _) in kinds {
        for fate in ["kept", "changed", "deleted"] {
            send(nodes, database, &create.replace('@', &format!("app:{fate}:{kind}")));
        }
    }
}

/// Returns the action that repairs each key.
fn deploy_badly(nodes: &Nodes, database: u32, kinds: &[Kind]) -> BTreeMap<String, String> {
    let mut repairs = BTreeMap::new();
    for (kind, create, damage) in kinds {
        for (fate, commands, action) in
            [("changed", damage, "change"), ("deleted", &"DEL @", "restore"), ("added", create, "delete")]
        {
            let key = format!("app:{fate}:{kind}");
            send(nodes, database, &commands.replace('@', &key));
            repairs.insert(key, action.into());
        }
    }
    repairs
}

fn dry_run(nodes: &Nodes, restore: &str) -> BTreeMap<String, String> {
    let parse = |line| {
        let line: Value = serde_json::from_str(line).unwrap();
        (line["key"].as_str().unwrap().into(), line["action"].as_str().unwrap().into())
    };
    cli(nodes, &format!("{restore} --dry-run --json")).lines().map(parse).collect()
}

/// The lines include the time of each key's last write.
fn export(nodes: &Nodes, prefix: &str) -> BTreeSet<String> {
    cli(nodes, &format!("export --prefix {prefix}")).lines().map(String::from).collect()
}

fn under_prefix(nodes: &Nodes) -> BTreeMap<String, Value> {
    contents(nodes, "default").into_iter().filter(|(key, _)| key.starts_with("app:")).collect()
}

async fn start_archiver(nodes: &Nodes) -> Process {
    let mut follow = nodes.cli(&["backup", "shop", "--follow"]);
    let archiver = Process(follow.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    until_true("the window has begun", async || run(&mut nodes.cli(&["status"])).1.contains("window of")).await;
    archiver
}

/// The command that a rewind has printed, without the options that the tests add to each.
fn undo_command(notes: &str) -> String {
    let command = notes.lines().find_map(|line| line.trim().strip_prefix("kv-cli ")).expect(notes);
    format!("{} --yes", command.split(" --timeout").next().unwrap())
}

/// Returns once the restore has compared the keys and waits for an answer.
fn start_until_prompt(nodes: &Nodes, restore: &str) -> Child {
    let mut command = nodes.cli(&Vec::from_iter(restore.split(' ')));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut question = vec![];
    BufReader::new(child.stderr.as_mut().unwrap()).read_until(b']', &mut question).unwrap();
    assert_contains(&String::from_utf8_lossy(&question), &["[y/N]"]);
    child
}

/// Returns the exit code and all output.
fn answer(mut child: Child, line: &str) -> (i32, String) {
    child.stdin.take().unwrap().write_all(line.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

/// Stops the application also when an assertion fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[tokio::test]
async fn a_bad_deployment_is_undone_beside_a_running_application_and_so_is_the_undo() {
    let nodes = Nodes::start_transactional(&[0]).await;
    let kinds = [&EVERY_BUCKET[..], &TRANSACTIONAL].concat();
    let _archiver = start_archiver(&nodes).await;
    create_keys(&nodes, 0, &kinds);
    send(&nodes, 0, "SET other before");
    cli(&nodes, "set cart pears --bucket ordinary");
    let good = under_prefix(&nodes);
    let good_ms = now_ms() + 1;
    until_true("the clock has advanced", async || now_ms() > good_ms).await;

    let is_stopped = AtomicBool::new(false);
    let mut application = kv(&nodes, 0);
    let rounds = thread::scope(|scope| {
        let worker = scope.spawn(|| {
            let mut rounds = 0;
            while !is_stopped.load(Ordering::Relaxed) {
                rounds += 1;
                assert_eq!(application.incr("orders", 1), Ok(rounds));
                assert_eq!(application.rpush("queue", &[2 * rounds - 1, 2 * rounds]), Ok(rounds + 1));
                assert_eq!(application.lpop("queue", None), Ok(rounds));
                thread::sleep(std::time::Duration::from_millis(10));
            }
            rounds
        });
        let stop = StopOnDrop(&is_stopped);
        let repairs = deploy_badly(&nodes, 0, &kinds);
        send(&nodes, 0, "SET other after; SET app later");
        let bad = under_prefix(&nodes);
        let untouched = || [export(&nodes, "app:kept:"), export(&nodes, "other")];
        let before = untouched();

        let restore = format!("restore shop --at {} --replace --bucket default --prefix app:", format_ms(good_ms));
        assert_eq!(dry_run(&nodes, &restore), repairs);
        assert_eq!(under_prefix(&nodes), bad);
        let (code, stdout, stderr) = run(&mut nodes.cli(&Vec::from_iter(restore.split(' ').chain(["--yes"]))));
        assert_eq!(code, 0, "{stdout}{stderr}");
        assert_contains(&stdout, &["12 keys to change, 12 to restore, 12 to delete; 12 already equal"]);
        assert_eq!(under_prefix(&nodes), good);
        assert_eq!(untouched(), before);
        assert_eq!(dry_run(&nodes, &restore), BTreeMap::new());

        let undone = cli_json(&nodes, &undo_command(&stderr));
        assert_eq!([&undone["changed"], &undone["restored"], &undone["deleted"]], [12; 3], "{undone}");
        assert_eq!(under_prefix(&nodes), bad);
        assert_eq!(untouched(), before);
        drop(stop);
        worker.join().unwrap()
    });
    assert_eq!(application.lrange("queue", 0, -1), Ok(Vec::from_iter(rounds + 1..=2 * rounds)));
    assert_eq!(application.mget(&["orders", "app"]), Ok((rounds, "later".to_owned())));

    let restore = format!("restore shop --at {} --replace", format_ms(good_ms));
    assert_reports(&nodes, &format!("{restore} --yes"), false, "may lack keys of bucket ordinary");
    assert_reports(&nodes, &format!("{restore} --bucket db0"), false, "database 0 is the bucket `default`");
    let notes = run(&mut nodes.cli(&["restore", "shop", "--at", "latest", "--bucket", "default"])).2;
    assert_contains(&notes, &["select the same state with: shop --at 2"]);
    cli(&nodes, "bucket set later transactions=true");
    cli(&nodes, "set junk 1 --bucket later");
    cli(&nodes, "restore shop --at now --bucket later --check");
    assert_eq!(dry_run(&nodes, &format!("{restore} --bucket later")), [("junk".into(), "delete".into())].into());
}

#[tokio::test]
async fn the_undo_of_a_rewind_to_another_cluster_names_the_archive_of_the_target() {
    let clusters = [Nodes::start_single_transactional().await, Nodes::start_single_transactional().await];
    let mut archivers = vec![];
    for (nodes, owner) in clusters.iter().zip(["source", "target"]) {
        send(nodes, 0, &format!("SET {owner} 1"));
        archivers.push(start_archiver(nodes).await);
    }
    let [source, target] = &clusters;
    let own = contents(target, "default");
    let place = source.cluster.path("shop").display().to_string();
    let (code, _, notes) = run(&mut target.cli(&["restore", &place, "--at", "latest", "--replace", "--yes"]));
    assert_eq!((code, contents(target, "default")), (0, contents(source, "default")), "{notes}");
    assert!(notes.contains("from another cluster"), "{notes}");
    let (code, _, notes) = run(&mut target.cli(&Vec::from_iter(undo_command(&notes).split(' '))));
    assert!(code == 0 && !notes.contains("from another cluster"), "{notes}");
    assert_eq!(contents(target, "default"), own);
}

#[tokio::test]
async fn every_kind_of_bucket_is_rewound_in_its_own_cluster_and_in_those_with_other_partitions() {
    let nodes = Nodes::start(3).await;
    let buckets = ["default", "db1", "db2", "db3", "later"];
    for kind in ["db1 conflict=lww", "db2 collections=merge", "db3 transactions=true"] {
        cli(&nodes, &format!("bucket set {kind}"));
    }
    (0..4).for_each(|database| create_keys(&nodes, database, &EVERY_BUCKET));
    for command in ["set cart a", "set cart b --sibling", "set single a"] {
        cli(&nodes, command);
    }
    nodes.http(1).ask("PUT", "/buckets/default/keys/page", &["Content-Type: text/html"], "<p>").await;
    let all = |nodes: &Nodes| buckets.map(|bucket| contents(nodes, bucket));
    let good = all(&nodes);
    cli(&nodes, "backup monday");

    (0..4).for_each(|database| _ = deploy_badly(&nodes, database, &EVERY_BUCKET));
    for command in ["set cart c", "set single b --sibling", "set page <p>", "set junk 1 --bucket later"] {
        cli(&nodes, command);
    }
    let rewound = cli_json(&nodes, "restore monday --replace --yes");
    assert_eq!([&rewound["changed"], &rewound["restored"], &rewound["deleted"]], [35, 32, 33], "{rewound}");
    assert_eq!(all(&nodes), good);
    assert_eq!(dry_run(&nodes, "restore monday --replace"), BTreeMap::new());
    assert_eq!(kv(&nodes, 2).incr("app:changed:counter", 1), Ok(5001));

    for partitions in [8, 64] {
        let mut other = Nodes::prepare_setup(Setup { partitions, ..Nodes::setup(1, "") });
        other.run_all().await;
        let restore = format!("restore {} --replace", nodes.cluster.path("monday").display());
        cli(&other, &format!("{restore} --yes"));
        assert_eq!(all(&other), good, "{partitions} partitions");
        let repairs = deploy_badly(&other, 3, &EVERY_BUCKET);
        assert_eq!(dry_run(&other, &restore), repairs, "{partitions} partitions");
    }
}

#[tokio::test]
async fn a_key_that_is_written_after_the_comparison_keeps_its_value() {
    let nodes = Nodes::start_with(1, SMALL_OBJECTS).await;
    cli(&nodes, "bucket set db1 transactions=true");
    let fill = |key: &str| (0..3).for_each(|_| send(&nodes, 1, &format!("RPUSH {key}{}", " 0123456789".repeat(500))));
    let keys = ["changed", "deleted", "added"];
    for database in [0, 1] {
        send(&nodes, database, "RPUSH changed a; RPUSH deleted a; RPUSH quiet a");
    }
    ["large:changed", "large:deleted", "large:replaced", "large:quiet", "large:kept"].into_iter().for_each(fill);
    let all = || ["default", "db1"].map(|bucket| contents(&nodes, bucket));
    let good = all();
    cli(&nodes, "backup monday");
    for database in [0, 1] {
        send(&nodes, database, "RPUSH changed b; DEL deleted; RPUSH added b; RPUSH quiet b");
    }
    send(&nodes, 1, "LPOP large:changed; LPOP large:quiet; DEL large:deleted large:replaced; RPUSH large:replaced b");
    fill("large:added");

    let bad = all();
    let restore = "restore monday --replace";
    assert_reports(&nodes, restore, false, "add --yes");
    assert_eq!(answer(start_until_prompt(&nodes, restore), "n\n").0, 2);
    let mut interrupted = start_until_prompt(&nodes, restore);
    let _open_input = interrupted.stdin.take();
    kill_process(Pid::from_child(&interrupted), Signal::INT).unwrap();
    assert_eq!(interrupted.wait().unwrap().code(), Some(130));
    assert_eq!(all(), bad);

    let waiting = start_until_prompt(&nodes, restore);
    for key in keys {
        send(&nodes, 0, &format!("RPUSH {key} new"));
        send(&nodes, 1, &format!("RPUSH {key} new; RPUSH large:{key} new"));
    }
    send(&nodes, 1, "RPUSH large:replaced new");
    let mut expected = all();
    for (bucket, key) in [(0, "quiet"), (1, "quiet"), (1, "large:quiet")] {
        expected[bucket].insert(key.into(), good[bucket][key].clone());
    }
    let (code, printed) = answer(waiting, "y\n");
    assert_eq!(code, 2, "{printed}");
    assert_contains(&printed, &["changed 3 keys, restored 0, deleted 0", "it left 10 keys unchanged"]);
    assert_eq!(all(), expected);

    cli(&nodes, &format!("{restore} --yes"));
    assert_eq!(all(), good);
    assert_eq!(dry_run(&nodes, restore), BTreeMap::new());
}

#[tokio::test]
async fn an_interrupted_rewind_is_completed_by_the_next_and_keeps_the_size_limit() {
    let nodes = Nodes::start_single_transactional().await;
    let pairs = |value| Vec::from_iter((0..2000).map(|key| (key, value)));
    let () = kv(&nodes, 0).mset(&pairs("a value that is longer")).unwrap();
    let good = contents(&nodes, "default");
    cli(&nodes, "backup monday");
    let () = kv(&nodes, 0).mset(&pairs("junk")).unwrap();
    cli(&nodes, "bucket set default max_bytes=10000");
    let max_bytes = || cli_json(&nodes, "bucket get default")["properties"]["max_bytes"].take();
    let limit = max_bytes();

    let mut restore = start_until_prompt(&nodes, "restore monday --replace --concurrency 1");
    restore.stdin.take().unwrap().write_all(b"y\n").unwrap();
    until_true("a key is restored", async || !export(&nodes, "1").iter().all(|line| line.contains("junk"))).await;
    kill_process(Pid::from_child(&restore), Signal::INT).unwrap();
    let mut notes = String::new();
    restore.stderr.take().unwrap().read_to_string(&mut notes).unwrap();
    // The restore may have finished before the signal.
    assert!(matches!(restore.wait().unwrap().code(), Some(0 | 130)), "{notes}");
    assert_eq!(max_bytes(), limit);
    cli(&nodes, "restore monday --replace --yes");
    assert!((contents(&nodes, "default"), max_bytes()) == (good, limit));
}

#[tokio::test]
async fn nothing_is_deleted_unless_the_backup_is_known_to_have_all_keys() {
    let nodes = Nodes::start(3).await;
    send(&nodes, 0, "MSET a 1 b 2 c 3");
    for backup in ["damaged", "incomplete", "whole", "one --node 1", "unmarked --node 1"] {
        cli(&nodes, &format!("backup {backup}"));
    }
    let edit_manifest = |backup: &str, field: &str, value: Value| {
        let path = nodes.cluster.path(backup).join("manifest.json");
        let mut manifest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
        manifest[field] = value;
        fs::write(path, manifest.to_string()).unwrap();
    };
    edit_manifest("incomplete", "gaps", json!([{ "scope": "bucket", "bucket": "default", "reason": "a test" }]));
    edit_manifest("unmarked", "has_chosen_nodes", Value::Null);
    fs::write(nodes.cluster.path("damaged/objects"), "").unwrap();
    send(&nodes, 0, "SET d 4");
    for (backup, reason) in [
        ("damaged", "corrupt or truncated"),
        ("incomplete", "may lack keys of bucket default"),
        ("one", "only some nodes"),
        ("unmarked", "only some nodes"),
        ("whole --bucket typo", "Check --bucket"),
        ("whole --bucket default --into other", "in place"),
    ] {
        assert_reports(&nodes, &format!("restore {backup} --replace --yes"), false, reason);
    }
    assert_eq!(contents(&nodes, "default").len(), 4);
}

#[tokio::test]
async fn a_merge_refuses_other_values_in_a_transactional_bucket_and_counts_what_it_leaves_out() {
    let nodes = Nodes::start_single_transactional().await;
    send(&nodes, 0, "SET invoice 5000; SET same 1; SET missing 1; SET session 1 PX 3000");
    cli(&nodes, "backup monday");
    send(&nodes, 0, "DEL invoice missing; INCR invoice");
    until_true("the session has expired", async || kv(&nodes, 0).exists("session") == Ok(false)).await;
    let stored = cli(&nodes, "export --backup monday");
    // A busy machine can take longer for the backup than the session lives.
    let sessions = stored.matches("\"session\"").count();
    assert_eq!(stored.lines().count(), 3 + sessions);

    let (code, _, refusal) = run(&mut nodes.cli(&["restore", "monday"]));
    assert_eq!(code, 2, "{refusal}");
    assert_contains(&refusal, &["nothing was restored", "default/invoice", "--replace", "--skip-existing"]);
    assert_eq!(contents(&nodes, "default").len(), 2);

    let merged = cli_json(&nodes, "restore monday --skip-existing");
    assert_eq!([&merged["keys"], &merged["unchanged_keys"], &merged["expired"]], [1, 2, sessions], "{merged}");
    assert_eq!(cli_json(&nodes, "restore monday --bucket default --into db1")["expired"], sessions);
    assert_eq!(kv(&nodes, 0).mget(&["invoice", "missing"]), Ok((1, 1)));
}

#[tokio::test]
async fn a_restore_fails_if_an_application_creates_a_key_before_it() {
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = kv(&nodes, 0);
    let keys = 0..500;
    let () = redis.mset(&Vec::from_iter(keys.clone().map(|key| (key, "old")))).unwrap();
    cli(&nodes, "backup monday");
    for options in [&[][..], &["--bucket", "default"]] {
        query(&mut redis, "FLUSHDB");
        let mut command = nodes.cli(&[&["restore", "monday", "--concurrency", "1"], options].concat());
        let restore = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        until_true("the checks have passed", async || query(&mut redis, "DBSIZE") != ::redis::Value::Int(0)).await;
        let mut pipeline = ::redis::pipe();
        keys.clone().for_each(|key| _ = pipeline.set_nx(key, "new"));
        // The restore may have been faster.
        let has_created = pipeline.query::<Vec<bool>>(&mut redis).unwrap().contains(&true);
        let output = restore.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(if has_created { 2 } else { 0 }), "{output:?}");
    }
}
