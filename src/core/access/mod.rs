//! Users, permissions and the reasons for denying access.
//!
//! A cluster has one versioned set of [`Users`]. A user authenticates with a certificate that carries its name, or with
//! its name and a secret, of which only a [`Digest`] is stored. Each user has [`Grants`]: a [`Right`] on a [`Scope`] of
//! keys. Every operation has a [`Need`] that the grants must meet. Otherwise it fails with [`Denied`], whose messages
//! reveal nothing to an unauthenticated client.
//!
//! Grants are additive, no permission implies another, and there are no groups.

mod grants;
#[cfg(test)]
mod tests;
mod users;

pub use grants::{Grant, Grants, Need, Right, Scope};
pub use users::{BadChange, Digest, User, UserChange, Users, is_name};

use super::request::Failure;

/// The prefix that marks a denial in an error's text. Denials cannot have their own error variant, because released
/// programs must still compile against and decode those enums. Only [`Denied::told`] writes the prefix, and only
/// [`is_denial`] reads it.
const DENIED: &str = "access denied: ";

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

impl Denied {
    /// The message to send to a client, which [`is_denial`] recognizes.
    pub fn told(&self) -> String {
        format!("{DENIED}{self}")
    }
}

/// Whether an error's text came from [`Denied::told`]. Outside error types, use their `is_denied` method, such as
/// [`Failure::is_denied`], instead of inspecting text.
pub fn is_denial(reason: &str) -> bool {
    reason.starts_with(DENIED)
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Failure {
        Failure::Invalid(denied.told())
    }
}
