//! The state of `CLIENT PAUSE`.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use kv_node::runtime::env::{Moment, now};
use tokio::sync::watch;
use tokio::time::timeout_at;

/// The commands that a pause delays.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Paused {
    Writes,
    All,
}

#[derive(Default)]
pub struct Pause {
    /// Spares each command the lock. It changes only under that lock.
    is_set: AtomicBool,
    state: watch::Sender<Option<(Moment, Paused)>>,
}

impl Pause {
    /// A connection marks itself as busy first, so that either it sees a new pause or the pause waits for it.
    #[inline]
    pub fn may_apply(&self) -> bool {
        self.is_set.load(SeqCst)
    }

    /// As in Redis, a current pause becomes neither shorter nor weaker.
    pub fn extend(&self, until: Moment, paused: Paused) {
        self.state.send_modify(|state| {
            let (end, kind) = state.filter(|(end, _)| *end > now()).unwrap_or((until, paused));
            *state = Some((end.max(until), kind.max(paused)));
            self.is_set.store(true, SeqCst);
        });
    }

    pub fn end(&self) {
        self.end_if(|_| true);
    }

    /// The end of the pause that delays such a command now.
    pub fn delays(&self, is_write: bool) -> Option<Moment> {
        self.end_if(|end| end <= now());
        self.state.borrow().filter(|(_, paused)| is_write || *paused == Paused::All).map(|(end, _)| end)
    }

    pub async fn wait(&self, is_write: bool) {
        let mut changes = self.state.subscribe();
        while let Some(end) = self.delays(is_write) {
            _ = timeout_at(end, changes.changed()).await;
        }
    }

    fn end_if(&self, is_over: impl FnOnce(Moment) -> bool) {
        self.state.send_if_modified(|state| {
            let has_ended = state.take_if(|(end, _)| is_over(*end)).is_some();
            self.is_set.store(state.is_some(), SeqCst);
            has_ended
        });
    }
}
