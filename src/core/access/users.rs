//! The cluster's users and the changes that can be made to them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use super::acl::{AclUser, DEFAULT_USER};
use super::{Denied, Grant, Grants, Right};
use crate::sort::ColdSort;

/// Shorter than a secret, so that a secret sent as a user name is invalid and never logged.
const NAME_BYTES_MAX: usize = 63;
/// Secrets per user: the current one and its replacement.
const SECRETS_MAX: usize = 2;
/// Grants per user. Each request scans them.
const GRANTS_MAX: usize = 256;
/// How many revoked secrets are remembered, to distinguish them from wrong ones.
const REVOKED_MAX: usize = 256;

/// The stored hash of a secret: hexadecimal SHA-256 for a generated one, and a PHC string for a password. Comparison
/// need not be constant-time, because the SHA-256 of a random secret does not reveal it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(pub String);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// Oldest first. Empty for a user that authenticates only by certificate.
    pub secrets: Vec<Digest>,
    pub grants: Grants,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Users {
    /// Increases with each change. Zero if the cluster has never had a user.
    pub version: u64,
    pub by_name: BTreeMap<String, User>,
    /// The most recently revoked secrets, oldest first.
    revoked: Vec<Digest>,
    /// Each of these users also has an entry in `by_name`, without secrets and grants. A program that does not know
    /// this field therefore cannot give such a user more than its rules allow.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    acl: BTreeMap<String, AclUser>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UserChange {
    /// Creates the user with no grants and an optional secret.
    Add(Option<Digest>),
    Remove,
    /// Adds a second secret.
    Rotate(Digest),
    /// Revokes the older of two secrets.
    Retire,
    Grant(Vec<Grant>),
    Revoke(Vec<Grant>),
}

/// Why a user change was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadChange {
    #[error(
        "a user name must start with a letter or digit and have at most {NAME_BYTES_MAX} letters, digits and . _ - @"
    )]
    Name,
    #[error("the user already exists; `kv-cli user rotate` generates a new secret")]
    Exists,
    #[error("no such user; `kv-cli user list` shows all users")]
    Unknown,
    #[error("the user already has two secrets; `kv-cli user retire` revokes the older one")]
    TwoSecrets,
    #[error("the user has no second secret; `kv-cli user rotate` generates one")]
    OneSecret,
    /// An empty name is more likely an unset variable than a request for all keys.
    #[error("the bucket or prefix is empty; omit it to match all")]
    Empty,
    /// The permission cannot be limited to this scope.
    #[error(
        "watch applies only to the whole cluster, and admin to the cluster or a whole bucket; grant them separately \
         from read and write"
    )]
    Narrow,
    #[error("the user would have more than {GRANTS_MAX} grants; combine them under a shorter prefix")]
    TooMany,
    /// Part of a grant cannot be revoked.
    #[error("the user has the broader grant {0}; revoke that, then grant the part to keep")]
    Wider(Grant),
    /// Revoking nothing is probably a typo.
    #[error("the user has no such grant; `kv-cli user list` shows all grants")]
    NotGranted,
}

/// Whether `name` is a valid user name. Valid names need no escaping in logs, file names or HTTP Basic authentication.
pub fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte))
}

impl Users {
    /// Authenticates a user and returns its grants. Without a `secret`, `name` must come from a verified certificate.
    pub fn grants(&self, name: &str, secret: Option<&Digest>) -> Result<&Grants, Denied> {
        match (self.by_name.get(name), secret) {
            (Some(user), secret) if secret.is_none_or(|secret| user.secrets.contains(secret)) => Ok(&user.grants),
            (_, None) => Err(Denied::NoUser(name.into())),
            (_, Some(secret)) if self.revoked.contains(secret) => Err(Denied::Revoked),
            (_, Some(_)) => Err(Denied::WrongSecret),
        }
    }

    /// Applies a change and increments the version.
    pub fn changed(mut self, name: &str, change: &UserChange) -> Result<Users, BadChange> {
        match (change, self.by_name.get_mut(name)) {
            (_, None) if !is_name(name) => return Err(BadChange::Name),
            (UserChange::Add(_), Some(_)) => return Err(BadChange::Exists),
            (UserChange::Add(secret), None) => {
                self.by_name.insert(name.into(), User { secrets: Vec::from_iter(secret.clone()), ..User::default() });
            }
            (_, None) => return Err(BadChange::Unknown),
            (UserChange::Remove, Some(_)) => self.remove(name),
            (UserChange::Rotate(secret), Some(user)) if user.secrets.len() < SECRETS_MAX => {
                user.secrets.push(secret.clone())
            }
            (UserChange::Rotate(_), _) => return Err(BadChange::TwoSecrets),
            (UserChange::Retire, Some(user)) if user.secrets.len() > 1 => self.revoked.push(user.secrets.remove(0)),
            (UserChange::Retire, _) => return Err(BadChange::OneSecret),
            (UserChange::Grant(grants), Some(user)) => user.grant(grants)?,
            (UserChange::Revoke(grants), Some(user)) => user.revoke(grants)?,
        }
        self.revoked.drain(..self.revoked.len().saturating_sub(REVOKED_MAX));
        self.version += 1;
        Ok(self)
    }

    #[inline]
    pub fn acl_users(&self) -> &BTreeMap<String, AclUser> {
        &self.acl
    }

    /// The user of the clients that name none.
    #[inline]
    pub fn default_user(&self) -> &AclUser {
        static UNCHANGED: LazyLock<AclUser> = LazyLock::new(AclUser::unrestricted);
        self.acl.get(DEFAULT_USER).unwrap_or_else(|| &UNCHANGED)
    }

    /// Whether a node of release 0.1.7 would lose some of the rules.
    pub fn needs_selectors_field(&self) -> bool {
        self.acl.values().any(|user| user.permissions.needs_selectors_field())
    }

    /// Creates or replaces a user. Does not change the version.
    pub fn set_acl_user(&mut self, name: &str, user: AclUser) {
        let id = self.acl.get(name).map_or(self.version + 1, |earlier| earlier.id);
        self.remove(name);
        self.by_name.insert(name.into(), User::default());
        self.acl.insert(name.into(), AclUser { id, ..user });
    }

    /// Does not change the version.
    pub fn remove(&mut self, name: &str) {
        self.acl.remove(name);
        self.revoked.extend(self.by_name.remove(name).unwrap_or_default().secrets);
        self.revoked.drain(..self.revoked.len().saturating_sub(REVOKED_MAX));
    }

    /// Whether the user has the same secrets, grants and rules in `other`.
    pub fn has_same_user(&self, name: &str, other: &Users) -> bool {
        let has_same_rules = match (self.acl.get(name), other.acl.get(name)) {
            (Some(own), Some(other)) => own.has_same_rules(other),
            (own, other) => own.is_none() && other.is_none(),
        };
        has_same_rules && self.by_name.get(name) == other.by_name.get(name)
    }

    /// Adds the users of a backup. Unless `replace` is set, skips those that exist or have a secret that was revoked
    /// here. Does not change the version.
    pub fn with_restored(mut self, backup: &Users, replace: bool) -> Users {
        for (name, user) in &backup.by_name {
            let is_revoked = user.secrets.iter().any(|secret| self.revoked.contains(secret));
            if replace || !(is_revoked || self.by_name.contains_key(name)) {
                match backup.acl.get(name) {
                    // No file of this cluster defines it, so no start may remove it.
                    Some(rules) => self.set_acl_user(name, AclUser { source: None, ..rules.clone() }),
                    None => {
                        self.acl.remove(name);
                        self.by_name.insert(name.clone(), user.clone());
                    }
                }
            }
        }
        let older = Vec::from_iter(backup.revoked.iter().filter(|secret| !self.revoked.contains(secret)).cloned());
        self.revoked = [older, self.revoked].concat();
        self.revoked.drain(..self.revoked.len().saturating_sub(REVOKED_MAX));
        self
    }
}

impl User {
    fn grant(&mut self, more: &[Grant]) -> Result<(), BadChange> {
        for Grant { scope, right } in more {
            if scope.bucket.iter().chain(&scope.prefix).any(|name| name.is_empty()) {
                return Err(BadChange::Empty);
            }
            if let (Right::Watch, Some(_), _) | (Right::Watch | Right::Admin, _, Some(_)) =
                (right, &scope.bucket, &scope.prefix)
            {
                return Err(BadChange::Narrow);
            }
        }
        let grants = &mut self.grants.0;
        grants.extend_from_slice(more);
        grants.cold_sort();
        grants.dedup();
        if grants.len() > GRANTS_MAX { Err(BadChange::TooMany) } else { Ok(()) }
    }

    fn revoke(&mut self, revoked: &[Grant]) -> Result<(), BadChange> {
        let grants = &mut self.grants.0;
        let before = grants.len();
        for Grant { scope, right } in revoked {
            grants.retain(|grant| grant.right != *right || !scope.covers(&grant.scope));
            if let Some(wider) = grants.iter().find(|grant| grant.right == *right && grant.scope.overlaps(scope)) {
                return Err(BadChange::Wider(wider.clone()));
            }
        }
        if grants.len() == before { Err(BadChange::NotGranted) } else { Ok(()) }
    }
}

impl fmt::Display for UserChange {
    /// Omits digests, because the text is logged.
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let list = |grants: &[Grant]| grants.iter().map(Grant::to_string).collect::<Vec<_>>().join(", ");
        match self {
            UserChange::Add(_) => f.write_str("add"),
            UserChange::Remove => f.write_str("remove"),
            UserChange::Rotate(_) => f.write_str("rotate"),
            UserChange::Retire => f.write_str("retire"),
            UserChange::Grant(grants) => write!(f, "grant {}", list(grants)),
            UserChange::Revoke(grants) => write!(f, "revoke {}", list(grants)),
        }
    }
}
