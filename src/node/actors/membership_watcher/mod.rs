//! Maintains the node's coordination session and follows the cluster metadata.
//!
//! The watcher repeats these steps for as long as the node runs (`session`):
//!
//! 1. Open a session, sync, and register this start of the store. The ephemeral entry shows peers that the node is
//!    live.
//! 2. Read the registry, pass the ring to the `RingManager`, save it and acknowledge its epoch. Do the same for the
//!    users.
//! 3. Only then extend the lease, which enables strict requests.
//! 4. Apply every registry change in the same way, and renew the session every quarter of its timeout. If renewals
//!    fail, the lease expires and strict requests are refused, while sloppy requests continue.
//! 5. When the session ends, end the lease and start over.
//!
//! A ring is acknowledged only when all writes accepted under older rings are durable, and rebalances wait for that. So
//! that a hung disk cannot block them forever, a node that needs longer than the session timeout gives up its session
//! and reconnects when the writes have finished.
//!
//! The watcher stops permanently if the registry rejects this store: it was rolled back or cloned, a later start has
//! registered, or it was replaced. The [`Listener`] then stops the node.
//!
//! Requests never wait for the watcher. While the service is unavailable, the node uses its current ring and users.

mod session;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::BoxFuture;
use kv_config::Config;
use kv_coordination::api::Service;
use kv_coordination::registry::{Cordons, Joiner, RateLimits, Verdict, View};
use kv_coordination::{Membership, SharedSession};
use kv_core::access::Users;
use tokio::sync::oneshot;

use crate::actors::ring_manager::RingManager;
use crate::cluster::lease::Lease;
use crate::cluster::view::SharedUsers;
use crate::runtime::env::Env;

/// How long [`Leave`] waits for the session to close. After that the session is left to expire.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Persists the last known membership and users, so that the node can start without the coordination service.
pub trait LastKnown: Send + Sync {
    /// Replaces the saved state. The receiver completes once it is durable. Called on an event loop, so it must not
    /// block.
    fn save(&self, membership: Membership, users: Arc<Users>) -> oneshot::Receiver<()>;

    /// The membership that was saved last. Called once, before any `save`.
    fn recall(&self) -> Option<Membership> {
        None
    }
}

/// Receives the watcher's events. Called on an event loop, so it must not block.
pub trait Listener: Send + Sync {
    /// Called after each read of the registry. The ring in `view` is already published.
    fn seen(&self, view: &Arc<View>, limits: RateLimits, cordons: Cordons);

    /// Called after new users are published. Resolves once they also apply to the requests in progress.
    fn users_changed(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Called before a ring is published. Returns false if it contradicts the last known one.
    fn accept_ring(&self, _ring: &Membership) -> bool {
        true
    }

    /// A ring was not accepted. The watcher has reported that and stopped, and the node must restart.
    fn diverged(&self) {}

    /// Called before `refused` with the view in which this store has left the ring.
    fn left(&self, _view: &View) {}

    /// The registry rejected this store. The watcher has stopped, and the node must stop too.
    fn refused(&self, verdict: &Verdict);
}

#[derive(Clone)]
pub struct WatcherParts {
    pub service: Arc<dyn Service>,
    /// The identity to register.
    pub joiner: Joiner,
    /// The session timeout to request.
    pub timeout: Duration,
    /// Compared with the cluster metadata; differences are logged.
    pub config: Arc<Config>,
    /// Only the watcher extends or ends the lease.
    pub lease: Lease,
    /// Where the watcher publishes its current session.
    pub session: SharedSession,
    /// Where the watcher publishes the users.
    pub users: SharedUsers,
    pub last_known: Arc<dyn LastKnown>,
    pub ring_manager: Addr<RingManager>,
    pub listener: Arc<dyn Listener>,
    pub env: Env,
}

/// Closes the session, so that peers learn immediately that the node has stopped, and stops watching.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Leave;

/// The actor that owns the session loop.
pub struct MembershipWatcher {
    running: Option<SpawnHandle>,
    parts: Option<WatcherParts>,
}

impl MembershipWatcher {
    pub fn new(parts: WatcherParts) -> MembershipWatcher {
        MembershipWatcher { running: None, parts: Some(parts) }
    }
}

impl Actor for MembershipWatcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let watching = self.parts.clone().map(session::hold_sessions);
        self.running = watching.map(|watching| ctx.spawn(actix::fut::wrap_future(watching)));
    }
}

impl Handler<Leave> for MembershipWatcher {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: Leave, ctx: &mut Context<Self>) -> ResponseFuture<()> {
        if let Some(running) = self.running.take() {
            ctx.cancel_future(running);
        }
        let Some(parts) = self.parts.take() else { return Box::pin(std::future::ready(())) };
        // The only task that could extend the lease was cancelled above.
        parts.lease.end();
        let session = parts.session.swap(None);
        Box::pin(async move {
            let Some(session) = session else { return };
            match tokio::time::timeout(LEAVE_TIMEOUT, session.close()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => log::info!("cannot close the coordination session; it will expire instead: {error}"),
                Err(_) => log::info!("closing the coordination session timed out; it will expire instead"),
            }
        })
    }
}
