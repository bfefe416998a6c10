//! Runs one node on its own thread.

use std::thread::{self, JoinHandle};

use kv_config::Settings;
use kv_core::id::NodeId;
use kv_daemon::process::{RunError, run_until_with};
use kv_daemon::server::Server;
use tokio::sync::{oneshot, watch};

use super::ClusterError;

/// Dropping it blocks until the node has stopped.
pub(super) struct Running {
    node: NodeId,
    started: oneshot::Receiver<()>,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<Result<(), RunError>>,
    /// `None` once joined.
    thread: Option<JoinHandle<()>>,
}

impl Running {
    /// Returns before the node is ready, which may depend on other nodes.
    pub(super) fn spawn(settings: Settings) -> Result<Running, ClusterError> {
        let node = settings.node.id;
        let (started_sender, started) = oneshot::channel();
        let (stop, stopped) = watch::channel(false);
        let (ended_sender, ended) = oneshot::channel();
        let thread = thread::Builder::new().name(format!("kv-node-{node}")).spawn(move || {
            let mut started_sender = Some(started_sender);
            let started = |_: &Server| _ = started_sender.take().map(|sender| sender.send(()));
            let until = || {
                let mut stopped = stopped.clone();
                async move {
                    // A dropped sender also stops the node.
                    let _ = stopped.wait_for(|stop| *stop).await;
                    Ok(())
                }
            };
            let result = run_until_with(settings, started, until);
            // The receiver is gone if the cluster is being dropped.
            let _ = ended_sender.send(result);
        })?;
        Ok(Running { node, started, stop, ended, thread: Some(thread) })
    }

    /// Waits until the node is ready, or returns why it ended.
    pub(super) async fn started(&mut self) -> Result<(), ClusterError> {
        if (&mut self.started).await.is_ok() {
            return Ok(());
        }
        let node = self.node;
        match (&mut self.ended).await {
            Ok(Err(source)) => Err(ClusterError::Node { node, source }),
            _ => Err(ClusterError::Panicked(node)),
        }
    }

    pub(super) fn begin_to_stop(&mut self) {
        // The node may have ended already.
        let _ = self.stop.send(true);
    }

    pub(super) async fn stop(mut self) -> Result<(), ClusterError> {
        self.begin_to_stop();
        let node = self.node;
        match (&mut self.ended).await {
            Ok(result) => result.map_err(|source| ClusterError::Node { node, source }),
            Err(_) => Err(ClusterError::Panicked(node)),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.begin_to_stop();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already printed any panic.
            let _ = thread.join();
        }
    }
}
