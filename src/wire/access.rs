//! Credentials, and the messages that manage users and report a node's security status.

use std::fmt;
use std::net::IpAddr;

use kv_core::access::acl::Passwords;
use kv_core::access::{Digest, Grants, UserChange, Users};
use kv_core::id::NodeId;
use serde::{Deserialize, Serialize};

/// Whether this is the slow hash of a password, which names its algorithm in the PHC string format.
pub fn is_password_hash(digest: &Digest) -> bool {
    digest.0.starts_with('$')
}

/// A user's generated secret or password. `Debug` hides it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// Generates 256 random bits, in hexadecimal so that they need no escaping in a URL.
    pub fn draw() -> Secret {
        Secret(hex::encode(rand::random::<[u8; 32]>()))
    }

    /// Removes what a file or a copy from a terminal adds. The outer spaces of a password are part of it.
    pub fn from_input(text: &str) -> Secret {
        let is_generated = hex::decode_to_slice(text.trim(), &mut [0; 32]).is_ok();
        Secret(if is_generated { text.trim() } else { text.trim_matches(['\r', '\n']) }.into())
    }

    /// The stored form of a generated secret. A fast hash is enough, because 256 random bits cannot be brute-forced.
    pub fn digest(&self) -> Digest {
        Digest(hex::encode(ring::digest::digest(&ring::digest::SHA256, self.0.as_bytes())))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Login {
    pub user: String,
    pub secret: Secret,
}

/// What `requirepass` or `resp.password` stands for.
pub fn passwords_of(password: Option<&str>) -> Passwords {
    password.map_or(Passwords::Any, |password| Passwords::Listed(vec![Secret(password.into()).digest()]))
}

impl Login {
    /// From raw protocol bytes. Invalid UTF-8 is replaced, and so matches no user.
    pub fn of(user: &[u8], secret: &[u8]) -> Login {
        Login { user: String::from_utf8_lossy(user).into(), secret: Secret(String::from_utf8_lossy(secret).into()) }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessRequest {
    /// Lists the users. Answered by [`AccessAnswer::Users`].
    Users {
        /// Wait until every node enforces the latest version, or until just before the timeout.
        wait: bool,
    },
    /// Changes a user, then waits and answers like `Users`.
    Change { user: String, change: UserChange },
    /// Requests this node's TLS and authentication status. Answered by [`AccessAnswer::Doors`].
    Doors,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessAnswer {
    /// The users, after the requested change if there was one.
    Users(UsersReport),
    /// The node's TLS and authentication status.
    Doors(DoorsReport),
}

/// The users as stored in the coordination service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsersReport {
    /// Increases with each change.
    pub version: u64,
    /// Sorted by name.
    pub users: Vec<UserReport>,
    /// Nodes that may still enforce an earlier version, each with the reason.
    pub missing: Vec<(NodeId, String)>,
    /// Whether the answering node refuses or restricts anonymous clients.
    pub is_locked: bool,
}

impl UsersReport {
    /// Leaves out the secret digests.
    pub fn new(users: &Users, missing: Vec<(NodeId, String)>, is_locked: bool) -> UsersReport {
        let reports = users.by_name.iter().map(|(name, user)| {
            let (secrets, grants) = match users.acl_users().get(name) {
                Some(user) => (user.passwords.listed().len(), user.grants()),
                None => (user.secrets.len(), user.grants.clone()),
            };
            UserReport { name: name.clone(), secrets: secrets.try_into().unwrap_or(u8::MAX), grants }
        });
        UsersReport { version: users.version, users: reports.collect(), missing, is_locked }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserReport {
    pub name: String,
    /// The number of valid secrets.
    pub secrets: u8,
    pub grants: Grants,
}

/// A node's TLS and authentication status.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DoorsReport {
    /// Whether the node requires TLS and authentication.
    pub is_locked: bool,
    /// Seconds until its certificate expires, negative afterwards; `None` if it has none.
    pub certificate_left_s: Option<i64>,
    /// Clients that would be rejected if it did. Only a node with a certificate tracks them.
    pub stragglers: Vec<StragglerReport>,
}

/// A client that connects unencrypted or anonymously.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Straggler {
    pub from: IpAddr,
    /// The listener that it connected to.
    pub door: String,
    /// The name that it sent, if any.
    pub name: String,
    /// True if it is unencrypted; false if it is encrypted but anonymous.
    pub is_plain: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StragglerReport {
    pub who: Straggler,
    /// Its open connections.
    pub open: u32,
    /// Seconds since it last had one.
    pub ago_s: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changing the digest would invalidate every stored secret.
    #[test]
    fn secrets_are_kept_as_sha_256_and_never_shown() {
        let login = Login::of(b"web", b"abc");
        assert_eq!(login.secret.digest().0, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert!(!format!("{login:?}").contains("abc"));
        assert!(Secret::draw().0.len() == 64 && Secret::draw() != Secret::draw());
    }
}
