//! An operator gets the readable keys out of a damaged or outdated store that has their only copy.

use kv_core::key::Key;
use kv_test_support::cli::{assert_reports, cli};
use kv_test_support::programs::run;

use super::*;

async fn until_step(nodes: &Nodes, step: &str) {
    until_ok("status names the step", async || {
        let steps = nodes.cluster.cli("status")?["recovery"].to_string();
        if steps.contains(step) { Ok(()) } else { Err(steps) }
    })
    .await;
}

async fn readable_keys(nodes: &Nodes) -> Vec<u32> {
    let gets = Vec::from_iter((0..KEYS).map(|key| format!("GET {key}")));
    let replies = nodes.connect_to(1, 1).await.pipeline(&gets).await;
    (0..KEYS).filter(|key| replies[*key as usize] == Reply::Bulk(value(*key, 0).into())).collect()
}

#[tokio::test]
async fn a_backup_saves_the_readable_keys_of_a_shard_that_cannot_be_repaired() {
    let mut nodes = flushed_nodes(1, "").await;
    let table = &files(&nodes.cluster.data(1).join(RECORDS))[0];
    let mut content = fs::read(table).unwrap();
    content[100] ^= 1;
    fs::write(table, content).unwrap();
    nodes.run_all().await;
    until_true("the shard serves", async || !readable_keys(&nodes).await.is_empty()).await;
    let readable = readable_keys(&nodes).await;
    assert!(readable.len() < KEYS as usize);
    nodes.connect_to(1, 1).await.expect("HLEN hash", &KEYS.to_string()).await;
    until_step(&nodes, "accept_loss").await;
    assert_reports(&nodes, "backup rest", false, "may lack keys of bucket db1");
    // A program that was written against a release does not expect part of a bucket.
    assert!(nodes.cluster.patient_client().await.backup(&[]).await.is_err());

    nodes.cluster.kill(&[1]);
    nodes.cluster.wipe(1);
    nodes.cluster.run_on_new_disk(1);
    nodes.cluster.wait_until_ready().await;
    assert_reports(&nodes, "restore rest", false, "incomplete");
    assert_eq!(readable_keys(&nodes).await, readable);
    nodes.connect_to(1, 1).await.expect("HLEN hash", &KEYS.to_string()).await;
}

/// Nodes 1 to 3, whose checkpoints have the first round of writes.
async fn checkpointed_nodes() -> Nodes {
    let nodes = durable_nodes(3, "", "[buckets.db1]\ntransactions = true\n").await;
    write(&nodes, 0).await;
    for id in 1..=3 {
        nodes.cluster.patient_client().await.backup(&[NodeId(id)]).await.unwrap().release().await;
    }
    nodes
}

/// Kills nodes 1 to 3, damages the data blocks of these keyspaces on them, and starts them again.
async fn damage_keyspaces(nodes: &mut Nodes, keyspaces: [&[&str]; 3]) {
    kill_and_flush(nodes, 3);
    for (id, keyspaces) in (1..).zip(keyspaces) {
        for table in keyspaces.iter().flat_map(|keyspace| files(&nodes.cluster.data(id).join(keyspace))) {
            let mut content = fs::read(&table).unwrap();
            for at in (100..content.len() / 2).step_by(100) {
                content[at] ^= 1;
            }
            fs::write(table, content).unwrap();
        }
    }
    nodes.run_all().await;
    until_step(nodes, "accept_loss").await;
}

/// Follows the manual after damage to these keyspaces.
async fn recover_all_keys(keyspaces: [&[&str]; 3]) {
    let mut nodes = checkpointed_nodes().await;
    damage_keyspaces(&mut nodes, keyspaces).await;
    let (code, stdout, stderr) = run(&mut nodes.cli(&["backup", "rest", "--json"]));
    assert!(code == 2 && stderr.contains("keys of bucket db1"), "{code}: {stderr}");
    let taken: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(taken["manifest"]["keys"], 2 * (KEYS + 2));

    // Status asks again if the shard continues from a replica with damaged records.
    until_ok("only the reports of the loss are left", async || {
        let steps = nodes.cluster.cli("status")?["recovery"].as_array().cloned().unwrap_or_default();
        if steps.iter().any(|step| step["step"].to_string().contains("accept_loss")) {
            nodes.cluster.cli("cluster commit --accept-loss --yes")?;
        }
        let left = Vec::from_iter(steps.iter().filter(|step| step["step"].get("dismiss").is_none()));
        if left.is_empty() && !steps.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    })
    .await;
    assert_reports(&nodes, "restore rest", false, "is incomplete");
    until_readable(&nodes, 1, 1).await;
}

#[tokio::test]
async fn a_backup_saves_the_records_of_replicas_whose_logs_and_checkpoints_are_damaged() {
    recover_all_keys([&[LOGS], &[LOGS], &[LOGS]]).await;
}

#[tokio::test]
async fn a_backup_saves_the_keys_of_the_whole_replica_of_a_blocked_shard() {
    recover_all_keys([&[], &[LOGS, RECORDS], &[LOGS, RECORDS]]).await;
}

#[tokio::test]
async fn a_backup_saves_the_writes_that_are_only_in_a_log() {
    let mut nodes = checkpointed_nodes().await;
    write(&nodes, 1).await;
    let mut redis = nodes.connect_to(1, 1).await;
    redis.expect("SET added only-in-the-log; WAIT 2 0", "2").await;
    damage_keyspaces(&mut nodes, [&[], &[LOGS, RECORDS], &[LOGS, RECORDS]]).await;
    assert_reports(&nodes, "backup rest", false, "keys of bucket db1");
    let (_, exported, _) = run(&mut nodes.cli(&["export", "--backup", "rest", "--bucket", "db1"]));
    assert!(exported.contains("only-in-the-log"));
    for key in (0..KEYS).step_by(2) {
        assert_eq!(exported.matches(&value(key, 1)).count(), 2, "the string and the field {key}");
    }
    for key in (1..KEYS).step_by(2) {
        assert_eq!(exported.matches(&value(key, 0)).count(), 2, "the string and the field {key}");
    }
}

#[tokio::test]
async fn a_backup_combines_a_replica_with_damaged_records_and_others_with_damaged_logs() {
    recover_all_keys([&[RECORDS], &[LOGS], &[LOGS]]).await;
}

#[tokio::test]
async fn a_backup_combines_the_replicas_as_soon_as_one_is_beyond_repair() {
    const ELEMENTS: usize = 100;
    let limits = "[limits]\nvalue_bytes_max = 65536\nobject_bytes_max = 262144\n";
    let mut nodes = durable_nodes(3, limits, "[buckets.db1]\ntransactions = true\n").await;
    write(&nodes, 0).await;
    // Each value fills a block, and compression keeps its random start.
    let mut rng = StdRng::seed_from_u64(1);
    let mut random = || String::from_iter((0..30_000).map(|_| char::from(rng.sample(rand::distr::Alphanumeric))));
    let strings = Vec::from_iter((0..4).map(|_| random()));
    let elements = Vec::from_iter((0..ELEMENTS).map(|_| random()));
    let lost = Vec::from_iter((0..ELEMENTS).map(|_| random()));
    // The backup gets the first segments of the lost list, and after them the whole one.
    let mut lists = ["one", "other"];
    lists.sort_by_key(|name| Key::new("db1", *name).token().0);
    let [lost_list, whole_list] = lists;
    let mut redis = nodes.connect_to(1, 1).await;
    for (number, string) in strings.iter().enumerate() {
        redis.expect(&format!("SET string{number} {string}"), "OK").await;
    }
    for (number, element) in elements.iter().enumerate() {
        redis.expect(&format!("RPUSH {whole_list} {element}"), &(number + 1).to_string()).await;
        redis.expect(&format!("RPUSH {lost_list} {}", lost[number]), &(number + 1).to_string()).await;
    }
    for id in 1..=3 {
        nodes.cluster.patient_client().await.backup(&[NodeId(id)]).await.unwrap().release().await;
    }
    kill_and_flush(&mut nodes, 3);
    for id in 1..=3 {
        let element = (id < 3).then(|| &elements[ELEMENTS / 2]);
        for value in [&strings[0], &strings[id as usize], &lost[ELEMENTS - 10]].into_iter().chain(element) {
            damage_value(&nodes, id, value);
        }
    }
    nodes.run_all().await;
    until_ok("status asks to accept a loss", async || {
        let read = |number| format!("GET string{number}");
        nodes.connect_to(1, 1).await.pipeline(&[0, 1, 2, 3].map(read)).await;
        let steps = nodes.cluster.cli("status")?["recovery"].to_string();
        if steps.contains("accept_loss") { Ok(()) } else { Err(steps) }
    })
    .await;
    assert_reports(&nodes, "backup rest", false, "keys of bucket db1");
    let (_, exported, _) = run(&mut nodes.cli(&["export", "--backup", "rest", "--bucket", "db1"]));
    let saved = |value: &String| exported.contains(&value[..100]);
    assert_eq!(Vec::from_iter(strings.iter().map(saved)), [false, true, true, true]);
    assert!(elements.iter().all(saved));
    assert!(!lost.iter().any(saved));
}

/// Damages the table blocks that hold the middle of `value`.
fn damage_value(nodes: &Nodes, id: u32, value: &str) {
    let part = &value.as_bytes()[value.len() / 2..][..16];
    let mut is_found = false;
    for table in files(&nodes.cluster.data(id).join(RECORDS)) {
        let mut content = fs::read(&table).unwrap();
        while let Some(at) = content.windows(part.len()).position(|window| window == part) {
            content[at] ^= 1;
            is_found = true;
        }
        fs::write(table, content).unwrap();
    }
    assert!(is_found, "no table of node {id} has the value");
}

#[tokio::test]
async fn a_rejected_snapshot_with_the_only_copy_returns_once_it_is_declared() {
    let mut nodes = durable_nodes(3, "", "[buckets.db1]\nn = 1\nsloppy = false\n").await;
    write(&nodes, 0).await;
    let id = nodes.first_primary("db1", KEYS.into()).await;
    nodes.cluster.stop(id).await;
    let snapshot = nodes.cluster.copy_data(id);
    nodes.cluster.restart(id).await;
    nodes.cluster.wait_until_ready().await;
    cli(&nodes, "write later value");
    nodes.cluster.stop(id).await;
    nodes.cluster.put_back(id, &snapshot);
    nodes.cluster.run(id);
    until_step(&nodes, "use_snapshot").await;
    until_true("the node waits", async || nodes.cluster.log(id).contains("To keep them, put that copy back")).await;
    nodes.cluster.kill(&[id]);

    let declare = ["salvage", "--snapshot", "--yes"];
    let (code, output) = nodes.cluster.run_to_its_end(id, &declare).await;
    assert!(code == Some(1) && output.contains("its store is empty"), "{output}");
    let quarantined = files(&nodes.cluster.data(id)).into_iter().find(|path| path.ends_with("ring")).unwrap();
    let moved = nodes.cluster.path("quarantined");
    copy(quarantined.parent().unwrap(), &moved);
    nodes.cluster.put_back(id, &moved);
    let (code, output) = nodes.cluster.run_to_its_end(id, &declare).await;
    assert_eq!(code, Some(0), "{output}");
    nodes.cluster.run(id);
    until_step(&nodes, "restored from a snapshot").await;
    until_readable(&nodes, id, 1).await;
    assert!(cli(&nodes, "read later").contains("value") && !is_quarantined(&nodes, id));
}

#[tokio::test]
async fn snapshots_from_before_a_bucket_do_not_create_its_shards_again() {
    let mut nodes = durable_nodes(3, "", "").await;
    let snapshots = [1, 2].map(|id| {
        nodes.cluster.pause(id);
        let snapshot = nodes.cluster.copy_data(id);
        nodes.cluster.resume(id);
        (id, snapshot)
    });
    cli(&nodes, "bucket set db1 transactions=true shards=6");
    write(&nodes, 0).await;
    nodes.connect_to(1, 1).await.expect("DBSIZE; WAIT 2 0", "2").await;
    nodes.cluster.kill(&[1, 2]);
    for (id, snapshot) in &snapshots {
        nodes.cluster.put_back(*id, snapshot);
        let (code, output) = nodes.cluster.run_to_its_end(*id, &["salvage", "--snapshot", "--yes"]).await;
        assert_eq!(code, Some(0), "{output}");
    }
    // Only node 3 can win an election against one snapshot, so the cluster keeps its metadata.
    nodes.cluster.run(1);
    until_step(&nodes, "restored from a snapshot").await;
    nodes.cluster.run(2);
    nodes.cluster.wait_until_ready().await;
    let is_recovery = |id| nodes.cluster.log(id).contains("recovering from a lost majority");
    until_true("the shards continue from node 3", async || is_recovery(3)).await;
    until_readable(&nodes, 3, 1).await;
}

#[tokio::test]
async fn the_only_node_keeps_its_keys_and_users_without_its_metadata() {
    let mut nodes = durable_nodes(1, "", "").await;
    cli(&nodes, "bucket set db1 transactions=true shards=2");
    cli(&nodes, "user add app");
    write(&nodes, 0).await;
    nodes.cluster.stop(1).await;
    fs::write(nodes.cluster.data(1).join("coordination.redb"), "damage").unwrap();
    let (code, output) = nodes.cluster.run_to_its_end(1, &["salvage", "--yes"]).await;
    assert_eq!(code, Some(0), "{output}");
    nodes.run_all().await;
    until_step(&nodes, "loss-metadata").await;
    until_readable(&nodes, 1, 1).await;
    write(&nodes, 1).await;
    assert!(cli(&nodes, "user list").contains("app"));
}

#[tokio::test]
async fn lost_keys_are_refused_and_a_backup_saves_the_others() {
    let buckets = "[buckets.db1]\nn = 1\n[buckets.db2]\nn = 1\ntransactions = true\nshards = 6\n";
    let mut nodes = durable_nodes(3, "", buckets).await;
    write(&nodes, 0).await;
    let id = nodes.first_primary("db1", KEYS.into()).await;
    nodes.cluster.stop(id).await;
    nodes.cluster.wipe(id);
    nodes.cluster.run_on_new_disk(id);
    until_step(&nodes, "accept_loss").await;
    nodes.cluster.wait_until_linked().await;
    let errors = read(&nodes, id, 1).await.unwrap();
    assert!(errors.iter().any(|error| error.contains("lost or damaged")), "{errors:?}");
    assert_reports(&nodes, "backup rest", false, "keys of bucket db2");
}

#[tokio::test]
async fn damage_to_the_log_for_a_lagging_replica_costs_no_replica() {
    let mut nodes = durable_nodes(3, "", "[buckets.db1]\ntransactions = true\n").await;
    write(&nodes, 0).await;
    nodes.cluster.stop(3).await;
    nodes.connect_to(1, 1).await.expect("SET marker 1; DEL marker", "1").await;
    write(&nodes, 1).await;
    for id in 1..=2 {
        // A backup forces a checkpoint.
        nodes.cluster.patient_client().await.backup(&[NodeId(id)]).await.unwrap().release().await;
    }
    nodes.cluster.stop_all(Signal::KILL);
    for id in 1..=2 {
        let database = fjall::Database::builder(nodes.cluster.data(id).join("engine")).open().unwrap();
        let queues = database.keyspace("queues", Default::default).unwrap();
        let written = b"marker";
        let mut entries = queues.prefix("groups/").map(|entry| entry.into_inner().unwrap());
        let (key, _) = entries.find(|(_, entry)| entry.windows(written.len()).any(|part| part == written)).unwrap();
        queues.insert(key, "damage").unwrap();
        database.persist(fjall::PersistMode::SyncAll).unwrap();
    }
    nodes.run_all().await;
    until_true("all replicas vote", async || cli(&nodes, "bucket shards db1").contains("3 of 3")).await;
    until_readable(&nodes, 3, 2).await;
}

#[tokio::test]
async fn damage_to_the_only_copy_is_not_hidden_by_fallbacks_or_equal_replicas() {
    let mut nodes = durable_nodes(3, "", "[buckets.db1]\nn = 1\n").await;
    write(&nodes, 0).await;
    let id = nodes.first_primary("db1", KEYS.into()).await;
    kill_and_flush(&mut nodes, 3);
    let table = &files(&nodes.cluster.data(id).join(OBJECTS))[0];
    let mut content = fs::read(table).unwrap();
    for byte in content.iter_mut().take(2500).skip(100).step_by(200) {
        *byte ^= 1;
    }
    fs::write(table, content).unwrap();
    nodes.run_all().await;
    let errors = read(&nodes, id, 1).await.unwrap();
    assert!(errors.iter().any(|error| error.contains("lost or damaged")), "{errors:?}");
    until_step(&nodes, "accept_loss").await;
    assert_reports(&nodes, "backup rest", false, "keys of bucket db1");
}
