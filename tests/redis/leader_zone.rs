//! A transactional bucket with six replicas in three distant zones.

use std::cell::Cell;
use std::time::{Duration, Instant};

use kv::client::Client;
use kv_test_support::nodes::{Nodes, TIMING};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_ok;
use kv_testing::relay::{Link, Party};

/// The zone of each node.
const ZONES: [&str; 6] = ["A", "A", "B", "B", "C", "C"];

/// Returns the cluster and the Redis address of node 5.
async fn start() -> (Cluster, String) {
    let buckets = "[buckets.default]\ntransactions = true\nleader_zone = 'A'\n";
    let setup = Setup { partitions: 4, zones: &ZONES, buckets, relayed: true, ..Nodes::setup(6, TIMING) };
    let mut cluster = Cluster::prepare(setup);
    // A round trip takes 80 ms, but 300 ms to node 6, which therefore always lags behind a majority.
    cluster.relays().set_all(|_, to| Link::delayed(Duration::from_millis(if to == Party::Node(6) { 260 } else { 40 })));
    let address = cluster.redis_addresses[&5].clone();
    cluster.ids().into_iter().for_each(|id| cluster.run(id));
    (cluster, address)
}

/// Returns the leader and its term.
async fn until_led_from(zone: &str, voters: u32, address: &str) -> (u32, u32) {
    until_ok(&format!("zone {zone} leads {voters} voters"), async || {
        let mut redis = Redis::dial(address).await.map_err(|error| error.to_string())?;
        let info = redis.ask_all(&["INFO transactions"]).await.ok_or("disconnected")?[0].to_string();
        let field = |name| info.split([':', ',']).find_map(|field| field.strip_prefix(name)?.parse::<u32>().ok());
        let leader = field("leader=").filter(|id| *id > 0 && ZONES[*id as usize - 1] == zone);
        leader.zip(field("term=")).filter(|_| field("voters=") == Some(voters)).ok_or(info)
    })
    .await
}

#[tokio::test]
async fn the_leader_moves_to_its_zone_and_stays_there_without_errors() {
    let (mut cluster, address) = start().await;
    until_led_from("A", 6, &address).await;
    let (is_done, longest) = (Cell::new(false), Cell::new(Duration::ZERO));
    let load = async |key: u32| {
        let (mut redis, mut count) = (Redis::connect(&address).await, 0);
        while !is_done.get() {
            let began = Instant::now();
            count += 1;
            redis.expect(&format!("INCR {key}"), &count.to_string()).await;
            longest.set(longest.get().max(began.elapsed()));
        }
    };
    let changes = async {
        let patience = Duration::from_secs(20);
        let client = Client::builder().servers([cluster.address(5)]).timeout(patience).connect_timeout(patience);
        let client = client.dead_after(patience).connect().await.unwrap();
        client.set_bucket("default", [("leader_zone", "B")]).await.unwrap();
        let (leader, term) = until_led_from("B", 6, &address).await;

        cluster.stop(6).await;
        until_led_from("B", 5, &address).await;
        cluster.wipe(6);
        cluster.run(6);
        assert_eq!(until_led_from("B", 6, &address).await, (leader, term));
        println!("the longest request around the handover took {:?}", longest.take());

        cluster.kill(&[leader]);
        until_led_from("B", 5, &address).await;
        is_done.set(true);
    };
    tokio::join!(changes, load(1), load(2), load(3));
    println!("the longest request around the failover took {:?}", longest.take());
}
