//! Load shedding when clients send more than the nodes' limits allow.

use std::collections::BTreeMap;
use std::time::Duration;

use kv::client::{Client, ClientError, Failure};
use kv_test_support::inspection::{counter, counter_sum};
use kv_test_support::load::lost;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until_true;
use tokio::task::JoinSet;

/// A low limit on calls in flight, so that even a busy machine can exceed it.
const CALLS_MAX: u64 = 10;
const BYTES_MAX: u64 = 100_000;
/// Concurrent clients, each with `CALLERS` tasks.
const CLIENTS: usize = 8;
const CALLERS: usize = 8;
const WRITES: usize = 10;
/// Long enough for a busy machine, so that only the in-flight limits cause refusals.
const TIMEOUT: Duration = Duration::from_secs(30);

struct Done {
    acknowledged: BTreeMap<String, String>,
    refused: Vec<ClientError>,
}

async fn write(client: Client, name: String, length: usize) -> Done {
    let mut done = Done { acknowledged: BTreeMap::new(), refused: vec![] };
    for turn in 0..WRITES {
        let (key, value) = (format!("{name}-{turn}"), format!("{turn:0length$}"));
        match client.put(&key, value.clone()).w(2).await {
            Ok(_) => _ = done.acknowledged.insert(key, value),
            Err(error) => done.refused.push(error),
        }
    }
    done
}

/// Writes values of `length` bytes from all callers at once, and asserts that no node exceeds its limits.
async fn storm(cluster: &Cluster, name: &str, length: usize) -> Done {
    let observer = cluster.client().await;
    let mut writers = JoinSet::new();
    for number in 0..CLIENTS {
        let connecting = Client::builder().servers(cluster.addresses.values().cloned()).timeout(TIMEOUT);
        let client = connecting.connect().await.unwrap();
        for caller in 0..CALLERS {
            writers.spawn(write(client.clone(), format!("{name}-{number}-{caller}"), length));
        }
    }
    let mut all = Done { acknowledged: BTreeMap::new(), refused: vec![] };
    while let Some(done) = writers.join_next().await {
        let mut done = done.unwrap();
        all.acknowledged.append(&mut done.acknowledged);
        all.refused.append(&mut done.refused);
        for id in cluster.ids() {
            let (calls, bytes) =
                (counter(&observer, id, "calls_in_flight").await, counter(&observer, id, "calls_bytes").await);
            assert!(calls <= CALLS_MAX, "node {id} has {calls} calls in flight");
            assert!(bytes <= BYTES_MAX.max(2 * length as u64), "node {id} holds {bytes} bytes for calls");
        }
    }
    println!("{name}: {} writes acknowledged, {} refused", all.acknowledged.len(), all.refused.len());
    all
}

#[tokio::test]
async fn it_is_refused_and_what_is_acknowledged_stays() {
    let limits = format!(
        "[limits]\ncalls_in_flight_max = {CALLS_MAX}\nconnection_calls_max = {CALLS_MAX}\ncalls_bytes_max = {BYTES_MAX}\n"
    );
    let cluster = Cluster::start_with(Setup { own: limits, ..Setup::default() }).await;
    let client = cluster.client().await;
    // The first round hits the limit on calls, the second the limit on bytes.
    for (name, length) in [("small", 10), ("large", 40_000)] {
        let before = counter_sum(&client, &cluster.ids(), "overloaded").await;
        let done = storm(&cluster, name, length).await;
        assert!(
            counter_sum(&client, &cluster.ids(), "overloaded").await > before,
            "nobody was refused, so nothing was shown"
        );
        for error in &done.refused {
            let is_refusal = matches!(error, ClientError::Failure(Failure::Overloaded { retry_after_ms: 1.., .. }));
            assert!(is_refusal, "{error}");
        }

        // All capacity is released, and the next request succeeds.
        until_true("nothing is in flight", async || {
            let mut taken = 0;
            for id in cluster.ids() {
                taken += counter(&client, id, "calls_in_flight").await + counter(&client, id, "calls_bytes").await;
            }
            taken == 0
        })
        .await;
        client.put("afterwards", name).w(3).await.unwrap();
        let mut found = vec![];
        for (key, value) in &done.acknowledged {
            found.append(&mut lost(&client, &BTreeMap::from([(key.clone(), value.clone())]), 2).await);
        }
        assert_eq!(found, [""; 0], "acknowledged and lost");
    }
}
