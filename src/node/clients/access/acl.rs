//! Reads and changes the users that ACL rules define.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::Cache;
use kv_core::access::Users;
use kv_core::access::acl::NEEDS_UPGRADE;
use kv_core::id::NodeId;
use kv_core::sync::lock;
use kv_wire::tree::TreeFailure;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Guard;
use crate::NodeHandle;
use crate::cluster::view::SharedUsers;
use crate::redis::Feature;
use crate::runtime::env::{Moment, now};

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The current users, for a check that precedes every command. While they are unchanged, it costs one comparison.
#[derive(Clone)]
pub struct UsersCache(Cache<SharedUsers, Arc<Users>>);

impl UsersCache {
    #[inline]
    pub fn current(&mut self) -> &Arc<Users> {
        self.0.load()
    }
}

impl Guard {
    /// The users that this node enforces.
    #[doc(hidden)]
    pub fn current_users(&self) -> Arc<Users> {
        self.users.load_full()
    }

    #[doc(hidden)]
    pub fn users_cache(&self) -> UsersCache {
        UsersCache(Cache::new(self.users.clone()))
    }

    /// For a command that blocks after its authorization. The node does not confirm the next change of the users until
    /// the command drops the receiver, which it does once it has been authorized again or has ended.
    #[doc(hidden)]
    pub fn watch_next_change(&self) -> watch::Receiver<()> {
        lock(&self.blocked).subscribe()
    }

    /// Call it after publishing new users. Resolves once no command is blocked under the earlier ones.
    pub(crate) fn reauthorize_blocked(&self) -> impl Future<Output = ()> + use<> {
        let earlier = std::mem::take(&mut *lock(&self.blocked));
        earlier.send_replace(());
        async move { earlier.closed().await }
    }
}

impl NodeHandle {
    /// Stores the result of `change`, which may be called again if another change comes first. Returns the users once
    /// this node enforces them. The caller must have checked the permission.
    #[doc(hidden)]
    pub async fn change_acl_users(
        &self,
        change: &(dyn Fn(&mut Users) -> Result<(), String> + Sync),
        until: Moment,
    ) -> Result<Users, TreeFailure> {
        self.redis.gate.settled().await;
        let checked = |users: &mut Users| {
            change(users)?;
            let is_supported = users.acl_users().is_empty() || self.redis.gate.allows(Feature::Version9);
            if is_supported { Ok(()) } else { Err(NEEDS_UPGRADE.into()) }
        };
        let users = self.gateway.update_users(&checked, until).await?;
        while self.guard.users.load().version < users.version {
            if now() >= until {
                let reason = "the users are stored, but this node has not applied them yet".into();
                return Err(TreeFailure::OutcomeUnknown { reason });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(users)
    }

    /// Waits for all nodes to enforce this version of the users. Returns those that have not confirmed it.
    #[doc(hidden)]
    pub async fn await_users(&self, version: u64, until: Moment) -> Result<Vec<(NodeId, String)>, TreeFailure> {
        self.gateway.missing(version, true, until).await
    }
}
