//! Reads and changes users in the coordination service, and waits for nodes to apply the changes.

use std::sync::Arc;
use std::time::Duration;

use kv_coordination::registry::{self, Reader};
use kv_core::access::{UserChange, Users};
use kv_core::id::NodeId;
use kv_wire::tree::TreeFailure;
use tokio::time::{sleep, timeout_at};

use super::Gateway;
use crate::runtime::env::Moment;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const LATE: &str = "timed out";

impl Gateway {
    /// Reads all users, including every change acknowledged before the call.
    pub(crate) async fn users(&self, until: Moment) -> Result<Arc<Users>, TreeFailure> {
        let (_permit, session) = (self.admit()?, self.session()?);
        let read = async {
            session.sync().await?;
            Reader::default().users(&**session).await
        };
        let read = timeout_at(until, read).await.map_err(|_| TreeFailure::Unavailable { reason: LATE.into() })?;
        read.map_err(|error| self.registry_failure(error))
    }

    /// Changes one user and returns the resulting set of users.
    pub(crate) async fn change_user(
        &self,
        name: &str,
        change: &UserChange,
        until: Moment,
    ) -> Result<Users, TreeFailure> {
        let (_permit, session) = (self.admit()?, self.session()?);
        let changed = timeout_at(until, registry::users::change(&**session, name, change)).await;
        changed
            .map_err(|_| TreeFailure::OutcomeUnknown { reason: LATE.into() })?
            .map_err(|error| self.registry_failure(error))
    }

    /// See [`registry::users::update`].
    pub(crate) async fn update_users(
        &self,
        change: &(dyn Fn(&mut Users) -> Result<(), String> + Sync),
        until: Moment,
    ) -> Result<Users, TreeFailure> {
        let _permit = self.admit()?;
        let session = self.session()?;
        let changed = timeout_at(until, registry::users::update(&**session, change)).await;
        changed
            .map_err(|_| TreeFailure::OutcomeUnknown { reason: LATE.into() })?
            .map_err(|error| self.registry_failure(error))
    }

    /// The nodes that may not have applied `version` yet. With `wait`, polls until there are none or `until` passes.
    pub(crate) async fn missing(
        &self,
        version: u64,
        wait: bool,
        until: Moment,
    ) -> Result<Vec<(NodeId, String)>, TreeFailure> {
        let (mut reader, mut missing) = (Reader::default(), None);
        let looking = async {
            // A new session may not have seen the nodes that registered before this version.
            let session = self.session().ok()?;
            session.sync().await.ok()?;
            loop {
                let view = reader.read(&**session).await.ok()?;
                if missing.insert(registry::users::missing(&view, version)).is_empty() || !wait {
                    return Some(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        // On a timeout, the last observation is the result.
        _ = timeout_at(until, looking).await;
        let reason = format!(
            "the users are stored, but node {} cannot check which nodes have applied them; run `kv-cli user wait`",
            self.node
        );
        missing.ok_or(TreeFailure::OutcomeUnknown { reason })
    }
}
