//! A transactional bucket with more data than memory, and with lost, damaged and full disks.

use std::fs;
use std::time::Instant;

use kv_storage::fjall::{FjallEngine, Settings};
use kv_storage::{Batch, Engine, Ranges, Space};
use kv_test_support::files;
use kv_test_support::inspection::{counter, status};
use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::numbers::number;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::small_disk::SmallDisk;
use kv_test_support::wait::{until, until_true};

const VALUE_BYTES: u64 = 10_000;
/// The position of a record's kind in its engine key: after `groups/`, the group and the incarnation.
const KIND_AT: usize = 23;

fn value(key: u64) -> String {
    format!("{key:010}").repeat(VALUE_BYTES as usize / 10)
}

async fn write(redis: &mut Redis, keys: std::ops::Range<u64>) {
    let replies = redis.pipeline(&Vec::from_iter(keys.map(|key| format!("SET {key} {}", value(key))))).await;
    assert_eq!(replies.iter().find(|reply| reply.to_string() != "OK"), None);
}

#[tokio::test]
async fn a_wiped_replica_catches_up_under_load_in_bounded_memory() {
    let cache_bytes = number("KV_CACHE_MIB").unwrap_or(4) << 20;
    let nodes = Nodes::prepare(GATEWAY, "");
    for config in (1..=3).map(|id| nodes.cluster.config(id)) {
        let memory_bytes = (256 << 20) + 2 * cache_bytes;
        let storage = format!("[storage]\nmemory_bytes = {memory_bytes}\ncache_bytes = {cache_bytes}\n");
        files::replace(&config, "[storage]\n", &storage);
    }
    let mut nodes = nodes.run_transactional(&[0]).await;
    let (mut redis, client) = (nodes.connect(GATEWAY).await, nodes.cluster.patient_client().await);
    let mut keys = 0;
    while keys * VALUE_BYTES < 10 * cache_bytes {
        write(&mut redis, keys..keys + 100).await;
        keys += 100;
    }
    let leader = nodes.healthy_leader(0).await;
    let log_bytes = async || counter(&client, leader, "transactions.default.log_bytes").await;
    until_true("the log is truncated", async || log_bytes().await < cache_bytes).await;

    let (wiped, other, began) = (leader % 3 + 1, (leader + 1) % 3 + 1, Instant::now());
    nodes.cluster.kill(&[wiped]);
    nodes.cluster.wipe(wiped);
    nodes.wait_for_group(0, |group| group.voters == 2).await;
    nodes.cluster.run(wiped);
    while nodes.wait_for_group(0, |_| true).await.voters < 3 {
        assert!(began.elapsed().as_secs() < 300, "the replica does not catch up");
        write(&mut redis, keys - 20..keys + 1).await;
        keys += 1;
    }
    assert!(nodes.cluster.log(leader).contains("sending a snapshot"));
    let peaks = [leader, other, wiped].map(|id| nodes.peak_memory_mib(id));
    println!("{} MiB copied in {:.1?}; peak memory {peaks:?} MiB", (keys * VALUE_BYTES) >> 20, began.elapsed());
    // The limit is the budget and 144 MiB for batches and the allocator. With the cache of `make redis-check`, the data
    // is about twice the limit.
    assert!(peaks.iter().all(|peak| *peak < 400 + 2 * (cache_bytes >> 20)), "{peaks:?}");

    redis.expect("KV.QUORUM W 3; SET last 1", "OK").await;
    nodes.cluster.kill(&[leader, other]);
    let mut local = nodes.connect(wiped).await;
    local.expect("KV.QUORUM R 1; DBSIZE", &(keys + 1).to_string()).await;
    for keys in Vec::from_iter(0..keys).chunks(100) {
        let replies = local.pipeline(&Vec::from_iter(keys.iter().map(|key| format!("GET {key}")))).await;
        assert!(replies.into_iter().eq(keys.iter().map(|key| Reply::Bulk(value(*key).into()))));
    }
}

/// Flips a bit in each of a stopped node's group records of this kind, which the engine's own checksums do not notice.
fn damage(nodes: &Nodes, id: u32, kind: u8) {
    let engine = FjallEngine::open(&nodes.cluster.data(id).join("engine"), &Settings::default()).unwrap();
    let mut batch = Batch::default();
    let space = if kind == b'd' { Space::Records } else { Space::Queues };
    for (key, value) in engine.scan(space, b"groups/", None, usize::MAX).unwrap() {
        if key[KIND_AT] == kind {
            let mut value = value.to_vec();
            let middle = value.len() / 2;
            value[middle] ^= 1;
            batch.put(space, key, value);
        }
    }
    assert!(!batch.changes.is_empty());
    engine.apply(batch).unwrap();
    engine.sync().unwrap();
}

async fn until_rebuilt(nodes: &Nodes, id: u32, message: &str) {
    nodes.cluster.until_logged(id, message).await;
    assert!(nodes.cluster.log(id).contains("replica is damaged"));
    nodes.healthy_leader(0).await;
}

#[tokio::test]
async fn a_replica_with_a_damaged_log_or_record_is_rebuilt() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let (mut redis, leader) = (nodes.connect(GATEWAY).await, nodes.healthy_leader(0).await);
    let (first, second) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // The log is kept while a replica lacks it.
    nodes.cluster.kill(&[second]);
    redis.expect("SET key value", "OK").await;
    nodes.cluster.kill(&[first]);
    damage(&nodes, first, b'l');
    nodes.run_all().await;
    until_rebuilt(&nodes, first, "discarding").await;

    // A backup forces a checkpoint.
    let client = nodes.cluster.patient_client().await;
    client.backup(&[kv_core::id::NodeId(second)]).await.unwrap().release().await;
    // Only the damaged replica has the last entry, so it becomes the leader.
    nodes.cluster.kill(&[first]);
    redis.expect("SET other value", "OK").await;
    nodes.cluster.kill(&[leader, second]);
    damage(&nodes, second, b'd');
    nodes.cluster.run(first);
    nodes.cluster.run(second);
    nodes.wait_for_group(0, |group| group.leader == second).await;
    let error = redis.last_reply("GET key").await;
    assert!(error.starts_with("-NOREPLICAS") && error.contains("damaged"), "{error}");
    until_true("a healthy replica leads", async || redis.last_reply("GET key").await == "value").await;
    nodes.run_all().await;
    until_rebuilt(&nodes, second, "replica is repaired").await;
    redis.expect("KV.QUORUM W 3; SET last 1", "OK").await;
    nodes.connect(second).await.expect("KV.QUORUM R 1; MGET key other", "[value, value]").await;
}

#[tokio::test]
async fn a_replica_that_gets_deltas_for_a_damaged_page_is_repaired() {
    let mut nodes = Nodes::start_transactional(&[0]).await;
    let follower = nodes.healthy_leader(0).await % 3 + 1;
    let mut redis = nodes.connect(GATEWAY).await;
    let client = nodes.cluster.patient_client().await;
    redis.expect("SETRANGE key 99999 x; SETRANGE key 0 a", "100000").await;
    // A backup forces a checkpoint, while the leader keeps the page as the base of its deltas.
    client.backup(&[kv_core::id::NodeId(follower)]).await.unwrap().release().await;
    nodes.cluster.kill(&[follower]);
    redis.expect("SETRANGE key 1 b", "100000").await;
    damage(&nodes, follower, b'd');
    nodes.run_all().await;
    let mut local = nodes.connect(follower).await;
    local.expect("KV.QUORUM W 3; SET last 1; KV.QUORUM R 1; GETRANGE key 0 1", "ab").await;
    until_true("the replica is repaired", async || {
        local.expect("GETRANGE key 99999 -1", "x").await;
        nodes.cluster.log(follower).contains("replica is repaired")
    })
    .await;
    local.expect("KV.QUORUM W 3; SETRANGE key 2 c", "100000").await;
    nodes.cluster.kill(&[follower % 3 + 1, (follower + 1) % 3 + 1]);
    local.expect("KV.QUORUM R 1; GETRANGE key 0 2", "abc").await;
}

#[tokio::test]
async fn full_disks_refuse_only_writes_that_add_data() {
    let Some(disks) = (1..=3).map(|_| SmallDisk::mount_or_skip()).collect::<Option<Vec<_>>>() else { return };
    let nodes = Nodes::prepare(GATEWAY, "");
    for (id, disk) in (1..).zip(&disks) {
        fs::create_dir_all(nodes.cluster.data(id).parent().unwrap()).unwrap();
        fs::create_dir(disk.path().join("data")).unwrap();
        std::os::unix::fs::symlink(disk.path().join("data"), nodes.cluster.data(id)).unwrap();
    }
    let nodes = nodes.run_transactional(&[0]).await;
    let (mut redis, leader) = (nodes.connect(GATEWAY).await, nodes.healthy_leader(0).await);
    let client = nodes.cluster.patient_client().await;
    let fill = async |id: u32| {
        disks[id as usize - 1].fill(100 << 20).unwrap();
        until("the node notices", async || status(&client, id).await.read_only).await;
    };
    fill(leader).await;
    nodes.wait_for_group(0, |group| ![0, leader].contains(&group.leader)).await;
    redis.expect("RPUSH list a b", "2").await;

    fill(leader % 3 + 1).await;
    until_true("writes are refused", async || redis.last_reply("INCR count").await.contains("nearly full")).await;
    redis.expect("MULTI; LPOP list; SET key value; EXEC", "-NOREPLICAS").await;
    redis.expect("LPOP list", "a").await;

    [leader, leader % 3 + 1].into_iter().for_each(|id| disks[id as usize - 1].empty().unwrap());
    until_true("writes resume", async || redis.last_reply("RPUSH list c").await == "2").await;
    nodes.wait_for_group(0, |group| group.voters == 3 && group.lag == 0).await;
}
