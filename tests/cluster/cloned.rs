//! A node and a copy of its data directory run at the same time.

use kv_core::id::{NodeId, StoreId};
use kv_test_support::assertions::assert_contains;
use kv_test_support::cli::Cli;
use kv_test_support::inspection::{cluster, fates, status};
use kv_test_support::process::Cluster;
use kv_test_support::strict::StrictLoad;
use kv_test_support::wait::until;
use kv_wire::report::StoreFate;

const ORIGINAL: u32 = 3;

/// Starts the copy and waits until it has exited and is reported. The original must be unaffected. `copy` is its ID in
/// the test harness.
async fn refused(nodes: &mut Cluster, copy: u32, store: StoreId) {
    let client = nodes.client().await;
    let before = status(&client, ORIGINAL).await;
    let load = StrictLoad::start(&client, 4);
    nodes.run(copy);
    let end = nodes.wait_for_end(copy).await;
    assert_eq!(end.code(), Some(1), "{end}");
    let told = format!("store {store} runs at");
    assert!(nodes.log(copy).contains(&told) && nodes.log(copy).contains("a copy of it"), "{}", nodes.log(copy));

    let address = nodes.address(copy).to_string();
    until("the copy is named", async || {
        let fates = fates(&cluster(&client, 1).await?, ORIGINAL);
        fates.contains(&(store, StoreFate::Cloned { address: address.clone() })).then_some(())
    })
    .await;
    let shown = Cli::of(nodes).prints(&["cluster", "status", "--node", "2"]);
    assert_contains(&shown, &[&format!("A copy of store {store:?} of node {ORIGINAL} is running at {address}.")]);

    let done = load.stop().await;
    let after = status(&client, ORIGINAL).await;
    assert_eq!((after.store, after.start, after.leased), (store, before.start, true));
    println!("{} strict writes and {} reads meanwhile", done.written, done.read);
    assert!(done.written > 0 && done.read > 0);
    assert!(done.failure.is_none(), "{} failed: {:?}", done.failed, done.failure);
}

#[tokio::test]
async fn the_copy_is_refused_and_the_original_goes_on() {
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    let store = status(&client, ORIGINAL).await.store;
    nodes.stop(ORIGINAL).await;
    let copy = nodes.copy_data(ORIGINAL);
    nodes.restart(ORIGINAL).await;
    nodes.wait_until_ready().await;

    let clone = nodes.add(1);
    nodes.put_back(clone, &copy);
    refused(&mut nodes, clone, store).await;
    refused(&mut nodes, clone, store).await;

    // Repeated starts never put the copy ahead of the original. While the original is down, the copy counts as rolled
    // back: its data is quarantined and it joins as a new node.
    nodes.stop(ORIGINAL).await;
    nodes.run(clone);
    until("the copy is a new node", async || {
        let report = cluster(&client, 1).await?;
        let new = report.members.iter().find(|member| member.address == nodes.address(clone))?;
        (new.up && new.partitions == 0 && new.node == NodeId(4) && new.store != store).then_some(())
    })
    .await;
    assert!(nodes.log(clone).contains(&format!("store {store} was rolled back")), "{}", nodes.log(clone));
    nodes.restart(ORIGINAL).await;
    nodes.wait_until_ready().await;
    assert_eq!(status(&client, ORIGINAL).await.store, store);
}
