//! An in-memory, single-process coordination service for tests.
//!
//! It has no clock: sessions expire only when the owner calls [`Local::tick`]. A call completes on its first poll,
//! except for waiting on a [`Watch`].

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kv_core::sync::lock;
use tokio::sync::watch;

use super::api::{self, Error, Read, Service, Session, SessionState, Watch};
use super::state::{Action, Answer, Command, Numbered, Sequences, State};
use super::tree::{Change, Content, Listing, Outcome, Path, SessionId, Stat, Tree};
use super::watch::Watched;
use super::watchers::Watchers;

/// There are no elections, so the term never changes.
const TERM: u64 = 1;

/// A shared handle to the service.
#[derive(Clone, Default)]
pub struct Local(Arc<Mutex<Shared>>);

#[derive(Default)]
struct Shared {
    state: State,
    now_ms: u64,
    watchers: Watchers,
}

impl Local {
    /// A service with an empty tree, at time 0.
    pub fn new() -> Local {
        Local::default()
    }

    /// Advances the clock to `now_ms` (from any origin; never backwards) and expires the sessions that have timed out.
    pub fn tick(&self, now_ms: u64) {
        let mut shared = lock(&self.0);
        shared.now_ms = shared.now_ms.max(now_ms);
        // `Expire` is never refused.
        let _ = shared.apply(Action::Expire);
    }

    /// A copy of the state.
    pub fn state(&self) -> State {
        lock(&self.0).state.clone()
    }
}

impl Shared {
    fn apply(&mut self, action: Action) -> Result<Answer, Error> {
        let applied = self.state.apply(TERM, Command { now_ms: self.now_ms, action });
        self.watchers.tell(&applied);
        Ok(applied.reply?)
    }
}

impl Service for Local {
    fn open(&self, timeout: Duration) -> api::Answer<'_, Box<dyn Session>> {
        Box::pin(async move {
            let mut shared = lock(&self.0);
            let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            let Answer::Opened { session: id, timeout_ms } = shared.apply(Action::Open { timeout_ms })? else {
                return Err(Error::strange());
            };
            let state = shared.watchers.attend(id);
            let timeout = Duration::from_millis(timeout_ms);
            let session = LocalSession { service: self.clone(), id, timeout, state, sequences: Mutex::default() };
            Ok(Box::new(session) as Box<dyn Session>)
        })
    }
}

struct LocalSession {
    service: Local,
    id: SessionId,
    timeout: Duration,
    state: watch::Receiver<SessionState>,
    sequences: Mutex<Sequences>,
}

impl LocalSession {
    fn write(&self, changes: Vec<Change>) -> Result<Vec<Outcome>, Error> {
        let mut sequences = lock(&self.sequences);
        let Numbered { sequence, settled_below } = sequences.begin()?;
        let write = Action::Write { session: self.id, sequence, settled_below, changes };
        let answer = lock(&self.service.0).apply(write);
        sequences.settle(sequence);
        match answer? {
            Answer::Written(outcomes) => Ok(outcomes),
            _ => Err(Error::strange()),
        }
    }

    fn read<T>(&self, read: impl FnOnce(&Tree) -> Result<T, Error>) -> Result<Read<T>, Error> {
        let shared = lock(&self.service.0);
        if !shared.state.is_open(self.id) {
            return Err(Error::SessionExpired);
        }
        let tree = shared.state.tree();
        Ok(Read { value: read(tree)?, revision: tree.revision() })
    }
}

impl Session for LocalSession {
    fn id(&self) -> SessionId {
        self.id
    }

    fn timeout(&self) -> Duration {
        self.timeout
    }

    fn state(&self) -> watch::Receiver<SessionState> {
        self.state.clone()
    }

    fn renew(&self) -> api::Answer<'_, ()> {
        Box::pin(async { lock(&self.service.0).apply(Action::Renew { session: self.id }).map(drop) })
    }

    fn close(&self) -> api::Answer<'_, ()> {
        Box::pin(async { lock(&self.service.0).apply(Action::Close { session: self.id }).map(drop) })
    }

    fn multi(&self, changes: Vec<Change>) -> api::Answer<'_, Vec<Outcome>> {
        Box::pin(async { self.write(changes) })
    }

    fn get(&self, path: &Path) -> api::Answer<'_, Read<Content>> {
        let path = path.clone();
        Box::pin(async move { self.read(|tree| Ok(tree.get(&path)?)) })
    }

    fn exists(&self, path: &Path) -> api::Answer<'_, Read<Option<Stat>>> {
        let path = path.clone();
        Box::pin(async move { self.read(|tree| Ok(tree.stat(&path))) })
    }

    fn children(&self, path: &Path) -> api::Answer<'_, Read<Listing>> {
        let path = path.clone();
        Box::pin(async move { self.read(|tree| Ok(tree.children(&path)?)) })
    }

    fn sync(&self) -> api::Answer<'_, ()> {
        Box::pin(async { self.read(|_| Ok(())).map(drop) })
    }

    fn watch(&self, path: &Path, watched: Watched) -> api::Answer<'_, Box<dyn Watch>> {
        let path = path.clone();
        Box::pin(async move {
            let mut shared = lock(&self.service.0);
            if !shared.state.is_open(self.id) {
                return Err(Error::SessionExpired);
            }
            Ok(Box::new(shared.watchers.add(self.id, path, watched)) as Box<dyn Watch>)
        })
    }
}

#[cfg(test)]
mod tests;
