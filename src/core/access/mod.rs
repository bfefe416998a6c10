//! Users, permissions and the reasons for denying access.
//!
//! A cluster has one versioned set of [`Users`]. A user authenticates with a certificate that carries its name, or with
//! its name and a secret, of which only a [`Digest`] is stored. Each user has [`Grants`]: a [`Right`] on a [`Scope`] of
//! keys. Every operation has a [`Need`] that the grants must meet. Otherwise it fails with [`Denied`], whose messages
//! reveal nothing to an unauthenticated client.
//!
//! Grants are additive, no permission implies another, and there are no groups. A user can have the ACL rules of Redis
//! instead of grants (`acl`). `Privileges` decides for both kinds.

pub mod acl;
mod grants;
mod privileges;
#[cfg(test)]
mod tests;
mod users;

pub use grants::{Grant, Grants, Need, Right, Scope};
pub use privileges::{Privileges, RuleScope, stand_ins};
pub use users::{BadChange, Digest, User, UserChange, Users, is_name};

/// Why authentication or authorization failed. The operation was not performed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denied {
    #[error("this port requires TLS")]
    Plain,
    #[error("authentication required: provide a user name and secret, or a client certificate")]
    Nameless,
    /// Does not say which is wrong, because that would reveal which users exist.
    #[error("wrong user name or secret")]
    WrongSecret,
    /// Reported only to a client whose secret was once valid.
    #[error("the secret was revoked: its user was removed or has a newer secret")]
    Revoked,
    /// A trusted CA issued the certificate, but no user has this name.
    #[error("the certificate names unknown user '{}' (removed or never added)", .0.escape_debug())]
    NoUser(String),
    /// The client claims to be a node.
    #[error("the certificate does not belong to a node of this cluster")]
    NoNode,
    #[error("user {user} lacks permission: {need}")]
    NotGranted {
        user: String,
        /// The [`Need`] as text.
        need: String,
    },
}
