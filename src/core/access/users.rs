//! All users of a cluster, and how they change.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Denied, Grant, Grants, Right};

/// Bytes of a user's name: fewer than a secret has, so that one in the place of the other never gets into a log.
const NAME_BYTES_MAX: usize = 63;
/// Secrets of a user: the one in use, and the one that follows it.
const SECRETS_MAX: usize = 2;
/// Grants of a user: each request looks through them.
const GRANTS_MAX: usize = 256;
/// Revoked secrets that are told from wrong ones.
const REVOKED_MAX: usize = 256;

/// The SHA-256 of a secret, in hexadecimal. Comparing two may take any time: who learns a digest has no secret for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Digest(pub String);

/// One user.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// The older one first; none if it comes by certificate alone.
    pub secrets: Vec<Digest>,
    /// What it may do.
    pub grants: Grants,
}

/// All users.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Users {
    /// Rises with each change; 0 in a cluster that never had a user.
    pub version: u64,
    /// Who there is.
    pub by_name: BTreeMap<String, User>,
    /// The last secrets that ceased to count, the oldest first.
    revoked: Vec<Digest>,
}

/// What is done to a user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UserChange {
    /// It begins to be, without a grant, and with this secret or none.
    Add(Option<Digest>),
    /// It ceases to be.
    Remove,
    /// It gets one more secret.
    Rotate(Digest),
    /// The older of its two secrets counts no more.
    Retire,
    /// It may do this, too.
    Grant(Vec<Grant>),
    /// It may do nothing of this any more.
    Revoke(Vec<Grant>),
}

/// Why a user is not changed so.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadChange {
    /// No name for a user.
    #[error(
        "a user name must start with a letter or digit and have at most {NAME_BYTES_MAX} letters, digits and . _ - @"
    )]
    Name,
    /// The name is taken.
    #[error("the user already exists; `kv-cli user rotate` generates a new secret")]
    Exists,
    /// Nobody has the name.
    #[error("no such user; `kv-cli user list` shows all users")]
    Unknown,
    /// A third secret.
    #[error("the user already has two secrets; `kv-cli user retire` revokes the older one")]
    TwoSecrets,
    /// There is no older secret.
    #[error("the user has no second secret; `kv-cli user rotate` generates one")]
    OneSecret,
    /// An empty name is more often a variable that was not set than a wish for everything.
    #[error("the bucket or prefix is empty; omit it to match all")]
    Empty,
    /// A right that is not about so few keys.
    #[error(
        "watch applies only to the whole cluster, and admin to the cluster or a whole bucket; grant them separately from read and write"
    )]
    Narrow,
    /// The limit.
    #[error("the user would have more than {GRANTS_MAX} grants; combine them under a shorter prefix")]
    TooMany,
    /// A part cannot be cut out of a grant.
    #[error("the user has the broader grant {0}; revoke that, then grant the part to keep")]
    Wider(Grant),
    /// Nothing would be revoked, as after a slip of the finger.
    #[error("the user has no such grant; `kv-cli user list` shows all grants")]
    NotGranted,
}

/// Whether a user can be called so. Such a name stands as it is in a log, a file's name, and before the colon of HTTP's Basic.
pub fn is_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte))
}

impl Users {
    /// What somebody may do who has shown this secret, or else a certificate with this name.
    ///
    /// # Errors
    /// If that is no user.
    pub fn grants(&self, name: &str, secret: Option<&Digest>) -> Result<&Grants, Denied> {
        match (self.by_name.get(name), secret) {
            (Some(user), secret) if secret.is_none_or(|secret| user.secrets.contains(secret)) => Ok(&user.grants),
            (_, None) => Err(Denied::NoUser(name.into())),
            (_, Some(secret)) if self.revoked.contains(secret) => Err(Denied::Revoked),
            (_, Some(_)) => Err(Denied::WrongSecret),
        }
    }

    /// The next version.
    ///
    /// # Errors
    /// [`BadChange`].
    pub fn changed(mut self, name: &str, change: &UserChange) -> Result<Users, BadChange> {
        match (change, self.by_name.get_mut(name)) {
            _ if !is_name(name) => return Err(BadChange::Name),
            (UserChange::Add(_), Some(_)) => return Err(BadChange::Exists),
            (UserChange::Add(secret), None) => {
                self.by_name.insert(name.into(), User { secrets: Vec::from_iter(secret.clone()), ..User::default() });
            }
            (_, None) => return Err(BadChange::Unknown),
            (UserChange::Remove, Some(user)) => {
                self.revoked.append(&mut user.secrets);
                self.by_name.remove(name);
            }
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
        grants.sort();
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
    /// For a log: without digests.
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
