//! Questions to the coordination service, through a node: for tools.
//!
//! Any node will do, so the first that is connected to the service answers. A write is sent once: it goes to another
//! node only if surely nothing was done.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::link::{Ask, Link, LinkError, Told};
use super::{Client, ClientError};
use crate::core::access::UserChange;
use crate::core::id::NodeId;
use crate::wire::access::{AccessAnswer, AccessRequest, DoorsReport, UsersReport};
use crate::wire::change::{ChangeAnswer, ChangeRequest};
use crate::wire::tree::{TreeAnswer, TreeFailure, TreeRequest};

impl Client {
    /// Asks the coordination service through any node that is connected to it. A watch waits its own time beside the
    /// client's.
    ///
    /// # Errors
    /// [`ClientError::Tree`] with the answer; [`ClientError::Connect`] if no node can be reached;
    /// [`ClientError::OutcomeUnknown`] if a write was sent and its answer never came.
    pub async fn tree(&self, request: TreeRequest) -> Result<TreeAnswer, ClientError> {
        self.through_any(Ask::Tree(request), of_the_tree).await
    }

    /// The users, and which nodes do not go by them yet: now, or after waiting for those up to the client's timeout.
    ///
    /// # Errors
    /// As [`Client::tree`].
    pub async fn users(&self, wait: bool) -> Result<UsersReport, ClientError> {
        self.through_any(Ask::Access(AccessRequest::Users { wait }), of_users).await
    }

    /// Changes a user, and waits likewise. Unless the report names nodes as missing, the change holds for every request that begins afterwards.
    ///
    /// # Errors
    /// As [`Client::tree`].
    pub async fn change_user(&self, user: &str, change: UserChange) -> Result<UsersReport, ClientError> {
        self.through_any(Ask::Access(AccessRequest::Change { user: user.into(), change }), of_users).await
    }

    /// How the doors of a node are.
    ///
    /// # Errors
    /// As [`Client::tree_through`].
    pub async fn doors(&self, node: NodeId) -> Result<DoorsReport, ClientError> {
        self.through(node, Ask::Access(AccessRequest::Doors), of_doors).await
    }

    async fn through_any<T>(&self, request: Ask, pick: Pick<T>) -> Result<T, ClientError> {
        let deadline = self.deadline(&request);
        let (mut tried, mut unreached, mut last) = (Vec::new(), Vec::new(), None);
        while let Some(link) = self.topology.view().pick_any(&tried) {
            match self.ask_tree(&link, request.clone(), pick, deadline).await {
                Err(Unanswered::Elsewhere(failure)) => last = Some(failure),
                Err(Unanswered::Unreached(reason)) => {
                    self.topology.saw_failure();
                    unreached.push((link.address().to_string(), reason));
                }
                Err(Unanswered::For(error)) => return Err(error),
                Ok(answer) => return Ok(answer),
            }
            tried.push(link);
        }
        Err(last.map_or(ClientError::Connect { tried: unreached }, ClientError::Tree))
    }

    /// Sets properties of a bucket for the whole cluster, as in `[("w", "all"), ("conflict", "lww")]`; others stay as they are. Nodes follow
    /// within moments.
    ///
    /// # Errors
    /// As [`Client::tree`]; it says which property or value there is not.
    pub async fn set_bucket<P: Into<String>, V: Into<String>>(
        &self,
        bucket: impl Into<String>,
        properties: impl IntoIterator<Item = (P, V)>,
    ) -> Result<(), ClientError> {
        let properties = properties.into_iter().map(|(property, value)| (property.into(), value.into())).collect();
        self.tree(TreeRequest::SetBucket { bucket: bucket.into(), properties }).await.map(drop)
    }

    /// Asks about the ring's changes, or for one, through any node that is connected to the coordination service.
    ///
    /// # Errors
    /// As [`Client::tree`]; the answer is [`TreeFailure::Change`] if the ring is not changed so.
    pub async fn change(&self, request: ChangeRequest) -> Result<ChangeAnswer, ClientError> {
        match self.tree(TreeRequest::Change(request)).await? {
            TreeAnswer::Change(answer) => Ok(*answer),
            _ => {
                let reason = "it answered a question about ring changes as something else".into();
                Err(ClientError::Protocol { address: "the node".into(), reason })
            }
        }
    }

    /// Asks the coordination service through this node.
    ///
    /// # Errors
    /// As [`Client::tree`], and [`ClientError::UnknownNode`] if not even a ring that was just asked for knows it.
    pub async fn tree_through(&self, node: NodeId, request: TreeRequest) -> Result<TreeAnswer, ClientError> {
        self.through(node, Ask::Tree(request), of_the_tree).await
    }

    async fn through<T>(&self, node: NodeId, request: Ask, pick: Pick<T>) -> Result<T, ClientError> {
        let deadline = self.deadline(&request);
        let link = self.topology.node(node, deadline).await?;
        self.ask_tree(&link, request, pick, deadline).await.map_err(|unanswered| match unanswered {
            Unanswered::Elsewhere(failure) => failure.into(),
            Unanswered::Unreached(reason) => ClientError::Connect { tried: vec![(link.address().into(), reason)] },
            Unanswered::For(error) => error,
        })
    }

    fn deadline(&self, request: &Ask) -> Instant {
        let wait_ms = if let Ask::Tree(TreeRequest::Watch { wait_ms, .. }) = request { *wait_ms } else { 0 };
        Instant::now() + self.topology.settings().timeout + Duration::from_millis(wait_ms.into())
    }

    async fn ask_tree<T>(
        &self,
        link: &Arc<Link>,
        request: Ask,
        pick: Pick<T>,
        deadline: Instant,
    ) -> Result<T, Unanswered> {
        let is_write = match &request {
            Ask::Tree(request) => request.is_write(),
            other => matches!(other, Ask::Access(AccessRequest::Change { .. })),
        };
        let began = Instant::now();
        let address = || link.address().to_string();
        let unknown = |reason| Err(Unanswered::For(ClientError::OutcomeUnknown { address: address(), reason }));
        match link.ask(request, deadline, None).await {
            Ok(Told::Tree(Err(failure)) | Told::Access(Err(failure))) => match failure.is_of_this_node() {
                true => Err(Unanswered::Elsewhere(failure)),
                false => Err(Unanswered::For(failure.into())),
            },
            Ok(told) => pick(told).ok_or_else(|| {
                let reason = "it answered a question to the coordination service as something else".into();
                Unanswered::For(ClientError::Protocol { address: address(), reason })
            }),
            Err(LinkError::Lost(reason)) if is_write => unknown(reason),
            Err(LinkError::Late { sent: true }) if is_write => unknown("no answer came in time".into()),
            Err(LinkError::NotSent(reason) | LinkError::Lost(reason)) => Err(Unanswered::Unreached(reason)),
            Err(LinkError::Late { .. }) => {
                Err(Unanswered::For(ClientError::Timeout { address: address(), after: began.elapsed() }))
            }
        }
    }
}

/// Takes out of an answer what was asked for.
type Pick<T> = fn(Told) -> Option<T>;

fn of_the_tree(told: Told) -> Option<TreeAnswer> {
    if let Told::Tree(Ok(answer)) = told { Some(*answer) } else { None }
}

fn of_users(told: Told) -> Option<UsersReport> {
    let Told::Access(Ok(answer)) = told else { return None };
    if let AccessAnswer::Users(report) = *answer { Some(report) } else { None }
}

fn of_doors(told: Told) -> Option<DoorsReport> {
    let Told::Access(Ok(answer)) = told else { return None };
    if let AccessAnswer::Doors(report) = *answer { Some(report) } else { None }
}

/// Why a node's answer is not the result.
enum Unanswered {
    /// Another node should be asked; this is the result if there is none.
    Elsewhere(TreeFailure),
    /// It could not be reached, and surely nothing was done.
    Unreached(String),
    /// It is a result after all.
    For(ClientError),
}
