//! Users on the wire: how one names itself, and what operators ask about who comes in.

use std::fmt::{self, Write};
use std::net::IpAddr;

use rand::{Rng, TryRngCore};
use serde::{Deserialize, Serialize};

use crate::core::access::{Digest, Grants, UserChange, Users};
use crate::core::id::NodeId;

/// What proves that somebody is a user. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl Secret {
    /// 256 bits of the system's randomness, in hexadecimal: they stand in an address as they are.
    pub fn draw() -> Secret {
        Secret(hex(&rand::rngs::OsRng.unwrap_err().random::<[u8; 32]>()))
    }

    /// What is kept of it. A quick hash will do: nobody guesses 256 bits, however cheap a guess is.
    pub fn digest(&self) -> Digest {
        Digest(hex(ring::digest::digest(&ring::digest::SHA256, self.0.as_bytes()).as_ref()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("Secret")
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    bytes.iter().for_each(|byte| write!(text, "{byte:02x}").expect("strings take all"));
    text
}

/// A name and a secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Login {
    /// Who it says that it is.
    pub user: String,
    /// What proves it.
    pub secret: Secret,
}

impl Login {
    /// As a protocol of bytes has them. What is no text is nobody's.
    pub fn of(user: &[u8], secret: &[u8]) -> Login {
        Login { user: String::from_utf8_lossy(user).into(), secret: Secret(String::from_utf8_lossy(secret).into()) }
    }
}

/// What a node is asked about who comes in.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessRequest {
    /// Show the users. Answered by [`AccessAnswer::Users`].
    Users {
        /// Only when all nodes go by them, or the time is nearly over.
        wait: bool,
    },
    /// Change one. Answered likewise, after waiting.
    Change {
        /// Whom.
        user: String,
        /// How.
        change: UserChange,
    },
    /// Show how this node's doors are. Answered by [`AccessAnswer::Doors`].
    Doors,
}

/// What it answers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum AccessAnswer {
    /// The users.
    Users(UsersReport),
    /// Its doors.
    Doors(DoorsReport),
}

/// The users as the coordination service has them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsersReport {
    /// Rises with each change.
    pub version: u64,
    /// By name.
    pub users: Vec<UserReport>,
    /// Nodes that may go by an earlier version, and why.
    pub missing: Vec<(NodeId, String)>,
    /// Whether the node that answers lets in users alone.
    pub is_locked: bool,
}

impl UsersReport {
    /// Without what is kept of their secrets.
    pub fn new(users: &Users, missing: Vec<(NodeId, String)>, is_locked: bool) -> UsersReport {
        let reports = users.by_name.iter().map(|(name, user)| UserReport {
            name: name.clone(),
            secrets: user.secrets.len() as u8,
            grants: user.grants.clone(),
        });
        UsersReport { version: users.version, users: reports.collect(), missing, is_locked }
    }
}

/// One user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserReport {
    /// Its name.
    pub name: String,
    /// How many secrets it has.
    pub secrets: u8,
    /// What it may do.
    pub grants: Grants,
}

/// How a node's doors are.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DoorsReport {
    /// Whether it takes only TLS, and only users.
    pub is_locked: bool,
    /// Seconds until its certificate ends, negative afterwards; `None` if it has none.
    pub certificate_left_s: Option<i64>,
    /// Who would not come in if it were locked. Only a node with a certificate keeps track of them.
    pub stragglers: Vec<StragglerReport>,
}

/// Somebody who comes plain or nameless.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Straggler {
    /// From where.
    pub from: IpAddr,
    /// By which door.
    pub door: String,
    /// What it calls itself, if anything.
    pub name: String,
    /// Whether it lacks TLS; otherwise it lacks a user.
    pub is_plain: bool,
}

/// When it did.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StragglerReport {
    /// Who.
    pub who: Straggler,
    /// Connections that it has open.
    pub open: u32,
    /// Seconds since it had one.
    pub ago_s: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another digest would shut out every user.
    #[test]
    fn secrets_are_kept_as_sha_256_and_never_shown() {
        let login = Login::of(b"web", b"abc");
        assert_eq!(login.secret.digest().0, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
        assert!(!format!("{login:?}").contains("abc"));
        assert!(Secret::draw().0.len() == 64 && Secret::draw() != Secret::draw());
    }
}
