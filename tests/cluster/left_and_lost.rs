//! The cluster removes a lost node automatically, but not while another node is down. If the node returns, writes that
//! only it has are preserved.

use kv::client::Client;
use kv_core::ring::change::Origin;
use kv_test_support::cli::Cli;
use kv_test_support::inspection::cluster;
use kv_test_support::load::Load;
use kv_test_support::moving::{
    are_where_they_belong, change_that, commit, ended, fill, is_known, join, loads, nothing_is_lost,
};
use kv_test_support::native::Native;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::ring::{candidate_keys, primaries};
use kv_test_support::wait::{until, until_true};

const KEYS: usize = 1_000;
const GONE: u32 = 5;
const DOWN: u32 = 4;
/// Makes nodes find stray copies sooner than the default of one minute.
const SWEEP: &str = "[transfer]\nsweep_interval_ms = 1000\n";

async fn five() -> (Cluster, Client, Vec<String>) {
    let coordination = "auto_remove_after = \"3s\"\nsession_timeout_ms = 2000\n".into();
    let mut nodes = Cluster::start_with(Setup { sync: "never", coordination, ..Setup::default() }).await;
    let client = nodes.default_client().await;
    let keys = fill(&client, "before", KEYS).await;
    for id in [DOWN, GONE] {
        assert_eq!(nodes.add_with(1, SWEEP), id);
        nodes.restart(id).await;
        is_known(&nodes, id).await;
    }
    let (number, _) = commit(&client, &[join(DOWN), join(GONE)]).await;
    ended(&client, number).await;
    let client = nodes.default_client().await;
    (nodes, client, keys)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_replaced_by_the_others_and_delivers_when_it_returns() {
    let (mut nodes, client, keys) = five().await;
    // Store a write on the node to be lost only. Killing the paused nodes discards the copies in flight to them.
    let is_of_it = |key: &String| primaries(&client, key).contains(&GONE);
    let only = candidate_keys("only-").find(is_of_it).expect("it owns something");
    let others: Vec<u32> = (1..GONE).collect();
    others.iter().for_each(|id| nodes.pause(*id));
    let mut native = Native::connect(nodes.address(GONE)).await;
    native.put(&only, "by the lost one alone", None, 1).await.unwrap();
    let all: Vec<u32> = (1..=GONE).collect();
    nodes.kill(&all);
    // The node is not removed while a second one is down, and the status gives the reason.
    for id in 1..DOWN {
        nodes.restart(id).await;
    }
    let cli = Cli::of(&nodes);
    until_true("status says why nobody is removed", async || {
        let (code, shown, _) = cli.run(&["cluster", "status", "--node", "1"]);
        code == 0 && shown.contains("is not removed")
    })
    .await;
    nodes.restart(DOWN).await;

    let load = Load::start(&client, 2);
    change_that(&client, "the removal", |report| {
        report.number > 1 && report.ended_ms.is_some() && report.origin == Origin::Automatic
    })
    .await;
    let done = load.stop().await;
    assert_eq!(loads(&client, 1).await, [(1, 48), (2, 48), (3, 48), (4, 48)]);
    let report = cluster(&client, 1).await.unwrap();
    assert_eq!(report.under_replicated.partitions, 0, "{:?}", report.under_replicated);
    nothing_is_lost(&client, &keys, &done).await;

    // The node returns with a write that no other node has.
    nodes.restart(GONE).await;
    until("what only it had is delivered", async || {
        let read = client.get(&only).r(2).strict().await.ok()?;
        (read.siblings().collect::<Vec<_>>() == [&b"by the lost one alone"[..]]).then_some(())
    })
    .await;
    are_where_they_belong(&client, &keys).await;
}
