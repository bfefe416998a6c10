//! Redis 8.8 and KV take turns in one directory. A second Redis, which gets every write and never stops, is the model.

use std::time::Duration;

use kv_test_support::programs::named_by;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::{Reply, leaves};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

const SWAPS: usize = 10;
const KEYS: u32 = 3;
/// `#` stands for the number of a key, and `?` for a number that no earlier command has had.
const WRITES: [&str; 21] = [
    "SELECT 0",
    "SELECT 1",
    "SET string# ?",
    "APPEND string# ?",
    "DEL string#",
    "MOVE string# 1",
    "PEXPIREAT string# 400000000000#",
    "PERSIST string#",
    "RPUSH list# ? ?",
    "LPOP list#",
    "SADD set# ?",
    "ZINCRBY zset# ? member",
    "HSET hash# field# ? other ?",
    "HPEXPIREAT hash# 400000000000# FIELDS 1 other",
    "XADD stream# ?-1 field ?",
    "XGROUP CREATE stream# group 0 MKSTREAM",
    "XREADGROUP GROUP group reader COUNT 1 STREAMS stream# >",
    "PFADD counter# ?",
    "SETBIT bits# ? 1",
    "EVAL \"redis.call('rpush', 'list#', ?) redis.call('sadd', 'set#', ?)\" 0",
    "FUNCTION LOAD REPLACE \"#!lua name=library\nredis.register_function('version', function() return ? end)\"",
];
const READS: [&str; 13] = [
    "GET string#",
    "PEXPIRETIME string#",
    "LRANGE list# 0 -1",
    "SORT set#",
    "ZRANGE zset# 0 -1 WITHSCORES",
    "HMGET hash# field# other",
    "HPEXPIRETIME hash# FIELDS 1 other",
    "XRANGE stream# - +",
    "XPENDING stream# group",
    "PFCOUNT counter#",
    "BITCOUNT bits#",
    "DBSIZE",
    "FCALL version 0",
];

struct Swaps {
    server: Server,
    model: Redis,
    rng: SmallRng,
    writes: u32,
}

impl Swaps {
    async fn write(&mut self, redis: &mut Redis) {
        let mut commands = vec!["SELECT 0".to_owned()];
        for _ in 0..60 {
            self.writes += 1;
            let key = self.rng.random_range(0..KEYS).to_string();
            let command = WRITES.choose(&mut self.rng).unwrap().replace('?', &self.writes.to_string());
            commands.push(if command.starts_with("FUNCTION") { command } else { command.replace('#', &key) });
        }
        redis.ask_all(&commands).await.unwrap();
        self.model.ask_all(&commands).await.unwrap();
    }

    async fn compare(&mut self, redis: &mut Redis, step: &str) {
        let reads = (0..KEYS).flat_map(|key| READS.map(|read| read.replace('#', &key.to_string())));
        let reads = Vec::from_iter(reads);
        let commands = [&["SELECT 0".into()], &reads[..], &["SELECT 1".into()], &reads[..]].concat();
        let actual = redis.ask_all(&commands).await.unwrap();
        let expected = self.model.ask_all(&commands).await.unwrap();
        for (command, (actual, expected)) in commands.iter().zip(actual.iter().zip(&expected)) {
            if !matches!((actual, expected), (Reply::Error(_), Reply::Error(_))) {
                assert_eq!(leaves(actual), leaves(expected), "{step}: {command}");
            }
        }
    }

    /// Any moment is a valid one, so the test does not depend on the timing.
    async fn kill_within(&mut self, time: Duration) {
        tokio::time::sleep(time.mul_f64(self.rng.random())).await;
        self.server.process = None;
    }
}

async fn swap_back_and_forth(options: &str, seed: u64) {
    let Some(program) = named_by("KV_REDIS_8") else { return };
    let model = RedisServer::start_named("KV_REDIS_8").await.unwrap();
    let rng = SmallRng::seed_from_u64(seed);
    let mut swaps = Swaps { server: Server::new(), model: Redis::connect(&model.address).await, rng, writes: 0 };
    let mut start_time = Duration::from_millis(500);
    for swap in 0..SWAPS {
        let mut redis = swaps.server.hand_to_redis(&program, options).await;
        swaps.compare(&mut redis, &format!("Redis in swap {swap}")).await;
        swaps.write(&mut redis).await;
        assert!(swaps.server.shut_down("SHUTDOWN").await);

        if swaps.rng.random() {
            swaps.server.process = Some(Process(swaps.server.command(options).spawn().unwrap()));
            swaps.kill_within(start_time).await;
        }
        let began = std::time::Instant::now();
        let mut redis = swaps.server.start(options).await;
        start_time = began.elapsed();
        swaps.compare(&mut redis, &format!("KV in swap {swap}")).await;
        swaps.write(&mut redis).await;
        if swaps.rng.random() {
            let began = std::time::Instant::now();
            redis.expect("SAVE", "OK").await;
            let save_time = began.elapsed();
            swaps.write(&mut redis).await;
            redis.expect("BGSAVE", "Background saving started").await;
            swaps.kill_within(save_time).await;
            let mut redis = swaps.server.start(options).await;
            swaps.compare(&mut redis, &format!("KV after a kill in swap {swap}")).await;
        }
        let needs_dump = !options.contains("appendonly yes") || swaps.rng.random();
        assert!(swaps.server.shut_down(if needs_dump { "SHUTDOWN" } else { "SHUTDOWN NOSAVE" }).await);
    }
    let mut redis = swaps.server.hand_to_redis(&program, options).await;
    swaps.compare(&mut redis, "Redis at the end").await;
}

#[tokio::test]
async fn ten_swaps_with_a_dump_lose_nothing() {
    swap_back_and_forth(OPTIONS, 1).await;
}

#[tokio::test]
async fn ten_swaps_with_an_aof_lose_nothing() {
    swap_back_and_forth("--databases 2 --appendonly yes", 2).await;
}
