//! Waits for the links between nodes to settle.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_client::{Builder, Client};
use kv_core::id::NodeId;
use kv_wire::report::{Inspect, Inspection};
use tokio::time::{Instant, sleep};

use super::ClusterError;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the `running` nodes, given with their addresses, are connected to each other and to no other node.
///
/// # Errors
/// [`ClusterError::NotLinked`] if that takes longer than `within`.
pub async fn wait_until_linked(running: &BTreeMap<NodeId, String>, within: Duration) -> Result<(), ClusterError> {
    until(&Client::builder(), running, false, within).await
}

pub(super) async fn until(
    client: &Builder,
    running: &BTreeMap<NodeId, String>,
    with_lease: bool,
    within: Duration,
) -> Result<(), ClusterError> {
    let deadline = Instant::now() + within;
    loop {
        let Err(trouble) = check(client, running, with_lease).await else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(ClusterError::NotLinked { within, trouble });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Like [`wait_until_linked`], but also waits until every node holds a lease and so serves strict requests.
///
/// # Errors
/// As [`wait_until_linked`].
pub async fn wait_until_ready(running: &BTreeMap<NodeId, String>, within: Duration) -> Result<(), ClusterError> {
    until(&Client::builder(), running, true, within).await
}

/// Returns the first condition that is not met.
async fn check(client: &Builder, running: &BTreeMap<NodeId, String>, with_lease: bool) -> Result<(), String> {
    // A new client each time, because an existing one would be in reconnect backoff after a restart.
    let client = client.clone().servers(running.values()).connect().await.map_err(|error| error.to_string())?;
    for node in running.keys() {
        let shown = client.inspect(*node, Inspect::Status).await;
        let Inspection::Status(status) = shown.map_err(|error| format!("node {node}: {error}"))? else {
            return Err(format!("node {node} returned an unexpected report"));
        };
        let wrong = status.peers.iter().find(|peer| peer.up != running.contains_key(&peer.node));
        if let Some(peer) = wrong {
            let state = if peer.up { "still has a" } else { "has no" };
            return Err(format!("node {node} {state} link to node {}: {:?}", peer.node, peer.trouble));
        }
        if with_lease && !status.leased {
            return Err(format!("node {node} has no lease"));
        }
        let known = status.peers.len() + 1;
        if known < running.len() {
            return Err(format!("node {node} knows {known} nodes"));
        }
    }
    Ok(())
}
