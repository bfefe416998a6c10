//! Tests of `kv::testing::Cluster`, the in-process cluster for application tests.

use kv::client::{ClientError, Failure};
use kv_core::id::NodeId;
use kv_test_support::http::Http;
use kv_test_support::resp::Redis;
use kv_testing::{Cluster, ClusterError, free_addresses};

#[tokio::test]
async fn a_node_stops_and_comes_back_with_its_data() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let client = cluster.client().await.unwrap();
    client.put("before", "1").w(3).await.unwrap();

    cluster.stop(NodeId(2)).await.unwrap();
    let refused = client.put("meanwhile", "2").w(3).strict().await.unwrap_err();
    let ClientError::Failure(Failure::QuorumNotMet { missing, .. }) = &refused else { panic!("{refused}") };
    assert_eq!(missing[..], [NodeId(2)]);
    client.put("meanwhile", "2").w(2).await.unwrap();

    cluster.restart(NodeId(2)).await.unwrap();
    for (key, value) in [("before", "1"), ("meanwhile", "2")] {
        let read = client.get(key).r(3).await.unwrap();
        assert_eq!((read.value().unwrap().as_ref(), read.replicas.len()), (value.as_bytes(), 3));
    }
}

#[tokio::test]
async fn a_node_that_does_not_start_says_why() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let listen = taken.local_addr().unwrap().to_string();
    let builder = Cluster::builder().nodes(1).configure(move |config| config.node.listen.clone_from(&listen));
    let Err(error @ ClusterError::Node { .. }) = builder.start().await else { panic!("it started") };
    assert!(error.to_string().contains("the port is in use"), "{error}");
}

#[tokio::test]
async fn what_cannot_be_done_is_refused() {
    let mut cluster = Cluster::start(1).await.unwrap();
    assert!(matches!(cluster.restart(NodeId(1)).await, Err(ClusterError::WrongState(_))));
    assert!(matches!(cluster.stop(NodeId(9)).await, Err(ClusterError::WrongState(_))));
    cluster.stop(NodeId(1)).await.unwrap();
    assert!(matches!(cluster.stop(NodeId(1)).await, Err(ClusterError::WrongState(_))));
}

/// `Config` has no field for these keys.
#[tokio::test]
async fn every_configuration_key_takes_effect() {
    let [resp, http] = free_addresses(2).unwrap().try_into().unwrap();
    let keys = [
        ("resp.listen", &*resp),
        ("http.listen", &*http),
        ("resp.advertise", "127.0.0.9:7777"),
        ("resp.master_names", r#"["jobs"]"#),
        ("resp.cluster_mode", "true"),
        ("storage.memory_bytes", "200000000"),
        ("buckets.cache.transactions", "true"),
        ("buckets.cache.leader_zone", "default"),
        ("buckets.cache.max_bytes", "1MB"),
        ("buckets.cache.eviction", "lru"),
        ("buckets.default.locality", "zone"),
    ];
    let builder = keys.into_iter().fold(Cluster::builder().nodes(1), |builder, (key, value)| builder.set(key, value));
    let builder = builder.configure(|config| config.cluster.buckets.get_mut("cache").unwrap().r = 1.into());
    let _cluster = builder.start().await.unwrap();

    let (mut redis, http) = (Redis::connect(&resp).await, Http(http));
    let masters = redis.ask("SENTINEL MASTERS").await;
    assert!(masters.contains("jobs") && masters.contains("7777"), "{masters}");
    assert!(redis.ask("INFO cluster").await.contains("cluster_enabled:1"));
    assert!(http.get("/metrics").await.text().contains("memory_budget_bytes 200000000"));
    let cache = http.get("/buckets/cache/props").await.json()["props"].take();
    let found = ["transactions", "leader_zone", "max_bytes", "eviction", "r"].map(|name| cache[name].to_string());
    assert_eq!(found.join(" "), r#"true "default" 1000000 "lru" 1"#);
    assert_eq!(http.get("/buckets/other/props").await.json()["props"]["locality"], "zone");
}

#[tokio::test]
async fn an_invalid_key_is_refused() {
    let Err(error) = Cluster::builder().set("storage.memory_byte", "1").start().await else { panic!("it started") };
    assert!(error.to_string().contains("storage.memory_byte: unknown field"), "{error}");
}
