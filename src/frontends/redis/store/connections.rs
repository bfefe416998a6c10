//! The Redis connections of this node, as far as one can affect another.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use kv_core::allowance;
use kv_core::sync::lock;
use kv_node::clients::access::Caller;
use kv_resp::Reply;
use kv_wire::peer::{ClientFilter, ClientQuery, MatchedClients};
use std::sync::atomic::Ordering::SeqCst;
use tokio::sync::{oneshot, watch};

use super::profile::{Buffers, Profile, Progress};
use super::statistics::Statistics;
use crate::arguments::weight;

/// Beyond this, a client that does not read is told to drop its whole cache.
const INVALIDATION_BYTES_MAX: usize = 1 << 20;
/// The work units for one line of `CLIENT LIST`.
const LINE_COST: usize = 64;

/// By client ID.
#[derive(Clone, Default)]
pub struct Connections(Arc<Mutex<BTreeMap<u64, Arc<Inbox>>>>);

/// Dropping it removes the connection.
pub struct Registration(Connections, u64);

impl Connections {
    pub fn register(&self, id: u64, inbox: Arc<Inbox>) -> Registration {
        lock(&self.0).insert(id, inbox);
        Registration(self.clone(), id)
    }

    pub fn get(&self, id: u64) -> Option<Arc<Inbox>> {
        lock(&self.0).get(&id).cloned()
    }

    pub fn count(&self) -> usize {
        lock(&self.0).len()
    }

    /// It may also count a read.
    pub fn has_write_in_progress(&self) -> bool {
        lock(&self.0).values().any(|inbox| inbox.is_busy.load(SeqCst) && !*inbox.is_settled.borrow())
    }

    /// Does nothing if that would exceed the thread's [`allowance`].
    pub fn query(&self, query: &ClientQuery, statistics: &Statistics) -> MatchedClients {
        let mut found = MatchedClients::default();
        if allowance::spend(self.count() * LINE_COST).is_err() {
            return found;
        }
        let all = Vec::from_iter(lock(&self.0).values().cloned());
        for inbox in all.iter().filter(|inbox| !inbox.is_killed() && inbox.matches(&query.filters)) {
            found.count += usize::from(!query.kills || inbox.kill());
            found.lines.extend((!query.kills).then(|| inbox.describe(statistics)));
        }
        found
    }

    /// Resolves once the killed connections that match have no command in progress.
    pub fn await_killed(&self, filters: &[ClientFilter]) -> impl Future<Output = ()> + use<> {
        let killed =
            Vec::from_iter(lock(&self.0).values().filter(|inbox| inbox.is_killed() && inbox.matches(filters)).cloned());
        async move {
            for inbox in killed {
                // `inbox` owns the sender, so this cannot fail.
                let _ = inbox.is_settled.subscribe().wait_for(|is_settled| *is_settled).await;
            }
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        if let Some(inbox) = lock(&self.0.0).remove(&self.1) {
            inbox.is_settled.send_replace(true);
        }
    }
}

/// What other tasks have for one connection, and know about it.
#[derive(Default)]
pub struct Inbox {
    waker: AtomicWaker,
    has_invalidations: AtomicBool,
    is_killed: AtomicBool,
    is_abandoned: AtomicBool,
    /// Whether a command has passed the check for a pause, and is neither finished nor blocked.
    pub is_busy: AtomicBool,
    /// Whether `CLIENT KILL` need not wait for the connection: it has ended, or is in `CLIENT KILL` or `PAUSE`.
    pub is_settled: watch::Sender<bool>,
    /// One more than the last command's index in the [`Statistics`].
    command: AtomicUsize,
    started_us: AtomicU64,
    /// These five are the [`Buffers`].
    input_bytes: AtomicUsize,
    free_input_bytes: AtomicUsize,
    command_bytes: AtomicUsize,
    queued_replies: AtomicUsize,
    output_bytes: AtomicUsize,
    state: Mutex<InboxState>,
}

#[derive(Default)]
pub struct InboxState {
    pub profile: Option<Profile>,
    /// The encoded lines for a monitor.
    pub monitored: Vec<u8>,
    pub is_blocked: bool,
    /// The reply that `CLIENT UNBLOCK` has chosen for the blocked command, and where to report whether it was used.
    pub interruption: Option<(Reply, oneshot::Sender<bool>)>,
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
        lock(&self.state)
    }

    #[inline]
    pub fn set_command(&self, index: usize, started_us: u64) {
        self.command.store(index + 1, Ordering::Relaxed);
        self.started_us.store(started_us, Ordering::Relaxed);
    }

    #[inline]
    pub fn set_buffers(&self, buffers: Buffers) {
        self.input_bytes.store(buffers.input_bytes, Ordering::Relaxed);
        self.free_input_bytes.store(buffers.free_input_bytes, Ordering::Relaxed);
        self.command_bytes.store(buffers.command_bytes, Ordering::Relaxed);
        self.queued_replies.store(buffers.queued_replies, Ordering::Relaxed);
        self.output_bytes.store(buffers.output_bytes, Ordering::Relaxed);
    }

    pub fn matches(&self, filters: &[ClientFilter]) -> bool {
        self.lock().profile.as_ref().is_some_and(|profile| filters.iter().all(|filter| profile.matches(filter)))
    }

    /// The connection's line in `CLIENT LIST`.
    pub fn describe(&self, statistics: &Statistics) -> String {
        let (state, index) = (self.lock(), self.command.load(Ordering::Relaxed).checked_sub(1));
        let progress = Progress {
            command: index.map_or("NULL", |index| statistics.commands[index].name),
            started_us: self.started_us.load(Ordering::Relaxed),
            buffers: Buffers {
                input_bytes: self.input_bytes.load(Ordering::Relaxed),
                free_input_bytes: self.free_input_bytes.load(Ordering::Relaxed),
                command_bytes: self.command_bytes.load(Ordering::Relaxed),
                queued_replies: self.queued_replies.load(Ordering::Relaxed),
                output_bytes: self.output_bytes.load(Ordering::Relaxed),
            },
            is_blocked: state.is_blocked,
        };
        state.profile.as_ref().map(|profile| profile.line(progress)).unwrap_or_default()
    }

    /// Returns whether this is the first request to close the connection.
    pub fn kill(&self) -> bool {
        let is_first = !self.is_killed.swap(true, Ordering::SeqCst);
        self.waker.wake();
        is_first
    }

    pub fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::SeqCst)
    }

    /// Whether the client has gone, or probably has. Its reads then fail instead of running to their end.
    #[inline]
    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }

    pub fn set_abandoned(&self, is_abandoned: bool) {
        self.is_abandoned.store(is_abandoned, Ordering::Relaxed);
    }

    /// Drops the line once more than `bytes_max` are waiting. The connection then closes.
    pub fn push_monitored(&self, line: &[u8], bytes_max: usize) {
        let monitored = &mut self.lock().monitored;
        if monitored.len() <= bytes_max {
            monitored.extend_from_slice(line);
        }
        self.waker.wake();
    }

    /// Returns once the blocked command has ended: false if there was none, or if it was served first.
    pub async fn unblock(&self, reply: Reply) -> bool {
        let (done, is_interrupted) = oneshot::channel();
        {
            let mut state = self.lock();
            if !std::mem::take(&mut state.is_blocked) {
                return false;
            }
            state.interruption = Some((reply, done));
        }
        self.waker.wake();
        is_interrupted.await.unwrap_or(false)
    }

    /// The connection's current user, or `None` if it has yet to become the default user with its first command.
    pub fn caller(&self) -> Option<Caller> {
        self.lock().profile.as_ref()?.caller.clone()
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
