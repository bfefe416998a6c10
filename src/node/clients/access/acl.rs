//! Reads and changes the users that ACL rules define.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::Cache;
use kv_core::access::acl::{Passwords, SELECTORS_NEED_UPGRADE};
use kv_core::access::{Denied, Digest, Users};
use kv_core::id::NodeId;
use kv_core::sync::lock;
use kv_wire::access::Secret;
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
    pub fn current_users(&self) -> Arc<Users> {
        self.users.load_full()
    }

    /// Whether the default user needs no password.
    #[inline]
    pub fn is_default_open(&self, users: &Users) -> bool {
        self.check_default_login(users, None).is_ok()
    }

    /// Whether an anonymous client of any port has every permission.
    pub fn is_open(&self) -> bool {
        let users = self.users.load();
        !self.is_locked && self.is_default_open(&users) && users.default_user().permissions.allows_everything()
    }

    /// Whether the default user is on, and this is one of its passwords.
    pub fn accepts_default_password(&self, secret: &Secret) -> bool {
        let users = self.users.load();
        let user = users.default_user();
        user.is_on && user.passwords_with(&self.configured_passwords).listed().contains(&secret.digest())
    }

    #[inline]
    pub(super) fn check_default_login(&self, users: &Users, secret: Option<&Digest>) -> Result<(), Denied> {
        let user = users.default_user();
        match (user.passwords_with(&self.configured_passwords), secret) {
            (Passwords::Any, _) if user.is_on => Ok(()),
            (passwords, Some(secret)) if user.is_on && passwords.accept(secret) => Ok(()),
            (_, Some(_)) => Err(Denied::WrongSecret),
            (_, None) => Err(Denied::Nameless),
        }
    }

    pub fn users_cache(&self) -> UsersCache {
        UsersCache(Cache::new(self.users.clone()))
    }

    /// For a command that blocks after its authorization. The node does not confirm the next change of the users until
    /// the command drops the receiver, which it does once it has been authorized again or has ended.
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
    pub async fn change_acl_users(
        &self,
        change: &(dyn Fn(&mut Users) -> Result<(), String> + Sync),
        until: Moment,
    ) -> Result<Users, TreeFailure> {
        let mut wanted = Users::clone(&self.guard.current_users());
        if change(&mut wanted).is_ok() && wanted.needs_selectors_field() {
            self.redis.gate.await_decision(Feature::Version10).await;
        }
        let checked = |users: &mut Users| {
            change(users)?;
            if users.needs_selectors_field() && !self.redis.gate.allows(Feature::Version10) {
                return Err(SELECTORS_NEED_UPGRADE.into());
            }
            Ok(())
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
    pub async fn await_users(&self, version: u64, until: Moment) -> Result<Vec<(NodeId, String)>, TreeFailure> {
        self.gateway.missing(version, true, until).await
    }
}
