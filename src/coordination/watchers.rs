//! Delivers session states and watch notifications to a replica's local clients.
//!
//! Each client holds a `watch` channel receiver. Dropping the sender signals that the session or watch has ended.
//! [`Watchers::tell`] must be called under the lock that readers take, so that no change is readable before its
//! notification.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::api::SessionState;
use super::state::{Applied, State};
use super::tree::{Event, EventKind, Path, SessionId};
use super::watch::Watched;

#[derive(Debug, Default)]
pub struct Watchers {
    watches: Vec<Subscription>,
    sessions: BTreeMap<SessionId, watch::Sender<SessionState>>,
}

#[derive(Debug)]
struct Subscription {
    session: SessionId,
    path: Path,
    watched: Watched,
    sender: watch::Sender<()>,
}

impl Subscription {
    fn is_triggered(&self, event: &Event) -> bool {
        self.watched.is_triggered(&self.path, event.path.as_str(), event.kind != EventKind::Set)
    }
}

impl Watchers {
    /// Subscribes to an open session's state. Also drops the sessions that have no subscribers left.
    pub fn attend(&mut self, session: SessionId) -> watch::Receiver<SessionState> {
        self.sessions.retain(|_, state| !state.is_closed());
        let state = self.sessions.entry(session).or_insert_with(|| watch::channel(SessionState::Connected).0);
        state.subscribe()
    }

    /// Marks a session as connected or suspended, unless it has ended.
    pub fn set_connected(&mut self, session: SessionId, connected: bool) {
        let state = if connected { SessionState::Connected } else { SessionState::Suspended };
        if let Some(sender) = self.sessions.get(&session) {
            sender.send_if_modified(|known| std::mem::replace(known, state) != state);
        }
    }

    /// Adds a watch for an open session. Also drops the watches whose receivers are gone.
    pub fn add(&mut self, session: SessionId, path: Path, watched: Watched) -> watch::Receiver<()> {
        self.watches.retain(|watch| !watch.sender.is_closed());
        let (sender, receiver) = watch::channel(());
        self.watches.push(Subscription { session, path, watched, sender });
        receiver
    }

    /// The number of watches.
    #[cfg(test)]
    pub fn watches(&self) -> usize {
        self.watches.len()
    }

    /// Sends the notifications for an applied command.
    pub fn tell(&mut self, applied: &Applied) {
        for watch in &self.watches {
            if applied.events.iter().any(|event| watch.is_triggered(event)) {
                watch.sender.send_replace(());
            }
        }
        applied.ended.iter().for_each(|session| self.end(*session));
    }

    /// Handles a replaced state: triggers every watch, and ends the sessions that are no longer open.
    pub fn tell_all(&mut self, state: &State) {
        for watch in &self.watches {
            watch.sender.send_replace(());
        }
        let watching = self.watches.iter().map(|watch| &watch.session);
        let over: Vec<SessionId> =
            self.sessions.keys().chain(watching).filter(|session| !state.is_open(**session)).copied().collect();
        over.into_iter().for_each(|session| self.end(session));
    }

    fn end(&mut self, session: SessionId) {
        if let Some(state) = self.sessions.remove(&session) {
            state.send_replace(SessionState::Expired);
        }
        // Dropping its sender ends a watch.
        self.watches.retain(|watch| watch.session != session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::path;
    use crate::state::{Action, Answer, Command};
    use crate::tree::{Change, CreateMode};

    fn apply(state: &mut State, watchers: &mut Watchers, action: Action) -> Answer {
        let applied = state.apply(1, Command { now_ms: 0, action });
        watchers.tell(&applied);
        applied.reply.unwrap()
    }

    fn open(state: &mut State, watchers: &mut Watchers) -> SessionId {
        match apply(state, watchers, Action::Open { timeout_ms: 1_000 }) {
            Answer::Opened { session, .. } => session,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_holder_learns_of_changes_and_of_the_end() {
        let (mut state, mut watchers) = (State::default(), Watchers::default());
        let (session, other) = (open(&mut state, &mut watchers), open(&mut state, &mut watchers));
        let (mut ends, mut stays) = (watchers.attend(session), watchers.attend(other));
        let mut watch = watchers.add(session, path("/a"), Watched::Node);
        let mut elsewhere = watchers.add(other, path("/b"), Watched::Node);

        let changes = vec![Change::Create { path: path("/a"), data: "".into(), mode: CreateMode::Persistent }];
        apply(&mut state, &mut watchers, Action::Write { session: other, sequence: 0, settled_below: 0, changes });
        assert!(watch.has_changed().unwrap() && !elsewhere.has_changed().unwrap());
        watch.mark_unchanged();

        apply(&mut state, &mut watchers, Action::Close { session });
        assert_eq!(*ends.borrow_and_update(), SessionState::Expired);
        assert_eq!(*stays.borrow_and_update(), SessionState::Connected);
        assert!(watch.has_changed().is_err() && elsewhere.has_changed().is_ok());
        assert_eq!(watchers.watches(), 1);
        elsewhere.mark_unchanged();
    }

    /// In the new state, one session is still open and the others have ended.
    #[test]
    fn replacing_the_state_triggers_all_watches() {
        let (mut state, mut watchers) = (State::default(), Watchers::default());
        let (ended, lives) = (open(&mut state, &mut watchers), open(&mut state, &mut watchers));
        let unattended = open(&mut state, &mut watchers);
        let (of_ended, of_lives) = (watchers.attend(ended), watchers.attend(lives));
        let watches = [ended, lives, unattended].map(|session| watchers.add(session, path("/a"), Watched::Node));

        for session in [ended, unattended] {
            state.apply(1, Command { now_ms: 0, action: Action::Close { session } });
        }
        watchers.tell_all(&state);
        assert_eq!((*of_ended.borrow(), *of_lives.borrow()), (SessionState::Expired, SessionState::Connected));
        assert!(watches[0].has_changed().is_err() && watches[1].has_changed().unwrap());
        assert!(watches[2].has_changed().is_err());
    }

    #[test]
    fn connections_come_and_go_until_the_end() {
        let (mut state, mut watchers) = (State::default(), Watchers::default());
        let session = open(&mut state, &mut watchers);
        let mut holder = watchers.attend(session);
        watchers.set_connected(session, true);
        assert!(!holder.has_changed().unwrap());
        watchers.set_connected(session, false);
        assert_eq!(*holder.borrow_and_update(), SessionState::Suspended);
        assert_eq!(*watchers.attend(session).borrow(), SessionState::Suspended);
        apply(&mut state, &mut watchers, Action::Close { session });
        watchers.set_connected(session, true);
        assert_eq!(*holder.borrow_and_update(), SessionState::Expired);
    }

    #[test]
    fn sessions_without_holders_are_forgotten() {
        let (mut state, mut watchers) = (State::default(), Watchers::default());
        let (one, other) = (open(&mut state, &mut watchers), open(&mut state, &mut watchers));
        drop(watchers.attend(one));
        let _held = watchers.attend(other);
        assert_eq!(watchers.sessions.keys().collect::<Vec<_>>(), [&other]);
    }
}
