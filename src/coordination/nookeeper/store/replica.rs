//! The applied state, shared between the Raft state machine and readers.

use std::sync::Mutex;

use kv_core::sync::lock;
use openraft::{Entry, EntryPayload, LogId, StoredMembership};
use tokio::sync::watch;

use crate::api::SessionState;
use crate::nookeeper::types::{Endpoint, RaftId, Types};
use crate::state::{Action, Answer, Applied, Command, Reply, State};
use crate::tree::{Path, SessionId};
use crate::watch::Watched;
use crate::watchers::Watchers;

/// One replica's applied state. Any thread may read it; only Nookeeper's thread updates it.
///
/// Applying, notifying, reading and adding watches all take one lock. A client that adds a watch and then reads
/// therefore misses no change.
#[derive(Default)]
pub struct Replica {
    shared: Mutex<Shared>,
    /// Published after the state, so that a waiter sees the matching state.
    applied: watch::Sender<Option<LogId<RaftId>>>,
}

#[derive(Default)]
struct Shared {
    point: AppliedState,
    watchers: Watchers,
}

/// The state machine at one log position.
#[derive(Clone, Default)]
pub(super) struct AppliedState {
    pub state: State,
    pub applied: Option<LogId<RaftId>>,
    pub membership: StoredMembership<RaftId, Endpoint>,
}

impl AppliedState {
    /// Applies the next entry, and returns its effects if it is a command.
    pub fn apply(&mut self, entry: Entry<Types>) -> Option<Applied> {
        self.applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(command) => Some(self.state.apply(entry.log_id.leader_id.term, command)),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                None
            }
        }
    }
}

impl Replica {
    pub(super) fn new(point: AppliedState) -> Replica {
        let applied = watch::channel(point.applied).0;
        Replica { shared: Mutex::new(Shared { point, watchers: Watchers::default() }), applied }
    }

    /// Reads the state. `read` blocks the state machine, so it must be short.
    pub fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&lock(&self.shared).point.state)
    }

    /// The last applied entry.
    pub fn applied(&self) -> Option<LogId<RaftId>> {
        *self.applied.borrow()
    }

    /// The last applied membership. The log may contain a newer one.
    pub fn membership(&self) -> StoredMembership<RaftId, Endpoint> {
        lock(&self.shared).point.membership.clone()
    }

    /// Waits until `index` is applied. The caller supplies the timeout.
    pub async fn wait_applied(&self, index: u64) {
        let mut applied = self.applied.subscribe();
        let is_there = |applied: &Option<LogId<RaftId>>| applied.is_some_and(|applied| applied.index >= index);
        // Cannot fail, because `self` owns the sender.
        let _ = applied.wait_for(is_there).await;
    }

    /// Subscribes to a session's state. A session that is not open here is reported as expired, so first wait for the
    /// entry that opened it.
    pub fn session_state(&self, session: SessionId) -> watch::Receiver<SessionState> {
        let mut shared = lock(&self.shared);
        if shared.point.state.is_open(session) {
            shared.watchers.attend(session)
        } else {
            watch::channel(SessionState::Expired).1
        }
    }

    /// Marks a session as connected or suspended, unless it has ended.
    pub fn set_connected(&self, session: SessionId, connected: bool) {
        lock(&self.shared).watchers.set_connected(session, connected);
    }

    /// Adds a watch, or returns `None` if the session is not open here. The receiver fails when the session ends.
    pub fn add_watch(&self, session: SessionId, path: Path, watched: Watched) -> Option<watch::Receiver<()>> {
        let mut shared = lock(&self.shared);
        shared.point.state.is_open(session).then(|| shared.watchers.add(session, path, watched))
    }

    /// Applies entries, notifies watches, and returns one reply per entry.
    pub(super) fn apply(&self, entries: impl IntoIterator<Item = Entry<Types>>) -> Vec<Reply> {
        let mut shared = lock(&self.shared);
        let Shared { point, watchers } = &mut *shared;
        let apply = |entry| match point.apply(entry) {
            Some(applied) => {
                watchers.tell(&applied);
                applied.reply
            }
            None => Ok(Answer::Done),
        };
        let replies = entries.into_iter().map(apply).collect();
        self.applied.send_replace(point.applied);
        replies
    }

    /// The injected bug [`Mutant::SessionExpiryByLocalClock`](kv_core::mutants::Mutant::SessionExpiryByLocalClock):
    /// expires sessions locally, bypassing the log.
    pub(in crate::nookeeper) fn expire_by_own_clock(&self, now_ms: u64) {
        let mut shared = lock(&self.shared);
        let Shared { point, watchers } = &mut *shared;
        let term = point.applied.map_or(0, |id| id.leader_id.term);
        watchers.tell(&point.state.apply(term, Command { now_ms, action: Action::Expire }));
    }

    /// Replaces the state with a snapshot's.
    pub(super) fn jump(&self, to: AppliedState) {
        let mut shared = lock(&self.shared);
        shared.point = to;
        let Shared { point, watchers } = &mut *shared;
        watchers.tell_all(&point.state);
        self.applied.send_replace(point.applied);
    }

    /// Clones the state. Znode data is shared, so the cost is proportional to the number of znodes.
    pub(super) fn point(&self) -> AppliedState {
        lock(&self.shared).point.clone()
    }
}
