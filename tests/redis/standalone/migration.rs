//! Directories of release 0.1.6, whose databases had separate limits, and which never wrote a dump.

use std::fs;

use kv_test_support::assertions::assert_contains;
use kv_test_support::programs::Release;
use kv_test_support::resp::Redis;
use kv_test_support::wait::until_true;
use kv_testing::free_addresses;

use super::Server;

const CACHE: &str = "--databases 2 --maxmemory-policy allkeys-lru --maxmemory";
/// Makes release 0.1.7 keep a directory as 0.1.6 did.
const OLD_MODE: &str = "--kv-behavior 0.1.6";
const FILL: &str = "SETRANGE a 8000 x; SELECT 1; SETRANGE a 8000 x";

#[tokio::test]
async fn outdated_files_move_aside_once() {
    let options = "--databases 1 --appendonly yes --kv-behavior redis";
    for behavior in [None, Some("0.1.6")] {
        let mut server = Server::new();
        server.start(options).await.expect("SET a old; SAVE; SET a new", "OK").await;
        server.process = None;
        let old = fs::read(server.path("dump.rdb")).unwrap();
        fs::remove_file(server.path("dump.kv/dumps.json")).unwrap();
        match behavior {
            Some(behavior) => fs::write(server.path("dump.kv/behavior"), behavior).unwrap(),
            None => fs::remove_file(server.path("dump.kv/behavior")).unwrap(),
        }

        let mut redis = server.start(options).await;
        assert!(!server.path("dump.rdb").exists());
        redis.expect("SAVE; GET a", "new").await;
        server.start(options).await.expect("GET a", "new").await;
        assert_ne!(fs::read(server.path("dump.rdb")).unwrap(), old);
        for kept in ["dump.rdb.before-kv", "appendonly.aof.before-kv"] {
            assert_eq!(fs::read(server.path(kept)).unwrap(), old);
        }
    }
}

#[tokio::test]
async fn separate_limits_of_the_previous_release_become_one_without_evictions() {
    let Some(program) = Release::PREVIOUS.require("kv-server") else { return };
    let mut server = Server { program: Some(program), ..Server::new() };
    server.start(&format!("{CACHE} 10kb {OLD_MODE}")).await.expect(FILL, "8001").await;
    server.process = None;
    server.program = None;
    let refusal = server.refusal(&format!("{CACHE} 10kb")).await + &server.log();
    assert_contains(&refusal, &["All keys have been kept", "Raise maxmemory", "noeviction"]);
    assert!(!refusal.contains("kv-server rescue"), "{refusal}");

    let mut redis = server.start(&format!("{CACHE} 20kb")).await;
    assert!(!server.log().contains("overrides maxmemory"));
    redis.expect("STRLEN a", "8001").await;
    redis.expect("SELECT 1; STRLEN a", "8001").await;
    redis.expect("CONFIG SET maxmemory 1mb; SAVE", "OK").await;
}

#[tokio::test]
async fn a_cluster_of_the_previous_release_serves_until_it_can_be_migrated() {
    let Some(program) = Release::PREVIOUS.require("kv-server") else { return };
    let mut servers = [(); 3].map(|()| Server { program: Some(program.clone()), ..Server::new() });
    let native = free_addresses(3).unwrap();
    let options = |index: usize, limit: &str| {
        format!("{CACHE} {limit} --kv-listen {} --kv-join {}", native[index], native.join(" "))
    };
    servers[0].start(&format!("{CACHE} 10kb {OLD_MODE} --kv-listen {}", native[0])).await.expect(FILL, "8001").await;
    for index in [1, 2] {
        servers[index].copy_certificates(&servers[0]);
        servers[index].start(&options(index, "10kb")).await;
    }
    servers[0].admin("cluster grow --yes").unwrap();
    for server in &mut servers {
        server.process = None;
        server.program = None;
    }

    // The first node cannot know the size of the data yet.
    servers[0].start(&options(0, "20kb")).await;
    for index in [1, 2] {
        servers[index].start(&options(index, "20kb")).await;
    }
    for server in &servers {
        until_true("the node has migrated", async || server.log().contains("all databases together")).await;
        assert!(!server.log().contains("overrides maxmemory"));
        let mut redis = Redis::connect(&server.address).await;
        redis.expect("STRLEN a", "8001").await;
        redis.expect("SELECT 1; STRLEN a", "8001").await;
    }
}
