//! A transactional bucket serves reads and backups while its disks are full or have failed.

use std::collections::BTreeSet;

use kv_test_support::files;
use kv_test_support::nodes::Nodes;
use kv_test_support::process::Setup;
use kv_test_support::resp::Redis;
use kv_test_support::small_disk::SmallDisk;
use kv_test_support::wait::{until_ok, until_true};
use kv_testing::process::Failing;
use rustix::process::Signal;

use super::shards::scan_with;

const KEYS: usize = 200;

fn prepare(count: u32, disks: &[SmallDisk]) -> Nodes {
    let disks = (1..).zip(disks).map(|(id, disk)| (id, disk.path().into())).collect();
    let nodes = Nodes::prepare_setup(Setup { disks, ..Nodes::setup(count, "[timing]\npeer_timeout_ms = 10000\n") });
    files::append(&nodes.cluster.path("cluster.toml"), "[buckets.default]\ntransactions = true\n");
    nodes
}

async fn until_reply(nodes: &Nodes, id: u32, commands: &str, expected: &str) {
    until_ok(commands, async || {
        let mut redis = Redis::dial(nodes.address(id)).await.map_err(|error| error.to_string())?;
        let reply = redis.last_reply(commands).await;
        if reply.contains(expected) { Ok(()) } else { Err(reply) }
    })
    .await;
}

async fn write_keys(nodes: &Nodes) {
    until_reply(nodes, 1, "SET large old", "OK").await;
    let pairs = String::from_iter((0..KEYS).map(|key| format!(" key{key} {key}")));
    nodes.connect(1).await.expect(&format!("MSET{pairs}; HSET hash a 1; SET brief 1 PX 1500"), "OK").await;
}

/// Sends a write that no reserve has space for. Returns whether it may take effect later.
async fn write_large(redis: &mut Redis) -> bool {
    let reply = redis.last_reply(&format!("SET large {}", "x".repeat(1_000_000))).await;
    assert!(reply.starts_with('-') && reply.contains("full"), "{reply}");
    reply.starts_with("-UNKNOWN")
}

async fn scan(redis: &mut Redis) -> BTreeSet<String> {
    BTreeSet::from_iter(scan_with(redis, "COUNT 5").await)
}

async fn check_read_only(nodes: &Nodes, backup: &str) {
    for id in nodes.cluster.ids() {
        until_reply(nodes, id, "DEL key0", "serves only reads").await;
        until_reply(nodes, id, "EXISTS brief", "0").await;
        let mut redis = nodes.connect(id).await;
        redis.expect("DEL key0; MGET key0 key7 large", "[0, 7, old]").await;
        redis.expect("EVAL \"return redis.call('hget', 'hash', 'a')\" 0", "1").await;
        assert_eq!(scan(&mut redis).await.len(), KEYS);
    }
    let path = nodes.cluster.path(backup);
    nodes.cluster.cli(&format!("backup {}", path.display())).unwrap();
    let objects = std::fs::read(path.join("objects")).unwrap();
    assert!(objects.windows(6).any(|name| name == b"key199") && objects.len() < 1_000_000);
}

async fn check_writable(nodes: &Nodes, may_have_large: bool) {
    for id in nodes.cluster.ids() {
        until_reply(nodes, id, "SET after 1", "OK").await;
        let mut redis = nodes.connect(id).await;
        assert_eq!(scan(&mut redis).await.len(), KEYS);
        assert!(redis.last_reply("STRLEN large").await == "3" || may_have_large);
    }
}

async fn fill_all_disks(count: u32) {
    let Some(disks) = Option::<Vec<_>>::from_iter((0..count).map(|_| SmallDisk::mount_or_skip())) else { return };
    let mut nodes = prepare(count, &disks);
    nodes.run_all().await;
    write_keys(&nodes).await;
    let mut redis = nodes.connect(1).await;
    disks.iter().for_each(|disk| disk.fill(0).unwrap());
    let is_unknown = write_large(&mut redis).await;
    if count == 1 {
        until_true("the writer reads again, or must reconnect", async || {
            let reply = redis.last_reply("GET large").await;
            // A flush may have met the full disk first. Only a restart settles the write then.
            let has_failed = nodes.cluster.log(1).contains("this replica rejects all writes");
            reply == "old" || has_failed && reply.contains("reconnect")
        })
        .await;
    }
    check_read_only(&nodes, "running").await;

    nodes.cluster.stop_all(Signal::KILL);
    (1..=count).for_each(|id| nodes.cluster.run(id));
    check_read_only(&nodes, "restarted").await;
    if count > 1 {
        let leader = nodes.wait_for_group(0, |group| group.leader != 0).await.leader;
        nodes.cluster.kill(&[leader]);
        until_reply(&nodes, leader % count + 1, "GET large", "old").await;
        nodes.cluster.run(leader);
    }

    disks.iter().for_each(|disk| disk.empty().unwrap());
    check_writable(&nodes, is_unknown).await;
    nodes.cluster.stop_all(Signal::KILL);
}

#[tokio::test]
async fn a_single_node_serves_reads_and_backups_on_a_full_disk() {
    fill_all_disks(1).await;
}

#[tokio::test]
async fn three_nodes_serve_reads_and_backups_on_full_disks() {
    fill_all_disks(3).await;
}

#[tokio::test]
async fn a_leader_with_a_full_disk_is_replaced() {
    let Some(disks) = Option::<Vec<_>>::from_iter((0..3).map(|_| SmallDisk::mount_or_skip())) else { return };
    let mut nodes = prepare(3, &disks);
    nodes.run_all().await;
    write_keys(&nodes).await;
    let leader = nodes.healthy_leader(0).await;
    disks[leader as usize - 1].fill(0).unwrap();
    nodes.wait_for_group(0, |group| group.leader != 0 && group.leader != leader).await;
    check_writable(&nodes, false).await;

    // The new leader has space, but its majority has none.
    let healthy = nodes.wait_for_group(0, |group| group.leader != 0).await.leader;
    disks[(6 - leader - healthy) as usize - 1].fill(0).unwrap();
    until_reply(&nodes, healthy, "DEL absent; SET after 2", "serves only reads").await;
    check_read_only(&nodes, "backup").await;
    nodes.cluster.stop_all(Signal::KILL);
}

#[tokio::test]
async fn a_read_only_disk_hides_the_write_that_it_has_failed() {
    let mut nodes = prepare(1, &[]);
    if !nodes.cluster.enable_disk_faults_or_skip() {
        return;
    }
    nodes.run_all().await;
    write_keys(&nodes).await;
    let mut redis = nodes.connect(1).await;
    redis.expect("SET lock 1 PX 4000", "OK").await;
    nodes.cluster.fail_disk(1, Failing::Write(libc::EROFS)).unwrap();
    let reply = redis.last_reply("MULTI; PERSIST lock; SET large new; EXEC").await;
    assert!(reply.contains("have failed"), "{reply}");
    if reply.starts_with("-UNKNOWN") {
        assert!(redis.last_reply("GET large").await.contains("reconnect"));
    }
    until_reply(&nodes, 1, "GET large", "old").await;
    let mut reader = nodes.connect(1).await;
    until_true("the key's TTL has ended", async || reader.last_reply("GET lock").await != "1").await;
    let is_expired = !reader.last_reply("GET lock").await.starts_with('-');
    assert_eq!(scan(&mut reader).await.len(), KEYS);

    nodes.cluster.heal_disk(1).unwrap();
    nodes.cluster.stop(1).await;
    nodes.run_all().await;
    check_writable(&nodes, false).await;
    assert!(!is_expired || nodes.connect(1).await.last_reply("EXISTS lock").await == "0", "an expired key returned");
}

#[tokio::test]
async fn reads_go_on_when_one_write_fails_on_all_disks() {
    let mut nodes = prepare(3, &[]);
    if !nodes.cluster.enable_disk_faults_or_skip() {
        return;
    }
    nodes.run_all().await;
    write_keys(&nodes).await;
    let leader = nodes.healthy_leader(0).await;
    let mut redis = nodes.connect(leader).await;
    for id in nodes.cluster.ids() {
        nodes.cluster.fail_disk(id, Failing::Write(libc::EROFS)).unwrap();
    }
    // The leader's disk fails before a heartbeat has told it about the others.
    let reply = redis.last_reply("SET after 1").await;
    assert!(reply.starts_with('-'), "{reply}");
    for id in nodes.cluster.ids() {
        until_reply(&nodes, id, "GET large", "old").await;
    }
    nodes.cluster.stop_all(Signal::KILL);
}
