//! Users that are defined by the ACL rules of Redis.
//!
//! `rules` parses them into an [`AclUser`] with its [`Permissions`], and `describe` turns that back into text. `stored`
//! has the encoding. The Redis front end checks its commands against each [`Selector`].

mod describe;
mod rules;
mod selector;
mod stored;
#[cfg(test)]
mod tests;

pub use rules::{Parser, RuleError, check_user_name};
pub use selector::{CommandRule, KeyAccess, KeyRule, Permissions, RulePattern, Selector};
use serde::{Deserialize, Serialize};

use super::privileges::prefix_grants;
use super::{Digest, Grants};
use crate::id::NodeId;

/// The user of the clients that name none.
pub const DEFAULT_USER: &str = "default";
/// A node of release 0.1.7 would refuse these users, and drop their selectors with its next change of any user.
pub const SELECTORS_NEED_UPGRADE: &str = "no user was changed: selectors, db= and patterns other than prefix* need \
                                          release 0.1.8 on every member; start, upgrade or remove the others first";

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct AclUser {
    /// Differs from that of a deleted user of the same name, whose connections must stay revoked.
    pub id: u64,
    /// The node whose configuration file or ACL file defines the user.
    pub source: Option<NodeId>,
    pub is_on: bool,
    pub passwords: Passwords,
    /// Only shown: KV checks every payload.
    pub skips_sanitizing: bool,
    pub permissions: Permissions,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Passwords {
    /// `nopass`.
    Any,
    /// Their SHA-256 hashes, which Redis shows and loads.
    Listed(Vec<Digest>),
    /// The default user follows each node's `resp.password` until a rule changes its passwords.
    Configured,
}

impl Default for Passwords {
    fn default() -> Passwords {
        Passwords::Listed(vec![])
    }
}

impl Passwords {
    pub fn accept(&self, digest: &Digest) -> bool {
        *self == Passwords::Any || self.listed().contains(digest)
    }

    pub fn listed(&self) -> &[Digest] {
        if let Passwords::Listed(digests) = self { digests } else { &[] }
    }
}

impl AclUser {
    /// The default user as long as none is stored.
    pub fn unrestricted() -> AclUser {
        AclUser { is_on: true, passwords: Passwords::Configured, permissions: Permissions::all(), ..AclUser::default() }
    }

    pub fn has_same_rules(&self, other: &AclUser) -> bool {
        *self == AclUser { id: self.id, source: self.source, ..other.clone() }
    }

    /// `configured` is what [`Passwords::Configured`] stands for.
    #[inline]
    pub fn passwords_with<'a>(&'a self, configured: &'a Passwords) -> &'a Passwords {
        if matches!(self.passwords, Passwords::Configured) { configured } else { &self.passwords }
    }

    /// The part of its access to all databases that grants can express, for a list of users.
    pub fn grants(&self) -> Grants {
        prefix_grants(self.permissions.selectors().filter(|selector| selector.databases.is_none()))
    }
}
