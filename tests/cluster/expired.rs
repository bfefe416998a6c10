//! What expired keys cost, and how keys are counted.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use kv::client::{BlindWrite, Client};
use kv_test_support::assertions::assert_contains;
use kv_test_support::http::Http;
use kv_test_support::in_process;
use kv_test_support::inspection::{counter, locate};
use kv_test_support::process::{self, Setup};
use kv_test_support::programs::Process;
use kv_test_support::resp::{Redis, Reply};
use kv_test_support::skip::skip_part;
use kv_test_support::wait::{until_listening, until_ok, until_true};
use kv_testing::{Cluster, free_addresses};
use rand::Rng;

const PARTITIONS: u32 = 4;
const HOUR: Duration = Duration::from_secs(3600);

/// Three nodes without background repair, with the Redis and HTTP addresses of the first.
async fn cluster() -> (Cluster, String, Http) {
    let (cluster, mut resp, [http, ..]) = in_process::start(|config| {
        config.cluster.partitions = PARTITIONS;
        config.node.arbiters = 2;
        config.node.anti_entropy.enabled = false;
    })
    .await;
    (cluster, resp.remove(0), http)
}

async fn set_all(redis: &mut Redis, prefix: &str, count: usize, options: &str) {
    let commands = Vec::from_iter((0..count).map(|number| format!("SET {prefix}{number} v {options}")));
    for chunk in commands.chunks(500) {
        let replies = redis.ask_all(chunk).await.unwrap();
        assert!(replies.iter().all(|reply| *reply == Reply::Status("OK".into())), "{replies:?}");
    }
}

/// The value of an unlabelled metric, or of one with its labels.
fn metric(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

async fn wait_for_metric(http: &Http, name: &str, expected: f64) {
    until_ok(name, async || match metric(http.get("/metrics").await.text(), name) {
        Some(value) if value == expected => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

async fn wait_for_reply(redis: &mut Redis, command: &str, expected: &str) {
    until_ok(command, async || {
        let reply = redis.ask(command).await;
        if reply.contains(expected) { Ok(()) } else { Err(reply) }
    })
    .await;
}

/// The sizes of the values that each replica stores for a key.
async fn stored_sizes(client: &Client, key: &str) -> Vec<Vec<u64>> {
    let held = locate(client, key).await.replicas.into_iter().filter_map(|replica| replica.holds.unwrap());
    held.map(|held| held.siblings.iter().filter_map(|sibling| sibling.bytes).collect()).collect()
}

/// Scrapes a node through redis_exporter; `None` if that is not installed.
async fn exported(redis: &str) -> Option<String> {
    let address = free_addresses(1).unwrap().remove(0);
    let mut command = Command::new("prometheus-redis-exporter");
    command.args(["-redis.addr", &format!("redis://{redis}"), "-web.listen-address", &address]);
    let _exporter = Process(command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().ok()?);
    until_listening(&address).await;
    Some(Http(address).get("/metrics").await.text().into())
}

#[tokio::test]
async fn counts_include_only_live_keys() {
    let (_cluster, address, http) = cluster().await;
    let mut redis = Redis::connect(&address).await;
    set_all(&mut redis, "permanent", 30, "").await;
    set_all(&mut redis, "session", 12, "EX 3600").await;
    assert_eq!(redis.ask("SELECT 2").await, "OK");
    set_all(&mut redis, "other", 5, "").await;
    assert_eq!(redis.ask("SELECT 0").await, "OK");
    let keyspace = r"db0:keys=42,expires=12\r\ndb2:keys=5,expires=0,avg_ttl=0\r\n";
    wait_for_reply(&mut redis, "INFO keyspace", keyspace).await;
    for command in ["GET permanent0", "GET session0", "GET missing"] {
        redis.ask(command).await;
    }
    let info = redis.ask("INFO").await;
    assert_contains(&info, &[keyspace, r"keyspace_hits:2\r", r"keyspace_misses:1\r", "uptime_in_seconds:"]);
    let served = http.get("/metrics").await;
    let names = ["kv_keys", "kv_keys_expiring", "kv_keyspace_hits_total", "kv_keyspace_misses_total"];
    assert_eq!(names.map(|name| metric(served.text(), name)), [47.0, 12.0, 2.0, 1.0].map(Some));
    match exported(&address).await {
        Some(text) => {
            let names = ["redis_up", r#"redis_db_keys{db="db0"}"#, r#"redis_db_keys_expiring{db="db0"}"#];
            assert_eq!(names.map(|name| metric(&text, name)), [1.0, 42.0, 12.0].map(Some), "{text}");
            assert!(metric(&text, "redis_uptime_in_seconds").is_some());
        }
        None => skip_part("prometheus-redis-exporter is not installed"),
    }

    // These have expired by the time of the count, but are still stored.
    wait_for_reply(&mut redis, "DBSIZE", "42").await;
    set_all(&mut redis, "cache", 100, "PX 100").await;
    wait_for_reply(&mut redis, "KEYS cache*", "[]").await;
    assert_eq!(redis.ask("DBSIZE").await, "42");
    assert_eq!(redis.ask("FLUSHDB").await, "OK");
    until_true("no key is counted", async || redis.ask("DBSIZE").await == "0").await;
    wait_for_metric(&http, "kv_expiring_values", 0.0).await;
    assert_eq!(redis.ask("DBSIZE").await, "0");
    assert!(!redis.ask("INFO keyspace").await.contains("db0"));

    let watched = redis.ask_all(&["WATCH absent", "MULTI", "DEL absent", "INFO keyspace", "EXEC"]).await.unwrap();
    assert!(watched[4].to_string().contains("db2:keys=5"), "{watched:?}");
}

#[tokio::test]
async fn only_expired_values_are_dropped_and_listings_skip_them() {
    let (cluster, address, http) = cluster().await;
    let (client, mut redis) = (cluster.client().await.unwrap(), Redis::connect(&address).await);
    let brief = Duration::from_millis(1500);
    for (key, other) in [("beside-permanent", None), ("beside-longer", Some(HOUR))] {
        let put = client.put(key, "stays").blind(BlindWrite::Sibling).w(3);
        if let Some(ttl) = other { put.ttl(ttl) } else { put }.await.unwrap();
        client.put(key, "expires soon").blind(BlindWrite::Sibling).ttl(brief).w(3).await.unwrap();
    }
    let renewals = ["SET persisted v PX 1500", "PERSIST persisted", "SET renewed v PX 1500", "EXPIRE renewed 3600"];
    assert_eq!(redis.ask_all(&renewals).await.unwrap()[3], Reply::Integer(1));
    // A stale replica keeps these values, which the others hide with a tombstone or a stripped value.
    for key in ["cache-deleted", "cache-expired"] {
        client.put(key, "stale").w(3).await.unwrap();
    }
    client.delete("cache-deleted").n(2).w(2).await.unwrap();
    client.put("cache-expired", "v").ttl(brief).n(2).w(2).await.unwrap();
    set_all(&mut redis, "cache", 1500, "PX 1500").await;

    wait_for_metric(&http, "kv_expiring_values", 2.0).await;
    for key in ["beside-permanent", "beside-longer"] {
        until_true(key, async || stored_sizes(&client, key).await == [[5], [5], [5]]).await;
        assert_eq!(client.get(key).r(3).await.unwrap().values.len(), 1);
    }
    assert_eq!(redis.ask("MGET persisted renewed cache0").await, r#"["v", "v", nil]"#);

    for server in cluster.servers() {
        let through = Client::connect([&server]).await.unwrap();
        assert_eq!(names(&through, "cache").await, [""; 0], "through {server}");
    }
    let before = counter(&client, 1, "list_pages").await;
    assert_eq!(redis.ask("SCAN 0 MATCH cache* COUNT 100").await, r#"["0", []]"#);
    assert!(counter(&client, 1, "list_pages").await - before <= u64::from(PARTITIONS), "tombstones fill no pages");

    // New values appear in the ranges that listings have learned to skip.
    for key in ["cache77", "cache77a"] {
        client.put(key, "v").w(3).await.unwrap();
    }
    assert_eq!(names(&client, "cache").await, ["cache77", "cache77a"]);
    client.delete("cache77").w(3).await.unwrap();
    assert_eq!(names(&client, "cache").await, ["cache77a"]);
}

async fn names(client: &Client, prefix: &str) -> Vec<String> {
    let (mut listing, mut names) = (client.keys("default").prefix(prefix), vec![]);
    while let Some(page) = listing.next_page().await.unwrap() {
        names.extend(page.items.iter().map(|name| String::from_utf8_lossy(name).into_owned()));
    }
    names.sort();
    names
}

fn bytes_outside_journals(path: &Path) -> u64 {
    if path.extension().is_some_and(|extension| extension == "jnl") {
        return 0;
    }
    let inner =
        std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| bytes_outside_journals(&entry.path()));
    path.metadata().map_or(0, |found| found.blocks() * 512) + inner.sum::<u64>()
}

#[tokio::test]
async fn an_idle_node_frees_the_space_of_expired_and_deleted_values_after_a_restart() {
    /// More megabytes than a memtable holds.
    const KEYS: usize = 60;
    let mut cluster = process::Cluster::start_with(Setup { nodes: 1, sync: "never", ..Setup::default() }).await;
    let (client, mut value) = (cluster.patient_client().await, vec![0; 1_000_000]);
    rand::rng().fill_bytes(&mut value);
    client.put("permanent", "v").await.unwrap();
    for number in 0..KEYS {
        let ttl = if number % 2 == 0 { Duration::from_secs(3) } else { HOUR };
        client.put(format!("key{number}"), value.clone()).ttl(ttl).await.unwrap();
    }
    cluster.kill(&[1]);
    cluster.run_all().await;
    let client = cluster.patient_client().await;
    for number in (1..KEYS).step_by(2) {
        client.delete(format!("key{number}")).await.unwrap();
    }
    until_ok("the TTLs have passed", async || match names(&client, "").await {
        names if names == ["permanent"] => Ok(()),
        names => Err(names.join(" ")),
    })
    .await;
    // The current journal stays, and so may garbage of less than 8 MiB.
    until_ok("the space is free", async || match bytes_outside_journals(&cluster.data(1)) {
        ..10_000_000 => Ok(()),
        bytes => Err(bytes),
    })
    .await;
    assert_eq!(names(&client, "").await, ["permanent"]);
}
