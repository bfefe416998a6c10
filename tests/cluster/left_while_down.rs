//! A node leaves while it holds the only copy of a write, as a hint for a node that is down. The write survives when
//! the departed node's disk is wiped.

use kv::client::Client;
use kv_core::id::NodeId;
use kv_core::ring::change::Action;
use kv_test_support::inspection::hints;
use kv_test_support::load::Load;
use kv_test_support::moving::{are_where_they_belong, commit, ended, fill, is_known, nothing_is_lost};
use kv_test_support::native::Native;
use kv_test_support::process::{Cluster, Setup};
use kv_test_support::ring::{candidate_keys, primaries};
use kv_test_support::wait::until;

const KEYS: usize = 500;
const LEAVES: u32 = 4;
const NEW: u32 = 5;
const ONLY: &str = "by the one that leaves alone";

/// A key whose first primary is node 2 or 3, and whose primaries do not include `LEAVES`. The ring is random, so one of
/// these nodes may have no such key.
fn strange_key(client: &Client) -> String {
    let fits = |key: &String| {
        let owners = primaries(client, key);
        owners[0] != 1 && !owners.contains(&LEAVES)
    };
    candidate_keys("only-").find(fits).expect("there are four nodes and three owners")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_it_kept_for_the_other_one_is_not_lost() {
    let coordination = "session_timeout_ms = 2000\n".into();
    let mut nodes = Cluster::start_with(Setup { nodes: 4, coordination, ..Setup::default() }).await;
    assert_eq!(nodes.add(1), NEW);
    nodes.restart(NEW).await;
    is_known(&nodes, NEW).await;
    let client = nodes.client().await;
    let keys = fill(&client, "before", KEYS).await;
    let only = strange_key(&client);
    let down = primaries(&client, &only)[0];

    // The node is alone when it takes the write, so it stores a hint for the first primary.
    nodes.kill(&[1, 2, 3, NEW]);
    let mut native = Native::connect(nodes.address(LEAVES)).await;
    until("it stands in", async || native.put(&only, ONLY, None, 1).await.ok()).await;
    for id in [1, 2, 3, NEW].into_iter().filter(|id| *id != down) {
        nodes.restart(id).await;
    }
    nodes.wait_until_ready().await;
    let client = nodes.client().await;
    assert!(hints(&client, &[LEAVES]).await > 0);

    let load = Load::start(&client, 2);
    let replace = Action::Replace { node: NodeId(LEAVES), by: NodeId(NEW) };
    let (number, _) = commit(&client, &[replace]).await;
    ended(&client, number).await;
    assert!(nodes.wait_for_end(LEAVES).await.success());
    assert!(nodes.log(LEAVES).contains("has left the cluster and can be shut down"));
    nodes.wipe(LEAVES);
    let done = load.stop().await;
    let read = client.get(&only).r(2).await.unwrap();
    assert_eq!(read.siblings().collect::<Vec<_>>(), [ONLY.as_bytes()]);

    nodes.restart(down).await;
    until("all owners have it", async || {
        let read = client.get(&only).r(3).strict().await.ok()?;
        (read.siblings().collect::<Vec<_>>() == [ONLY.as_bytes()]).then_some(())
    })
    .await;
    nothing_is_lost(&client, &keys, &done).await;
    are_where_they_belong(&client, &[keys, vec![only]].concat()).await;
}
