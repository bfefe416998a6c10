//! Transactional buckets that evict keys to stay within `max_bytes`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kv_test_support::nodes::{GATEWAY, Nodes};
use kv_test_support::numbers::number;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::wait::until;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// The size of a key with its value.
const ENTRY_BYTES: u64 = 1024;
const PIPELINE: usize = 50;

/// Values are random, so that the disk cannot compress them.
fn set(key: &str, rng: &mut StdRng) -> String {
    let mut value = vec![0; ENTRY_BYTES as usize - key.len()];
    rng.fill_bytes(&mut value);
    value.iter_mut().for_each(|byte| *byte = b'a' + *byte % 26);
    format!("SET {key} {}", String::from_utf8(value).unwrap())
}

async fn write(redis: &mut Redis, commands: impl IntoIterator<Item = String>) {
    for some in Vec::from_iter(commands).chunks(PIPELINE) {
        redis.pipeline(some).await.iter().for_each(|reply| assert_eq!(reply.to_string(), "OK"));
    }
}

/// Reads the keys and writes the missing ones, whose number it returns.
async fn read_through(redis: &mut Redis, keys: &[String], rng: &mut StdRng) -> u64 {
    let replies = redis.pipeline(&Vec::from_iter(keys.iter().map(|key| format!("GET {key}")))).await;
    assert!(replies.iter().all(|reply| matches!(reply, Reply::Null | Reply::Bulk(_))));
    let missing = Vec::from_iter(keys.iter().zip(replies).filter(|(_, reply)| matches!(reply, Reply::Null)));
    write(redis, missing.iter().map(|(key, _)| set(key, rng))).await;
    missing.len() as u64
}

async fn key_count(redis: &mut Redis) -> u64 {
    redis.last_reply("DBSIZE").await.parse().unwrap()
}

fn disk_bytes(path: &Path) -> u64 {
    let children = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path()));
    fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512) + children.sum::<u64>()
}

#[tokio::test]
async fn a_cache_takes_twenty_times_its_size_and_hits_as_often_as_redis() {
    let Some(server) = RedisServer::start().await else { return };
    let (limit, nodes) =
        (number("KV_LIMIT_MIB").map_or(256 << 10, |mib| mib << 20), Nodes::start_transactional(&[0]).await);
    nodes.set_bucket("default", "max_bytes", &limit.to_string()).await;
    nodes.set_bucket("default", "eviction", "lru").await;
    let (kv, reference) = (&mut nodes.connect(GATEWAY).await, &mut Redis::connect(&server.address).await);
    let (capacity, rng) = (limit / ENTRY_BYTES, &mut StdRng::seed_from_u64(crate::redis::seed()));
    reference.expect("CONFIG SET maxmemory-policy allkeys-lru", "OK").await;

    // With a limit of 100 MiB, the quarters add up to 2 GiB.
    let (mut maxmemory, mut quarters) = (limit + (2 << 20), vec![]);
    for quarter in 1..=4 {
        let (mut rounds, mut misses, mut counts, mut disk) = (0, [0; 2], [0; 2], 0);
        while misses[0] < capacity * 512 / 100 {
            // Zipf's law over 100 times the capacity. Popular keys have neighbouring names.
            let mut draw = || format!("key:{:010}", (100.0 * capacity as f64).powf(rng.random()) as u64);
            let keys = [(); PIPELINE].map(|()| draw());
            misses[0] += read_through(kv, &keys, rng).await;
            misses[1] += read_through(reference, &keys, rng).await;
            let (own, theirs) = (key_count(kv).await, key_count(reference).await);
            assert!(own <= capacity + PIPELINE as u64 + capacity / 20, "{own} keys");
            // Redis also counts its overhead, so its limit is steered to the same number of keys.
            maxmemory = (maxmemory + own * ENTRY_BYTES / 16).saturating_sub(theirs * ENTRY_BYTES / 16);
            reference.expect(&format!("CONFIG SET maxmemory {maxmemory}"), "OK").await;
            if rounds % 100 == 0 {
                disk = (1..GATEWAY).map(|id| disk_bytes(&nodes.cluster.data(id))).fold(disk, u64::max);
            }
            (rounds, counts) = (rounds + 1, [counts[0] + own, counts[1] + theirs]);
        }
        let hits = misses.map(|misses| 100.0 - 100.0 * misses as f64 / (rounds * PIPELINE as u64) as f64);
        let counts = counts.map(|sum| sum / rounds);
        println!("quarter {quarter}: KV and Redis hit {hits:.1?}% with {counts:?} keys; disk peak {} MiB", disk >> 20);
        quarters.push((hits, counts, disk));
    }
    let ([own, theirs], counts, _) = quarters[3];
    assert!(own > theirs - 5.0 && counts.iter().all(|keys| keys.abs_diff(capacity) <= capacity / 10), "{quarters:?}");
    // A smaller run does not fill the storage engine's journals.
    if limit >= 100 << 20 {
        assert!(quarters[3].2 <= quarters[0].2.max(quarters[1].2) * 3 / 2, "{quarters:?}");
    }
}

#[tokio::test]
async fn eviction_follows_the_policy_and_is_announced() {
    let (mut nodes, rng) = (Nodes::start_transactional(&[0]).await, &mut StdRng::seed_from_u64(crate::redis::seed()));
    nodes.set_bucket("default", "max_bytes", "3KiB").await;
    nodes.set_bucket("default", "eviction", "ttl").await;
    let redis = &mut nodes.connect(GATEWAY).await;
    let (mut events, mut tracker) = (nodes.connect(GATEWAY).await, nodes.connect(GATEWAY).await);
    let id = tracker.last_reply("CLIENT ID").await;
    events.last_reply("CONFIG SET notify-keyspace-events Ee; SUBSCRIBE __keyevent@0__:evicted").await;
    tracker.last_reply("SUBSCRIBE __redis__:invalidate").await;
    write(redis, [set("late", rng) + " EX 3000", set("soon", rng) + " EX 2000", set("a", rng)]).await;
    redis.last_reply(&format!("CLIENT TRACKING ON REDIRECT {id}; GET soon")).await;
    for (key, ttl, evicted) in [("b", "", "soon"), ("sooner", " EX 1000", "sooner"), ("c", "", "late")] {
        write(redis, [set(key, rng) + ttl]).await;
        events.expect_next(&format!("[message, __keyevent@0__:evicted, {evicted}]")).await;
    }
    tracker.expect_next("[message, __redis__:invalidate, [soon]]").await;
    redis.expect("HSET fields f 1 g 2", "2").await;
    redis.expect("SET d 1", "-OOM").await;
    let metrics = nodes.http(GATEWAY).get("/metrics").await;
    assert!(metrics.text().contains("kv_transactional_evicted_keys_total{bucket=\"default\"} 3"));

    // A new leader shrinks an idle bucket, and keeps the oldest keys because they have been read.
    redis.expect("CLIENT TRACKING OFF; CONFIG SET notify-keyspace-events e; FLUSHDB", "OK").await;
    nodes.set_bucket("default", "max_bytes", "none").await;
    nodes.set_bucket("default", "eviction", "lru").await;
    write(redis, (0..1000).map(|number| set(&format!("{number:03}"), rng))).await;
    let leader = nodes.healthy_leader(0).await;
    nodes.cluster.stop(leader).await;
    let oldest = String::from_iter((0..100).map(|number| format!(" {number:03}")));
    redis.last_reply(&format!("MGET{oldest}")).await;
    nodes.run_all().await;
    nodes.set_bucket("default", "max_bytes", "400KiB").await;
    let has_shrunk = async || redis.last_reply("INFO transactions").await.contains("keys=400").then_some(());
    until("the bucket has shrunk", has_shrunk).await;
    redis.expect(&format!("EXISTS{oldest}"), "100").await;
}

#[tokio::test]
async fn inspecting_a_key_does_not_count_as_using_it() {
    let nodes = Nodes::start_single_transactional().await;
    nodes.set_bucket("default", "max_bytes", &(1000 * ENTRY_BYTES).to_string()).await;
    nodes.set_bucket("default", "eviction", "lru").await;
    let (redis, rng) = (&mut nodes.connect(1).await, &mut StdRng::seed_from_u64(crate::redis::seed()));
    write(redis, (0..100).map(|index| set(&format!("hot{index}"), rng))).await;
    write(redis, (0..800).map(|index| set(&format!("cold{index}"), rng))).await;
    redis.expect("CLIENT NO-TOUCH ON", "OK").await;
    redis.pipeline(&Vec::from_iter((0..100).map(|index| format!("TOUCH hot{index}")))).await;
    for command in ["STRLEN", "TTL", "EXISTS", "TYPE", "OBJECT ENCODING", "MEMORY USAGE", "WATCH"] {
        redis.pipeline(&Vec::from_iter((0..800).map(|index| format!("{command} cold{index}")))).await;
        redis.expect("CLIENT NO-TOUCH OFF", "OK").await;
    }
    write(redis, (0..400).map(|index| set(&format!("new{index}"), rng))).await;
    assert_eq!(redis.sorted("KEYS hot*").await.len(), 100);
}
