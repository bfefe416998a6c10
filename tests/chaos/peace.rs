//! Waits, after the faults have ended, until the cluster is healthy and all primaries of each key agree.
//!
//! The wait only inspects the replicas. A read would repair them and hide a failure of anti-entropy.

use std::time::{Duration, Instant};

use kv::client::Client;
use kv_core::id::{NodeId, StoreId};
use kv_core::key::Key;
use kv_test_support::inspection::healthy_ring;
use kv_wire::report::{Inspect, Inspection, StatusReport};
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The convergence timeout, sized for a busy machine.
const PATIENCE: Duration = Duration::from_secs(240);
const ASK_EVERY: Duration = Duration::from_millis(200);
/// Keys inspected concurrently.
const AT_ONCE: usize = 16;

/// One replica's copy of a key.
pub struct Holding {
    pub store: StoreId,
    /// Whether the replica is a primary for the key.
    pub is_owner: bool,
    /// The object as text. Equal objects have equal text.
    pub object: Option<String>,
}

/// Waits until the cluster is healthy and the primaries of `keys` agree. Returns how long that took.
///
/// # Errors
/// On a timeout, the condition that is still unmet.
pub async fn converge(client: &Client, nodes: &[u32], keys: &[Key]) -> Result<Duration, String> {
    let began = Instant::now();
    let nodes = Vec::from_iter(nodes.iter().copied().map(NodeId));
    let is_writable = |status: &StatusReport| status.read_only.is_none();
    loop {
        let trouble = match healthy_ring(client, &nodes, is_writable).await {
            Ok(_) => match unlike(client, keys).await {
                unlike if unlike.is_empty() => return Ok(began.elapsed()),
                unlike => format!("the replicas of {} keys differ, such as {}", unlike.len(), unlike[0]),
            },
            Err(trouble) => trouble,
        };
        if began.elapsed() > PATIENCE {
            return Err(format!("after {} s of peace: {trouble}", PATIENCE.as_secs()));
        }
        sleep(ASK_EVERY).await;
    }
}

/// The keys whose primaries disagree, that a non-primary holds, or that cannot be inspected.
async fn unlike(client: &Client, keys: &[Key]) -> Vec<Key> {
    let mut unlike = vec![];
    for some in keys.chunks(AT_ONCE) {
        let mut looks = JoinSet::new();
        for key in some.iter().cloned() {
            let client = client.clone();
            looks.spawn(
                async move { (!matches!(holdings(&client, &key).await, Ok(held) if alike(&held))).then_some(key) },
            );
        }
        unlike.extend(looks.join_all().await.into_iter().flatten());
    }
    unlike
}

fn alike(holdings: &[Holding]) -> bool {
    let mut owners = holdings.iter().filter(|holding| holding.is_owner).map(|holding| &holding.object);
    let first = owners.next();
    owners.all(|object| Some(object) == first)
        && holdings.iter().all(|holding| holding.is_owner || holding.object.is_none())
}

/// Every member's copy of a key.
///
/// # Errors
/// If a member cannot be queried.
pub async fn holdings(client: &Client, key: &Key) -> Result<Vec<Holding>, String> {
    let located = match client.inspect_any(Inspect::Locate(key.clone())).await {
        Ok(Inspection::Located(located)) => located,
        other => return Err(format!("who holds {key}: {other:?}")),
    };
    let ring = &client.ring().ring;
    let holding = |replica: kv_wire::report::ReplicaReport| {
        let store = ring.node(replica.node).ok_or_else(|| format!("node {} is not in the ring", replica.node))?.store;
        let held = replica.holds.map_err(|error| format!("{key} at node {}: {error}", replica.node))?;
        Ok(Holding { store, is_owner: replica.owner, object: held.map(|held| format!("{held:?}")) })
    };
    located.replicas.into_iter().map(holding).collect()
}
