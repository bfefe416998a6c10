//! The commands in the replicated log, and their replies.

use serde::{Deserialize, Serialize};

use crate::tree::{Change, Event, Outcome, Refusal, SessionId};

/// A log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Command {
    /// The leader's clock at append time. Set only by the leader; has any origin, and is monotonic within a term.
    pub now_ms: u64,
    pub action: Action,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Opens a session. Not idempotent: a retry opens another session, and the first one expires.
    Open {
        /// The requested timeout, which is clamped to the limits.
        timeout_ms: u64,
    },
    /// Renews a session. Idempotent.
    Renew { session: SessionId },
    /// Ends a session and deletes its ephemeral znodes. A retry is refused with [`Refusal::SessionExpired`].
    Close { session: SessionId },
    /// Applies `changes` atomically and renews the session. A retry returns the first reply.
    Write {
        session: SessionId,
        /// The write's sequence number within its session.
        sequence: u64,
        /// The client no longer needs the replies to writes with lower numbers.
        settled_below: u64,
        changes: Vec<Change>,
    },
    /// Ends the sessions that have timed out.
    Expire,
}

pub type Reply = Result<Answer, Refusal>;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    Opened {
        session: SessionId,
        /// The granted timeout.
        timeout_ms: u64,
    },
    /// One outcome per change of an [`Action::Write`], in order.
    Written(Vec<Outcome>),
    Done,
}

/// The effects of one command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    pub reply: Reply,
    /// In the order in which they occurred.
    pub events: Vec<Event>,
    /// The sessions that ended.
    pub ended: Vec<SessionId>,
}
