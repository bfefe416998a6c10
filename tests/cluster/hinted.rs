//! Hinted handoff: writes for a node that is down are kept for it, up to a size limit.

use std::time::Instant;

use kv::client::Client;
use kv_core::id::NodeId;
use kv_test_support::inspection::{counter_sum, hints};
use kv_test_support::moving::{are_where_they_belong, fill};
use kv_test_support::nodes::TIMING;
use kv_test_support::numbers::number;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::wait::until_true;
use kv_wire::report::{HintsReport, Inspect, Inspection};

const DOWN: u32 = 3;
const OTHERS: [u32; 3] = [1, 2, 4];
/// Keys written while the node is down, of which one in ten is then deleted. Set `KV_HINTED_KEYS=100000` for a long
/// run.
const KEYS: usize = 2_000;
const DELETED_EVERY: usize = 10;

async fn kept(client: &Client, id: u32) -> HintsReport {
    match client.inspect(NodeId(id), Inspect::Hints).await.unwrap() {
        Inspection::Hints(report) => *report,
        other => panic!("{other:?}"),
    }
}

async fn delete(client: &Client, keys: &[String]) {
    for key in keys.iter().step_by(DELETED_EVERY) {
        let context = client.get(key).r(2).await.unwrap().context;
        client.delete(key).context(&context.expect("it was written")).w(2).await.unwrap();
    }
}

#[tokio::test]
async fn a_node_that_was_down_gets_everything() {
    let mut nodes =
        Cluster::start_with(Setup { nodes: 4, sync: "never", own: TIMING.into(), ..Setup::default() }).await;
    nodes.kill(&[DOWN]);
    nodes.wait_until_linked().await;
    let client = nodes.patient_client().await;
    let keys = fill(&client, "hinted", number("KV_HINTED_KEYS").map_or(KEYS, |count| count as usize)).await;
    delete(&client, &keys).await;

    let (mut waiting, mut bytes) = (0, 0);
    for id in OTHERS {
        let report = kept(&client, id).await;
        assert!(report.targets.iter().all(|target| target.node == NodeId(DOWN)), "{report:?}");
        for target in &report.targets {
            assert!(target.keys > 0 && target.bytes > target.keys, "{target:?}");
            assert_eq!(target.waiting.as_deref(), Some("node 3 is down"));
        }
        waiting += report.targets.iter().map(|target| target.keys).sum::<u64>();
        bytes += report.bytes;
    }
    // Each key is on three of the four nodes.
    assert!(waiting as usize > keys.len() / 2 && waiting as usize <= keys.len(), "{waiting} hints");

    let returned = Instant::now();
    nodes.restart(DOWN).await;
    until_true("all hints are delivered", async || hints(&client, &OTHERS).await == 0).await;
    println!("{waiting} hints, {bytes} bytes, delivered in {:?}", returned.elapsed());
    assert_eq!(counter_sum(&client, &OTHERS, "hints_delivered").await, waiting);
    are_where_they_belong(&client, &keys).await;
    for key in keys.iter().step_by(DELETED_EVERY) {
        assert!(client.get(key).r(3).await.unwrap().value().is_none(), "{key} is back");
    }
}

#[tokio::test]
async fn a_full_budget_refuses_what_is_new_and_keeps_what_is_there() {
    let own = format!("{TIMING}[hints]\ntarget_bytes_max = 4000\n");
    let mut nodes = Cluster::start_with(Setup { nodes: 4, sync: "never", own, ..Setup::default() }).await;
    nodes.kill(&[DOWN]);
    nodes.wait_until_linked().await;
    let client = nodes.patient_client().await;
    // Two primaries are up, which satisfies w = 2 whether or not a hint is stored for the third.
    fill(&client, "refused", 500).await;
    let refused = counter_sum(&client, &OTHERS, "hints_refused").await;
    assert!(refused > 0);
    for id in OTHERS {
        let report = kept(&client, id).await;
        assert!(report.bytes < 5_000 && report.target_bytes_max == 4_000, "{report:?}");
    }
    let waiting = hints(&client, &OTHERS).await;
    let mut refusal = None;
    for number in 0..100 {
        refusal = refusal.or(client.put(format!("new-{number}"), "for three").w(3).await.err());
    }
    println!("{waiting} hints kept, {refused} refused; w = 3: {}", refusal.expect("some have node 3 as an owner"));

    nodes.restart(DOWN).await;
    until_true("what was kept is delivered, and what was not is told", async || {
        let mut is_done = hints(&client, &OTHERS).await == 0;
        for id in OTHERS {
            is_done &= kept(&client, id).await.targets.is_empty();
        }
        is_done
    })
    .await;
    // No acknowledged hint was evicted for a newer one.
    assert!(counter_sum(&client, &OTHERS, "hints_delivered").await >= waiting);
}
