//! A node whose files are lost, truncated or corrupt never gives a wrong answer, and its advice saves the keys.

mod every_file;
mod journals;
mod last_copies;
mod older_files;
mod rescue;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kv_core::id::NodeId;
use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::numbers::number;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::{until_ok, until_true};
use kv_testing::process::Failing;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;

/// Database 1 is transactional.
const DATABASES: [u32; 2] = [0, 1];
const KEYS: u32 = 60;
const PAGE_BYTES: usize = 4096;
const OBJECTS: &str = "engine/keyspaces/1/tables";
const META: &str = "engine/keyspaces/3/tables";
const RECORDS: &str = "engine/keyspaces/5/tables";
const LOGS: &str = "engine/keyspaces/6/tables";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Remove,
    Truncate,
    Corrupt,
}

impl Fault {
    const ALL: [Fault; 3] = [Fault::Remove, Fault::Truncate, Fault::Corrupt];

    fn inject(self, path: &Path, rng: &mut StdRng) {
        let mut content = fs::read(path).unwrap();
        // Preallocated zeros may be most of a file.
        let pages = content.chunks(PAGE_BYTES).rposition(|page| page != [0; PAGE_BYTES]).map_or(0, |last| last + 1);
        let used = Vec::from_iter((0..content.len().min(pages * PAGE_BYTES)).filter(|at| content[*at] != 0));
        let at = if used.is_empty() { 0 } else { used[rng.random_range(0..used.len())] };
        match self {
            Fault::Remove => return fs::remove_file(path).unwrap(),
            Fault::Truncate => content.truncate(at),
            Fault::Corrupt if content.is_empty() => content.push(1),
            Fault::Corrupt => content[at] ^= rng.random_range(1..=u8::MAX),
        }
        fs::write(path, content).unwrap();
    }
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut found = Vec::from_iter(entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }));
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn remove(path: &Path) {
    assert!(Command::new("rm").arg("-rf").arg(path).status().unwrap().success());
}

fn replace(from: &Path, to: &Path) {
    assert!(to.exists(), "{} is missing", to.display());
    remove(to);
    copy(from, to);
}

fn value(key: u32, round: u32) -> String {
    format!("{round}{key:0400}")
}

/// Round 0 writes all keys, and round 1 replaces every other one.
async fn write(nodes: &Nodes, round: u32) {
    let mut redis = nodes.connect(1).await;
    for database in DATABASES {
        let probe = format!("SELECT {database}; SET ready 1");
        until_true("the bucket takes writes", async || redis.last_reply(&probe).await == "OK").await;
        let keys = (0..KEYS).step_by(round as usize + 1);
        let sets = keys.flat_map(|key| ["SET", "HSET hash"].map(|set| format!("{set} {key} {}", value(key, round))));
        let replies = redis.pipeline(&Vec::from_iter(sets)).await;
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Error(_))), "{replies:?}");
    }
}

/// Panics on a wrong answer. Returns the errors, or `None` if the node does not serve.
async fn read(nodes: &Nodes, id: u32, rounds: u32) -> Option<Vec<String>> {
    let mut redis = Redis::dial(nodes.address(id)).await.ok()?;
    let mut errors = vec![];
    for database in DATABASES {
        let selected = redis.ask_all(&[format!("SELECT {database}")]).await?;
        matches!(selected[0], Reply::Status(_)).then_some(())?;
        for get in ["GET", "HGET hash"] {
            let commands = Vec::from_iter((0..KEYS).map(|key| format!("{get} {key}")));
            for (key, reply) in (0..).zip(redis.ask_all(&commands).await?) {
                let expected = Reply::Bulk(value(key, if key % 2 == 0 { rounds - 1 } else { 0 }).into());
                match reply {
                    Reply::Error(error) if error.starts_with("LOADING") => return None,
                    Reply::Error(error) => errors.push(error),
                    reply => assert!(reply == expected, "{get} {key} in database {database}: {reply}"),
                }
            }
        }
    }
    Some(errors)
}

async fn until_readable(nodes: &Nodes, id: u32, rounds: u32) {
    until_ok("every key is readable", async || match read(nodes, id, rounds).await {
        Some(errors) => errors.into_iter().next().map_or(Ok(()), Err),
        None => Err("the node does not serve".into()),
    })
    .await;
}

async fn durable_nodes(count: u32, tables: &str, buckets: &str) -> Nodes {
    let mut nodes = Nodes::prepare_exactly(count, &format!("[timing]\npeer_timeout_ms = 10000\n{tables}"));
    files::append(&nodes.cluster.path("cluster.toml"), buckets);
    for path in (1..=count).map(|id| nodes.cluster.config(id)) {
        files::replace(&path, "\"never\"", "\"always\"");
    }
    nodes.run_all().await;
    nodes
}

/// Killed nodes that have the first round of writes in their tables.
async fn flushed_nodes(count: u32, tables: &str) -> Nodes {
    let mut nodes = durable_nodes(count, tables, "[buckets.db1]\ntransactions = true\n").await;
    write(&nodes, 0).await;
    // A backup forces a checkpoint of the transactional bucket.
    nodes.cluster.patient_client().await.backup(&[NodeId(count)]).await.unwrap().release().await;
    kill_and_flush(&mut nodes, count);
    nodes
}

fn kill_and_flush(nodes: &mut Nodes, count: u32) {
    nodes.cluster.stop_all(Signal::KILL);
    for id in 1..=count {
        let database = fjall::Database::builder(nodes.cluster.data(id).join("engine")).open().unwrap();
        for name in database.list_keyspace_names() {
            database.keyspace(&name, Default::default).unwrap().rotate_memtable_and_wait().unwrap();
        }
    }
}

fn is_quarantined(nodes: &Nodes, id: u32) -> bool {
    let mut entries = fs::read_dir(nodes.cluster.data(id)).unwrap();
    entries.any(|entry| entry.unwrap().file_name().to_string_lossy().starts_with("set-aside-"))
}

/// Like [`flushed_nodes`], with a second round of writes that node 2 lacks.
async fn nodes_with_a_lagging_one(count: u32) -> Nodes {
    let mut nodes = flushed_nodes(count, "").await;
    for id in (1..=count).filter(|id| *id != 2) {
        nodes.cluster.run(id);
    }
    nodes.cluster.wait_until_ready().await;
    write(&nodes, 1).await;
    nodes.cluster.stop_all(Signal::KILL);
    nodes
}

/// Damages a data block, which no start reads. Each node gets a different one.
fn damage_table(nodes: &Nodes, id: u32) {
    let table = &files(&nodes.cluster.data(id).join(OBJECTS))[0];
    let mut content = fs::read(table).unwrap();
    content[700 * id as usize] ^= 1;
    fs::write(table, content).unwrap();
}

async fn until_obstacle(nodes: &Nodes, id: u32, expected: &str) {
    until_ok("the status names the obstacle", async || {
        read(nodes, id, 1).await;
        let storage = nodes.cluster.cli("status")?["storage"].to_string();
        if storage.contains(expected) { Ok(()) } else { Err(storage) }
    })
    .await;
}

async fn until_rebuilt(nodes: &Nodes, id: u32) {
    until_true("the store is quarantined", async || {
        read(nodes, id, 1).await;
        is_quarantined(nodes, id)
    })
    .await;
    until_readable(nodes, id, 1).await;
}

#[tokio::test]
async fn a_store_with_the_only_copy_of_a_bucket_is_kept() {
    let mut nodes = flushed_nodes(3, "").await;
    (1..=2).for_each(|id| nodes.cluster.run(id));
    nodes.cluster.wait_until_ready().await;
    nodes.cluster.cli("bucket set db2 n=1").unwrap();
    let id = nodes.first_primary("db2", KEYS.into()).await;
    nodes.cluster.stop_all(Signal::KILL);
    damage_table(&nodes, id);
    nodes.run_all().await;
    until_obstacle(&nodes, id, "of the buckets with n=1").await;
    nodes.cluster.cli("write still writable 3").unwrap();
    assert!(!is_quarantined(&nodes, id));
}

#[tokio::test]
async fn a_rebuild_waits_for_the_other_replicas_and_passes_on_what_they_lack() {
    let mut nodes = flushed_nodes(3, "[anti_entropy]\nenabled = false\n").await;
    damage_table(&nodes, 3);
    nodes.cluster.run(3);
    nodes.cluster.wait_until_linked().await;
    nodes.cluster.cli("write --bucket db2 lone value 1").unwrap();
    nodes.cluster.run(1);
    until_obstacle(&nodes, 3, "no majority without it").await;
    assert!(nodes.cluster.cli("status").unwrap()["recovery"].to_string().contains(r#"{"start":{"node":2}}"#));
    assert!(!is_quarantined(&nodes, 3));
    nodes.cluster.run(2);
    until_rebuilt(&nodes, 3).await;
    until_ok("the rebalance has started and ended", async || nodes.cluster.cli("cluster watch")).await;
    nodes.connect(1).await.expect("SELECT 2; GET lone", "value").await;
    nodes.cluster.cli("write after rebuild 3").unwrap();
    assert!(nodes.http(3).get("/metrics").await.text().contains("kv_store_quarantined 1"));
}

#[tokio::test]
async fn two_damaged_stores_are_rebuilt_in_turn() {
    let mut nodes = flushed_nodes(3, "").await;
    damage_table(&nodes, 2);
    damage_table(&nodes, 3);
    (1..=3).for_each(|id| nodes.cluster.run(id));
    until_rebuilt(&nodes, 2).await;
    until_rebuilt(&nodes, 3).await;
    assert!((1..=3).all(|id| !nodes.cluster.log(id).contains("lost a majority")));
}

/// A repair writes a shard's new copy between the keys of two shards, which here share a damaged block.
#[tokio::test]
async fn two_stores_with_many_damaged_blocks_are_rebuilt_without_an_operator() {
    let mut nodes = durable_nodes(3, "", "[buckets.db1]\ntransactions = true\nshards = 6\n").await;
    write(&nodes, 0).await;
    for id in 2..=3 {
        nodes.cluster.patient_client().await.backup(&[NodeId(id)]).await.unwrap().release().await;
    }
    kill_and_flush(&mut nodes, 3);
    for table in (2..=3).flat_map(|id| files(&nodes.cluster.data(id).join(RECORDS))) {
        let mut content = fs::read(&table).unwrap();
        for at in (100..content.len() / 2).step_by(100) {
            content[at] ^= 1;
        }
        fs::write(table, content).unwrap();
    }
    (1..=3).for_each(|id| nodes.cluster.run(id));
    until_rebuilt(&nodes, 2).await;
    until_rebuilt(&nodes, 3).await;
    assert!(!nodes.cluster.cli("status").unwrap()["recovery"].to_string().contains("accept_loss"));
}

/// Node 3 cannot identify its replica, so it asks whether the others still have a majority while its new one is filled.
#[tokio::test]
async fn a_learner_with_a_slow_disk_does_not_declare_the_majority_lost() {
    let mut nodes = nodes_with_a_lagging_one(3).await;
    if !nodes.cluster.enable_disk_faults_or_skip() {
        return;
    }
    let table = &files(&nodes.cluster.data(3).join(META))[0];
    let mut content = fs::read(table).unwrap();
    content[100] ^= 1;
    fs::write(table, content).unwrap();
    (2..=3).for_each(|id| nodes.cluster.run(id));
    until_true("the replica is retired", async || nodes.cluster.log(3).contains("replica is damaged")).await;

    // The leader appends no further entry until node 2 has stored the one that adds the learner.
    (2..=3).for_each(|id| nodes.cluster.delay_fsync(id, Duration::from_millis(200)).unwrap());
    fs::write(nodes.cluster.log_path(1), "").unwrap();
    nodes.cluster.run(1);
    until_true("node 3 is added", async || nodes.cluster.log(1).contains("adding learners")).await;
    nodes.cluster.delay_fsync(2, Duration::from_millis(3500)).unwrap();
    nodes.cluster.delay_fsync(3, Duration::from_millis(600)).unwrap();
    let has_lost_majority = || (1..=3).any(|id| nodes.cluster.log(id).contains("lost a majority"));
    let is_promoted = || (1..=2).any(|id| nodes.cluster.log(id).contains("changing the voters"));
    until_true("node 3 is promoted", async || is_promoted() || has_lost_majority()).await;
    assert!(!has_lost_majority());
    (2..=3).for_each(|id| nodes.cluster.heal_disk(id).unwrap());
    until_true("the store is quarantined", async || is_quarantined(&nodes, 3)).await;
    until_readable(&nodes, 3, 2).await;
}

#[tokio::test]
async fn a_transient_read_error_does_not_damage_a_replica() {
    let mut nodes = flushed_nodes(1, "").await;
    if !nodes.cluster.enable_disk_faults_or_skip() {
        return;
    }
    nodes.run_all().await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SELECT 1; SET other 1", "OK").await;
    nodes.cluster.fail_disk(1, Failing::Read(libc::EIO)).unwrap();
    redis.expect("KEYS *", "-NOREPLICAS").await;
    nodes.cluster.heal_disk(1).unwrap();
    until_readable(&nodes, 1, 1).await;
    nodes.cluster.cli(&format!("backup {}", nodes.cluster.path("backup").display())).unwrap();
    assert!(!nodes.cluster.log(1).contains("damaged"));
}

#[tokio::test]
async fn a_store_with_bad_sectors_is_rebuilt() {
    let mut nodes = flushed_nodes(3, "[anti_entropy]\nenabled = false\n").await;
    if !nodes.cluster.enable_disk_faults_or_skip() {
        return;
    }
    nodes.cluster.run(3);
    nodes.cluster.wait_until_linked().await;
    nodes.cluster.cli("write --bucket db2 lone value 1").unwrap();
    (1..=2).for_each(|id| nodes.cluster.run(id));
    nodes.cluster.wait_until_ready().await;
    nodes.cluster.fail_disk(3, Failing::Read(libc::EIO)).unwrap();
    nodes.cluster.cli(&format!("backup --node 3 {}", nodes.cluster.path("backup").display())).unwrap_err();
    let is_confirmed = || nodes.cluster.log(3).contains("is damaged: ");
    let confirmation = async {
        while !is_confirmed() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), confirmation).await.expect("a minute of errors is damage");
    until_true("the store is quarantined", async || is_quarantined(&nodes, 3)).await;
    // The node exits if it opens its new store before the disk works again.
    nodes.cluster.kill(&[3]);
    nodes.cluster.heal_disk(3).unwrap();
    nodes.cluster.run(3);
    until_readable(&nodes, 3, 1).await;
    nodes.connect(1).await.expect("SELECT 2; GET lone", "value").await;
}
