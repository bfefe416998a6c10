//! Lists many keys over HTTP and through the client library concurrently while a node dies. Each key must appear once,
//! and memory use on the other nodes must stay bounded. Set `KV_LISTED_KEYS=1000000` for a long run.

use std::collections::BTreeSet;
use std::time::Instant;

use kv::client::Client;
use kv_test_support::http::{Http, Response};
use kv_test_support::moving::fill;
use kv_test_support::numbers::number;
use kv_test_support::process::{Cluster, Setup};
use serde_json::{Deserializer, Value};
use tokio::io::AsyncReadExt;

const KEYS: usize = 20_000;
/// Allowed memory growth per node, for pages in flight and allocator overhead.
const GROWTH_KB_MAX: u64 = 32 << 10;
const LIVE: [u32; 2] = [1, 2];
const DIES: u32 = 3;

fn add(listed: &mut BTreeSet<String>, key: &str) {
    assert!(listed.insert(key.into()), "{key} came twice");
}

async fn by_the_library(client: Client) -> BTreeSet<String> {
    let (mut listing, mut listed) = (client.keys("default"), BTreeSet::new());
    while let Some(page) = listing.next_page().await.unwrap() {
        page.items.iter().for_each(|key| add(&mut listed, std::str::from_utf8(key).unwrap()));
    }
    listed
}

/// Calls `midway` once `bytes` bytes have arrived.
async fn over_http(http: &Http, bytes: usize, midway: impl FnOnce()) -> BTreeSet<String> {
    let mut stream = http.send("GET", "/buckets/default/keys?keys=stream", &[], "").await;
    let (mut answer, mut midway) = (vec![], Some(midway));
    while stream.read_buf(&mut answer).await.unwrap() > 0 {
        if answer.len() >= bytes
            && let Some(midway) = midway.take()
        {
            midway();
        }
    }
    let mut listed = BTreeSet::new();
    for part in Deserializer::from_slice(&Response::parse(&answer).body).into_iter::<Value>() {
        let part = part.unwrap();
        let keys = part["keys"].as_array().unwrap_or_else(|| panic!("{part}"));
        keys.iter().for_each(|key| add(&mut listed, key.as_str().unwrap()));
    }
    listed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_key_comes_once_in_level_memory_while_a_node_dies() {
    let mut cluster = Cluster::start_with(Setup { sync: "never", all_protocols: true, ..Setup::default() }).await;
    let http = Http(cluster.http_addresses[&1].clone());
    let client = cluster.client().await;
    let keys: BTreeSet<String> = fill(&client, "listed", number("KV_LISTED_KEYS").map_or(KEYS, |count| count as usize))
        .await
        .into_iter()
        .collect();
    // Warm up the caches before measuring.
    assert_eq!(by_the_library(client.clone()).await.len(), keys.len());

    let memory = |cluster: &Cluster| LIVE.map(|id| cluster.memory_kb(id).0);
    let (before, began) = (memory(&cluster), Instant::now());
    let beside = tokio::spawn(by_the_library(client));
    let listed = over_http(&http, keys.len(), || cluster.kill(&[DIES])).await;
    assert!(listed == keys, "{} of {} keys", listed.len(), keys.len());
    let listed = beside.await.unwrap();
    assert!(listed == keys, "{} of {} keys", listed.len(), keys.len());
    let after = memory(&cluster);
    println!("{} keys, twice, in {:.1?}; memory in KiB {before:?}, then {after:?}", keys.len(), began.elapsed());
    assert!(
        before.iter().zip(after).all(|(before, after)| after < before + GROWTH_KB_MAX),
        "{before:?}, then {after:?}"
    );
}
