//! Keeps a link open between each voter and each other replica.
//!
//! Raft needs only the leader's links. The others would be opened during an election, which takes too long between
//! distant nodes, and is too late to find that a firewall or a missing name allows no new connection.

use std::time::Duration;

use kv_core::id::StoreId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Nookeeper;
use super::ask::LeaderClient;
use super::link::message::{self, Call, LeaderRequest};
use super::types::{Endpoint, RaftId};

const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// A link that has been idle for this long gets a request, which any replica but the leader refuses.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Runs until cancelled.
pub(super) async fn run(local: &LeaderClient) {
    let mut calls = JoinSet::new();
    loop {
        sleep(RECONNECT_INTERVAL).await;
        while calls.try_join_next().is_some() {}
        for (peer, endpoint) in peers(local) {
            let links = local.links.clone();
            match links.heard(peer).filter(|_| !links.is_down(peer)) {
                None => links.open(peer, &endpoint),
                Some(heard) if heard.elapsed() < IDLE_MAX => {}
                Some(_) => {
                    let body = message::encode(&Call::Ask(LeaderRequest::ReadIndex));
                    calls.spawn(timeout(IDLE_MAX, async move { links.call(peer, &endpoint, body).await }));
                }
            }
        }
    }
}

fn peers(local: &LeaderClient) -> Vec<(RaftId, Endpoint)> {
    let membership = local.raft.server_metrics().borrow().membership_config.clone();
    let voters = Vec::from_iter(membership.voter_ids());
    let is_peer = |id: &RaftId| *id != local.own && (voters.contains(id) || voters.contains(&local.own));
    membership.nodes().filter(|(id, _)| is_peer(id)).map(|(id, endpoint)| (*id, endpoint.clone())).collect()
}

impl Nookeeper {
    /// The stores to whose replicas this one should have a link, but has none.
    pub fn unreachable_stores(&self) -> Vec<StoreId> {
        let local = &self.0.asker;
        peers(local).into_iter().filter(|(id, _)| local.links.is_down(*id)).map(|(id, _)| id.store).collect()
    }
}
