//! The cluster's side of an archive.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use kv_cli_runtime::{CliError, Exit};
use kv_client::{Client, ClientError, Failure};
use kv_core::id::{ClusterId, NodeId};
use kv_wire::client::{BackupCommand, ClientRequest, ClientResponse};
use kv_wire::group::ShardRoutes;
use kv_wire::history::{BaseCursor, BasePage, BatchPage, HistoryCommand, HistoryRequest, HistoryResponse, Position};
use kv_wire::report::BackupAnswer;
use tokio::time::{sleep, timeout};

use crate::format::ShardName;

/// A node that hangs must not delay the others' answers. It gets the request again in the next round.
const KEEP_LOG_TIMEOUT: Duration = Duration::from_millis(900);
/// A node drops an idle snapshot after a minute.
const KEEP_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(15);

pub struct Source {
    pub client: Client,
    pub cluster: ClusterId,
    routes: RefCell<ShardRoutes>,
    /// Set once a node at the cluster's addresses belongs to another one.
    pub has_other_cluster: Cell<bool>,
}

pub enum Read {
    Batches(BatchPage),
    Gap(String),
}

/// A snapshot on one replica.
pub struct Base<'a> {
    source: &'a Source,
    node: NodeId,
    snapshot: u64,
    next: Option<BaseCursor>,
}

fn unavailable(node: NodeId, reason: String) -> CliError {
    ClientError::from(Failure::Unavailable { node, reason }).into()
}

impl Source {
    pub fn new(client: Client, cluster: ClusterId) -> Source {
        Source { client, cluster, routes: RefCell::default(), has_other_cluster: Cell::new(false) }
    }

    async fn ask(&self, node: NodeId, command: HistoryCommand) -> Result<HistoryResponse, CliError> {
        let request = ClientRequest::History(HistoryRequest { cluster: self.cluster, command }.into());
        let ClientResponse::History(response) = self.client.admin().request(Some(node), request).await? else {
            return Err(CliError::unexpected_response());
        };
        match *response {
            HistoryResponse::Refused(reason) => Err(unavailable(node, reason)),
            HistoryResponse::OtherCluster => {
                self.has_other_cluster.set(true);
                Err(unavailable(node, "it belongs to another cluster".into()))
            }
            response => Ok(response),
        }
    }

    fn members(&self) -> Vec<NodeId> {
        let report = self.client.ring();
        report.ring.members().iter().map(|member| member.node).filter(|node| *node != NodeId::NONE).collect()
    }

    /// Asks all nodes to keep their logs. Returns the earliest of their clocks, which precedes whatever is read next.
    pub async fn keep_logs(&self, bytes: u64, patience: Option<Duration>) -> Result<u64, CliError> {
        let patience = patience.unwrap_or(KEEP_LOG_TIMEOUT);
        let keep = async |node| match timeout(patience, self.ask(node, HistoryCommand::KeepLog { bytes })).await {
            Ok(Ok(HistoryResponse::Kept { now_ms })) => Ok(now_ms),
            Ok(response) => Err(response.err().unwrap_or_else(CliError::unexpected_response)),
            Err(_) => Err(unavailable(node, "it does not answer in time".into())),
        };
        let answers = join_all(self.members().into_iter().map(keep)).await;
        match answers.iter().flatten().min() {
            Some(now_ms) => Ok(*now_ms),
            None => {
                // A denial says more than a node that is down.
                let error = answers.into_iter().filter_map(Result::err).min_by_key(|it| it.exit() != Exit::Denied);
                Err(error.unwrap_or_else(CliError::unexpected_response))
            }
        }
    }

    pub async fn update_routes(&self) -> Result<(), CliError> {
        match self.client.admin().request(None, ClientRequest::ShardRoutes).await? {
            ClientResponse::ShardRoutes(routes) => self.routes.replace(routes),
            _ => return Err(CliError::unexpected_response()),
        };
        Ok(())
    }

    pub fn shards_of(&self, bucket: &str) -> Vec<ShardName> {
        let routes = self.routes.borrow();
        let routes = routes.get(bucket).map_or(&[][..], Vec::as_slice);
        routes
            .iter()
            .map(|route| ShardName { bucket: bucket.into(), slots: route.slots, shards: routes.len() })
            .collect()
    }

    /// The probable leader comes first. During a rebalance, any node may have a replica.
    fn nodes_of(&self, shard: &ShardName) -> Vec<NodeId> {
        let routes = self.routes.borrow();
        let route = routes.get(&shard.bucket).into_iter().flatten().find(|route| route.slots == shard.slots);
        let mut nodes = route.map_or(vec![], |route| route.nodes.clone());
        let others = Vec::from_iter(self.members().into_iter().filter(|node| !nodes.contains(node)));
        nodes.extend(others);
        nodes
    }

    /// Reports a gap only if no replica can continue.
    pub async fn read_batches(&self, shard: &ShardName, after: Position) -> Result<Read, CliError> {
        let mut gap = None;
        let mut first_error = None;
        for node in self.nodes_of(shard) {
            let command =
                HistoryCommand::ReadBatches { bucket: shard.bucket.clone().into(), slots: shard.slots, after };
            let error = match self.ask(node, command).await {
                Ok(HistoryResponse::Batches(page))
                    if page.is_confirmed || page.has_more || !page.batches.is_empty() =>
                {
                    return Ok(Read::Batches(page));
                }
                Ok(HistoryResponse::Batches(_)) => unavailable(node, "it reaches no leader of the shard".into()),
                Ok(HistoryResponse::Gap(reason)) => {
                    gap.get_or_insert(reason);
                    continue;
                }
                other => other.err().unwrap_or_else(CliError::unexpected_response),
            };
            first_error.get_or_insert(error);
        }
        gap.map(Read::Gap).ok_or_else(|| first_error.unwrap_or_else(CliError::unexpected_response))
    }

    /// The caller should [release](Base::release) it.
    pub async fn take_base(&self, shard: &ShardName) -> Result<Base<'_>, CliError> {
        let mut first_error = None;
        for node in self.nodes_of(shard) {
            let take = BackupCommand::TakeShard { bucket: shard.bucket.clone().into(), slots: shard.slots };
            let error = match self.client.admin().request(Some(node), ClientRequest::Backup(take)).await {
                Ok(ClientResponse::Backup(BackupAnswer::Taken(taken))) => {
                    return Ok(Base {
                        source: self,
                        node,
                        snapshot: taken.snapshot,
                        next: Some(BaseCursor::default()),
                    });
                }
                Ok(ClientResponse::Backup(BackupAnswer::Refused(reason))) => unavailable(node, reason),
                Ok(_) => CliError::unexpected_response(),
                Err(error) => error.into(),
            };
            first_error.get_or_insert(error);
        }
        Err(first_error.unwrap_or_else(CliError::unexpected_response))
    }
}

impl Base<'_> {
    /// `None` after the last page. The node has then verified the pages against the shard's digest.
    pub async fn next_page(&mut self) -> Result<Option<BasePage>, CliError> {
        let Some(cursor) = self.next.clone() else { return Ok(None) };
        match self.source.ask(self.node, HistoryCommand::ReadBase { snapshot: self.snapshot, cursor }).await? {
            HistoryResponse::Base(page) => {
                self.next.clone_from(&page.next);
                Ok(Some(page))
            }
            _ => Err(CliError::unexpected_response()),
        }
    }

    /// Keeps the snapshot from expiring while `work` waits for the place.
    pub async fn keep_during<T>(&self, work: impl Future<Output = T>) -> T {
        let keep = async {
            loop {
                sleep(KEEP_SNAPSHOT_INTERVAL).await;
                self.send(BackupCommand::Keep { snapshot: self.snapshot }).await;
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            never = keep => never,
        }
    }

    pub async fn release(self) {
        self.send(BackupCommand::Release { snapshot: self.snapshot }).await;
    }

    /// After a failure, the snapshot expires, which the next read reports.
    async fn send(&self, command: BackupCommand) {
        _ = self.source.client.admin().request(Some(self.node), ClientRequest::Backup(command)).await;
    }
}
