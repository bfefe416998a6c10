//! A node whose clock is a day ahead is reported, and TTLs stay correct.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv::client::Client;
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_node::runtime::env::{Env, Simulated};
use kv_test_support::in_process::Unobserved;
use kv_test_support::inspection::cluster;
use kv_test_support::wait::{until, until_ok};
use kv_wire::report::{Inspect, Inspection};

use crate::cluster::leases::{Nodes, run};

const DAY_MS: i64 = 86_400_000;
const MINUTE: Duration = Duration::from_secs(60);
/// The node with the skewed clock.
const OFF: u32 = 2;

async fn start(skews_ms: &[Arc<AtomicI64>]) -> Nodes {
    let started = Cell::new(0);
    let surroundings = |_| {
        let index = started.replace(started.get() + 1);
        let (skew_ms, sync_us_max) = (skews_ms[index].clone(), Arc::new(1.into()));
        Env::simulated(1, Simulated { seed: index as u64 + 1, skew_ms, sync_us_max, observer: Arc::new(Unobserved) })
    };
    Nodes::start(skews_ms.len() as u32, surroundings).await
}

/// Makes the default bucket transactional, and writes the key `k` with a TTL of ten minutes.
async fn write_transactional(nodes: &Nodes) {
    until_ok("the bucket changes", async || nodes.client.set_bucket("default", [("transactions", "true")]).await).await;
    until("the bucket has a leader", async || leader(nodes).await).await;
    until_ok("the bucket serves", async || nodes.client.put("k", "v").ttl(10 * MINUTE).await).await;
}

async fn leader(nodes: &Nodes) -> Option<NodeId> {
    nodes.servers[0].node.handle.group_reports().await.pop()?.leader
}

#[test]
fn a_leader_whose_clock_jumps_ahead_hands_over_and_expires_nothing() {
    run(async {
        let skews_ms = [0; 3].map(|ms| Arc::new(AtomicI64::new(ms)));
        let nodes = start(&skews_ms).await;
        write_transactional(&nodes).await;
        let first = until("the bucket has a leader", async || leader(&nodes).await).await;
        skews_ms[first.0 as usize - 1].store(DAY_MS, Ordering::Relaxed);
        until("another node leads", async || leader(&nodes).await.filter(|next| *next != first)).await;
        assert!(nodes.client.get("k").await.unwrap().value().is_some());
        nodes.stop().await;
    });
}

#[test]
fn without_a_majority_of_clocks_a_bucket_uses_the_earliest() {
    for skews_ms in [[DAY_MS, 0], [0, DAY_MS]] {
        run(async move {
            let nodes = start(&skews_ms.map(|ms| Arc::new(ms.into()))).await;
            write_transactional(&nodes).await;
            let written_ms = nodes.client.get("k").await.unwrap().values[0].written_ms;
            let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
            assert!(written_ms.abs_diff(now_ms) < MINUTE.as_millis() as u64, "{skews_ms:?}");
            nodes.stop().await;
        });
    }
}

#[test]
fn who_is_off_is_named_and_goes_by_the_time_of_the_others() {
    run(async {
        let nodes = start(&[0, DAY_MS, 0].map(|ms| Arc::new(ms.into()))).await;
        for asked in 1..=3 {
            until("the node is named, and no other", async || {
                let report = cluster(&nodes.client, asked).await?;
                let told = |id: u32| report.members[id as usize - 1].trouble.as_deref();
                let is_named = told(OFF).is_some_and(|trouble| trouble.contains("24 hours ahead of most other nodes'"));
                (is_named && told(1).is_none() && told(3).is_none()).then_some(())
            })
            .await;
        }

        // Connect to the skewed node only.
        let address = nodes.client.ring().ring.node(NodeId(OFF)).unwrap().address.clone();
        let by_it = Client::connect([address]).await.unwrap();
        by_it.put("k", "v").w(3).ttl(MINUTE).await.unwrap();
        assert!(nodes.client.get("k").r(3).await.unwrap().value().is_some());
        let Inspection::Located(located) =
            nodes.client.inspect(NodeId(1), Inspect::Locate(Key::bare("k"))).await.unwrap()
        else {
            panic!("another report");
        };
        let held = located.replicas[0].holds.clone().unwrap().expect("all replicas hold it");
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64;
        let left_ms = held.siblings[0].expires_ms.unwrap().saturating_sub(now_ms);
        assert!(left_ms > 0 && left_ms <= MINUTE.as_millis() as u64 + 1000, "{left_ms} ms are left");
        nodes.stop().await;
    });
}
