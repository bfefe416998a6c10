//! The replicated state machine: the tree, its sessions and their limits.
//!
//! [`State::apply`] is deterministic, so replicas that have applied the same log hold identical state. It follows four
//! rules:
//!
//! - **Time comes from commands**, stamped by the leader. A session expires only through [`Action::Expire`], never by a
//!   replica's local clock.
//! - **A new leader restarts every session's timeout.** The term of each log entry signals the change, so there is no
//!   separate command that could be lost or delayed.
//! - **A write is applied once.** It carries its session and sequence number ([`Sequences`]). A duplicate gets the
//!   first reply while the client may still need it, and is refused afterwards.
//! - **Ephemeral znodes are deleted** by the command that ends their session.
//!
//! Reads bypass the log: each replica reads its own tree. [`State::recover`] continues from one replica after the
//! majority is lost.

mod command;
mod recover;
mod sequences;
mod sessions;
mod snapshot;
#[cfg(test)]
mod tests;

pub use command::{Action, Answer, Applied, Command, Reply};
pub use recover::GenerationError;
pub use sequences::{Numbered, Sequences};
use serde::{Deserialize, Serialize};
use sessions::{Sessions, WriteStatus};
pub use snapshot::SnapshotError;

use crate::tree::{Change, Event, Limits, SessionId, Tree};

/// How far a write's sequence number may be ahead of its session's oldest unanswered write. Also bounds the cached
/// replies per session.
pub const IN_FLIGHT_MAX: u64 = 64;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct State {
    limits: Limits,
    tree: Tree,
    sessions: Sessions,
}

impl State {
    /// Applies a log entry. `term` is the entry's Raft term.
    pub fn apply(&mut self, term: u64, command: Command) -> Applied {
        self.sessions.observe(term, command.now_ms);
        let (mut events, mut ended) = (vec![], vec![]);
        let reply = match command.action {
            Action::Open { timeout_ms } => self
                .sessions
                .open(timeout_ms, &self.limits)
                .map(|(session, timeout_ms)| Answer::Opened { session, timeout_ms }),
            Action::Renew { session } => self.sessions.renew(session).map(|()| Answer::Done),
            Action::Close { session } => self.sessions.close(session).map(|()| {
                ended.push(session);
                Answer::Done
            }),
            Action::Write { session, sequence, settled_below, changes } => {
                self.write(session, sequence, settled_below, changes, &mut events)
            }
            Action::Expire => {
                ended = self.sessions.expire();
                Ok(Answer::Done)
            }
        };
        for session in &ended {
            events.extend(self.tree.remove_owned(*session));
        }
        Applied { reply, events, ended }
    }

    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The open sessions, oldest first.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.ids()
    }

    /// Each open session with its timeout and the time since its last renewal, in milliseconds. Uses `now_ms` if `term`
    /// is the current one, and otherwise the time of the last applied command.
    pub fn session_ages(&self, term: u64, now_ms: u64) -> impl Iterator<Item = (SessionId, u64, u64)> {
        self.sessions.ages(term, now_ms)
    }

    pub fn is_open(&self, session: SessionId) -> bool {
        self.sessions.is_open(session)
    }

    /// Whether the leader of `term` should append an [`Action::Expire`]: a session has timed out, or no command of this
    /// term has restarted the timeouts yet.
    pub fn is_expiry_due(&self, term: u64, now_ms: u64) -> bool {
        self.sessions.is_due(term, now_ms)
    }

    fn write(
        &mut self,
        session: SessionId,
        sequence: u64,
        settled_below: u64,
        changes: Vec<Change>,
        events: &mut Vec<Event>,
    ) -> Reply {
        if let WriteStatus::Replied(reply) = self.sessions.begin_write(session, sequence, settled_below)? {
            return reply;
        }
        let reply = self.tree.apply(session, changes, &self.limits).map(|(outcomes, emitted)| {
            events.extend(emitted);
            Answer::Written(outcomes)
        });
        self.sessions.end_write(session, sequence, reply.clone());
        reply
    }
}
