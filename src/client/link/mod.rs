//! One multiplexed connection to one node.
//!
//! A [`Link`] is a bounded queue in front of a task. The task connects on first use, writes queued requests in batches
//! and matches responses by id, in any order. When the connection breaks, sent requests fail as lost (their outcome is
//! unknown), unsent ones fail as not sent, and the task reconnects in the background.
//!
//! A `Claim` decides whether a request was sent: either the writer takes it to encode the request, or a caller that has
//! timed out takes it to withdraw the request.

mod connection;
mod health;
mod in_flight;
mod relay;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(crate) use connection::ConnectOptions;
use health::Health;
pub(crate) use health::Rank;
use kv_core::id::Epoch;
use kv_core::request::{Answer, Failure, Operation, Request};
use kv_wire::access::{AccessAnswer, AccessRequest};
use kv_wire::client::{ClientRequest, ClientResponse};
use kv_wire::list::{ListPage, ListRequest};
use kv_wire::message::ToNode;
use kv_wire::report::{Inspect, Inspection};
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};
pub(crate) use relay::Relay;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// Queued requests per node. When the queue is full, callers wait until their deadline.
const QUEUE: usize = 1024;
/// The node may use the whole remaining timeout, so its response needs extra time to arrive.
const ANSWER_GRACE: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
pub(crate) enum LinkRequest {
    /// `epoch` is that of the ring that was used to choose the node.
    Call {
        epoch: Epoch,
        request: Request,
    },
    Inspect(Inspect),
    Tree(TreeRequest),
    List(ListRequest),
    Access(AccessRequest),
    Extension(Arc<ClientRequest>),
}

#[derive(Debug)]
pub(crate) enum LinkResponse {
    Answer { epoch: Epoch, result: Result<Answer, Failure> },
    Report(Result<Box<Inspection>, Failure>),
    Tree(Result<Box<TreeAnswer>, TreeFailure>),
    Listed { epoch: Epoch, result: Result<ListPage, Failure> },
    Access(Result<Box<AccessAnswer>, TreeFailure>),
    Extension(Result<Box<ClientResponse>, Failure>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum LinkError {
    /// No byte of the request was written.
    NotSent(String),
    /// The request was written, and then the connection broke.
    Lost(String),
    /// The deadline passed.
    Late { sent: bool },
}

pub(crate) struct Link {
    address: String,
    queue: mpsc::Sender<Queued>,
    health: Arc<Health>,
}

struct Queued {
    ask: LinkRequest,
    deadline: Instant,
    claim: Claim,
    reply: oneshot::Sender<Result<LinkResponse, LinkError>>,
}

/// Taken once: by the writer to send, or by the caller to withdraw.
#[derive(Clone, Default)]
struct Claim(Arc<AtomicBool>);

impl Claim {
    fn take(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

impl Link {
    /// Spawns the connection task, which connects on the first request and ends when the link is dropped.
    pub fn open(address: String, options: ConnectOptions) -> Arc<Link> {
        let (queue, calls) = mpsc::channel(QUEUE);
        let health = Arc::new(Health::default());
        tokio::spawn(connection::run(address.clone(), options, calls, health.clone()));
        Arc::new(Link { address, queue, health })
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// `None` if the node does not answer, or runs a release without this request.
    pub async fn ask_optional(&self, request: ClientRequest, deadline: Instant) -> Option<ClientResponse> {
        let request = LinkRequest::Extension(Arc::new(request));
        let LinkResponse::Extension(response) = self.ask(request, deadline, None).await.ok()? else { return None };
        Some(*response.ok()?)
    }

    /// Sends a request and waits for its response. If the link is not connected within `connect_wait`, the request is
    /// withdrawn so that it can go to another node, while the connection attempt continues.
    pub async fn ask(
        &self,
        ask: LinkRequest,
        deadline: Instant,
        connect_wait: Option<Duration>,
    ) -> Result<LinkResponse, LinkError> {
        let (reply, mut answer) = oneshot::channel();
        let claim = Claim::default();
        let queued = Queued { ask, deadline, claim: claim.clone(), reply };
        match timeout_at(deadline, self.queue.send(queued)).await {
            Err(_) => return Err(LinkError::Late { sent: false }),
            Ok(Err(_)) => return Err(LinkError::NotSent("the connection task has ended".into())),
            Ok(Ok(())) => {}
        }
        let due = deadline + ANSWER_GRACE;
        let mut answered = None;
        if let Some(connect_wait) = connect_wait.filter(|_| !self.is_connected()) {
            answered = timeout_at(due.min(Instant::now() + connect_wait), &mut answer).await.ok();
            if answered.is_none() && !self.is_connected() && claim.take() {
                self.was_slow();
                return Err(LinkError::NotSent(format!("no handshake within {} ms", connect_wait.as_millis())));
            }
        }
        let answered = match answered {
            None => timeout_at(due, answer).await,
            Some(answered) => Ok(answered),
        };
        match answered {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) if Instant::now() >= deadline => Err(LinkError::Late { sent: !claim.take() }),
            Ok(Err(_)) if claim.take() => Err(LinkError::NotSent("the connection ended before it was sent".into())),
            Ok(Err(_)) => Err(LinkError::Lost("the connection task has ended".into())),
            Err(_) => {
                self.was_slow();
                Err(LinkError::Late { sent: !claim.take() })
            }
        }
    }
}

impl Queued {
    fn refuse(self, reason: &str) {
        // The caller may have given up.
        let _ = self.reply.send(Err(LinkError::NotSent(reason.into())));
    }
}

impl LinkRequest {
    fn message(self, id: u64, left: Duration) -> ToNode {
        let left_ms = left.as_millis().clamp(1, u32::MAX as u128) as u32;
        match self {
            LinkRequest::Extension(request) => ToNode::Extension { id, request: request.encode() },
            LinkRequest::Inspect(what) => ToNode::Inspect { id, what },
            LinkRequest::Tree(request) => ToNode::Tree { id, timeout_ms: left_ms, request },
            LinkRequest::List(request) => ToNode::List { id, timeout_ms: left_ms, request },
            LinkRequest::Access(request) => ToNode::Access { id, timeout_ms: left_ms, request },
            LinkRequest::Call { epoch, mut request } => {
                request.options.timeout_ms = Some(left_ms);
                ToNode::Call { id, epoch: Some(epoch), request }
            }
        }
    }

    /// The approximate encoded size, for batching.
    fn weight(&self) -> usize {
        const FIXED: usize = 64;
        match self {
            LinkRequest::Inspect(_) | LinkRequest::Access(_) => FIXED,
            LinkRequest::Extension(request) => FIXED + request.weight(),
            LinkRequest::Tree(request) => FIXED + request.data_bytes(),
            LinkRequest::List(request) => {
                FIXED + request.bucket.len() + request.prefix.len() + request.cursor.as_ref().map_or(0, |c| c.len())
            }
            LinkRequest::Call { request, .. } => {
                let key = request.operation.key();
                let carried = match &request.operation {
                    Operation::Get { .. } => 0,
                    Operation::Put { value, context, .. } => value.len() + context.as_ref().map_or(0, |c| c.len()),
                    Operation::Delete { context, .. } => context.as_ref().map_or(0, |c| c.len()),
                    Operation::Merge { object, .. } => object.len(),
                    Operation::Edit { edit, .. } => edit.weight(),
                };
                FIXED + key.bucket.len() + key.name.len() + carried
            }
        }
    }
}
