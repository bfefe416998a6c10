//! Small changes to large values in a transactional bucket: paged strings, and deltas in the log.

use kv_test_support::nodes::Nodes;
use kv_test_support::powerloss::{self, PowerLoss, Skip};
use kv_test_support::programs::Release;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;
use kv_test_support::skip::skip;
use kv_wire::handshake::VERSIONS;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::modules::until_enabled;

/// `K` is a key, `N` an offset near the border of a page, `B` such an offset in bits, and `V` a value.
const COMMANDS: &str = "SET K V; APPEND K V; APPEND K x; SETRANGE K N V; SETRANGE K N xyz; GETRANGE K N N; STRLEN K;
    SETBIT K B 1; SETBIT K B 0; GETBIT K B; BITCOUNT K B B BIT; BITPOS K 1 N; BITPOS K 0 B B BIT; GET K; INCR K;
    BITFIELD K INCRBY i61 B 77 GET u9 B SET u33 B 5; EXPIREAT K 4000000000; GETEX K PERSIST; EXPIRETIME K; TYPE K;
    RENAME K K; COPY K K REPLACE; BITOP XOR K K K; SET K V KEEPTTL GET; GETDEL K; SADD set N N N; SREM set N; MGET K K";

fn random_command(rng: &mut StdRng) -> String {
    let templates = Vec::from_iter(COMMANDS.split(';'));
    let words = templates.choose(rng).unwrap().split_whitespace().map(|word| {
        let offset = [4, 2048, 8192, 65_536].choose(rng).unwrap() * rng.random_range(1..4) + rng.random_range(0..8) - 4;
        match word {
            "K" => format!("key{}", rng.random_range(0..3)),
            "N" => offset.to_string(),
            "B" => (8 * offset + rng.random_range(0..8)).to_string(),
            "V" => rng.random::<u64>().to_string().repeat(offset / 8 + 1)[..offset / 2 + 1].into(),
            word => word.into(),
        }
    });
    Vec::from_iter(words).join(" ")
}

async fn compare(kv: &mut Redis, oracle: &mut Redis, commands: &[String]) {
    let found = kv.pipeline(commands).await;
    for ((command, expected), found) in commands.iter().zip(oracle.pipeline(commands).await).zip(found) {
        assert!(
            found == expected,
            "{command:.80}: {:.200} instead of {:.200}",
            found.to_string(),
            expected.to_string()
        );
    }
}

async fn run_random(nodes: &Nodes, oracle: &mut Redis, rounds: usize, rng: &mut StdRng) {
    let mut kv = nodes.connect(nodes.healthy_leader(0).await).await;
    for round in 0..rounds {
        let mut commands = Vec::from_iter((0..10).map(|_| random_command(rng)));
        if round % 3 == 0 {
            commands = [vec!["MULTI".into()], commands, vec!["EXEC".into()]].concat();
        }
        compare(&mut kv, oracle, &commands).await;
    }
}

/// A replica that meets a wrong page leaves the read to the leader, and logs its damage.
async fn compare_replicas(nodes: &Nodes, oracle: &mut Redis) {
    nodes.healthy_leader(0).await;
    for id in 1..=3 {
        let mut kv = nodes.connect(id).await;
        kv.expect("KV.QUORUM W 3; SET barrier 1; KV.QUORUM R 1", "OK").await;
        compare(&mut kv, oracle, &["MGET key0 key1 key2", "SORT_RO set", "LRANGE list 0 -1"].map(String::from)).await;
    }
}

#[tokio::test]
async fn large_strings_match_redis_beside_and_after_the_previous_release() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let Some(released) = Release::PREVIOUS.require("kv-server") else { return };
    let mut oracle = Redis::connect(&redis.address).await;
    let rng = &mut StdRng::seed_from_u64(super::seed());
    let mut nodes = Nodes::start_mixed(&[3], &released).await;
    let client = nodes.cluster.patient_client().await;
    client.set_bucket("default", [("transactions", "true")]).await.unwrap();
    run_random(&nodes, &mut oracle, 115, rng).await;
    compare_replicas(&nodes, &mut oracle).await;

    nodes.cluster.stop(3).await;
    nodes.run_all().await;
    until_enabled(&nodes, VERSIONS.1).await;
    run_random(&nodes, &mut oracle, 115, rng).await;
    compare_replicas(&nodes, &mut oracle).await;

    nodes.connect(1).await.expect("SETRANGE native 70000 x; SETRANGE native 0 y", "70001").await;
    let read = client.get("native").await.unwrap();
    assert!(read.values[0].bytes == [&b"y"[..], &vec![0; 69_999], b"x"].concat());
    assert!((1..=3).all(|id| !nodes.cluster.log(id).contains("damaged")));
}

#[tokio::test]
async fn a_power_loss_during_checkpoints_loses_no_change() {
    let Some(redis) = RedisServer::start_newer().await else { return };
    let library = match PowerLoss::build() {
        Ok(library) => library,
        Err(Skip(why)) => return skip(&why),
    };
    let mut oracle = Redis::connect(&redis.address).await;
    let rng = &mut StdRng::seed_from_u64(super::seed());
    let mut nodes = Nodes::prepare(3, "");
    for id in 1..=3 {
        // With so little memory, one checkpoint follows another.
        kv_test_support::files::replace(&nodes.cluster.config(id), "sync = \"never\"", "cache_bytes = 8388608");
    }
    let root = nodes.cluster.root();
    let shadow = nodes.cluster.path("shadow");
    nodes.cluster.environment = library.environment(&root, &shadow).unwrap().into();
    let mut nodes = nodes.run_transactional(&[0]).await;
    for _ in 0..4 {
        let mut kv = nodes.connect(1).await;
        for step in 0..rng.random_range(70..140) {
            let filler = format!("SET filler{step} {}", rng.random::<u32>().to_string().repeat(3000));
            compare(&mut kv, &mut oracle, &[random_command(rng), format!("LPUSH list {step:050}"), filler]).await;
        }
        nodes.cluster.kill(&[1, 2, 3]);
        powerloss::cut(&root, &shadow).expect("the library can follow every write");
        nodes.run_all().await;
        compare_replicas(&nodes, &mut oracle).await;
    }
    assert!((1..=3).all(|id| !nodes.cluster.log(id).contains("damaged")));
}
