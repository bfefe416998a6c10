//! The task that keeps a ZooKeeper session connected and detects its expiry.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::link::{CloseRequest, Link, Phase, patience};
use super::{Ensemble, request, zk};
use crate::api::{Error, SessionState};

/// The attempts to close a session, since another of its connections can interfere.
const CLOSE_ATTEMPTS: usize = 3;

/// Maintains one session until it ends or its handle is dropped.
pub(super) struct Keeper {
    ensemble: Arc<Ensemble>,
    session: zk::SessionInfo,
    timeout: Duration,
    /// `None` while the library has no live client.
    client: Option<(zk::Client, zk::StateWatcher)>,
    phase: watch::Sender<Phase>,
    state: watch::Sender<SessionState>,
}

impl Keeper {
    /// Spawns a keeper for the client's session, which runs while the returned link exists.
    pub(super) fn start(ensemble: Arc<Ensemble>, client: zk::Client) -> Link {
        let (session, timeout) = (client.session().clone(), client.session_timeout());
        let (phase, phase_seen) = watch::channel(Phase::Down);
        let (state, state_seen) = watch::channel(Phase::Down.state());
        let (closing, closed) = mpsc::channel(1);
        let link = Link {
            ensemble: ensemble.clone(),
            id: session.id(),
            timeout,
            phase: phase_seen,
            state: state_seen,
            closing,
        };
        let mut keeper = Keeper { ensemble, session, timeout, client: None, phase, state };
        keeper.adopt(client);
        tokio::spawn(keeper.run(closed));
        link
    }

    async fn run(mut self, mut closing: mpsc::Receiver<CloseRequest>) {
        while !matches!(*self.phase.borrow(), Phase::Ended) {
            tokio::select! {
                biased;
                close = closing.recv() => match close {
                    Some(reply) => {
                        let closed = self.close().await;
                        let _ = reply.send(closed);
                    }
                    None => return self.publish(Phase::Down),
                },
                () = self.follow() => {}
            }
        }
    }

    /// Waits for the next connection event and publishes the resulting phase.
    async fn follow(&mut self) {
        let Some((client, states)) = &mut self.client else { return self.resume().await };
        match states.changed().await {
            zk::SessionState::SyncConnected | zk::SessionState::ConnectedReadOnly => {
                let up = Phase::Up(client.clone());
                self.publish(up);
            }
            zk::SessionState::Disconnected => self.publish(Phase::Down),
            // The library may have given up by its own clock, so the session may still exist.
            zk::SessionState::Expired | zk::SessionState::Closed | zk::SessionState::AuthFailed => {
                self.client = None;
                self.publish(Phase::Down);
            }
        }
    }

    /// Makes one attempt to resume the session on a new client.
    async fn resume(&mut self) {
        match self.connect(true).await {
            Ok(client) => {
                // Sync first, so that reads stay monotonic across connections.
                if request::commit_nothing(&client).await.is_ok() {
                    self.adopt(client);
                    return;
                }
            }
            Err(zk::Error::SessionExpired) => return self.publish(Phase::Ended),
            Err(error) => log::debug!("cannot resume session {}: {}", self.session.id(), self.ensemble.cause(&error)),
        }
        tokio::time::sleep(patience(self.timeout) / 8).await;
    }

    async fn connect(&self, detached: bool) -> Result<zk::Client, zk::Error> {
        let connector = self.ensemble.connector(self.timeout).with_session(self.session.clone());
        let connector = if detached { connector.with_detached() } else { connector };
        self.ensemble.below_root(self.ensemble.connect(connector).await?)
    }

    fn adopt(&mut self, client: zk::Client) {
        let states = client.state_watcher();
        let is_up = client.state() == zk::SessionState::SyncConnected;
        self.client = Some((client.clone(), states));
        self.publish(if is_up { Phase::Up(client) } else { Phase::Down });
    }

    /// Closes the session and confirms that it has ended.
    ///
    /// The library closes a session when a non-detached client is dropped. Our clients are detached, so a new,
    /// non-detached one takes over the session and is dropped. The library does not report the result; the next
    /// connection attempt does.
    async fn close(&mut self) -> Result<(), Error> {
        self.publish(Phase::Down);
        if let Some((client, states)) = self.client.take() {
            // The old client would take the session back. Calls in flight keep it alive briefly.
            drop(client);
            let _ = tokio::time::timeout(patience(self.timeout), end(states)).await;
        }
        let mut asked = false;
        for _ in 0..CLOSE_ATTEMPTS {
            match self.connect(false).await {
                Ok(closer) => {
                    let states = closer.state_watcher();
                    drop(closer);
                    asked = true;
                    end(states).await;
                }
                Err(zk::Error::SessionExpired) => {
                    self.publish(Phase::Ended);
                    return if asked { Ok(()) } else { Err(Error::SessionExpired) };
                }
                Err(error) if asked => return Err(Error::OutcomeUnknown { cause: self.ensemble.cause(&error) }),
                Err(error) => return Err(self.ensemble.unreachable(&error)),
            }
        }
        Err(Error::OutcomeUnknown { cause: self.ensemble.cause(&"the session still exists after closing it") })
    }

    fn publish(&self, phase: Phase) {
        let state = phase.state();
        self.phase.send_replace(phase);
        self.state.send_if_modified(|known| std::mem::replace(known, state) != state);
    }
}

/// Waits until a client reaches a terminal state.
async fn end(mut states: zk::StateWatcher) {
    while !is_terminal(states.peek_state()) {
        states.changed().await;
    }
}

fn is_terminal(state: zk::SessionState) -> bool {
    matches!(state, zk::SessionState::Expired | zk::SessionState::Closed | zk::SessionState::AuthFailed)
}
