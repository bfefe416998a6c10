//! `resp.redirects`.

use kv_core::shard::hash_slot;
use kv_test_support::cli::cli;
use kv_test_support::files;
use kv_test_support::libraries::libraries;
use kv_test_support::nodes::Nodes;
use kv_test_support::process::Setup;
use kv_test_support::wait::{until, until_ok};

use super::job_queues::Queue;
use super::shards::{balanced, fill, scan};

const LIBRARY_SCRIPTS: [&str; 3] = ["redis_cluster.py", "redis_cluster.cjs", "redis_cluster_node_redis.cjs"];
const SHARDED: &str = "[buckets.default]\ntransactions = true\nshards = 6\n";

fn enable(nodes: &Nodes, id: u32) {
    files::replace(&nodes.cluster.config(id), "[resp]", "[resp]\nredirects = true");
}

async fn start(buckets: &'static str) -> Nodes {
    let mut nodes = Nodes::prepare_setup(Setup { buckets, ..Nodes::setup(3, "") });
    (1..=3).for_each(|id| enable(&nodes, id));
    nodes.run_all().await;
    nodes
}

/// The node to which both others redirect a key.
async fn agreed_primary(nodes: &Nodes, name: &str) -> Option<u32> {
    let mut replies = vec![];
    for id in 1..=3 {
        replies.push(nodes.connect(id).await.last_reply(&format!("GET {name}")).await);
    }
    let moved = |id| format!("-MOVED {} {}", hash_slot(name.as_bytes()), nodes.address(id));
    (1..=3).find(|id| replies.iter().filter(|reply| **reply == moved(*id)).count() == 2)
}

/// Returns the primary of the key `a`, once the nodes agree on an even division of the slots. Until then, a node may
/// redirect by a map from before the leaders were balanced.
async fn primary(nodes: &Nodes) -> u32 {
    let in_sixth =
        |sixth: u16| (0..1000).map(|n| format!("k{n}")).find(|name| hash_slot(name.as_bytes()) / 1365 == 2 * sixth + 1);
    until("the nodes redirect", async || {
        let mut primaries = vec![];
        for name in (0..6).filter_map(in_sixth) {
            primaries.push(agreed_primary(nodes, &name).await?);
        }
        primaries.sort();
        agreed_primary(nodes, "a").await.filter(|_| primaries == [1, 1, 2, 2, 3, 3])
    })
    .await
}

#[tokio::test]
async fn each_node_serves_and_lists_its_own_slots() {
    for buckets in [SHARDED, ""] {
        let mut nodes = start(buckets).await;
        if buckets == SHARDED {
            balanced(&nodes).await;
        }
        let primary = primary(&nodes).await;
        let mut other = nodes.connect(primary % 3 + 1).await;
        let names = fill(&mut other, 200).await;
        until_ok("each key is listed once", async || {
            let mut scanned = vec![];
            let mut listed = 0;
            let mut counted = 0;
            for id in 1..=3 {
                let mut redis = nodes.connect(id).await;
                scanned.extend(scan(&mut redis).await);
                listed += redis.sorted("KEYS *").await.len();
                counted += redis.last_reply("DBSIZE").await.parse::<usize>().unwrap();
            }
            scanned.sort();
            let counts = [scanned.len(), listed, counted];
            if scanned == names && counts == [200; 3] { Ok(()) } else { Err(format!("{counts:?}")) }
        })
        .await;

        let mut own = nodes.connect(primary).await;
        for _ in 0..10 {
            let name = own.last_reply("RANDOMKEY").await;
            own.expect(&format!("EXISTS {name}"), "1").await;
        }
        own.expect("SET a 1; CLUSTER COUNTKEYSINSLOT 15495", "1").await;
        own.expect("CLUSTER GETKEYSINSLOT 15495 9", "[a]").await;
        own.expect("CLUSTER COUNTKEYSINSLOT 16384", "-ERR Invalid slot").await;
        other.expect("CLUSTER COUNTKEYSINSLOT 15495", "0").await;
        other.expect("MULTI; INCR a; EXEC", "-EXECABORT").await;
        other.expect("SELECT 1; GET a", "nil").await;
        other.expect("SELECT 0; READONLY; GET a", "1").await;
        other.expect("INCR a", "-MOVED").await;

        let first_page = other.last_reply("SCAN 0 COUNT 1000").await;
        assert!(!first_page.starts_with("[0,") || names.iter().all(|name| first_page.contains(name)), "{first_page}");

        nodes.cluster.kill(&[primary]);
        until_ok("the dead node gets no redirections", async || {
            let reply = other.last_reply("SET a 2").await;
            if reply.contains(nodes.address(primary)) { Err(reply) } else { Ok(()) }
        })
        .await;
    }
}

#[tokio::test]
async fn libraries_get_no_error_while_the_bucket_gets_more_shards() {
    let Some(libraries) = libraries() else { return };
    let nodes = start(SHARDED).await;
    let count = balanced(&nodes).await.len();
    let url = format!("redis://{}", nodes.address(1));
    let mut clients = LIBRARY_SCRIPTS.map(|script| Queue::start(script, &libraries, &url));
    for client in &mut clients {
        client.advance_to(100).await;
    }
    cli(&nodes, &format!("bucket set default shards={}", 2 * count));
    for mut client in clients {
        client.advance_to(client.done() + 100).await;
        client.allow_to_finish();
        client.finish().await;
    }
}

#[tokio::test]
async fn libraries_get_no_error_while_all_nodes_are_replaced() {
    let Some(libraries) = libraries() else { return };
    let mut nodes = start(SHARDED).await;
    balanced(&nodes).await;
    let url = format!("redis://{}", nodes.address(1));
    let mut clients = LIBRARY_SCRIPTS.map(|script| Queue::start(script, &libraries, &url));
    for client in &mut clients {
        client.advance_to(100).await;
    }
    for old in 1..=3 {
        let new = nodes.cluster.prepare_joiner().unwrap();
        enable(&nodes, new);
        nodes.cluster.run_all().await;
        cli(&nodes, &format!("cluster replace {old} --by {new}"));
    }
    cli(&nodes, "cluster commit --yes");
    for old in 1..=3 {
        assert!(nodes.cluster.wait_for_end(old).await.success());
    }
    for mut client in clients {
        client.advance_to(client.done() + 100).await;
        client.allow_to_finish();
        client.finish().await;
    }
}
