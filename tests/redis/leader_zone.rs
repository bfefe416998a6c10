//! A transactional bucket with six replicas in three distant zones.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use kv::client::Client;
use kv::testing::free_addresses;
use kv_test_support::nodes::TIMING;
use kv_test_support::process::{Cluster, Setup, Site};
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_ok;

use crate::redis::slow_links::Link;

/// The zone of each node, and the round trip to it in milliseconds. The last one always lags behind a majority.
const NODES: [(&str, u64); 6] = [("A", 80), ("A", 80), ("B", 80), ("B", 80), ("C", 80), ("C", 300)];

/// Returns the cluster and the Redis address of node 5.
async fn start() -> (Cluster, String) {
    let (mut free, mut sites) = (free_addresses(NODES.len() + 1).unwrap(), BTreeMap::new());
    for (id, (_, round_trip_ms)) in (1..).zip(NODES) {
        let (link, listen) =
            (Link { delay: Duration::from_millis(round_trip_ms / 2), bytes_per_s: 1e9 }, free.remove(0));
        let address = link.relay_to(listen.clone(), Default::default()).await;
        sites.insert(id, Site { listen, address, namespace: None });
    }
    let (own, coordination) = (TIMING.into(), "session_timeout_ms = 10000\n".into());
    let mut cluster = Cluster::prepare(Setup {
        nodes: 6,
        own,
        sync: "never",
        coordination,
        partitions: 4,
        sites,
        ..Setup::default()
    });
    let path = cluster.path("cluster.toml");
    let mut shared = fs::read_to_string(&path).unwrap().replace("replication = 3", "replication = 6");
    for (id, (zone, _)) in (1..).zip(NODES) {
        shared = shared.replace(&format!("id = {id}\n"), &format!("id = {id}\nzone = '{zone}'\n"));
    }
    fs::write(path, shared + "[buckets.default]\ntransactions = true\nleader_zone = 'A'\n").unwrap();
    let (path, address) = (cluster.config(5), free.remove(0));
    fs::write(&path, fs::read_to_string(&path).unwrap() + &format!("[resp]\nlisten = '{address}'\n")).unwrap();
    cluster.ids().into_iter().for_each(|id| cluster.run(id));
    (cluster, address)
}

/// Returns the leader and its term.
async fn until_led_from(zone: &str, voters: u32, address: &str) -> (u32, u32) {
    until_ok(&format!("zone {zone} leads {voters} voters"), async || {
        let mut redis = Redis::dial(address).await.map_err(|error| error.to_string())?;
        let info = redis.ask_all(&["INFO transactions"]).await.ok_or("disconnected")?[0].to_string();
        let field = |name| info.split([':', ',']).find_map(|field| field.strip_prefix(name)?.parse::<u32>().ok());
        let leader = field("leader=").filter(|id| *id > 0 && NODES[*id as usize - 1].0 == zone);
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
