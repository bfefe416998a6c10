//! Runs one connection's coordination requests, and cleans up its watches and ephemeral znodes.

use std::sync::Arc;
use std::time::Duration;

use kv_coordination::api::Session;
use kv_coordination::tree::{CreateMode, Path, Stat};
use kv_wire::boxed;
use kv_wire::bucket::POLICIES_PATH;
use kv_wire::tree::{Seen, TreeAnswer, TreeFailure, TreeRequest};
use tokio::sync::watch;
use tokio::time::timeout;

use super::ephemeral::{self, EphemeralNode, EphemeralNodes};
use super::failure::path;
use super::watching::WatchError;
use super::{Gateway, read, watching};
use crate::clients::admission::Admission;

/// Concurrent watches per connection.
pub(super) const WATCHES_MAX: u32 = 16;
/// Ephemeral znodes per connection.
pub(super) const EPHEMERAL_MAX: u32 = 64;
/// The longest time that a watch waits before it reports no change.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The longest timeout for a request, excluding a watch's wait.
const WITHIN_MAX: Duration = Duration::from_secs(60);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The per-connection state of the [`Gateway`].
pub struct GatewayConnection {
    gateway: Arc<Gateway>,
    watches: Arc<Admission>,
    held: EphemeralNodes,
    /// Set to cancel all current and future watches.
    hurry: watch::Sender<bool>,
}

impl GatewayConnection {
    pub fn new(gateway: Arc<Gateway>) -> GatewayConnection {
        GatewayConnection {
            gateway,
            watches: Admission::new(WATCHES_MAX),
            held: EphemeralNodes::default(),
            hurry: watch::Sender::new(false),
        }
    }

    /// Runs a request with the timeout `within`. A write that times out fails with an unknown outcome.
    pub async fn perform(&self, request: TreeRequest, within: Duration) -> Result<TreeAnswer, TreeFailure> {
        let _permit = self.gateway.admit()?;
        let mut within = within.min(WITHIN_MAX);
        if let TreeRequest::Watch { wait_ms, .. } = &request {
            within += wait(*wait_ms);
        }
        let is_write = request.is_write();
        let late = || format!("no answer within {} ms", within.as_millis());
        timeout(within, self.carry_out(request)).await.unwrap_or_else(|_| match is_write {
            true => Err(TreeFailure::OutcomeUnknown { reason: late() }),
            false => Err(TreeFailure::Unavailable { reason: late() }),
        })
    }

    /// Cancels current and future watches, because the connection is closing or the node is stopping.
    pub fn hurry(&self) {
        self.hurry.send_replace(true);
    }

    /// Cancels the watches and deletes the connection's ephemeral znodes.
    #[boxed]
    pub async fn leave(&self) {
        self.hurry();
        let held = self.held.close();
        let Some(session) = self.gateway.session.load_full().filter(|_| !held.is_empty()) else { return };
        let delete_all = async {
            for node in &held {
                ephemeral::delete(&**session, node).await;
            }
        };
        if timeout(CLEANUP_TIMEOUT, delete_all).await.is_err() {
            log::warn!(
                "timed out deleting a closed connection's ephemeral znodes; they remain until session {} ends",
                session.id()
            );
        }
    }

    #[boxed]
    async fn carry_out(&self, request: TreeRequest) -> Result<TreeAnswer, TreeFailure> {
        let session = self.gateway.session()?;
        let session = &**session;
        let answer = match request {
            TreeRequest::Get { path: at, sync } if at == POLICIES_PATH => {
                self.sync_if(session, sync).await?;
                return self.gateway.policies(session).await;
            }
            TreeRequest::Get { path: at, sync } => {
                let at = path(&at)?;
                self.sync_if(session, sync).await?;
                read::get(session, &at).await
            }
            TreeRequest::List { path: at, recursive, sync } => {
                let at = path(&at)?;
                self.sync_if(session, sync).await?;
                if recursive { read::list_all(session, &at).await } else { read::list(session, &at).await }
            }
            TreeRequest::Create { path: at, data, sequential, held } => {
                let at = path(&at)?;
                if held && self.held.count() >= EPHEMERAL_MAX as usize {
                    return Err(too_many("too many ephemeral znodes on this connection", EPHEMERAL_MAX));
                }
                let created = session.create(&at, data, mode(sequential, held)).await;
                if let (Ok((path, stat)), true) = (&created, held) {
                    let node = EphemeralNode { path: path.clone(), created: stat.created, session: session.id() };
                    if let Err(node) = self.held.add(node) {
                        ephemeral::delete(session, &node).await;
                    }
                }
                created.map(|(path, stat)| written(path.as_str(), &stat))
            }
            TreeRequest::Set { path: at, data, expected } => {
                let at = path(&at)?;
                session.set(&at, data, expected).await.map(|stat| written(at.as_str(), &stat))
            }
            TreeRequest::Delete { path: at, expected } => {
                session.delete(&path(&at)?, expected).await.map(|()| TreeAnswer::Deleted)
            }
            TreeRequest::Buckets => return self.gateway.buckets(session).await,
            TreeRequest::SetBucket { bucket, properties } => {
                return self.gateway.set_bucket(session, &bucket, &properties).await;
            }
            TreeRequest::Change(request) => return self.gateway.change(session, request).await,
            TreeRequest::Watch { path: at, subtree, seen, wait_ms } => {
                return self.watch(session, &path(&at)?, subtree, seen, wait(wait_ms)).await;
            }
        };
        match answer {
            Ok(answer) => Ok(answer),
            Err(error) => Err(self.gateway.explain(session, error).await),
        }
    }

    async fn sync_if(&self, session: &dyn Session, sync: bool) -> Result<(), TreeFailure> {
        if sync { session.sync().await.map_err(|error| self.gateway.service_failure(error)) } else { Ok(()) }
    }

    async fn watch(
        &self,
        session: &dyn Session,
        at: &Path,
        subtree: bool,
        seen: Option<Seen>,
        wait: Duration,
    ) -> Result<TreeAnswer, TreeFailure> {
        let Some(_permit) = self.watches.admit() else {
            return Err(too_many("too many watches on this connection", WATCHES_MAX));
        };
        let mut hurry = self.hurry.subscribe();
        let watching = timeout(wait, watching::watch(session, at, subtree, seen));
        tokio::select! {
            biased;
            watched = watching => match watched {
                Ok(Ok(watched)) => Ok(TreeAnswer::Watched(watched)),
                Ok(Err(WatchError::Service(error))) => Err(self.gateway.service_failure(error)),
                Ok(Err(error @ WatchError::TooMany)) => Err(TreeFailure::Invalid { reason: error.to_string() }),
                Err(_) => Ok(TreeAnswer::Unchanged),
            },
            // `self` owns the sender, so this cannot fail.
            _ = hurry.wait_for(|hurry| *hurry) => Err(TreeFailure::ShuttingDown),
        }
    }
}

fn wait(wait_ms: u32) -> Duration {
    Duration::from_millis(wait_ms.into()).min(WAIT_MAX)
}

fn mode(sequential: bool, ephemeral: bool) -> CreateMode {
    match (sequential, ephemeral) {
        (false, false) => CreateMode::Persistent,
        (true, false) => CreateMode::PersistentSequential,
        (false, true) => CreateMode::Ephemeral,
        (true, true) => CreateMode::EphemeralSequential,
    }
}

fn written(path: &str, stat: &Stat) -> TreeAnswer {
    TreeAnswer::Written { path: path.into(), stat: read::stat(stat) }
}

fn too_many(what: &str, limit: u32) -> TreeFailure {
    TreeFailure::TooMany { what: what.into(), limit }
}
