//! Finds a caller's current [`Privileges`], and asks them for each permission.

use std::sync::LazyLock;

use bytes::Bytes;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Passwords};
use kv_core::access::{Denied, Digest, Grant, Grants, Need, Privileges, Right, RuleScope, Scope, Users};
use kv_core::database::DatabaseZero;

use super::caller::{Caller, Identity};

static NO_GRANTS: Grants = Grants(vec![]);
static ONLY_WATCH: LazyLock<Grants> =
    LazyLock::new(|| Grants(vec![Grant { scope: Scope::default(), right: Right::Watch }]));

impl Caller {
    /// Fails if the caller has not authenticated, or its login has been revoked.
    #[inline]
    pub fn privileges<'a>(&'a self, users: &'a Users) -> Result<Privileges<'a>, Denied> {
        match self.identity() {
            Identity::Unauthenticated => Err(Denied::Nameless),
            Identity::Administrator(_) => Ok(Privileges::All),
            Identity::Default { secret } => {
                // As in Redis, only the deletion of its user ends a Redis client's login.
                if !self.is_redis_client() {
                    self.guard().check_default_login(users, secret.as_ref())?;
                }
                Ok(users.acl_users().get(DEFAULT_USER).map_or(Privileges::All, |user| self.under_rules(user, true)))
            }
            Identity::User { name, secret, frozen } => {
                let users = frozen.as_deref().unwrap_or(users);
                // Rules have replaced the user. A client with a certificate would otherwise stay outside of them.
                if users.acl_users().contains_key(name) {
                    return Err(Denied::Revoked);
                }
                let mut grants = users.grants(name, secret.as_ref())?;
                if secret.is_some() && self.limits_secrets() {
                    grants = if grants.meet(Need::All(Right::Watch)) { &ONLY_WATCH } else { &NO_GRANTS };
                }
                Ok(Privileges::Grants(grants))
            }
            Identity::Acl { name, id, secret } => {
                let user = users.acl_users().get(name).filter(|user| user.id == *id).ok_or(Denied::Revoked)?;
                if !self.is_redis_client() {
                    self.check_acl_login(user, secret.as_ref())?;
                }
                Ok(self.under_rules(user, false))
            }
        }
    }

    /// Without a `secret`, the user's name must come from a certificate.
    pub(super) fn check_acl_login(&self, user: &AclUser, secret: Option<&Digest>) -> Result<(), Denied> {
        // Rules cannot give `watch` on such a port, so a login could only serve to guess the password.
        if secret.is_some() && self.limits_secrets() {
            return Err(Denied::WrongSecret);
        }
        // Protected mode and `bind` guard only the Redis port, so `nopass` counts nowhere else.
        let needs_no_password = user.passwords == Passwords::Any && self.is_redis_client();
        let is_proven = needs_no_password || secret.is_none_or(|secret| user.passwords.listed().contains(secret));
        if user.is_on && is_proven { Ok(()) } else { Err(Denied::WrongSecret) }
    }

    #[inline]
    fn under_rules<'a>(&self, user: &'a AclUser, is_default: bool) -> Privileges<'a> {
        // A node that requires TLS has administrators. On any other, the rules must be able to make one.
        let has_administrators = self.guard().is_locked;
        if user.permissions.allows_everything() && (self.is_redis_client() || !has_administrators) {
            return Privileges::All;
        }
        let covers_cluster = is_default && !has_administrators;
        let scope = RuleScope { is_command_authorized: self.is_command_authorized(), covers_cluster };
        Privileges::Rules(&user.permissions, scope)
    }

    /// Checks a permission against the current users. A denial is logged and counted.
    #[inline]
    pub fn may(&self, need: Need) -> Result<(), Denied> {
        let denied = match self.meets(need) {
            Ok(true) => return Ok(()),
            Ok(false) => self.lacking(need),
            Err(denied) => denied,
        };
        self.record_denial(&denied.to_string());
        Err(denied)
    }

    /// Like [`Caller::may`], but without logging. Used to filter results that the caller did not ask for by name.
    pub fn could(&self, need: Need) -> bool {
        self.meets(need).unwrap_or(false)
    }

    #[inline]
    fn meets(&self, need: Need) -> Result<bool, Denied> {
        let users = self.guard().users.load();
        Ok(self.privileges(&users)?.meet(need, || self.database_zero()))
    }

    /// The error for a missing permission.
    #[cold]
    pub fn lacking(&self, need: Need) -> Denied {
        let has_secret = matches!(self.identity(), Identity::User { secret: Some(_), .. });
        let is_limited = has_secret && self.limits_secrets() && need != Need::All(Right::Watch);
        let note = if is_limited { " (on this port, that also needs a client certificate)" } else { "" };
        Denied::NotGranted { user: self.user_name().into(), need: format!("{need}{note}") }
    }

    pub fn database_zero(&self) -> DatabaseZero {
        self.guard().database_zero.borrow().unwrap_or_default()
    }

    /// What the leader of this bucket must check. `None` if nothing.
    #[inline]
    pub fn grants_in(&self, bucket: &[u8]) -> Option<Grants> {
        match self.privileges(&self.guard().users.load()) {
            Ok(privileges) => privileges.grants_in(bucket, || self.database_zero()),
            Err(_) => Some(Grants::default()),
        }
    }

    /// See [`Privileges::listed_prefixes`].
    pub(super) fn listed_prefixes(&self, bucket: &[u8], prefix: &[u8]) -> Result<Vec<Bytes>, Denied> {
        self.may(Need::Listing(bucket, prefix))?;
        let users = self.guard().users.load();
        Ok(self.privileges(&users)?.listed_prefixes(bucket, prefix, || self.database_zero()))
    }
}
