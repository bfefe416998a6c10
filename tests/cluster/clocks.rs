//! A node whose clock is a day ahead is reported, and TTLs stay correct.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kv::client::Client;
use kv::core::id::{NodeId, StoreId};
use kv::core::key::Key;
use kv::core::version::{Dot, Object};
use kv::node::env::{Env, Observer, Simulated};
use kv::wire::report::{Inspect, Inspection};

use crate::inspection::cluster;
use crate::leases::{Nodes, run};
use crate::wait::until;

const DAY_MS: i64 = 86_400_000;
const MINUTE: Duration = Duration::from_secs(60);
/// The node with the skewed clock.
const OFF: u32 = 2;

struct Nobody;

impl Observer for Nobody {
    fn minted(&self, _: StoreId, _: &Key, _: Dot, _: &Object) {}
}

#[test]
fn who_is_off_is_named_and_goes_by_the_time_of_the_others() {
    run(async {
        let started = Cell::new(0);
        let surroundings = |_| {
            started.set(started.get() + 1);
            let (skew_ms, sync_us_max) = (if started.get() == OFF { DAY_MS } else { 0 }, Arc::new(1.into()));
            let seed = started.get().into();
            Env::simulated(
                1,
                Simulated { seed, skew_ms: Arc::new(skew_ms.into()), sync_us_max, observer: Arc::new(Nobody) },
            )
        };
        let nodes = Nodes::start(3, surroundings).await;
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
        let address = nodes
            .client
            .ring()
            .ring
            .members()
            .iter()
            .find(|member| member.node == NodeId(OFF))
            .unwrap()
            .address
            .clone();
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
