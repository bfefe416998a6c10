//! A fallback takes the writes for a primary that is down, and hands them off later.

use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_test_support::inspection::{hints, locate, versions};
use kv_test_support::nodes::TIMING;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until_true;
use kv_wire::report::ReplicaReport;

const KEYS: usize = 100;

fn key(i: usize) -> String {
    format!("key-{i}")
}

#[tokio::test]
async fn its_copy_counts_is_readable_and_goes_home() {
    let mut cluster = Cluster::start_with(Setup { nodes: 5, own: TIMING.into(), ..Setup::default() }).await;
    let client = cluster.client().await;
    const DOWN: NodeId = NodeId(2);
    cluster.kill(&[DOWN.0]);
    cluster.wait_until_linked().await;

    let ring = client.ring().ring.clone();
    let owned_by_it = |key: &str| {
        let partition = ring.partition_of(&Key::bare(key.to_string()));
        ring.owners(partition).any(|owner| owner.node == DOWN)
    };
    let mut hinted = vec![];
    for i in 0..KEYS {
        let written = client.put(key(i), "v").w(3).await.unwrap();
        assert!(written.replicas.len() >= 3 && !written.replicas.contains(&DOWN), "{written:?}");
        if owned_by_it(&key(i)) {
            hinted.push(key(i));
            assert!(client.put(key(i), "v").w(3).strict().await.is_err(), "a fallback is no owner");
        }
    }
    assert!(!hinted.is_empty() && hinted.len() < KEYS);

    let located = locate(&client, &hinted[0]).await;
    let keepers: Vec<_> = located.replicas.iter().filter(|replica| !replica.hints.is_empty()).collect();
    assert_eq!(keepers.len(), 1, "{located:#?}");
    assert!(!keepers[0].owner && keepers[0].hints == [DOWN] && matches!(keepers[0].holds, Ok(Some(_))));
    assert_eq!(hints(&client, &[1, 3, 4, 5]).await, hinted.len() as u64);
    let read = client.get(&hinted[0]).r(3).await.unwrap();
    assert!(read.replicas.contains(&keepers[0].node), "{read:?}");

    cluster.restart(DOWN.0).await;
    until_true("the hints are delivered", async || hints(&client, &[1, 3, 4, 5]).await == 0).await;
    for key in &hinted {
        let versions = versions(&client, key).await;
        assert!(versions.len() == 1 && !versions.contains(&None), "{key}: {versions:?}");
        // The hint count drops when delivery is acknowledged, but the copy is deleted only in the next storage batch.
        until_true("the copy is dropped", async || {
            let replicas = locate(&client, key).await.replicas;
            let is_home = |replica: &ReplicaReport| replica.owner || matches!(replica.holds, Ok(None));
            replicas.iter().all(|replica| replica.hints.is_empty() && is_home(replica))
        })
        .await;
    }
    println!("{} of {KEYS} keys were hinted and delivered", hinted.len());
}

/// If a request lowers n, a primary later in the preference list acts as the fallback and also hands off its copy.
#[tokio::test]
async fn an_owner_of_a_further_place_stands_in() {
    a_further_owner_stands_in(Cluster::start().await).await;
}

/// The scenario, shared with the ZooKeeper tests.
pub async fn a_further_owner_stands_in(mut cluster: Cluster) {
    let client = cluster.client().await;
    cluster.kill(&[2]);
    cluster.wait_until_linked().await;
    for i in 0..KEYS {
        client.put(key(i), "v").n(2).w(2).await.unwrap();
    }
    assert!(hints(&client, &[1, 3]).await > 0, "some key has node 2 among its first two owners");
    cluster.run_all().await;
    until_true("the hints are delivered", async || hints(&client, &[1, 3]).await == 0).await;
    for i in 0..KEYS {
        let read = client.get(key(i)).n(2).r(2).pr(2).await.unwrap();
        assert_eq!(read.value().map(|v| &v[..]), Some(&b"v"[..]));
        let located = locate(&client, &key(i)).await;
        let first_two = located.replicas.iter().take(2);
        assert!(first_two.into_iter().all(|replica| matches!(replica.holds, Ok(Some(_)))), "{located:#?}");
    }
}
