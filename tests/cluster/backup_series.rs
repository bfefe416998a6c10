//! Series of backups, in a directory and in S3.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::{Duration, SystemTime};

use ::redis::{Commands, cmd, pipe};
use age::secrecy::ExposeSecret;
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use kv_test_support::programs::{Process, run};
use kv_test_support::skip::skip;
use kv_test_support::wait::{until, until_true};
use serde_json::Value;

use crate::cluster::from_redis::query;
use crate::cluster::rdb::kv;
use crate::cluster::s3::S3;

const PLACE: &str = "s3://backups/a/shop";

pub fn write_key(path: &Path) {
    fs::write(path, age::pq::Identity::generate().to_string().expose_secret()).unwrap();
}

fn json(mut command: Command) -> Value {
    let (code, stdout, stderr) = run(command.arg("--json"));
    assert_eq!(code, 0, "{command:?}: {stderr}");
    serde_json::from_str(&stdout).unwrap()
}

pub fn column(listed: &Value, field: &str) -> Vec<String> {
    listed["backups"].as_array().unwrap().iter().map(|backup| backup[field].as_str().unwrap().into()).collect()
}

/// Writes values of 1,000 bytes that hardly compress.
pub fn fill(nodes: &Nodes, database: u32, keys: u64) {
    let mut commands = pipe();
    for key in 0..keys {
        let word = |seed| xxhash_rust::xxh3::xxh3_64_with_seed(&key.to_le_bytes(), seed).to_le_bytes();
        commands.set(key, Vec::from_iter((0..125).flat_map(word)));
    }
    commands.exec(&mut kv(nodes, database)).unwrap();
}

pub fn back_up(nodes: &Nodes, options: &str) -> PathBuf {
    nodes.cluster.path(cli_json(nodes, &format!("backup series --series{options}"))["folder"].as_str().unwrap())
}

#[tokio::test]
async fn each_backup_under_writes_restores_into_a_new_cluster() {
    const KEYS: u64 = 1000;
    const DELETED_MAX: u64 = 200;
    let Some(s3) = S3::start().await else { return };
    let nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set db1 transactions=true");
    (0..2).for_each(|database| fill(&nodes, database, KEYS));
    write_key(&nodes.cluster.path("key"));
    let (key, mut requests) = (format!("--key-file {}", nodes.cluster.path("key").display()), 0);
    s3.set_fault(move |_| {
        requests += 1;
        (requests % 4 == 0).then_some((503, "SlowDown"))
    });

    let (rounds, stops) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (mut databases, done, is_stopped) = ([kv(&nodes, 0), kv(&nodes, 1)], rounds.clone(), stops.clone());
    let writer = thread::spawn(move || {
        for round in (0..).take_while(|_| !is_stopped.load(SeqCst)) {
            for database in &mut databases {
                pipe().set(KEYS + round, round).del(round % DELETED_MAX).exec(database).unwrap();
            }
            pipe().atomic().incr("credit", 1).decr("debit", 1).exec(&mut databases[1]).unwrap();
            done.store(round + 1, SeqCst);
            thread::sleep(Duration::from_millis(40));
        }
    });
    let mut backups = vec![];
    for _ in 0..3 {
        let start = rounds.load(SeqCst);
        let before = until("writes go on", async || Some(rounds.load(SeqCst)).filter(|now| *now > start + 3)).await;
        let folder = json(s3.cli(&nodes, &format!("backup {PLACE} --series {key}")))["folder"].take();
        backups.push((before, folder, rounds.load(SeqCst)));
    }
    stops.store(true, SeqCst);
    writer.join().unwrap();
    let listed = json(s3.cli(&nodes, &format!("backups {PLACE}")));
    assert_eq!(column(&listed, "kind"), ["full", "differential", "differential"]);

    for (before, folder, after) in backups {
        let target = Nodes::start(1).await;
        json(s3.cli(&target, &format!("restore {} {key}", folder.as_str().unwrap())));
        for database in 0..2 {
            let read = |nodes, keys| kv(nodes, database).mget::<Vec<u64>, Vec<Option<Vec<u8>>>>(keys).unwrap();
            for keys in [0..before.min(DELETED_MAX), DELETED_MAX..KEYS + before].map(Vec::from_iter) {
                assert!(read(&target, keys.clone()) == read(&nodes, keys), "{folder}");
            }
        }
        let (credit, debit): (u64, i64) = kv(&target, 1).mget(&["credit", "debit"]).unwrap();
        assert!((before..=after + 1).contains(&credit) && credit == debit.unsigned_abs(), "{credit} {debit}");
    }
    let (code, exported, _) =
        run(&mut s3.cli(&nodes, &format!("export --backup {PLACE} --bucket db1 --prefix c {key}")));
    assert!(code == 0 && exported.contains("credit"), "{exported}");
}

#[tokio::test]
async fn a_kill_or_a_full_destination_at_any_step_damages_no_backup() {
    let Some(s3) = S3::start().await else { return };
    let nodes = Nodes::start(1).await;
    fill(&nodes, 0, 20);
    for (options, kills) in [("", true), ("", false), (" --full", true)] {
        for step in 0.. {
            let place = format!("{PLACE}-{}-{kills}-{step}", options.len());
            let backup = format!("backup {place} --series --keep 1");
            (0..2).for_each(|_| _ = json(s3.cli(&nodes, &backup)));
            let changes = Arc::new(AtomicU64::new(0));
            let counter = changes.clone();
            s3.set_fault(move |request| {
                let is_change = request.starts_with("PUT") || kills && request.starts_with("DELETE");
                let refusal = if kills { (503, "SlowDown") } else { (400, "QuotaExceeded") };
                (is_change && counter.fetch_add(1, SeqCst) >= step).then_some(refusal)
            });
            let (mut command, is_refused) =
                (s3.cli(&nodes, &format!("{backup}{options}")), || changes.load(SeqCst) > step);
            if kills {
                let mut process = Process(command.stdout(Stdio::null()).spawn().unwrap());
                until_true("the backup stops", async || is_refused() || process.0.try_wait().unwrap().is_some()).await;
            } else {
                let (code, _, stderr) = run(&mut command);
                assert_eq!((code != 0, stderr.contains("QuotaExceeded")), (is_refused(), is_refused()), "{stderr}");
            }
            // A request of the killed process may still be in the proxy.
            let frozen = place["s3://".len()..].to_string() + "/";
            s3.set_fault(move |request| {
                (!request.starts_with("GET") && request.contains(&frozen)).then_some((503, ""))
            });
            for name in column(&json(s3.cli(&nodes, &format!("backups {place}"))), "name") {
                assert_eq!(json(s3.cli(&nodes, &format!("restore {place}/{name} --check")))["keys"], 20);
            }
            if !is_refused() {
                assert!(step >= 4);
                break;
            }
        }
    }
    for (command, variable, value, message) in [
        ("backups s3://absent/a", "AWS_REGION", "", "NoSuchBucket"),
        ("backups s3://backups", "AWS_SECRET_ACCESS_KEY", "wrong", "SignatureDoesNotMatch"),
        ("backups s3://backups", "AWS_ENDPOINT_URL", "localhost:1", "AWS_ENDPOINT_URL must be a URL"),
        ("restore s3://backups/empty", "AWS_REGION", "", "not a backup"),
    ] {
        let (code, _, stderr) = run(s3.cli(&nodes, command).env(variable, value));
        assert!(code == 2 && stderr.contains(message), "{stderr}");
    }
}

#[tokio::test]
async fn pruning_keeps_bases_running_backups_and_other_files() {
    let nodes = Nodes::start(1).await;
    fill(&nodes, 0, 50);
    let [full, abandoned, running] = [(); 3].map(|()| back_up(&nodes, ""));
    let others =
        [full.join("notes.txt"), full.join("objects-000000.gz.copy"), full.with_file_name("objects-000000.gz")];
    others.iter().for_each(|path| fs::write(path, "other").unwrap());
    [&abandoned, &running].iter().for_each(|backup| fs::remove_file(backup.join("manifest.json")).unwrap());
    let backdate = |backup| {
        let then = SystemTime::now() - Duration::from_secs(4000);
        fs::read_dir(backup)
            .unwrap()
            .for_each(|file| File::open(file.unwrap().path()).unwrap().set_modified(then).unwrap());
    };
    backdate(&abandoned);
    let kinds = || column(&cli_json(&nodes, "backups series"), "kind");
    (0..3).for_each(|_| _ = back_up(&nodes, " --keep 2"));
    assert_eq!(kinds(), ["full", "differential", "differential"]);
    assert!(!abandoned.exists() && running.exists());

    fill(&nodes, 0, 50);
    assert_reports(&nodes, "backup series --series --keep 1", true, "most of the data has changed");
    assert_eq!(kinds(), ["full", "full"], "the running backup needs its base");
    backdate(&running);
    for _ in 0..5 {
        let start = |more: &[&str]| {
            nodes.cli(&["backup", "series", "--series", "--keep", "1"]).args(more).stdout(Stdio::null()).spawn()
        };
        for process in [start(&[]), start(&["--full"])] {
            assert!(process.unwrap().wait().unwrap().success());
        }
        assert_eq!(cli_json(&nodes, "restore series --check")["keys"], 50);
    }
    back_up(&nodes, " --keep 1 --full");
    assert_eq!(kinds(), ["full"]);
    assert!(others.iter().all(|path| path.exists()) && fs::read_dir(&full).unwrap().count() == 2);

    let backup = format!("backup {} --series --keep 1", nodes.cluster.path("series").display());
    assert_reports(&Nodes::start(1).await, &backup, false, "another cluster");
}

#[tokio::test]
async fn a_wrong_key_a_missing_base_and_damage_give_clear_errors() {
    let nodes = Nodes::start(1).await;
    fill(&nodes, 0, 50);
    ["key", "other"].iter().for_each(|name| write_key(&nodes.cluster.path(name)));
    let [full, _] = [(); 2].map(|()| back_up(&nodes, " --key-file key"));
    fs::write(nodes.cluster.path("empty"), "").unwrap();
    for command in ["restore series", "restore series --data-only", "export --backup series", "backup series --series"]
    {
        assert_reports(&nodes, command, false, "is encrypted");
        assert_reports(&nodes, &format!("{command} --key-file other"), false, "another key");
        assert_reports(&nodes, &format!("{command} --key-file empty"), false, "expected a secret key");
    }
    assert_reports(&nodes, "backup series --key-file key", false, "add --series");
    assert_reports(&nodes, "backup gs://backups", false, "expected a directory or s3://");

    let (restore, moved) = ("restore series --key-file key", nodes.cluster.path("moved"));
    fs::rename(&full, &moved).unwrap();
    assert_reports(&nodes, restore, false, "needs the full backup 000001-");
    assert_reports(&nodes, "backups series", false, "its base");
    fs::rename(&moved, &full).unwrap();

    let manifest = fs::read_to_string(full.join("manifest.json")).unwrap();
    fs::write(full.join("manifest.json"), manifest.replace("\"partitions\": 16", "\"partitions\": 17")).unwrap();
    assert_reports(&nodes, restore, false, "does not match");
    fs::write(full.join("manifest.json"), manifest).unwrap();

    let mut part = fs::read(full.join("objects-000000.gz.age")).unwrap();
    part[9000] ^= 1;
    fs::write(full.join("objects-000000.gz.age"), part).unwrap();
    let damage = "objects-000000.gz.age is missing or damaged";
    assert_reports(&nodes, restore, false, damage);
    assert_reports(&nodes, &format!("{restore} --bucket default --into copy"), false, damage);
    assert_reports(&nodes, "backup series --series --key-file key", true, damage);
    assert_eq!(cli_json(&nodes, restore)["keys"], 50);
}

#[tokio::test]
async fn the_age_program_makes_keys_and_decrypts_files() {
    let nodes = Nodes::start(1).await;
    if Command::new("age-keygen").arg("-o").arg(nodes.cluster.path("key")).output().is_err() {
        return skip("age is not installed");
    }
    cli(&nodes, "set foo confidential");
    let backup = back_up(&nodes, " --key-file key");
    let decrypt = "age -d -i ../../key objects-000000.gz.age | gunzip";
    assert!(run(Command::new("sh").args(["-c", decrypt]).current_dir(backup)).1.contains("confidential"));
}

#[tokio::test]
async fn a_difference_has_only_the_large_collections_that_changed() {
    let limits = "[limits]\nmessage_bytes_max = 16777216\n";
    let nodes = Nodes::start_with(1, limits).await;
    cli(&nodes, "bucket set default transactions=true");
    let mut redis = kv(&nodes, 0);
    for (key, batches) in [("same", 10), ("changed", 5), ("deleted", 5)] {
        for batch in 0..batches {
            cmd("RPUSH").arg(key).arg(vec![format!("{batch:010000}"); 50]).exec(&mut redis).unwrap();
        }
    }
    back_up(&nodes, "");
    ["LSET changed 240 new", "DEL deleted"].iter().for_each(|command| _ = query(&mut redis, command));
    let backup = back_up(&nodes, "");
    assert_eq!(column(&cli_json(&nodes, "backups series"), "kind"), ["full", "differential"]);

    let (target, restore) = (Nodes::start_with(1, limits).await, format!("restore {}", backup.display()));
    assert_reports(&target, &format!("{restore} --bucket default"), false, "too large for an ordinary bucket");
    cli(&target, &restore);
    cli(&target, &format!("{restore} --bucket default --into db1"));
    for mut restored in [kv(&target, 0), kv(&target, 1)] {
        assert_eq!(restored.keys("*"), Ok(BTreeSet::from(["changed", "same"].map(String::from))));
        for command in ["LRANGE changed 200 -1", "LRANGE same 450 -1"] {
            assert!(query(&mut restored, command) == query(&mut redis, command), "{command}");
        }
    }
}
