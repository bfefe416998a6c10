//! Administrative requests, which a node passes on to the coordination service.
//!
//! Any node that is connected to the service can serve them. A write moves to another node only if it certainly was not
//! applied.

use std::sync::Arc;
use std::time::Duration;

use kv_core::access::UserChange;
use kv_core::id::NodeId;
use kv_wire::access::{AccessAnswer, AccessRequest, DoorsReport, UsersReport};
use kv_wire::change::{ChangeAnswer, ChangeRequest};
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};
use tokio::time::Instant;

use super::link::{Link, LinkError, LinkRequest, LinkResponse};
use super::{Client, ClientError, unexpected_response};

impl Client {
    /// Sends a request to the coordination service through any connected node. A watch's wait time is added to the
    /// client's timeout.
    ///
    /// # Errors
    /// [`ClientError::Tree`] if the service returns an error, [`ClientError::Connect`] if no node can be reached, and
    /// [`ClientError::OutcomeUnknown`] if a write was sent but not answered.
    pub async fn tree(&self, request: TreeRequest) -> Result<TreeAnswer, ClientError> {
        self.through_any(LinkRequest::Tree(request), tree_answer).await
    }

    /// Lists the users, and the nodes that have not applied the latest user changes. With `wait`, first waits for those
    /// nodes for up to the client's timeout.
    ///
    /// # Errors
    /// As [`Client::tree`].
    pub async fn users(&self, wait: bool) -> Result<UsersReport, ClientError> {
        self.through_any(LinkRequest::Access(AccessRequest::Users { wait }), users_report).await
    }

    /// Changes a user and waits for all nodes to apply the change. Unless the report lists missing nodes, the change is
    /// enforced for every later request.
    ///
    /// # Errors
    /// As [`Client::tree`].
    pub async fn change_user(&self, user: &str, change: UserChange) -> Result<UsersReport, ClientError> {
        self.through_any(LinkRequest::Access(AccessRequest::Change { user: user.into(), change }), users_report).await
    }

    /// Reports a node's TLS and authentication state and the clients that still connect without them.
    ///
    /// # Errors
    /// As [`Client::tree_through`].
    pub async fn doors(&self, node: NodeId) -> Result<DoorsReport, ClientError> {
        self.through(node, LinkRequest::Access(AccessRequest::Doors), listeners_report).await
    }

    async fn through_any<T>(&self, request: LinkRequest, extract: Extract<T>) -> Result<T, ClientError> {
        let deadline = self.deadline(&request);
        let (mut tried, mut unreached, mut last) = (Vec::new(), Vec::new(), None);
        while let Some(link) = self.topology.view().pick_any(&tried) {
            match self.ask_tree(&link, request.clone(), extract, deadline).await {
                Err(AttemptError::Elsewhere(failure)) => last = Some(failure),
                Err(AttemptError::Unreached(reason)) => {
                    self.topology.saw_failure();
                    unreached.push((link.address().to_string(), reason));
                }
                Err(AttemptError::Final(error)) => return Err(error),
                Ok(answer) => return Ok(answer),
            }
            tried.push(link);
        }
        Err(last.map_or(ClientError::Connect { tried: unreached }, ClientError::Tree))
    }

    /// Sets bucket properties for the whole cluster, such as `[("w", "all"), ("conflict", "lww")]`. Other properties
    /// keep their values. Nodes apply the change asynchronously.
    ///
    /// # Errors
    /// As [`Client::tree`], including for an unknown property or an invalid value.
    pub async fn set_bucket<P: Into<String>, V: Into<String>>(
        &self,
        bucket: impl Into<String>,
        properties: impl IntoIterator<Item = (P, V)>,
    ) -> Result<(), ClientError> {
        let properties = properties.into_iter().map(|(property, value)| (property.into(), value.into())).collect();
        self.tree(TreeRequest::SetBucket { bucket: bucket.into(), properties }).await.map(drop)
    }

    /// Queries, plans or commits a rebalance, through any node that is connected to the coordination service.
    ///
    /// # Errors
    /// As [`Client::tree`], with [`TreeFailure::Change`] if the rebalance is rejected.
    pub async fn change(&self, request: ChangeRequest) -> Result<ChangeAnswer, ClientError> {
        match self.tree(TreeRequest::Change(request)).await? {
            TreeAnswer::Change(answer) => Ok(*answer),
            _ => Err(unexpected_response("the node", "a rebalance")),
        }
    }

    /// Like [`Client::tree`], but through one particular node.
    ///
    /// # Errors
    /// As [`Client::tree`], and [`ClientError::UnknownNode`] if the node is not in the ring even after a refresh.
    pub async fn tree_through(&self, node: NodeId, request: TreeRequest) -> Result<TreeAnswer, ClientError> {
        self.through(node, LinkRequest::Tree(request), tree_answer).await
    }

    async fn through<T>(&self, node: NodeId, request: LinkRequest, extract: Extract<T>) -> Result<T, ClientError> {
        let deadline = self.deadline(&request);
        let link = self.topology.node(node, deadline).await?;
        self.ask_tree(&link, request, extract, deadline).await.map_err(|error| match error {
            AttemptError::Elsewhere(failure) => failure.into(),
            AttemptError::Unreached(reason) => ClientError::Connect { tried: vec![(link.address().into(), reason)] },
            AttemptError::Final(error) => error,
        })
    }

    fn deadline(&self, request: &LinkRequest) -> Instant {
        let wait_ms = if let LinkRequest::Tree(TreeRequest::Watch { wait_ms, .. }) = request { *wait_ms } else { 0 };
        Instant::now() + self.topology.settings().timeout + Duration::from_millis(wait_ms.into())
    }

    async fn ask_tree<T>(
        &self,
        link: &Arc<Link>,
        request: LinkRequest,
        extract: Extract<T>,
        deadline: Instant,
    ) -> Result<T, AttemptError> {
        let is_write = match &request {
            LinkRequest::Tree(request) => request.is_write(),
            other => matches!(other, LinkRequest::Access(AccessRequest::Change { .. })),
        };
        let began = Instant::now();
        let address = || link.address().to_string();
        let unknown = |reason| Err(AttemptError::Final(ClientError::OutcomeUnknown { address: address(), reason }));
        match link.ask(request, deadline, None).await {
            Ok(LinkResponse::Tree(Err(failure)) | LinkResponse::Access(Err(failure))) => {
                match failure.is_of_this_node() {
                    true => Err(AttemptError::Elsewhere(failure)),
                    false => Err(AttemptError::Final(failure.into())),
                }
            }
            Ok(response) => extract(response)
                .ok_or_else(|| AttemptError::Final(unexpected_response(link.address(), "a coordination"))),
            Err(LinkError::Lost(reason)) if is_write => unknown(reason),
            Err(LinkError::Late { sent: true }) if is_write => unknown("no response arrived in time".into()),
            Err(LinkError::NotSent(reason) | LinkError::Lost(reason)) => Err(AttemptError::Unreached(reason)),
            Err(LinkError::Late { .. }) => {
                Err(AttemptError::Final(ClientError::Timeout { address: address(), after: began.elapsed() }))
            }
        }
    }
}

/// Extracts the expected type from a response.
type Extract<T> = fn(LinkResponse) -> Option<T>;

fn tree_answer(response: LinkResponse) -> Option<TreeAnswer> {
    if let LinkResponse::Tree(Ok(answer)) = response { Some(*answer) } else { None }
}

fn users_report(response: LinkResponse) -> Option<UsersReport> {
    let LinkResponse::Access(Ok(answer)) = response else { return None };
    if let AccessAnswer::Users(report) = *answer { Some(report) } else { None }
}

fn listeners_report(response: LinkResponse) -> Option<DoorsReport> {
    let LinkResponse::Access(Ok(answer)) = response else { return None };
    if let AccessAnswer::Doors(report) = *answer { Some(report) } else { None }
}

enum AttemptError {
    /// Try another node, or fail with this if there is none.
    Elsewhere(TreeFailure),
    /// The node was unreachable, and nothing was changed.
    Unreached(String),
    Final(ClientError),
}
