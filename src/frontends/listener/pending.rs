//! Limits the *pending* connections: those that are accepted, but not admitted as a client or a peer.
//!
//! At a limit, a new connection evicts the oldest one of the fullest port, so a flood on one port does not affect the
//! others. It then waits until that one has closed. Its port accepts nothing meanwhile, and the connections in the
//! listen backlog use no descriptors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

/// The usual limit for one port.
pub const HANDSHAKES_MAX: usize = 1024;
/// A younger connection is not evicted, so that a prompt handshake completes during a flood.
const GRACE: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Receives a value if the connection must close. Fails once its [`PendingConnection`] is dropped.
pub type Eviction = oneshot::Receiver<()>;

#[derive(Default)]
pub(crate) struct PendingConnections {
    state: Mutex<State>,
    /// Makes the ports take turns at a limit.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Default)]
struct State {
    last_id: u64,
    ports: BTreeMap<&'static str, BTreeMap<u64, Entry>>,
}

struct Entry {
    since: Instant,
    /// `None` once the connection has been told to close.
    evict: Option<oneshot::Sender<()>>,
}

/// Drop it when the connection has been admitted or closed.
pub struct PendingConnection {
    all: Arc<PendingConnections>,
    port: &'static str,
    id: u64,
}

impl PendingConnections {
    /// Waits until the port has fewer than `port_max` pending connections, and all have fewer than `total_max`.
    pub async fn enter(
        self: &Arc<Self>,
        port: &'static str,
        port_max: usize,
        total_max: impl Fn() -> usize,
    ) -> (PendingConnection, Eviction) {
        let _turn = self.turn.lock().await;
        loop {
            let freed = self.freed.notified();
            if let Some((id, eviction)) = self.lock().insert_or_evict(port, port_max, total_max()) {
                return (PendingConnection { all: self.clone(), port, id }, eviction);
            }
            _ = timeout(RETRY_INTERVAL, freed).await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn insert_or_evict(&mut self, port: &'static str, port_max: usize, total_max: usize) -> Option<(u64, Eviction)> {
        let total: usize = self.ports.values().map(BTreeMap::len).sum();
        let own = self.ports.entry(port).or_default();
        if own.len() < port_max && total < total_max {
            let (evict, eviction) = oneshot::channel();
            self.last_id += 1;
            own.insert(self.last_id, Entry { since: Instant::now(), evict: Some(evict) });
            return Some((self.last_id, eviction));
        }
        let fullest =
            if own.len() >= port_max { own } else { self.ports.values_mut().max_by_key(|port| port.len())? };
        let mut old = fullest.values_mut().take_while(|entry| entry.since.elapsed() >= GRACE);
        if let Some(evict) = old.find_map(|entry| entry.evict.take()) {
            _ = evict.send(());
        }
        None
    }
}

impl Drop for PendingConnection {
    fn drop(&mut self) {
        self.all.lock().ports.entry(self.port).or_default().remove(&self.id);
        self.all.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use oneshot::error::TryRecvError;

    use super::*;

    #[tokio::test]
    async fn a_connection_waits_until_the_oldest_of_the_fullest_port_has_closed() {
        for (port, port_max, total_max) in [("quiet", 9, 3), ("flooded", 2, 9)] {
            let pending = Arc::new(PendingConnections::default());
            let enter = |port| pending.enter(port, port_max, move || total_max);
            let began = Instant::now();
            let (_peer, mut peer_eviction) = enter("quiet").await;
            let (oldest, eviction) = enter("flooded").await;
            let _newer = enter("flooded").await;
            let mut entering = Box::pin(enter(port));
            tokio::select! {
                biased;
                _ = &mut entering => panic!("the limit is exceeded"),
                evicted = eviction => evicted.unwrap(),
            }
            assert!(began.elapsed() >= GRACE);
            drop(oldest);
            entering.await;
            assert_eq!(peer_eviction.try_recv(), Err(TryRecvError::Empty));
        }
    }
}
