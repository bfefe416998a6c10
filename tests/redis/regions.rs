//! Local quorums, on two nodes in each of three zones. Nodes 1 and 4 are in the zone `east`.

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use futures_util::future::join_all;
use kv::client::{Client, Locality};
use kv_core::id::NodeId;
use kv_test_support::http::Http;
use kv_test_support::nodes::Nodes;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::resp::Redis;
use kv_test_support::wait::{until, until_ok, until_true};
use kv_testing::wan::{Conditions, Wan};
use kv_wire::report::{Inspect, Inspection, ZoneLink};
use kv_wire::tree::{TreeAnswer, TreeRequest};

const ZONES: [&str; 3] = ["east", "west", "south"];
const ROUND_TRIP: Duration = Duration::from_millis(40);
/// Database 0 has local quorums. Database 1 only merges.
const BUCKETS: &str =
    "[buckets.default]\ncollections = \"merge\"\nlocality = \"zone\"\n[buckets.db1]\nlocality = \"cluster\"\n";

struct Regions {
    cluster: Cluster,
    wan: Wan,
}

impl Regions {
    async fn start() -> Regions {
        let setup = Nodes::setup(6, "[timing]\npeer_timeout_ms = 3000\nrequest_timeout_ms = 20000\n");
        let mut cluster = Cluster::prepare(Setup { zones: &ZONES, buckets: BUCKETS, relayed: true, ..setup });
        let wan = Wan::new(cluster.relays().clone(), Conditions { round_trip: ROUND_TRIP, ..Conditions::default() });
        cluster.run_all().await;
        Regions { cluster, wan }
    }

    async fn connect(&self, id: u32) -> Redis {
        until_ok("the node listens", async || Redis::dial(&self.cluster.redis_addresses[&id]).await).await
    }

    async fn until_links(&self, ids: &[u32], holds: impl Fn(&ZoneLink) -> bool) {
        let client = self.cluster.patient_client().await;
        for id in ids {
            until_ok("the node reports that of both other zones", async || {
                let report = client.inspect(NodeId(*id), Inspect::Stats).await;
                let Ok(Inspection::Stats(stats)) = report else { return Err(format!("{report:?}")) };
                let links = stats.zones;
                if links.len() == 2 && links.iter().all(&holds) { Ok(()) } else { Err(format!("{links:?}")) }
            })
            .await;
        }
    }

    async fn until_converged(&self) {
        let is_current =
            |link: &ZoneLink| link.lag_ms == 0 && link.round_trip_us >= Some(ROUND_TRIP.as_micros() as u64);
        self.until_links(&self.cluster.ids(), is_current).await;
    }
}

fn words(pattern: &str, count: u32) -> String {
    Vec::from_iter((0..count).map(|number| pattern.replace('#', &number.to_string()))).join(" ")
}

/// Nothing crosses the cut, so every reply proves that its request needed no other zone.
#[tokio::test]
async fn an_isolated_zone_serves_every_interface_and_converges() {
    let regions = Regions::start().await;
    let (mut east, mut neighbor, mut west) =
        (regions.connect(1).await, regions.connect(4).await, regions.connect(2).await);
    east.expect(&format!("HSET hash {}", words("f# #", 3000)), "3000").await;
    east.expect(&format!("ZADD scores {}", words("# m#", 3000)), "3000").await;
    east.expect(&format!("SADD deleted {}; WAIT 5 0", words("m#", 3000)), "5").await;
    east.expect("RPUSH list a", "1").await;
    let slots = west.last_reply("CLUSTER NODES").await;
    let is_listed = |address| slots.contains(&format!("{address}@"));
    assert!(regions.cluster.redis_addresses.values().map(is_listed).eq([false, true, false].repeat(2)), "{slots:?}");

    regions.wan.change(|conditions| conditions.isolated = Some("east".into()));
    east.expect("SET s 1; GET s; DEL s; SET s 2 EX 100; INCR s; DEL s; SET s 3; GET s", "3").await;
    east.expect("HINCRBY hash f1 10; HDEL hash f2; ZINCRBY scores 5000 m1; DEL deleted; INCRBY n 5", "5").await;
    east.expect("WAIT 5 100", "1").await;
    neighbor.expect("HMGET hash f1 f2", "[11, nil]").await;
    neighbor.expect("LRANGE list 0 -1", "[a]").await;
    assert_eq!(neighbor.sorted("KEYS *").await, ["hash", "list", "n", "s", "scores"]);
    west.expect("HINCRBY hash f1 100; ZREM scores m2999; SADD deleted new; INCR n; GET s", "nil").await;

    neighbor.expect("SELECT 1; KV.QUORUM LOCALITY ZONE; SADD override a; SCARD override", "1").await;
    neighbor.expect("KV.QUORUM LOCALITY NEAR", "-ERR 'near' is not a locality").await;
    let servers = regions.cluster.addresses.values();
    let client =
        Client::builder().servers(servers).zone("east").timeout(Duration::from_secs(20)).connect().await.unwrap();
    for key in ["a", "b", "c", "d"] {
        client.put(key, "native").bucket("db1").locality(Locality::Zone).await.unwrap();
        neighbor.expect(&format!("GET {key}"), "native").await;
    }
    let http = Http(regions.cluster.http_addresses[&1].clone());
    assert_eq!(http.get("/buckets/db1/keys/a?locality=zone").await.status, 200);
    assert_eq!(http.get("/buckets/db1/keys/a?locality=zone&n_val=2").await.status, 400);
    let arguments = ["--servers", regions.cluster.address(4), "read", "a", "--bucket", "db1", "--locality", "zone"];
    let read = Command::new(env!("CARGO_BIN_EXE_kv-cli")).args(arguments).output().unwrap();
    assert_eq!(read.stdout.trim_ascii(), b"native", "{read:?}");

    east.expect(&format!("MSET {}", words("k# #", 200)), "OK").await;
    regions.until_links(&[1, 4], |link| link.round_trip_us.is_none() && link.lag_ms > 0).await;
    until_true("the isolated node is ready", async || http.get("/health/ready").await.status == 200).await;
    let metrics = http.get("/metrics").await;
    let gauges = |name| {
        metrics
            .text()
            .lines()
            .filter(move |line| line.starts_with(name))
            .map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
    };
    assert!(gauges("kv_zone_reachable{").eq([0.0; 2]));
    assert_eq!(gauges("kv_zone_replication_lag_seconds{").filter(|lag| *lag > 0.0).count(), 2);
    for refused in ["SET lock 1 NX", "RPUSH list b", "DEL list", "KV.QUORUM LOCALITY CLUSTER; GET s"] {
        east.expect(refused, "-").await;
    }

    regions.wan.change(|conditions| conditions.isolated = None);
    regions.until_converged().await;
    for id in 1..=3 {
        let mut redis = regions.connect(id).await;
        redis.expect("MGET s n k199", "[3, 6, 199]").await;
        redis.expect("HMGET hash f1 f2", "[111, nil]").await;
        redis.expect("ZRANGE scores -2 -1", "[m2998, m1]").await;
        redis.expect("SMEMBERS deleted", "[new]").await;
        redis.expect("SELECT 1; KV.QUORUM LOCALITY ZONE; SMEMBERS override", "[a]").await;
    }
}

#[tokio::test]
async fn exclusive_commands_see_local_writes_and_a_zone_survives_its_node() {
    let mut regions = Regions::start().await;
    let mut first = regions.connect(1).await;
    first.expect(&format!("SADD busy {}", words("m#", 3000)), "3000").await;
    let exclusive = join_all((1..=3).map(async |id| {
        let mut redis = regions.connect(id).await;
        redis.expect(&format!("SET s{id} a; APPEND s{id} b; EXPIRE s{id} 100; GET s{id}"), "ab").await;
        redis.expect(&format!("RPUSH l{id} a; DEL l{id}; EXISTS l{id}"), "0").await;
        redis.expect(&format!("SADD t{id} a; SPOP t{id}"), "a").await;
        redis.expect(&format!("INCR w{id}; WATCH w{id}; GET w{id}; MULTI; INCR w{id}; EXEC"), "[2]").await;
        let count = redis.sorted("SPOP busy 2").await.len();
        assert!(count == 2 && redis.sorted("SMEMBERS busy").await.len() >= 2994);
        redis.last_reply("SET lock 1 NX").await
    }));
    let writers = join_all((4..=6).map(async |id| {
        let mut redis = regions.connect(id).await;
        for number in 0..u32::MAX {
            redis.expect(&format!("SADD busy {id}-{number}"), "1").await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }));
    tokio::select! {
        locks = exclusive => assert_eq!(locks.iter().filter(|reply| *reply == "OK").count(), 1, "{locks:?}"),
        _ = writers => unreachable!("they never stop"),
    }

    let writes = [0; 3].map(Cell::new);
    let setters = join_all((4..=6).zip(&writes).map(async |(id, count)| {
        let mut redis = regions.connect(id).await;
        while writes.iter().any(|count| count.get() < 20) {
            redis.expect("SET contended x", "OK").await;
            count.set(count.get() + 1);
        }
    }));
    // The update may lose to the setters until they stop, which they do only if it holds up none of them.
    let (_, appended) = tokio::join!(setters, first.last_reply("APPEND contended y"));
    assert!(!appended.contains("timed out"), "{appended}");

    first.expect("KV.QUORUM R 1 W 1", "OK").await;
    for number in 0..60 {
        first.expect(&format!("SADD own{} {number}", number % 8), "1").await;
        first.expect(&format!("SISMEMBER own{} {number}", number % 8), "1").await;
    }

    regions.cluster.kill(&[4]);
    let client = regions.cluster.patient_client().await;
    until("node 1 has lost its neighbor", async || match client.inspect(NodeId(1), Inspect::Status).await {
        Ok(Inspection::Status(status)) => status.peers.iter().find(|peer| !peer.up).map(drop),
        _ => None,
    })
    .await;
    first.expect("KV.QUORUM SLOPPY; SET alone 1", "OK").await;
    first.expect("SADD busy alone", "1").await;
    regions.cluster.run_all().await;
    regions.until_converged().await;
    let members = first.sorted("SMEMBERS busy").await;
    for id in 2..=6 {
        assert!(regions.connect(id).await.sorted("SMEMBERS busy").await == members, "node {id}");
    }
}

#[tokio::test]
async fn the_cluster_continues_without_a_destroyed_region() {
    let mut regions = Regions::start().await;
    let (mut south, mut east) = (regions.connect(3).await, regions.connect(1).await);
    south.expect(&format!("SADD set {}; SET string 1; WAIT 5 0", words("m#", 3000)), "5").await;
    regions.cluster.kill(&[3, 6]);
    let client = regions.cluster.patient_client().await;
    until_true("their sessions have expired", async || {
        let live = client.tree(TreeRequest::List { path: "/kv/live".into(), recursive: false, sync: true }).await;
        matches!(live, Ok(TreeAnswer::Listing { names, .. }) if names.len() == 4)
    })
    .await;
    for step in
        ["remove 3", "remove 6", "replication 4", "commit --force --yes", "forget 3 --yes", "forget 6 --yes", "watch"]
    {
        regions.cluster.cli(&format!("cluster {step}")).unwrap();
    }
    east.expect("KV.QUORUM STRICT R all W all; APPEND string 2; GET string", "12").await;
    east.expect("SCARD set", "3000").await;
}
