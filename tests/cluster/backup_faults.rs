//! No fault of a cluster or of a series lets a backup prune the last copy of a key, or stops the schedule.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::process::Stdio;

use kv::client::Client;
use kv_storage::fjall::{FjallEngine, Settings};
use kv_storage::{Batch, Engine, Ranges, Space};
use kv_test_support::cli::{assert_reports, cli, cli_json};
use kv_test_support::nodes::Nodes;
use kv_test_support::process::Setup;
use kv_test_support::programs::{Release, run};
use kv_test_support::skip::{skip, skip_part};
use kv_test_support::wait::until_true;
use kv_testing::relay::{Cut, Link, Party};
use kv_wire::report::{Inspect, Inspection};
use serde_json::Value;

use crate::cluster::backup_series::{back_up, column, fill};
use crate::cluster::s3::S3;

const KEYS: u64 = 100;

/// The output of a command that must report an incomplete backup.
fn incomplete(nodes: &Nodes, command: &str) -> Value {
    let (code, stdout, stderr) = run(nodes.cli(&Vec::from_iter(command.split(' '))).arg("--json"));
    assert!(code == 2 && stderr.contains("is incomplete"), "{command}: {code}: {stderr}");
    serde_json::from_str(&stdout).unwrap()
}

#[tokio::test]
async fn a_backup_without_the_only_replica_is_marked_replaces_nothing_and_is_refused_by_the_previous_release() {
    let mut nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set db1 n=1");
    cli(&nodes, "bucket set db2 transactions=true");
    for database in 0..3 {
        fill(&nodes, database, KEYS);
    }
    let whole = back_up(&nodes, " --keep 1");
    let recorded = cli(&nodes, "coord get /kv/last-backup --sync");
    let id = nodes.first_primary("db1", KEYS).await;
    nodes.cluster.stop(id).await;

    let taken = incomplete(&nodes, "backup series --series --keep 1 --full");
    assert_eq!(taken["manifest"]["gaps"][0]["bucket"], "db1");
    assert_eq!(cli(&nodes, "coord get /kv/last-backup --sync"), recorded);
    let listed = incomplete(&nodes, "backups series");
    assert!(column(&listed, "name").len() == 1 && listed["incomplete"][0]["keys"] == taken["manifest"]["keys"]);
    assert_eq!(cli_json(&nodes, "restore series --check")["keys"], 3 * KEYS);
    assert_reports(&nodes, "export --format rdb -o all.rdb", false, "is incomplete");
    incomplete(&nodes, "backup plain");
    nodes.cluster.restart(id).await;

    let partial = taken["folder"].as_str().unwrap();
    for folder in [partial, "plain"] {
        assert_eq!(incomplete(&nodes, &format!("restore {folder}"))["complete"], false);
        assert_reports(&nodes, &format!("export --backup {folder} --bucket db1"), false, "is incomplete");
        cli(&nodes, &format!("restore {folder} --bucket db2 --skip-existing"));
    }
    assert!(incomplete(&nodes, "restore plain --bucket db1 --into copy")["keys"].as_u64() > Some(0));
    match Release::PREVIOUS.find("kv-cli") {
        Some(released) => {
            let mut restore = nodes.command(&released, &["restore", partial, "--check"]);
            assert_eq!(run(&mut restore).0, 2);
        }
        None => skip_part("KV_RELEASED_BIN is not set"),
    }

    // Release 0.1.4 wrote such a backup without a mark.
    let mut unmarked = taken["manifest"].clone();
    unmarked.as_object_mut().unwrap().remove("gaps");
    unmarked["format"] = 4.into();
    fs::write(nodes.cluster.path(partial).join("manifest.json"), unmarked.to_string()).unwrap();
    let next = cli_json(&nodes, "backup series --series --keep 2");
    assert!(whole.ends_with(next["manifest"]["layout"]["base"]["name"].as_str().unwrap()));
    back_up(&nodes, " --keep 1 --full");
    assert_eq!(fs::read_dir(nodes.cluster.path("series")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_backup_checks_the_buckets_that_an_isolated_node_does_not_know() {
    let mut nodes = Nodes::prepare_setup(Setup { relayed: true, ..Nodes::setup(3, "") });
    nodes.run_all().await;
    let report = nodes.cluster.patient_client().await.ring();
    // A client prefers the lowest store ID for a request without a key.
    let isolated = report.ring.members().iter().min_by_key(|member| member.store).unwrap().node.0;
    // A client that connects later learns that it should avoid this node.
    let client = Client::connect([&nodes.cluster.addresses[&isolated]]).await.unwrap();
    nodes.cluster.relays().set_all(|from, to| match (from, to) {
        (Party::Node(from), Party::Node(to)) if from == isolated || to == isolated => Link::cut(Cut::Close),
        _ => Link::default(),
    });
    let informed = isolated % 3 + 1;
    let http = nodes.http(informed);
    let headers = ["Content-Type: application/json"];
    let create = async || http.ask("PUT", "/buckets/db1/props", &headers, r#"{"props":{"w":1}}"#).await;
    until_true("the majority creates the bucket", async || create().await.status == 204).await;
    until_true("the node knows it", async || http.get("/buckets/db1/props").await.json()["props"]["w"] == 1).await;
    nodes.cluster.kill(&[informed % 3 + 1]);

    let Ok(Inspection::Ring(outdated)) = client.inspect_any(Inspect::Ring).await else { panic!("no ring") };
    assert!(!outdated.buckets.contains_key("db1") && !client.ring().buckets.contains_key("db1"));
    let mut backup = client.backup(&[]).await.unwrap();
    while backup.next_page().await.unwrap().is_some() {}
    assert!(!backup.is_complete());
}

#[tokio::test]
async fn the_last_backup_before_the_loss_of_the_only_replica_stays() {
    let mut nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set default n=1");
    let older = back_up(&nodes, "");
    fill(&nodes, 0, KEYS);
    let last = back_up(&nodes, " --full");
    let id = nodes.first_primary("default", KEYS).await;
    nodes.cluster.stop(id).await;
    nodes.cluster.wipe(id);
    nodes.cluster.environment.push(("KV_NEW_DISK", "true".into()));
    nodes.cluster.restart(id).await;
    let mut backup = nodes.cli(&["backup", "series", "--series", "--full", "--keep", "1"]);
    assert_ne!(run(&mut backup).0, 0, "some keys have no primary left");
    let mut accept = nodes.cli(&["cluster", "commit", "--accept-loss", "--yes"]);
    until_true("the loss is accepted", async || run(&mut accept).1.contains("This gives up")).await;
    until_true("the new store is a primary", async || run(&mut backup).0 == 0).await;
    assert!(last.exists() && older.exists());
    for name in cli(&nodes, "coord ls /kv --sync").lines().filter(|name| name.starts_with("loss-")) {
        cli(&nodes, &format!("coord delete --force /kv/{name}"));
    }
    assert_reports(&nodes, "backup series --series --full --keep 1", true, "have since left the cluster");
    assert!(last.exists() && !older.exists());
}

#[tokio::test]
async fn the_backups_before_a_reported_loss_stay_until_it_is_dismissed() {
    let nodes = Nodes::start(1).await;
    fill(&nodes, 0, KEYS);
    let mut earlier = vec![back_up(&nodes, ""), back_up(&nodes, "")];
    // The second loss replaces the record of the first. Neither has a plausible time.
    for (verb, since_ms) in [("create", 1), ("set", 2)] {
        cli(&nodes, &format!(r#"coord {verb} --force /kv/loss-node-1 {{"description":"cut","since_ms":{since_ms}}}"#));
        let later = back_up(&nodes, " --keep 1 --full");
        assert_reports(&nodes, "backup series --series --keep 1 --full", true, "before a possible data loss");
        earlier.push(back_up(&nodes, " --keep 1 --full"));
        assert!(earlier.iter().all(|backup| backup.exists()) && !later.exists());
    }
    assert_reports(&nodes, "backup single", true, "after a possible data loss");
    cli(&nodes, "coord delete --force /kv/loss-node-1");
    assert_reports(&nodes, "export --backup single", true, "after a possible data loss");
    assert_reports(&nodes, "restore single --bucket default --into copy", true, "after a possible data loss");
    let choice = format!("{} is the last one before a loss", earlier[2].file_name().unwrap().display());
    assert_reports(&nodes, "restore series", false, &choice);
    back_up(&nodes, " --keep 1 --full");
    assert_eq!(fs::read_dir(nodes.cluster.path("series")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_backup_starts_again_without_a_node_that_fails() {
    const MANY_KEYS: u64 = 6000;
    let mut nodes = Nodes::start(3).await;
    cli(&nodes, "bucket set db1 transactions=true");
    fill(&nodes, 1, MANY_KEYS);
    let leader = nodes.healthy_leader(1).await;
    let mut backup = nodes.cli(&["--json", "backup", "whole", "--mib-per-s", "1"]);
    let backup = backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let is_copying =
        |entry: fs::DirEntry| fs::metadata(entry.path().join("content/objects")).is_ok_and(|it| it.len() > 0);
    until_true("the first page", async || fs::read_dir(nodes.cluster.path("")).unwrap().flatten().any(is_copying))
        .await;
    nodes.cluster.kill(&[leader]);

    let output = backup.wait_with_output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && notes.contains("starting the backup again"), "{notes}");
    assert_eq!(serde_json::from_slice::<Value>(&output.stdout).unwrap()["manifest"]["keys"], MANY_KEYS);
}

#[tokio::test]
async fn an_export_without_keys_replaces_no_file() {
    let nodes = Nodes::start(1).await;
    fill(&nodes, 0, KEYS);
    back_up(&nodes, "");
    assert_reports(&nodes, "export --bucket db0", false, "database 0 is the bucket `default`");
    for file in ["keys.jsonl", "dump.rdb"] {
        cli(&nodes, &format!("export -o {file}"));
        let content = || fs::read(nodes.cluster.path(file)).unwrap();
        let complete = content();
        for mistake in ["--bucket db0", "--bucket defualt", "--prefix none", "--backup series --bucket db1"] {
            assert_reports(&nodes, &format!("export -o {file} {mistake}"), false, "found no keys");
            assert!(content() == complete, "{mistake}");
        }
        cli(&nodes, &format!("export -o {file} --bucket db1 --allow-empty"));
        assert!(content().len() < complete.len());
    }
}

#[tokio::test]
async fn an_unreadable_only_copy_makes_a_backup_incomplete() {
    let mut nodes = Nodes::start(1).await;
    fill(&nodes, 0, KEYS);
    back_up(&nodes, "");
    nodes.cluster.stop(1).await;
    fs::remove_file(nodes.cluster.data(1).join("clean")).unwrap();
    let engine = FjallEngine::open(&nodes.cluster.data(1).join("engine"), &Settings::default()).unwrap();
    let (stored, _) = engine.scan(Space::Objects, &8u16.to_be_bytes(), None, 1).unwrap().remove(0);
    engine.apply(Batch { changes: vec![(Space::Objects, stored, Some("garbage".into()))] }).unwrap();
    engine.sync().unwrap();
    drop(engine);
    nodes.run_all().await;
    for backup in ["series --series --keep 1", "series --series --keep 1 --full", "node --node 1"] {
        assert_eq!(incomplete(&nodes, &format!("backup {backup}"))["manifest"]["keys"], KEYS - 1);
    }
    assert_eq!(cli_json(&nodes, "restore series --check")["keys"], KEYS);
}

#[tokio::test]
async fn a_new_cluster_deletes_no_file_of_a_damaged_series() {
    let lost = Nodes::start(1).await;
    let new = Nodes::start(1).await;
    fill(&lost, 0, KEYS);
    let series = lost.cluster.path("series");
    for file in ["metadata.json.gz", "objects-000000.gz", "manifest.json"] {
        let backups = [(); 2].map(|()| back_up(&lost, ""));
        fs::remove_file(backups[0].join(file)).unwrap();
        assert_reports(&new, &format!("backup {} --series --keep 1", series.display()), false, "another cluster");
        assert!(backups.iter().all(|backup| backup.exists()));
        fs::remove_dir_all(&series).unwrap();
    }
}

#[tokio::test]
async fn a_backup_by_root_belongs_to_the_owner_of_the_series() {
    const OWNER: u32 = 65534;
    let directory = tempfile::tempdir().unwrap();
    if chown(&directory, Some(OWNER), None).is_err() {
        return skip("the test does not run as root");
    }
    let nodes = Nodes::start(1).await;
    let taken = cli_json(&nodes, &format!("backup {}/series --series", directory.path().display()));
    for path in Path::new(taken["folder"].as_str().unwrap()).join("manifest.json").ancestors().take(3) {
        assert_eq!(path.metadata().unwrap().uid(), OWNER, "{}", path.display());
    }
}

#[tokio::test]
async fn a_pruned_backup_whose_directory_remains_is_not_listed() {
    let nodes = Nodes::start(1).await;
    let [pruned, _] = [(); 2].map(|()| back_up(&nodes, " --full --keep 1"));
    fs::create_dir(pruned).unwrap();
    assert_eq!(run(&mut nodes.cli(&["backups", "series"])).2, "");
}

#[tokio::test]
async fn a_schedule_survives_refusals_of_s3_and_the_metrics_show_each_place() {
    let Some(s3) = S3::start().await else { return };
    let nodes = Nodes::start(1).await;
    fill(&nodes, 0, KEYS);
    let scheduled = |options: &str| {
        let mut command = s3.cli(&nodes, &format!("backup s3://backups/shop/ --series --keep 1{options}"));
        // The system has no CA certificates.
        run(command.env("SSL_CERT_FILE", "/dev/null").env("SSL_CERT_DIR", nodes.cluster.path("absent")))
    };
    let samples = async |name: &str| {
        let metrics = nodes.http(1).get("/metrics").await;
        let lines = metrics.text().lines().filter(|line| line.starts_with(name));
        Vec::from_iter(lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()))
    };
    cli(&nodes, "backup single");
    back_up(&nodes, " --keep 1");
    s3.set_fault(|_| Some((403, "AccessDenied")));
    assert_eq!(scheduled("").0, 2);
    assert_eq!(samples("kv_backup_place_age_seconds").await.len(), 2, "a place counts before its first success");

    s3.set_fault(|request| request.starts_with("DELETE").then_some((403, "AccessDenied")));
    assert_eq!([scheduled("").0, scheduled(" --full").0], [0, 2]);
    assert_eq!(samples("kv_backup_pruning_failed").await, [0.0, 1.0]);

    for (unreadable, message) in [("/objects-", "taking a full backup"), ("000003-", "it cannot be read")] {
        s3.set_fault(move |request| {
            (request.starts_with("GET") && request.contains(unreadable)).then_some((403, "InvalidObjectState"))
        });
        let (code, _, stderr) = scheduled("");
        assert!(code == 0 && stderr.contains(message), "{stderr}");
    }
    assert_eq!(samples("kv_backup_pruning_failed").await, [0.0, 0.0]);

    assert_reports(&nodes, "backups typo --forget", false, "s3://backups/shop");
    cli(&nodes, "backups ./series/ --forget");
    assert_eq!(run(&mut s3.cli(&nodes, "backups s3://backups/shop --forget")).0, 0);
    assert!(samples("kv_backup_place_age_seconds").await.is_empty());
}
