//! The handle through which calls reach a session's current connection.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use super::{Ensemble, zk};
use crate::api::{Error, SessionState};

/// The cap on the time that a call waits for a connection.
const PATIENCE_MAX: Duration = Duration::from_secs(10);

/// Asks the keeper to close the session, and carries its reply.
pub(super) type CloseRequest = oneshot::Sender<Result<(), Error>>;

/// The connection state that the keeper publishes.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    Up(zk::Client),
    Down,
    Ended,
}

impl Phase {
    pub(super) fn state(&self) -> SessionState {
        match self {
            Phase::Up(_) => SessionState::Connected,
            Phase::Down => SessionState::Suspended,
            Phase::Ended => SessionState::Expired,
        }
    }

    /// Whether a call can proceed or fail immediately. Checks the client too, since it may have disconnected before the
    /// keeper noticed.
    fn is_settled(&self) -> bool {
        match self {
            Phase::Up(client) => client.state() == zk::SessionState::SyncConnected,
            Phase::Down => false,
            Phase::Ended => true,
        }
    }
}

/// A handle to a keeper. When `closing` is dropped, the keeper stops and the session times out.
pub(super) struct Link {
    pub(super) ensemble: Arc<Ensemble>,
    pub(super) id: zk::SessionId,
    pub(super) timeout: Duration,
    pub(super) phase: watch::Receiver<Phase>,
    pub(super) state: watch::Receiver<SessionState>,
    pub(super) closing: mpsc::Sender<CloseRequest>,
}

impl Link {
    pub(super) fn patience(&self) -> Duration {
        patience(self.timeout)
    }

    /// Waits for a connected client.
    pub(super) async fn client(&self) -> Result<zk::Client, Error> {
        match tokio::time::timeout(self.patience(), connected(&self.phase)).await {
            Ok(client) => client.ok_or(Error::SessionExpired),
            Err(_) => {
                Err(self.ensemble.unreachable(&format!("no server accepted the session within {:?}", self.patience())))
            }
        }
    }
}

/// How long a call waits for a connection, given the session timeout.
pub(super) fn patience(timeout: Duration) -> Duration {
    (timeout / 3).min(PATIENCE_MAX)
}

/// Waits for a connected client. Returns `None` if the session has ended.
pub(super) fn connected(phase: &watch::Receiver<Phase>) -> impl Future<Output = Option<zk::Client>> + Send + use<> {
    let mut phase = phase.clone();
    async move {
        match &*phase.wait_for(Phase::is_settled).await.ok()? {
            Phase::Up(client) => Some(client.clone()),
            Phase::Down | Phase::Ended => None,
        }
    }
}
