//! Carries the messages of a node that has no link to the leader through a replica that has one.
//!
//! A request keeps its origin and its numbers, so the leader recognizes it on whichever path it arrives again.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use kv_core::id::StoreId;
use kv_core::mutant;
use kv_node::groups::Responder;
use tokio::time::timeout;

use crate::host::Host;
use crate::message::{LeaderTerm, Message, Response, encode};
use crate::shard_client::WAIT_MAX;
use crate::state::{LeaderRequest, WaitMode};

/// How often a relay checks that the origin of a blocked request is still connected.
const ORIGIN_POLL: Duration = Duration::from_millis(100);

/// Passes a request of `origin` on to the leader, and its response back.
pub async fn execute(
    host: Arc<Host>,
    origin: StoreId,
    route: LeaderTerm,
    mut request: LeaderRequest,
    responder: Responder,
) {
    if !host.is_reachable(route.leader) {
        return responder.send(encode(&Response::NotLeader));
    }
    if mutant!(RunRelayedTwice) {
        request.attempt.retry = 0;
    }
    let send = |request| host.call(route.leader, Message::ExecuteFor(origin, route, request), WAIT_MAX);
    let mut response = pin!(send(request.clone()));
    while !responder.is_closed() {
        match timeout(ORIGIN_POLL, &mut response).await {
            Ok(Some(response)) => return responder.send(encode(&response)),
            Ok(None) => return,
            Err(_) => {}
        }
    }
    // The leader sees only this node's link, and would pop an element for a client that has gone.
    if request.mode == WaitMode::Wait {
        drop(send(LeaderRequest { mode: WaitMode::Cancel, steps: Default::default(), ..request }));
    }
}
