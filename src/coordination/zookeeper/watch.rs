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
use crate::api::{Answer, Error, Watch};
use crate::tree::Path;
use crate::watch::Watched;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct ZooKeeperWatch {
    receiver: watch::Receiver<()>,
}

impl ZooKeeperWatch {
    pub(super) async fn begin(link: &Link, path: Path, watched: Watched) -> Result<ZooKeeperWatch, Error> {
        let begun = request::ask(link, |client| set(client, &path)).await?;
        let watcher = begun.map_err(|error| link.ensemble.unreachable(&error))?;
        let (sender, receiver) = watch::channel(());
        let task = Task { phase: link.phase.clone(), path, watched, sender };
        tokio::spawn(task.run(watcher));
        Ok(ZooKeeperWatch { receiver })
    }
}

impl Watch for ZooKeeperWatch {
    fn changed(&mut self) -> Answer<'_, ()> {
        // The task exits when the session ends.
        Box::pin(async { self.receiver.changed().await.map_err(|_| Error::SessionExpired) })
    }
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
            if event.event_type == zk::EventType::Session {
                if event.session_state == zk::SessionState::Disconnected {
                    continue;
                }
                // The client has reconnected or given up.
                let Some(again) = self.set_again().await else { return };
                watcher = again;
                self.sender.send_replace(());
            } else if concerns(self.watched, &self.path, &event) {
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

/// Whether an event at or below `path` triggers the watch.
fn concerns(watched: Watched, path: &Path, event: &zk::WatchedEvent) -> bool {
    let comes_or_goes = event.event_type != zk::EventType::NodeDataChanged;
    let is_here = event.path == path.as_str();
    let is_child = || {
        let above = event.path.rsplit_once('/').map(|(above, _)| if above.is_empty() { "/" } else { above });
        above == Some(path.as_str())
    };
    match watched {
        Watched::Node => is_here,
        Watched::Children => comes_or_goes && (is_here || is_child()),
        Watched::Subtree => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATHS: [&str; 4] = ["/a", "/a/b", "/a/b/c", "/a/b/c/d"];

    /// The paths at which an event of this kind triggers a watch on `/a/b`.
    fn told(watched: Watched, kind: zk::EventType) -> Vec<&'static str> {
        let path = "/a/b".parse().unwrap();
        // The server sends no events for ancestors.
        let heard = PATHS.into_iter().skip(1);
        heard.filter(|at| concerns(watched, &path, &zk::WatchedEvent::new(kind, *at))).collect()
    }

    #[test]
    fn events_are_filtered_by_watch_kind() {
        use zk::EventType::{NodeCreated, NodeDataChanged, NodeDeleted};
        assert_eq!(told(Watched::Node, NodeDataChanged), ["/a/b"]);
        assert_eq!(told(Watched::Node, NodeCreated), ["/a/b"]);
        assert_eq!(told(Watched::Children, NodeDataChanged), [""; 0]);
        for kind in [NodeCreated, NodeDeleted] {
            assert_eq!(told(Watched::Children, kind), ["/a/b", "/a/b/c"]);
            assert_eq!(told(Watched::Subtree, kind), ["/a/b", "/a/b/c", "/a/b/c/d"]);
        }
    }

    #[test]
    fn the_root_has_children_too() {
        let event = zk::WatchedEvent::new(zk::EventType::NodeCreated, "/a");
        assert!(concerns(Watched::Children, &Path::root(), &event));
        assert!(!concerns(Watched::Node, &Path::root(), &event));
    }
}
