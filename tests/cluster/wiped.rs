//! A node returns without its data. Its new store must not count as the lost one until it has the same data.

use kv_core::id::{NodeId, StoreId};
use kv_core::ring::change::{Action, Origin};
use kv_test_support::cli::Cli;
use kv_test_support::inspection::{cluster, counter, fates, nookeeper, roles};
use kv_test_support::load::lost;
use kv_test_support::moving::{are_where_they_belong, ended, fill};
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::strict::StrictLoad;
use kv_test_support::wait::{until, until_true};
use kv_wire::report::ClusterReport;

fn store(report: &ClusterReport, id: u32) -> StoreId {
    report.members.iter().find(|member| member.node == NodeId(id)).unwrap().store
}

/// Keys written before the wipe.
const KEYS: usize = 2000;

/// Waits until node `asked` sees that a new store of node `id` has taken over the partitions and the vote of `old`.
async fn replaced(nodes: &Cluster, asked: u32, id: u32, old: StoreId) -> StoreId {
    let client = nodes.client().await;
    until(&format!("node {id} is replaced"), async || {
        let report = cluster(&client, asked).await?;
        let new = report.members.iter().find(|member| member.node == NodeId(id) && member.store != old)?;
        let is_gone = report.members.iter().all(|member| member.store != old) && fates(&report, id).is_empty();
        let is_whole = new.up && new.partitions == report.partitions && is_gone;
        let votes = nookeeper(&report).voters.iter().any(|voter| voter.store == new.store);
        (is_whole && votes && roles(&report) == (vec![1, 2, 3], vec![])).then_some(new.store)
    })
    .await
}

/// The first voter bootstrapped the cluster, so it is the one that could bootstrap a second.
#[tokio::test]
async fn a_voter_is_recognised_and_replaced_without_a_hand() {
    const WIPED: u32 = 1;
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    let keys = fill(&client, "before", KEYS).await;
    let old = store(&cluster(&client, 2).await.unwrap(), WIPED);
    let load = StrictLoad::start(&client, 8);

    nodes.kill(&[WIPED]);
    nodes.wipe(WIPED);
    nodes.run(WIPED);
    let change = ended(&client, 1).await;
    let replacement = Action::Replace { node: NodeId(WIPED), by: NodeId(WIPED) };
    assert_eq!((change.origin, change.actions), (Origin::Automatic, vec![replacement]));
    let new = replaced(&nodes, 2, WIPED, old).await;

    let done = load.stop().await;
    println!(
        "{} strict writes and {} strict reads, {} failed: {:?}",
        done.written, done.read, done.failed, done.failure
    );
    assert!(done.written > 0 && done.read > 0);
    // Every key has as many replicas as before, including keys that were not read in the meantime.
    are_where_they_belong(&client, &keys).await;
    let written = keys.iter().map(|key| (key.clone(), key.clone())).collect();
    assert_eq!(lost(&client, &written, 2).await, [""; 0]);
    client.put("everywhere", "1").w(3).strict().await.unwrap();

    // The new store really votes: it forms a majority with one other node.
    nodes.kill(&[2]);
    nodes.wait_until_linked().await;
    let cli = Cli::of(&nodes);
    until_true("a change of the tree", async || cli.run(&["coord", "create", "/after", "1"]).0 == 0).await;
    // Later restarts also distinguish the new store from the old one.
    nodes.kill(&[WIPED]);
    nodes.restart(2).await;
    nodes.restart(WIPED).await;
    assert_eq!(replaced(&nodes, 3, WIPED, old).await, new);
}

/// The new store gets the lost store's data by transfer. Only anti-entropy can find the later writes whose hints were
/// refused. The store must get both, and no writer may reuse the lost store's version counters.
#[tokio::test]
async fn what_hints_had_no_room_for_comes_all_the_same() {
    const WIPED: u32 = 3;
    let own = "[hints]\ntarget_bytes_max = 4000\n".to_string();
    let mut nodes = Cluster::start_with(Setup { nodes: 4, sync: "never", own, ..Setup::default() }).await;
    let client = nodes.client().await;
    let mut keys = fill(&client, "before", KEYS).await;
    nodes.kill(&[WIPED]);
    nodes.wipe(WIPED);
    nodes.wait_until_linked().await;
    keys.extend(fill(&client, "meanwhile", KEYS).await);
    let mut refused = 0;
    for id in [1, 2, 4] {
        refused += counter(&client, id, "hints_refused").await;
    }
    assert!(refused > 0, "all hints had room");

    nodes.restart(WIPED).await;
    let change = ended(&client, 1).await;
    println!(
        "{refused} hints were refused; the store was replaced in {} ms",
        change.ended_ms.unwrap() - change.committed_ms
    );
    are_where_they_belong(&client, &keys).await;
    for id in [1, 2, 3, 4] {
        assert_eq!(counter(&client, id, "doubts").await, 0, "node {id} went on with what it had forgotten");
    }
}
