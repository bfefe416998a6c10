//! Session expiry and the server side of write deduplication.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::IN_FLIGHT_MAX;
use super::command::Reply;
use crate::tree::{Limit, Limits, Refusal, SessionId, in_generation};

/// The open sessions and the leader's clock.
///
/// Times are compared only within one term, and a new term restarts every timeout. Leaders' clocks therefore need not
/// agree, and no session expires for lack of a leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    term: u64,
    now_ms: u64,
    opened: u64,
    open: BTreeMap<SessionId, Session>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Session {
    timeout_ms: u64,
    renewed_ms: u64,
    /// The replies to writes with lower numbers have been discarded.
    settled_below: u64,
    replies: BTreeMap<u64, Reply>,
}

impl Session {
    fn deadline_ms(&self) -> u64 {
        self.renewed_ms.saturating_add(self.timeout_ms)
    }
}

/// Whether a write is new or a duplicate.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum WriteStatus {
    New,
    /// A duplicate, with the original reply.
    Replied(Reply),
}

impl Sessions {
    /// Advances the clock to a command's time, and restarts all timeouts if the term is new.
    pub fn observe(&mut self, term: u64, now_ms: u64) {
        if term != self.term {
            (self.term, self.now_ms) = (term, now_ms);
            self.open.values_mut().for_each(|session| session.renewed_ms = now_ms);
        } else {
            // Commands may be appended in a different order than they were stamped.
            self.now_ms = self.now_ms.max(now_ms);
        }
    }

    /// Opens a session, and returns its ID and granted timeout.
    pub fn open(&mut self, timeout_ms: u64, limits: &Limits) -> Result<(SessionId, u64), Refusal> {
        if self.open.len() as u64 >= limits.sessions_max {
            return Err(Refusal::TooMuch { limit: Limit::Sessions, max: limits.sessions_max });
        }
        self.opened += 1;
        let id = SessionId(self.opened);
        let timeout_ms = timeout_ms.min(limits.session_timeout_max_ms).max(limits.session_timeout_min_ms);
        let session = Session { timeout_ms, renewed_ms: self.now_ms, settled_below: 0, replies: BTreeMap::new() };
        self.open.insert(id, session);
        Ok((id, timeout_ms))
    }

    pub fn renew(&mut self, id: SessionId) -> Result<(), Refusal> {
        let now_ms = self.now_ms;
        self.session(id).map(|session| session.renewed_ms = now_ms)
    }

    pub fn close(&mut self, id: SessionId) -> Result<(), Refusal> {
        self.open.remove(&id).map(drop).ok_or(Refusal::SessionExpired { session: id })
    }

    /// Removes and returns the sessions that have timed out.
    pub fn expire(&mut self) -> Vec<SessionId> {
        let is_over = |session: &Session| session.deadline_ms() <= self.now_ms;
        let over: Vec<SessionId> =
            self.open.iter().filter(|(_, session)| is_over(session)).map(|(id, _)| *id).collect();
        for id in &over {
            self.open.remove(id);
        }
        over
    }

    /// Ends all sessions and moves the ID counter to a new generation.
    pub fn recover(&mut self, generation: u32) -> Vec<SessionId> {
        self.opened = in_generation(generation, self.opened);
        std::mem::take(&mut self.open).into_keys().collect()
    }

    /// See [`State::is_expiry_due`](super::State::is_expiry_due).
    pub fn is_due(&self, term: u64, now_ms: u64) -> bool {
        term != self.term || self.open.values().any(|session| session.deadline_ms() <= now_ms)
    }

    /// Renews the session, discards settled replies and checks for a duplicate.
    ///
    /// The in-flight check depends only on the write's own numbers, so a late copy of a refused write is refused too.
    pub fn begin_write(&mut self, id: SessionId, sequence: u64, settled_below: u64) -> Result<WriteStatus, Refusal> {
        self.renew(id)?;
        let session = self.session(id)?;
        if sequence.saturating_sub(settled_below) >= IN_FLIGHT_MAX {
            return Err(Refusal::TooMuch { limit: Limit::InFlight, max: IN_FLIGHT_MAX });
        }
        if settled_below > session.settled_below {
            session.settled_below = settled_below;
            session.replies = session.replies.split_off(&settled_below);
        }
        if sequence < session.settled_below {
            return Err(Refusal::GivenUp { sequence });
        }
        Ok(session.replies.get(&sequence).cloned().map_or(WriteStatus::New, WriteStatus::Replied))
    }

    /// Caches a write's reply.
    pub fn end_write(&mut self, id: SessionId, sequence: u64, reply: Reply) {
        if let Some(session) = self.open.get_mut(&id) {
            session.replies.insert(sequence, reply);
        }
    }

    pub fn is_open(&self, id: SessionId) -> bool {
        self.open.contains_key(&id)
    }

    pub fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.open.keys().copied()
    }

    /// See [`State::session_ages`](super::State::session_ages).
    pub fn ages(&self, term: u64, now_ms: u64) -> impl Iterator<Item = (SessionId, u64, u64)> {
        let now_ms = if term == self.term { now_ms.max(self.now_ms) } else { self.now_ms };
        self.open.iter().map(move |(id, session)| (*id, session.timeout_ms, now_ms - session.renewed_ms))
    }

    fn session(&mut self, id: SessionId) -> Result<&mut Session, Refusal> {
        self.open.get_mut(&id).ok_or(Refusal::SessionExpired { session: id })
    }
}
