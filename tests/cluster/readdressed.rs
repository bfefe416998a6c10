//! Nodes restart with new addresses in their configuration, as after a restore or a move to another subnet.

use std::collections::BTreeMap;
use std::fs;

use kv_test_support::inspection::{cluster, status};
use kv_test_support::process::Cluster;
use kv_test_support::wait::until;
use kv_testing::free_addresses;

/// Changes addresses in the shared cluster file. All nodes must be stopped.
fn readdress(nodes: &mut Cluster, new: BTreeMap<u32, String>) {
    let file = nodes.path("cluster.toml");
    let mut text = fs::read_to_string(&file).unwrap();
    for (id, address) in &new {
        let entry = |address: &str| format!("id = {id}\naddress = \"{address}\"");
        text = text.replace(&entry(nodes.address(*id)), &entry(address));
    }
    fs::write(file, text).unwrap();
    nodes.addresses.extend(new);
}

async fn stop_all(nodes: &mut Cluster) {
    for id in nodes.ids() {
        nodes.stop(id).await;
    }
}

/// Starts all nodes and waits until they serve strict requests and the ring has their new addresses.
async fn find_each_other(nodes: &mut Cluster, stores: &BTreeMap<u32, kv_core::id::StoreId>) {
    nodes.ids().into_iter().for_each(|id| nodes.run(id));
    nodes.wait_until_ready().await;
    let client = nodes.client().await;
    until("the ring has the new addresses", async || {
        let members = cluster(&client, 1).await?.members;
        members.iter().all(|member| member.address == nodes.address(member.node.0)).then_some(())
    })
    .await;
    for (id, store) in stores {
        assert_eq!(status(&client, *id).await.store, *store);
    }
    until("a write by all three", async || client.put("after", "1").w(3).strict().await.ok()).await;
    assert_eq!(client.get("before").r(3).strict().await.unwrap().values.len(), 1);
}

#[tokio::test]
async fn all_that_have_moved_find_each_other() {
    let mut nodes = Cluster::start().await;
    let client = nodes.client().await;
    client.put("before", "1").w(3).strict().await.unwrap();
    let mut stores = BTreeMap::new();
    for id in nodes.ids() {
        stores.insert(id, status(&client, id).await.store);
    }
    stop_all(&mut nodes).await;
    let all = (1..).zip(free_addresses(3).unwrap()).collect();
    readdress(&mut nodes, all);
    find_each_other(&mut nodes, &stores).await;

    // Two nodes swap addresses.
    stop_all(&mut nodes).await;
    let (first, second) = (nodes.address(1).to_owned(), nodes.address(2).to_owned());
    readdress(&mut nodes, BTreeMap::from([(1, second), (2, first)]));
    find_each_other(&mut nodes, &stores).await;
}
