//! Who may do what.
//!
//! A cluster has [`Users`], all of them at one version. A user is known by a certificate with its name, or by its name and a secret, of which only
//! a [`Digest`] is kept. It has [`Grants`]: [`Right`]s, each for a [`Scope`] of keys. Whatever is asked has a [`Need`], and is done if the grants meet it.
//! If not, [`Denied`] says why, in words that tell a stranger nothing.
//!
//! Grants only add: none takes away what another gives, and no right contains another. There are no groups.

mod grants;
#[cfg(test)]
mod tests;
mod users;

pub use grants::{Grant, Grants, Need, Right, Scope};
pub use users::{BadChange, Digest, User, UserChange, Users, is_name};

use super::request::Failure;

/// How a denial begins where it travels as a text. It has no variant of its own among the errors of the client library: released programs
/// match on those, and must go on compiling and decoding them.
const DENIED: &str = "access denied: ";

/// Why somebody is not let in, or may not do something. Nothing was done.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denied {
    /// It speaks no TLS.
    #[error("this port requires TLS")]
    Plain,
    /// It has not said who it is.
    #[error("authentication required: provide a user name and secret, or a client certificate")]
    Nameless,
    /// Which of the two is not told: it would show who is a user.
    #[error("wrong user name or secret")]
    WrongSecret,
    /// Only who has a secret that was right once is told so.
    #[error("the secret was revoked: its user was removed or has a newer secret")]
    Revoked,
    /// A certificate of a trusted authority with this name.
    #[error("the certificate names unknown user '{}' (removed or never added)", .0.escape_debug())]
    NoUser(String),
    /// It says that it is a node.
    #[error("the certificate does not belong to a node of this cluster")]
    NoNode,
    /// It is known, and asks for more than it may.
    #[error("user {user} lacks permission: {need}")]
    NotGranted {
        /// Who.
        user: String,
        /// The [`Need`], in words.
        need: String,
    },
}

impl Denied {
    /// As a text that [`is_denial`] knows again.
    pub fn told(&self) -> String {
        format!("{DENIED}{self}")
    }
}

/// Whether the reason of an error is that of [`Denied::told`].
pub fn is_denial(reason: &str) -> bool {
    reason.starts_with(DENIED)
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Failure {
        Failure::Invalid(denied.told())
    }
}
