//! The caches, cursors and shared commits that make commands cheap must not change their results.

use std::collections::BTreeSet;

use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::Setup;
use kv_test_support::redis_server::RedisServer;
use kv_test_support::resp::Redis;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

async fn fsyncs(nodes: &Nodes) -> u64 {
    let metrics = nodes.http(1).get("/metrics").await;
    let count = metrics.text().lines().find_map(|line| line.strip_prefix("kv_syncs_total ")?.parse().ok());
    count.expect("the metric exists")
}

#[tokio::test]
async fn a_pipeline_serves_blocked_clients_in_order_without_an_fsync_for_each() {
    const WORKERS: u64 = 100;
    let buckets = "[buckets.default]\ntransactions = true\n";
    let mut nodes = Nodes::prepare_setup(Setup { buckets, sync: "always", ..Nodes::setup(1, TIMING) });
    nodes.run_all().await;
    let mut producer = nodes.connect(1).await;
    producer.expect("SET warm up", "OK").await;
    let mut workers = vec![];
    for _ in 0..WORKERS {
        workers.push(nodes.block(1, "BLPOP jobs 0").await);
    }
    // A node counts a client as blocked before the leader has its request.
    producer.expect("SET warm up", "OK").await;

    let before = fsyncs(&nodes).await;
    let pushes = Vec::from_iter((0..WORKERS).map(|job| format!("RPUSH jobs {job}")));
    for length in producer.pipeline(&pushes).await {
        assert_eq!(length.to_string(), "1", "a worker has taken the previous job");
    }
    let count = fsyncs(&nodes).await - before;
    assert!(count < WORKERS / 2, "{count} fsyncs");
    for (job, worker) in workers.iter_mut().enumerate() {
        worker.expect_next(&format!("[jobs, {job}]")).await;
    }
}

#[tokio::test]
async fn randomkey_reaches_every_key_that_exists() {
    const KEYS: usize = 1500;
    let nodes = Nodes::start_single_transactional().await;
    let mut redis = nodes.connect(1).await;
    redis.pipeline(&Vec::from_iter((0..2 * KEYS).map(|key| format!("SET {key} v")))).await;
    redis.pipeline(&["RANDOMKEY"; 1000]).await;
    redis.pipeline(&Vec::from_iter((KEYS..2 * KEYS).map(|key| format!("DEL {key}")))).await;

    let mut seen = BTreeSet::new();
    // Uniform picks would need 11 rounds on average.
    for _ in 0..200 {
        for name in redis.pipeline(&["RANDOMKEY"; 1000]).await {
            let key: usize = name.to_string().trim_matches('"').parse().unwrap();
            assert!(key < KEYS, "{key} was deleted");
            seen.insert(key);
        }
        if seen.len() == KEYS {
            break;
        }
    }
    assert_eq!(seen.len(), KEYS);
}

#[tokio::test]
async fn pfcount_follows_every_change_of_its_keys() {
    // `K` is a key, `E` some elements, and `M` enough of them for the dense encoding.
    const COMMANDS: &str = "PFADD K E; PFADD K E; PFADD K M; PFMERGE K K; DEL K; RENAME K K; COPY K K REPLACE;
        PFCOUNT K; PFCOUNT K; PFCOUNT K; PFCOUNT K; PFCOUNT K K; PFCOUNT K K";
    let Some(server) = RedisServer::start_newer().await else { return };
    let mut oracle = Redis::connect(&server.address).await;
    let nodes = Nodes::start_single_transactional().await;
    let mut kv = nodes.connect(1).await;
    let rng = &mut StdRng::seed_from_u64(super::seed());
    let templates = Vec::from_iter(COMMANDS.split(';'));
    let elements = |rng: &mut StdRng, count| Vec::from_iter((0..count).map(|_| rng.random::<u32>().to_string()));
    for round in 0..150 {
        let mut commands = vec![];
        for _ in 0..10 {
            let words = templates.choose(rng).unwrap().split_whitespace().flat_map(|word| match word {
                "K" => vec![format!("key{}", rng.random_range(0..3))],
                "E" => elements(rng, 3),
                "M" => elements(rng, 2500),
                word => vec![word.into()],
            });
            commands.push(Vec::from_iter(words).join(" "));
        }
        if round % 3 == 0 {
            commands = [vec!["MULTI".into()], commands, vec!["EXEC".into()]].concat();
        }
        assert_eq!(kv.pipeline(&commands).await, oracle.pipeline(&commands).await, "round {round}");
    }
}
