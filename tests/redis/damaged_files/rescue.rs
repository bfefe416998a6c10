//! `kv-server rescue`, and the repairs that let a cluster's only node start again.

use std::collections::BTreeMap;

use age::secrecy::ExposeSecret;
use kv_test_support::cli::cli;
use kv_test_support::programs::{built, run};

use super::*;

pub const OUTDATED_WARNING: &str = "have an older value, and a deleted key may have come back";

const BUCKETS: &str = "[buckets.db1]\ntransactions = true\n[buckets.db2]\ntransactions = true\nshards = 3\n\
                       [buckets.db3]\ncollections = \"merge\"\n";
const PAGES: &str = "engine/keyspaces/4/tables";
const NAMES: [&str; 4] = ["default", "db1", "db2", "db3"];

pub fn run_server(nodes: &Nodes, arguments: &str) -> (i32, String, String) {
    run(Command::new(built("kv-server")).args(arguments.split(' ')).current_dir(nodes.cluster.path("")))
}

fn rescue(nodes: &Nodes, arguments: &str) -> (i32, String) {
    let (code, _, warnings) =
        run_server(nodes, &format!("rescue {} --to {arguments}", nodes.cluster.data(1).display()));
    (code, warnings)
}

async fn run_all(nodes: &Nodes, database: u32, commands: &[String]) {
    let mut redis = nodes.connect_to(1, database).await;
    until_true("the bucket takes writes", async || redis.last_reply("SET ready 1").await == "OK").await;
    for command in commands {
        let reply = redis.pipeline(std::slice::from_ref(command)).await.remove(0);
        assert!(!matches!(reply, Reply::Error(_)), "{command:.40}: {reply}");
    }
}

/// A killed node with every kind of value. Its last writes are in no checkpoint, and change pages that are in tables.
async fn node_with_everything() -> Nodes {
    let mut nodes = durable_nodes(1, "", BUCKETS).await;
    cli(&nodes, "user add app");
    cli(&nodes, "coord create /setting on");
    cli(&nodes, "write siblings one --blind");
    cli(&nodes, "write siblings two --blind");
    let fields = String::from_iter((0..KEYS).map(|key| format!(" {key} {}", value(key, 0))));
    let mergeable = [format!("HSET hash{fields}"), "INCR counter".into(), "SET unwanted 1".into()];
    let mut others = Vec::from(mergeable.clone());
    others.push(format!("SET long {}", value(1, 0).repeat(100)));
    others.extend(["XADD stream 1-1 a b", "SET expiring 1 PXAT 99999999999999", "BF.ADD filter a"].map(String::from));
    others.push("JSON.SET document $ [1,2]".into());
    for database in 0..3 {
        run_all(&nodes, database, &others).await;
    }
    run_all(&nodes, 3, &mergeable).await;
    run_all(&nodes, 2, &["FT.CREATE people ON HASH PREFIX 1 hash SCHEMA 0 TAG".into()]).await;
    nodes.cluster.patient_client().await.backup(&[]).await.unwrap().release().await;
    kill_and_flush(&mut nodes, 1);

    nodes.run_all().await;
    let changes = [0, 1, 2].map(|round| format!("HSET hash 7 {}", value(7, round + 1)));
    for database in 0..4 {
        run_all(&nodes, database, &changes).await;
        run_all(&nodes, database, &["DEL unwanted".into(), "INCR counter".into()]).await;
    }
    run_all(&nodes, 1, &["SETRANGE long 20000 changed".into()]).await;
    nodes.cluster.stop_all(Signal::KILL);
    nodes
}

fn export(nodes: &Nodes, backup: &str) -> Vec<String> {
    let export = |bucket| run(&mut nodes.cli(&["export", "--backup", backup, "--bucket", bucket])).1;
    let exported = NAMES.map(export);
    // Two exports that have failed would be equal.
    assert!(!exported[0].is_empty(), "{backup} has no keys");
    exported.into()
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    files(directory).into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[tokio::test]
async fn a_rescue_has_what_a_backup_has_and_needs_only_the_tables_and_journals() {
    let mut nodes = node_with_everything().await;
    let data = nodes.cluster.data(1);
    let before = contents(&data);
    let (code, warnings) = rescue(&nodes, "whole");
    assert_eq!(code, 0, "{warnings}");
    let key = age::pq::Identity::generate().to_string();
    fs::write(nodes.cluster.path("key"), key.expose_secret()).unwrap();
    assert_eq!(rescue(&nodes, "encrypted --key-file key").0, 0);
    cli(&nodes, "restore encrypted --check --key-file key");
    assert_eq!(rescue(&nodes, "whole").0, 1, "the place exists");
    assert_eq!(rescue(&nodes, &format!("{}/inside", data.display())).0, 1);
    assert!(before == contents(&data));

    let crashed = nodes.cluster.copy_data(1);
    nodes.run_all().await;
    let (code, error) = rescue(&nodes, "running");
    assert!(code == 1 && error.contains("stop that node") && !nodes.cluster.path("running").exists(), "{error}");
    until_ok("the shards have leaders", async || {
        nodes.cluster.cli(&format!("backup {}", data.with_file_name("online").display()))
    })
    .await;
    nodes.cluster.stop_all(Signal::KILL);
    let online = data.with_file_name("online");
    let expected = export(&nodes, online.to_str().unwrap());
    assert!(expected.iter().all(|keys| keys.contains(&value(7, 3)) && !keys.contains("unwanted")));
    assert!(export(&nodes, "whole") == expected);
    let metadata = |backup: &Path| fs::read_to_string(backup.join("metadata.json")).unwrap();
    assert_eq!(metadata(&nodes.cluster.path("whole")), metadata(&online));

    nodes.cluster.put_back(1, &crashed);
    for name in ["store.toml", "ring"] {
        fs::remove_file(data.join(name)).unwrap();
    }
    assert_eq!(rescue(&nodes, "without-identity").0, 0);
    fs::remove_file(data.join("coordination.redb")).unwrap();
    for keyspace in ["0", "3"] {
        fs::remove_dir_all(data.join("engine/keyspaces").join(keyspace)).unwrap();
    }
    for manifest in files(&data.join("engine/keyspaces")).iter().filter(|path| path.ends_with("current")) {
        fs::remove_file(manifest).unwrap();
    }
    let (code, warnings) = rescue(&nodes, "bare");
    assert!(code == 2 && warnings.contains("the users are missing"), "{warnings}");
    assert!(export(&nodes, "bare") == expected);
}

#[tokio::test]
async fn a_rescue_just_after_a_resharding_leaves_the_former_shard_out() {
    let mut nodes = durable_nodes(1, "", "[buckets.default]\ntransactions = true\n").await;
    run_all(&nodes, 0, &["MSET a outdated b outdated deleted outdated".into()]).await;
    cli(&nodes, "bucket set default shards=2");
    run_all(&nodes, 0, &["SET a current", "SET b current", "DEL deleted"].map(String::from)).await;
    nodes.cluster.stop_all(Signal::KILL);
    let (code, warnings) = rescue(&nodes, "whole");
    assert_eq!(code, 0, "{warnings}");

    for name in ["ring", "coordination.redb"] {
        fs::remove_file(nodes.cluster.data(1).join(name)).unwrap();
    }
    assert_eq!(rescue(&nodes, "bare").0, 2);
    for backup in ["whole", "bare"] {
        let keys = export(&nodes, backup).remove(0);
        assert!(keys.matches("current").count() == 2 && !keys.contains("outdated"), "{backup}: {keys}");
    }
}

#[tokio::test]
async fn an_earlier_backup_adds_the_znodes_that_a_rescue_lacks_but_no_user() {
    let mut nodes = durable_nodes(1, "", "").await;
    for command in ["user add app", "user add former", "coord create /setting on", "backup last", "user remove former"]
    {
        cli(&nodes, command);
    }
    nodes.cluster.stop_all(Signal::TERM);
    fs::remove_file(nodes.cluster.data(1).join("coordination.redb")).unwrap();
    assert_eq!(rescue(&nodes, "rescued").0, 2);
    nodes.cluster.wipe(1);
    nodes.cluster.run_on_new_disk(1);
    nodes.run_all().await;
    assert_eq!(run(&mut nodes.cli(&["restore", "rescued"])).0, 2);
    cli(&nodes, "restore last");
    assert_eq!(cli(&nodes, "coord get /setting").lines().next(), Some("on"));
    let users = cli(&nodes, "user list");
    assert!(users.contains("app") && !users.contains("former"), "{users}");

    cli(&nodes, "coord delete /setting");
    cli(&nodes, "restore last");
    assert_ne!(run(&mut nodes.cli(&["coord", "get", "/setting"])).0, 0, "a deleted znode stays deleted");
}

/// Leaves the tables of a killed node as the only copy of its writes.
fn drop_journal(nodes: &Nodes) {
    fs::write(nodes.cluster.data(1).join("engine/0.jnl"), []).unwrap();
}

fn flip(path: &Path, at: impl FnOnce(usize) -> usize) {
    let mut content = fs::read(path).unwrap();
    let at = at(content.len());
    content[at] ^= 1;
    fs::write(path, content).unwrap();
}

#[tokio::test]
async fn a_damaged_block_costs_only_its_keys_and_is_named() {
    for (tables, bucket) in [(OBJECTS, "default"), (RECORDS, "db1")] {
        let nodes = flushed_nodes(1, "").await;
        drop_journal(&nodes);
        assert_eq!(rescue(&nodes, "whole").0, 0);
        flip(&files(&nodes.cluster.data(1).join(tables))[0], |_| 100);
        if tables == RECORDS {
            assert_eq!(rescue(&nodes, "from-log").0, 0, "the Raft log still has these records");
            assert!(export(&nodes, "from-log") == export(&nodes, "whole"));
            fs::remove_dir_all(nodes.cluster.data(1).join(LOGS)).unwrap();
        }
        let (code, warnings) = rescue(&nodes, "rest");
        assert!(code == 2 && warnings.contains("unreadable at byte 0"), "{warnings}");
        assert!(warnings.contains(OUTDATED_WARNING));
        for ((name, whole), rest) in NAMES.into_iter().zip(export(&nodes, "whole")).zip(export(&nodes, "rest")) {
            let lost = whole.lines().filter(|key| !rest.contains(key)).count();
            // A block has about 4 KiB.
            assert!(lost <= if name == bucket { 11 } else { 0 }, "{name} lacks {lost} keys");
            assert!(rest.lines().all(|key| whole.contains(key)));
        }
    }
}

/// A node that meets a damaged page marks the record or the page as lost, although its journal has another copy.
#[tokio::test]
async fn what_a_node_has_marked_as_lost_is_rescued_from_its_journal() {
    let mut nodes = flushed_nodes(1, "").await;
    nodes.run_all().await;
    // The reads cache the pages, so the transactional bucket logs the writes as deltas.
    until_readable(&nodes, 1, 1).await;
    let changes = Vec::from_iter((0..KEYS).map(|key| format!("HSET hash {key} {}", value(key, 1))));
    run_all(&nodes, 1, &changes).await;
    nodes.cluster.stop_all(Signal::KILL);
    assert_eq!(rescue(&nodes, "whole").0, 0);
    for table in [PAGES, RECORDS].into_iter().flat_map(|tables| files(&nodes.cluster.data(1).join(tables))) {
        for quarter in 1..3 {
            flip(&table, |length| length * quarter / 4);
        }
    }
    nodes.run_all().await;
    for database in DATABASES {
        let mut redis = nodes.connect_to(1, database).await;
        until_true("the node meets the damage", async || {
            redis.ask("HGETALL hash").await;
            nodes.cluster.log(1).contains("is damaged")
        })
        .await;
    }
    // This forces a checkpoint.
    run(&mut nodes.cli(&["backup", "online"]));
    nodes.cluster.stop_all(Signal::KILL);
    let (code, warnings) = rescue(&nodes, "rest");
    assert!(code == 0 && export(&nodes, "rest") == export(&nodes, "whole"), "{warnings}");
}

#[tokio::test]
async fn a_member_of_a_cluster_is_never_a_complete_backup() {
    let nodes = flushed_nodes(3, "").await;
    let (code, warnings) = rescue(&nodes, "member");
    assert!(code == 2 && warnings.contains("the cluster has other stores"), "{warnings}");
}

#[tokio::test]
async fn a_salvage_rebuilds_the_index_of_any_table() {
    let mut nodes = flushed_nodes(1, "").await;
    drop_journal(&nodes);
    for table in files(&nodes.cluster.data(1)).iter().filter(|path| path.parent().unwrap().ends_with("tables")) {
        flip(table, |length| length - 300);
    }
    let (code, output) = nodes.cluster.run_to_its_end(1, &["salvage", "--yes"]).await;
    assert!(code == Some(0) && output.contains("Nothing is lost"), "{output}");
    nodes.run_all().await;
    until_readable(&nodes, 1, 1).await;
    cli(&nodes, "backup whole");
}

#[tokio::test]
async fn the_only_node_finds_its_replicas_without_their_identities() {
    let mut nodes = flushed_nodes(1, "").await;
    drop_journal(&nodes);
    flip(&files(&nodes.cluster.data(1).join(META))[0], |_| 60);
    nodes.run_all().await;
    let gets = Vec::from_iter((0..KEYS).map(|key| format!("GET {key}")));
    let expected = Vec::from_iter((0..KEYS).map(|key| Reply::Bulk(value(key, 0).into())));
    let mut redis = nodes.connect_to(1, 1).await;
    until_true("the shard serves", async || redis.ask("DBSIZE").await == (KEYS + 2).to_string()).await;
    assert!(redis.pipeline(&gets).await == expected);
    redis.expect("KEYS has*", "[hash]").await;
}
