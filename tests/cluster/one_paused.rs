//! One of three nodes stops responding without closing its connections, and later resumes.

use std::time::{Duration, Instant};

use kv::client::Client;
use kv_config::Timing;
use kv_test_support::inspection::{counter, status, versions};
use kv_test_support::native::Native;
use kv_test_support::process::Cluster;
use kv_test_support::wait::{patient, until_true};
use tokio::task::JoinSet;

const KEYS: usize = 50;
/// Concurrent readers on each of the two running nodes.
const READERS: usize = 4;
/// The time allowed for a read beyond the hedge delay, on a busy machine. Their sum is below the one second after which
/// a node is marked down, which an unhedged read would wait for.
const MARGIN: Duration = Duration::from_millis(600);
/// The default of `Builder::dead_after`: how long a client waits for a silent node.
const DEAD_AFTER: Duration = Duration::from_secs(1);

fn key(i: usize) -> String {
    format!("key-{}", i % KEYS)
}

/// Reads through one node at r = 2 for `time`, checking each value. Returns the latencies.
async fn read_for(address: String, value: &'static str, time: Duration) -> Vec<Duration> {
    let mut node = Native::connect(&address).await;
    let (start, mut took) = (Instant::now(), vec![]);
    while start.elapsed() < time {
        let asked = Instant::now();
        let (values, _) = node.get(&key(took.len()), 2).await.unwrap();
        took.push(asked.elapsed());
        assert_eq!(values, [value]);
    }
    took
}

async fn read_at_both(cluster: &Cluster, time: Duration) -> Vec<Duration> {
    let mut readers = JoinSet::new();
    for reader in 0..2 * READERS {
        let address = cluster.address(reader as u32 % 2 + 1).to_string();
        readers.spawn(read_for(address, "before", time));
    }
    let mut took = readers.join_all().await.concat();
    took.sort();
    took
}

fn figures(took: &[Duration]) -> String {
    let at = |quantile: f64| took[((took.len() - 1) as f64 * quantile) as usize];
    format!("{} reads, p50 {:?}, p99 {:?}, longest {:?}", took.len(), at(0.5), at(0.99), took[took.len() - 1])
}

#[tokio::test]
async fn reads_wait_no_longer_than_the_hedge_and_repair_it_afterwards() {
    let mut cluster = Cluster::start().await;
    let client = cluster.default_client().await;
    let pairs = (0..KEYS).map(|i| (key(i), "before"));
    client.multi_put(pairs).await.into_iter().for_each(|written| assert!(written.is_ok(), "{written:?}"));

    println!("all awake:   {}", figures(&read_at_both(&cluster, Duration::from_secs(1)).await));
    let hedges_before = hedges(&client).await;
    cluster.pause(3);
    // Read for longer than failure detection takes, to cover the switch from hedging to skipping the node.
    let took = read_at_both(&cluster, Duration::from_secs(3)).await;
    let hedges = hedges(&client).await - hedges_before;
    println!("one asleep:  {}, {hedges} hedged", figures(&took));
    let bound = hedge_max() + patient(MARGIN);
    assert!(took[took.len() - 1] <= bound, "longer than {bound:?}: {}", figures(&took));
    assert!(hedges > 0, "the paused node was never asked, so nothing was shown");

    until_true("the others know that node 3 is down", async || {
        let mut down = 0;
        for id in [1, 2] {
            down += status(&client, id).await.peers.iter().filter(|peer| peer.node.0 == 3 && !peer.up).count();
        }
        down == 2
    })
    .await;
    // Bypass the client, which would send the first write to the paused node.
    let mut awake = Native::connect(cluster.address(1)).await;
    for i in 0..KEYS {
        let (_, context) = awake.get(&key(i), 2).await.unwrap();
        awake.put(&key(i), "meanwhile", context, 2).await.unwrap();
    }
    cluster.resume(3);
    cluster.wait_until_linked().await;
    let behind = behind(&client).await;
    assert!(behind > 0, "it missed nothing");

    // Read through the resumed node only. With r = 2, it must ask one other node.
    let mut resumed = Native::connect(cluster.address(3)).await;
    for i in 0..KEYS {
        assert_eq!(resumed.get(&key(i), 2).await.unwrap().0, ["meanwhile"]);
    }
    until_true("the owners of each key hold one version", async || self::behind(&client).await == 0).await;
    println!("{behind} of {KEYS} keys were behind and are repaired");
}

/// Unlike a node, a client must also detect that its own coordinator is unresponsive.
#[tokio::test]
async fn a_client_turns_away_from_it() {
    let mut cluster = Cluster::start().await;
    let client = cluster.default_client().await;
    for i in 0..KEYS {
        client.put(key(i), "before").w(3).await.unwrap();
    }
    cluster.pause(3);
    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        let client = client.clone();
        readers.spawn(async move {
            let (start, mut took) = (Instant::now(), vec![]);
            while start.elapsed() < 3 * DEAD_AFTER {
                let asked = Instant::now();
                let read = client.get(key(took.len())).r(2).await.unwrap();
                assert_eq!(read.value().unwrap(), "before");
                took.push(asked.elapsed());
            }
            took
        });
    }
    let readers = readers.join_all().await;
    let mut all = readers.concat();
    all.sort();
    println!("by a client: {}", figures(&all));
    assert!(all[all.len() - 1] <= DEAD_AFTER + patient(MARGIN), "{}", figures(&all));
    // A reader waits for the paused node at most once, until the client marks it dead.
    for took in readers {
        let over = took.iter().filter(|took| **took > hedge_max() + patient(MARGIN)).count();
        assert!(over <= 1, "one reader waited for it {over} times");
    }
}

fn hedge_max() -> Duration {
    Duration::from_millis(Timing::default().hedge_max_ms)
}

async fn hedges(client: &Client) -> u64 {
    counter(client, 1, "hedges").await + counter(client, 2, "hedges").await
}

/// Counts the keys whose primaries have different versions.
async fn behind(client: &Client) -> usize {
    let mut behind = 0;
    for i in 0..KEYS {
        behind += usize::from(versions(client, &key(i)).await.len() > 1);
    }
    behind
}
