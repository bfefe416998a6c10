//! The Redis connections of this node, as far as one can affect another.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use kv_resp::Reply;

use crate::arguments::weight;

/// Beyond this, a client that does not read is told to drop its whole cache.
const INVALIDATION_BYTES_MAX: usize = 1 << 20;

/// By client ID.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<BTreeMap<u64, Arc<Inbox>>>>);

/// Dropping it removes the connection.
pub struct Registration(Connections, u64);

impl Connections {
    pub fn register(&self, id: u64, inbox: Arc<Inbox>) -> Registration {
        self.lock().insert(id, inbox);
        Registration(self.clone(), id)
    }

    pub fn get(&self, id: u64) -> Option<Arc<Inbox>> {
        self.lock().get(&id).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Inbox>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

/// What other tasks have for one connection.
#[derive(Default)]
pub struct Inbox {
    waker: AtomicWaker,
    has_invalidations: AtomicBool,
    state: Mutex<InboxState>,
}

#[derive(Default)]
pub struct InboxState {
    pub user: Option<String>,
    pub is_blocked: bool,
    /// The reply that `CLIENT UNBLOCK` has chosen for the blocked command.
    pub interruption: Option<Reply>,
    invalidations: Invalidations,
}

#[derive(Default)]
pub struct Invalidations {
    pub names: Vec<Bytes>,
    pub covers_all: bool,
    /// The ID of a connection that should have received invalidations for this one, and is gone.
    pub broken_redirect: Option<u64>,
    bytes: usize,
}

impl Invalidations {
    /// `None` stands for all names.
    pub fn add(&mut self, names: Option<Vec<Bytes>>) {
        self.bytes += names.as_deref().map_or(0, weight);
        match names.filter(|_| !self.covers_all && self.bytes <= INVALIDATION_BYTES_MAX) {
            Some(names) => self.names.extend(names),
            None => (self.names, self.covers_all) = (vec![], true),
        }
    }
}

impl Inbox {
    pub fn lock(&self) -> MutexGuard<'_, InboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether a command was blocked.
    pub fn unblock(&self, reply: Reply) -> bool {
        let mut state = self.lock();
        let was_blocked = std::mem::take(&mut state.is_blocked);
        if was_blocked {
            state.interruption = Some(reply);
            self.waker.wake();
        }
        was_blocked
    }

    pub fn invalidate(&self, change: impl FnOnce(&mut Invalidations)) {
        change(&mut self.lock().invalidations);
        self.has_invalidations.store(true, Ordering::SeqCst);
        self.waker.wake();
    }

    /// Returns whether there are invalidations, and wakes `waker` at the next change.
    pub fn poll(&self, waker: &Waker) -> bool {
        self.waker.register(waker);
        self.has_invalidations.load(Ordering::SeqCst)
    }

    pub fn take_invalidations(&self) -> Invalidations {
        self.has_invalidations.store(false, Ordering::SeqCst);
        std::mem::take(&mut self.lock().invalidations)
    }
}
