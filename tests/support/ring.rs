//! Publishes rings directly, in place of the rebalance driver, and looks up primaries.

use kv::client::Client;
use kv_coordination::registry::{Live, RingRecord};
use kv_core::id::{Epoch, NodeId};
use kv_core::key::Key;
use kv_core::ring::Slice;
use kv_wire::tree::{TreeAnswer, TreeRequest};

use crate::wait::until_true;

async fn read<T: serde::de::DeserializeOwned>(client: &Client, through: u32, path: &str) -> (T, u64) {
    let request = TreeRequest::Get { path: path.into(), sync: true };
    let answer = client.tree_through(NodeId(through), request).await.unwrap();
    let TreeAnswer::Node(node) = answer else { panic!("{answer:?} is no node") };
    (serde_json::from_slice(&node.data).unwrap(), node.stat.version)
}

/// Publishes the next ring, with `each` applied to every slice, and waits until `nodes` have acknowledged it. Slices
/// refer to a node by its ID minus one.
pub async fn change(client: &Client, nodes: &[u32], each: impl Fn(&mut Slice<u16>)) -> Epoch {
    let (mut ring, version) = read::<RingRecord>(client, nodes[0], "/kv/ring").await;
    assert!(ring.members.iter().map(|member| member.node.0).eq(1..=ring.members.len() as u32));
    ring.epoch = Epoch { counter: ring.epoch.counter + 1, ..ring.epoch };
    for slice in &mut ring.slices {
        let before = slice.clone();
        each(slice);
        if (&slice.owners, &slice.motion) != (&before.owners, &before.motion) {
            slice.since = ring.epoch;
        }
    }
    let data = serde_json::to_vec(&ring).unwrap().into();
    let request = TreeRequest::Set { path: "/kv/ring".into(), data, expected: Some(version) };
    client.tree_through(NodeId(nodes[0]), request).await.unwrap();
    for id in nodes {
        until_true("the node has acknowledged the ring", async || {
            let (live, _) = read::<Live>(client, nodes[0], &format!("/kv/live/{id}")).await;
            live.epoch == Some(ring.epoch)
        })
        .await;
    }
    ring.epoch
}

/// Names to search for a key with a certain placement. They end, because a random ring may lack that placement.
pub fn candidate_keys(prefix: &str) -> impl Iterator<Item = String> {
    (0..10_000).map(move |number| format!("{prefix}{number}"))
}

/// The node IDs of the primaries of a key in the default bucket.
pub fn primaries(client: &Client, key: &str) -> Vec<u32> {
    let ring = &client.ring().ring;
    ring.owners(ring.partition_of(&Key::bare(key.to_string()))).map(|owner| owner.node.0).collect()
}
