//! Backups taken under load, and restores into an empty cluster and into the original one.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use kv::client::{BlindWrite, Client, Get};
use kv_test_support::cli::Cli;
use kv_test_support::load::{Load, lost};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::{until, until_true};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// The key's values, sorted.
async fn siblings(client: &Client, key: &str) -> Vec<String> {
    let read = client.get(key).r(3).await.unwrap();
    let mut values: Vec<_> = read.siblings().map(|value| String::from_utf8_lossy(value).into_owned()).collect();
    values.sort();
    values
}

/// Counts the temporary directories of unfinished backups.
fn unfinished(cluster: &Cluster) -> usize {
    let entries = fs::read_dir(cluster.path("")).unwrap();
    entries.filter(|entry| entry.as_ref().unwrap().file_name().to_string_lossy().starts_with(".kv-backup-")).count()
}

#[tokio::test]
async fn what_was_acknowledged_before_a_backup_outlives_the_loss_of_everything() {
    let mut cluster = Cluster::start_with(Setup { nodes: 4, ..Setup::default() }).await;
    let client = cluster.patient_client().await;
    for value in ["apples", "pears"] {
        client.put("cart", value).blind(BlindWrite::Sibling).w(3).await.unwrap();
    }
    client.put("gone", "x").w(3).await.unwrap();
    client.delete("gone").w(3).await.unwrap();
    client.put("other", "y").bucket("carts").w(3).await.unwrap();
    let seen = client.get("cart").r(3).await.unwrap();
    let before = Load::start_named("before", &client, 8);
    before.goes_on().await;
    let before = before.stop().await;

    let during = Load::start_named("during", &client, 8);
    let folder = cluster.path("backup");
    let folder = folder.to_str().unwrap();
    let made = Cli::of(&cluster).json(&["backup", folder]);
    let during = during.stop().await;
    assert!(during.failures.is_empty() && during.behind.is_empty(), "{:?}", during.failures);
    let manifest = &made["manifest"];
    assert_eq!((manifest["nodes"].as_array().unwrap().len(), &manifest["missing"]), (4, &json!([])));
    let keys = manifest["keys"].as_u64().unwrap() as usize;
    // The manifest counts keys, not replicas.
    assert!(
        (before.acknowledged.len() + 3..=before.acknowledged.len() + during.acknowledged.len() + 3).contains(&keys)
    );
    let (code, _, stderr) = Cli::of(&cluster).run(&["backup", folder]);
    assert!(code == 2 && stderr.contains("already exists; choose another directory"), "{stderr}");

    // Replace the cluster with one that has new stores and a new identity.
    let ids = cluster.ids();
    cluster.kill(&ids);
    ids.iter().for_each(|id| cluster.wipe(*id));
    cluster.run_all().await;
    let client = cluster.patient_client().await;
    client.put("new", "z").w(3).await.unwrap();
    let cli = Cli::of(&cluster);
    assert!(cli.prints(&["restore", folder, "--check"]).starts_with(&format!("verified: {keys} keys")));
    assert_eq!(siblings(&client, "cart").await, [""; 0], "a check changes nothing");
    for _ in 0..2 {
        assert!(cli.prints(&["restore", folder]).starts_with(&format!("merged: {keys} keys")));
        assert_eq!(lost(&client, &before.acknowledged, 2).await, [""; 0]);
        assert_eq!(siblings(&client, "cart").await, ["apples", "pears"]);
        assert_eq!(siblings(&client, "gone").await, [""; 0]);
        assert_eq!(siblings(&client, "new").await, ["z"]);
        let other = client.multi_get([Get::new("other").bucket("carts").r(3)]).await.remove(0).unwrap();
        assert_eq!(other.value().unwrap(), "y");
    }
    // A causal context from before the loss is still valid.
    client.put("cart", "both").context(&seen.context).w(3).await.unwrap();
    assert_eq!(siblings(&client, "cart").await, ["both"]);
    cli.prints(&["restore", folder]);
    assert_eq!(siblings(&client, "cart").await, ["both"]);
}

#[tokio::test]
async fn nothing_newer_is_overwritten_and_old_values_can_be_written_anew() {
    let mut cluster = Cluster::start_with(Setup { sync: "never", ..Setup::default() }).await;
    let client = cluster.patient_client().await;
    for key in ["kept", "changed", "deleted"] {
        client.put(key, "old").w(3).await.unwrap();
    }
    // A backup tolerates the loss of a minority of each key's primaries.
    cluster.kill(&[3]);
    cluster.wait_until_linked().await;
    let cli = Cli::of(&cluster);
    let folder = cluster.path("backup");
    let folder = folder.to_str().unwrap();
    let (code, stdout, stderr) = cli.run(&["backup", folder]);
    assert!(code == 0 && stdout.starts_with("backed up 3 keys"), "{stdout}{stderr}");
    assert!(stderr.starts_with("note: node 3 is skipped"), "{stderr}");
    cluster.restart(3).await;

    client.put("changed", "new").w(3).await.unwrap();
    client.delete("deleted").w(3).await.unwrap();
    assert!(cli.prints(&["restore", folder]).starts_with("merged: 3 keys"));
    for (key, values) in [("kept", &["old"][..]), ("changed", &["new"]), ("deleted", &[])] {
        assert_eq!(siblings(&client, key).await, values, "{key}");
    }

    let lines = cluster.path("lines.jsonl");
    let lines = lines.to_str().unwrap();
    let (code, _, stderr) = cli.run(&["export", "--backup", folder, "--prefix", "del", "-o", lines]);
    assert!(code == 0 && stderr.starts_with("exported 1 key,"), "{stderr}");
    cli.prints(&["import", lines]);
    assert_eq!(siblings(&client, "deleted").await, ["old"]);
    assert_eq!(siblings(&client, "changed").await, ["new"]);

    // Without a majority of the primaries, a backup fails unless the operator selects nodes explicitly.
    cluster.kill(&[2, 3]);
    let other = cluster.path("other");
    let other = other.to_str().unwrap();
    // More attempts than a node has snapshots: each failure releases its own.
    for _ in 0..5 {
        let (code, _, stderr) = cli.run(&["backup", other, "--timeout", "1s"]);
        assert!(code == 3 && stderr.contains("2 of its 3 primaries must answer"), "{stderr}");
    }
    assert!(!fs::exists(other).unwrap() && unfinished(&cluster) == 0);
    let (code, stdout, stderr) = cli.run(&["backup", other, "--node", "1"]);
    assert!(code == 0 && stdout.starts_with("backed up 3 keys") && stderr.starts_with("warning: "), "{stdout}{stderr}");
}

#[tokio::test]
async fn an_interrupted_backup_leaves_nothing() {
    let cluster = Cluster::start_with(Setup { nodes: 1, sync: "never", ..Setup::default() }).await;
    let client = cluster.patient_client().await;
    for i in 0..100 {
        client.put(format!("large-{i}"), vec![b'x'; 100_000]).await.unwrap();
    }
    let folder = cluster.path("backup");
    let is_copying =
        |entry: fs::DirEntry| fs::metadata(entry.path().join("content/objects")).is_ok_and(|it| it.len() > 0);
    // A node has only four snapshots, so the last backup succeeds only if the others released theirs.
    let signals = [(Signal::INT, Some(130)), (Signal::TERM, Some(143)), (Signal::HUP, Some(129)), (Signal::KILL, None)];
    for (signal, code) in signals {
        let mut backup = Command::new(env!("CARGO_BIN_EXE_kv-cli"));
        backup.args(["backup", folder.to_str().unwrap(), "--mib-per-s", "1", "--servers", &cluster.server_list()]);
        // SAFETY: `signal` is async-signal-safe. The tests may have inherited an ignored SIGHUP.
        unsafe {
            backup.pre_exec(|| {
                libc::signal(libc::SIGHUP, libc::SIG_DFL);
                Ok(())
            })
        };
        let mut backup = backup.stdin(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        until_true("the first page", async || fs::read_dir(cluster.path("")).unwrap().flatten().any(is_copying)).await;
        kill_process(Pid::from_child(&backup), signal).unwrap();
        assert_eq!(until("its end", async || backup.try_wait().unwrap()).await.code(), code);
        assert!(!folder.exists() && unfinished(&cluster) == usize::from(signal == Signal::KILL), "{signal:?}");
    }
    Cli::of(&cluster).prints(&["backup", folder.to_str().unwrap()]);
    assert_eq!(unfinished(&cluster), 0, "the next backup cleans up after SIGKILL");
}

#[tokio::test]
async fn files_are_private_and_truncated_ones_are_rejected() {
    let mut cluster = Cluster::start_with(Setup { nodes: 1, sync: "never", ..Setup::default() }).await;
    let (cli, data) = (Cli::of(&cluster), cluster.data(1));
    let [folder, export] = ["backup", "export.jsonl"].map(|name| cluster.path(name).display().to_string());
    cli.prints(&["write", "card", "secret"]);
    cli.prints(&["backup", &folder]);
    assert_eq!(cli.run(&["export", "-o", &export]).0, 0);
    let files = ["objects", "metadata.json", "manifest.json"].map(|name| Path::new(&folder).join(name));
    let store = [data.clone(), data.join("engine"), data.join("coordination.redb")];
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for path in files.iter().chain(&store).chain(&[folder.clone().into(), export.clone().into()]) {
        assert_eq!(mode(path) & 0o007, 0, "{}", path.display());
    }

    // An existing directory becomes private, unless only its group has access.
    for (before, after) in [(0o755, 0o700), (0o750, 0o750)] {
        cluster.stop(1).await;
        store.iter().for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(before)).unwrap());
        cluster.run_all().await;
        assert_eq!(store.each_ref().map(|path| mode(path)), [after; 3]);
    }

    for file in &files {
        let whole = fs::read(file).unwrap();
        for length in [0, whole.len() / 2] {
            fs::write(file, &whole[..length]).unwrap();
            let (code, stdout, _) = cli.run(&["restore", &folder, "--check"]);
            assert!(code == 2 && !stdout.contains("verified"), "{}: {stdout}", file.display());
            assert_eq!(cli.run(&["restore", &folder]).0, 2);
            let exported = cli.run(&["export", "--backup", &folder]).0;
            assert_eq!(exported, if file.ends_with("metadata.json") { 0 } else { 2 }, "{}", file.display());
        }
        fs::write(file, whole).unwrap();
    }
    assert_eq!(cli.json(&["restore", &folder, "--check"])["intact"], json!(true));
}

#[tokio::test]
async fn a_backup_older_than_the_memory_of_deletes_is_refused() {
    let own = "[reap]\ngrace = \"3s\"\ninterval_ms = 500\n".into();
    let cluster = Cluster::start_with(Setup { own, sync: "never", ..Setup::default() }).await;
    let (client, cli) = (cluster.patient_client().await, Cli::of(&cluster));
    client.put("key", "old").w(3).await.unwrap();
    let folder = cluster.path("backup");
    let folder = folder.to_str().unwrap();
    cli.prints(&["backup", folder]);
    client.delete("key").w(3).await.unwrap();
    let refused = async || {
        let (code, _, stderr) = cli.run(&["restore", folder]);
        assert!(code == 0 || code == 2 && stderr.contains("could resurrect deleted keys"), "{code}: {stderr}");
        (code == 2).then_some(stderr)
    };
    let stderr = until("the backup to be too old", refused).await;
    assert!(stderr.contains("--force"), "{stderr}");
    assert_eq!(siblings(&client, "key").await, [""; 0]);

    let forgotten = async || {
        let told = cli.json(&["tombstones"]);
        told["nodes"].as_array().unwrap().iter().all(|node| node["tombstones"] == json!(0)).then_some(())
    };
    until("the tombstone to be forgotten", forgotten).await;
    cli.prints(&["restore", folder, "--force"]);
    assert_eq!(siblings(&client, "key").await, ["old"]);
}
