//! ZooKeeper watches that survive reconnects.
//!
//! Every watch is a *persistent recursive* one, filtered locally by a task. A server keeps one mode per path and
//! connection, so mixing modes would silence the earlier watch. The cost is that a watch receives every event below its
//! path.
//!
//! ZooKeeper does not replay missed events, and the client library drops persistent watches on reconnect. The task
//! therefore registers the watch on each new connection and then notifies the client.

use std::time::Duration;

use tokio::sync::watch;

use super::link::{Link, Phase, connected};
use super::{request, zk};
use crate::api::Error;
use crate::tree::Path;
use crate::watch::Watched;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Registers a watch. Its task exits, and so drops the sender, when the session ends.
pub(super) async fn begin(link: &Link, path: Path, watched: Watched) -> Result<watch::Receiver<()>, Error> {
    let begun = request::ask(link, |client| set(client, &path)).await?;
    let watcher = begun.map_err(|error| link.ensemble.unreachable(&error))?;
    let (sender, receiver) = watch::channel(());
    let task = Task { phase: link.phase.clone(), path, watched, sender };
    tokio::spawn(task.run(watcher));
    Ok(receiver)
}

fn set<'c>(client: &'c zk::Client, path: &Path) -> request::ResponseFuture<'c, zk::PersistentWatcher> {
    Box::pin(client.watch(path.as_str(), zk::AddWatchMode::PersistentRecursive))
}

struct Task {
    phase: watch::Receiver<Phase>,
    path: Path,
    watched: Watched,
    sender: watch::Sender<()>,
}

impl Task {
    async fn run(self, watcher: zk::PersistentWatcher) {
        tokio::select! {
            biased;
            () = self.sender.closed() => {}
            () = self.notify(watcher) => {}
        }
    }

    /// Forwards notifications until the session ends.
    async fn notify(&self, mut watcher: zk::PersistentWatcher) {
        loop {
            let event = watcher.changed().await;
            let comes_or_goes = event.event_type != zk::EventType::NodeDataChanged;
            if event.event_type == zk::EventType::Session {
                if event.session_state == zk::SessionState::Disconnected {
                    continue;
                }
                // The client has reconnected or given up.
                let Some(again) = self.set_again().await else { return };
                watcher = again;
                self.sender.send_replace(());
            } else if self.watched.is_triggered(&self.path, &event.path, comes_or_goes) {
                self.sender.send_replace(());
            }
        }
    }

    /// Registers the watch again. Returns `None` if the session has ended.
    async fn set_again(&self) -> Option<zk::PersistentWatcher> {
        loop {
            let client = connected(&self.phase).await?;
            match set(&client, &self.path).await {
                Ok(watcher) => return Some(watcher),
                Err(error) => log::debug!("cannot restore the watch on {} yet: {error}", self.path),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
