//! Runs operators' requests against the coordination service, using the node's own session.
//!
//! The gateway is not an actor, because it owns no session: it uses whichever one is currently published, and fails
//! with `NotConnected` if there is none. Each client connection gets a [`GatewayConnection`], which owns its watches
//! and ephemeral znodes.
//!
//! There are limits on concurrent requests, watches and ephemeral znodes per connection, names per listing, znodes per
//! watch, and the duration of every request.

mod buckets;
mod changes;
#[cfg(test)]
mod changes_tests;
mod connection;
mod ephemeral;
mod failure;
mod knowledge;
mod read;
#[cfg(test)]
mod tests;
mod users;
mod watching;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

pub use connection::GatewayConnection;
pub use knowledge::{Knowledge, Registry};
use kv_coordination::SharedSession;
use kv_coordination::api::Session;
use kv_coordination::registry::{BackupAge, BackupPlaces};
use kv_coordination::status::SharedStatus;
use kv_core::id::NodeId;
use kv_core::recovery::ElectionReport;
use kv_wire::report::ServiceReport;
use kv_wire::tree::TreeFailure;
use tokio::time::timeout;

use crate::clients::admission::{Admission, Permit};
use crate::groups::GroupsHandle;
use crate::redis::RedisState;

/// Concurrent requests across all connections. Each may hold a watch in the coordination service.
const REQUESTS_MAX: u32 = 256;
/// An unreachable ZooKeeper must not make a scrape of the metrics fail.
const BACKUP_AGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The entry point for administrative requests, shared by all connections.
pub struct Gateway {
    node: NodeId,
    session: SharedSession,
    status: SharedStatus,
    admission: Arc<Admission>,
    pub(crate) groups: OnceLock<GroupsHandle>,
    pub(crate) redis: OnceLock<Weak<RedisState>>,
    wall_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl Gateway {
    /// `wall_ms` returns Unix time in milliseconds.
    pub fn new(
        node: NodeId,
        session: SharedSession,
        status: SharedStatus,
        wall_ms: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Arc<Gateway> {
        Arc::new(Gateway {
            node,
            session,
            status,
            admission: Admission::new(REQUESTS_MAX),
            groups: OnceLock::new(),
            redis: OnceLock::new(),
            wall_ms: Box::new(wall_ms),
        })
    }

    pub fn shared_session(&self) -> &SharedSession {
        &self.session
    }

    /// The coordination service's status. `None` for a service supplied by the embedding program.
    pub fn service(&self) -> Option<ServiceReport> {
        Some(self.status.load_full()?.report())
    }

    pub(crate) fn election_report(&self) -> Option<ElectionReport> {
        self.status.load_full()?.election_report()
    }

    /// `None` while the coordination service is unavailable.
    pub async fn backup_age(&self) -> Option<BackupAge> {
        let session = self.session().ok()?;
        timeout(BACKUP_AGE_TIMEOUT, BackupAge::read(&**session, self.wall_ms())).await.ok()?.ok()?
    }

    /// `None` while the coordination service is unavailable.
    pub async fn backup_places(&self) -> Option<BackupPlaces> {
        let session = self.session().ok()?;
        timeout(BACKUP_AGE_TIMEOUT, BackupPlaces::read(&**session)).await.ok()?.ok()
    }

    fn admit(&self) -> Result<Permit, TreeFailure> {
        let what = "too many concurrent administrative requests";
        self.admission.admit().ok_or_else(|| TreeFailure::TooMany { what: what.into(), limit: REQUESTS_MAX })
    }

    /// The current session. It may expire while in use; a later call returns its successor.
    fn session(&self) -> Result<Arc<Box<dyn Session>>, TreeFailure> {
        self.session.load_full().ok_or_else(|| self.not_connected("it has no session"))
    }

    fn wall_ms(&self) -> u64 {
        (self.wall_ms)()
    }

    fn not_connected(&self, reason: &str) -> TreeFailure {
        TreeFailure::NotConnected { node: self.node, reason: reason.into() }
    }
}
