//! Actors and dots.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The ID of a version vector entry (not an actix actor). It belongs to one key on one replica, and is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// The random number of the replica's [`Life`](super::mint::Life).
    pub incarnation: u64,
    /// Numbers the actors of one incarnation.
    pub birth: u64,
}

/// A reserved actor whose counter is the timestamp of the newest command seen. It lets a merge drop an older command
/// even after the newer one has been superseded.
pub(super) const COMMANDS: Actor = Actor { incarnation: 0, birth: 0 };

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:x}.{}", self.incarnation, self.birth)
    }
}

impl fmt::Debug for Actor {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Identifies one write: the `counter`-th of `actor`, starting at one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    pub actor: Actor,
    pub counter: u64,
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}:{}", self.actor, self.counter)
    }
}

impl fmt::Debug for Dot {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{self}")
    }
}
