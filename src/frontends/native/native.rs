//! Serves a client connection in the native protocol.
//!
//! The reader passes all requests from one socket read to the Coordinator as a batch, and the writer sends all pending
//! responses as one frame. Reading pauses while too many requests are in flight or too many responses are unsent.
//!
//! On shutdown, or when the client's user is revoked, the node sends `Goodbye` and keeps reading briefly. Requests that
//! crossed the `Goodbye` are still answered, so a clean shutdown never leaves an outcome unknown.

use std::cell::Cell;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::id::Epoch;
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Kind, Operation, Request};
use kv_node::NodeHandle;
use kv_node::actors::coordinator::messages::{Answers, Call};
use kv_node::admin::gateway::GatewayConnection;
use kv_node::clients::access::Caller;
use kv_node::peers::outbox::{Outbox, OutboxLimits};
use kv_node::runtime::env::{Moment, now};
use kv_node::runtime::tasks;
use kv_redis::capabilities;
use kv_redis::collections::{AnyRead, Render, convert_listing, encode_natively, transactional_read_bytes_max};
use kv_wire::collection::ReadMode;
use kv_wire::frame::{self, FrameReader};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::net::Stream;
use kv_wire::progress::Keepalive;
use kv_wire::report::Inspection;
use kv_wire::tree::TreeAnswer;
use tokio::io::{AsyncRead, split};
use tokio::sync::{Notify, watch};
use tokio::time::timeout_at;

/// How long the node reads after `Goodbye` if the client does not close its side.
const GOODBYE_GRACE: Duration = Duration::from_millis(500);

/// Runs until the client disconnects or violates the protocol, or the node stops. Holds `stop` until the last response
/// is written.
pub(super) async fn serve(
    node: NodeHandle,
    caller: Caller,
    version: u16,
    arbiter: usize,
    stream: Stream,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let (read, mut write) = split(stream);
    let limits = node.config.node.limits.clone();
    let idle = Duration::from_millis(limits.idle_timeout_ms);
    let answers = Arc::new(SessionAnswers {
        caller: caller.clone(),
        outbox: Outbox::new(OutboxLimits::UNBOUNDED),
        in_flight: AtomicU32::new(0),
        answered: Notify::new(),
    });
    let reads = Arc::new(ReadAnswers {
        session: answers.clone(),
        in_flight: AtomicU32::new(0),
        reserved_bytes: limits.object.value_bytes_max as usize,
        backlog_bytes_max: limits.message_bytes_max as usize,
    });
    let gateway = GatewayConnection::new(node.gateway.clone());
    let has_pinged = Cell::new(false);
    let session =
        Rc::new(Session { node, caller, version, arbiter, answers: answers.clone(), reads, idle, gateway, has_pinged });
    let reader = FrameReader::new(read, limits.frames());
    let mut writing = pin!(answers.outbox.write_to(&mut write, limits.frame_bytes_max, idle));
    let served = tokio::select! {
        biased;
        result = session.receive(reader, stop.clone()) => {
            match result {
                // Flush the remaining responses.
                Ok(()) => {
                    answers.outbox.close();
                    writing.await
                }
                error => error,
            }
        }
        result = &mut writing => result,
    };
    session.gateway.leave().await;
    served
}

/// The response queue of one connection.
struct SessionAnswers {
    caller: Caller,
    outbox: Outbox<ToClient>,
    in_flight: AtomicU32,
    answered: Notify,
}

impl SessionAnswers {
    fn push(&self, message: ToClient) {
        // Fails only if the connection has closed.
        let _ = self.outbox.push(message);
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.answered.notify_one();
    }

    /// Waits until fewer than `limit` calls are in flight.
    async fn below(&self, limit: u32) {
        while self.in_flight.load(Ordering::Relaxed) >= limit {
            self.answered.notified().await;
        }
    }
}

impl Answers for SessionAnswers {
    fn on_latency(&self, kind: Kind, key: &Key, took: Duration) {
        self.caller.activity().on_latency(kind, key, took);
    }

    fn answer(&self, id: u64, epoch: Epoch, result: Result<Answer, Failure>) {
        self.push(ToClient::Answer { id, epoch, result });
    }
}

/// Counts a connection's reads, whose answers are of unknown size until they arrive.
struct ReadAnswers {
    session: Arc<SessionAnswers>,
    in_flight: AtomicU32,
    /// The room that each read has. A value of a transactional bucket can exceed it.
    reserved_bytes: usize,
    /// Beyond this many unsent bytes, the read of such a value fails.
    backlog_bytes_max: usize,
}

impl Answers for ReadAnswers {
    fn on_latency(&self, kind: Kind, key: &Key, took: Duration) {
        self.session.on_latency(kind, key, took);
    }

    fn answer(&self, id: u64, epoch: Epoch, mut result: Result<Answer, Failure>) {
        if let Ok(Answer::Read { values, .. }) = &result
            && values.iter().any(|value| value.bytes.len() > self.reserved_bytes)
            && self.session.outbox.bytes() > self.backlog_bytes_max
        {
            result = Err(Failure::Overloaded { limit: "limits.message_bytes_max".into(), retry_after_ms: 100 });
        }
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        self.session.answer(id, epoch, result);
    }
}

struct Session {
    node: NodeHandle,
    caller: Caller,
    /// Selects the encoding of buckets in reports.
    version: u16,
    arbiter: usize,
    answers: Arc<SessionAnswers>,
    reads: Arc<ReadAnswers>,
    idle: Duration,
    gateway: GatewayConnection,
    /// A client that sends no pings may not expect a `Pong`.
    has_pinged: Cell<bool>,
}

impl Session {
    async fn receive<R: AsyncRead + Unpin>(
        self: &Rc<Self>,
        mut reader: FrameReader<R>,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let limits = &self.node.config.node.limits;
        let mut frames = vec![];
        let mut closing_at = None;
        loop {
            self.answers.below(limits.connection_calls_max).await;
            self.answers.outbox.below(limits.link_queue_bytes_max as usize).await;
            let until = closing_at.unwrap_or_else(|| now() + self.idle);
            let more = tokio::select! {
                biased;
                _ = stop.changed(), if closing_at.is_none() => {
                    closing_at = Some(self.say_goodbye("the node is stopping"));
                    continue;
                }
                read = timeout_at(until, self.read(&mut reader, &mut frames)) => read,
            };
            let more = match more {
                Ok(read) => read?,
                Err(_) if closing_at.is_some() => false,
                Err(_) => return Err(io::Error::new(io::ErrorKind::TimedOut, "idle (limits.idle_timeout_ms)")),
            };
            if !more {
                self.gateway.hurry();
                self.answers.below(1).await;
                return Ok(());
            }
            let mut calls = vec![];
            for frame in frames.drain(..) {
                for message in frame::decode::<Vec<ToNode>>(&frame)? {
                    if let ToNode::Call { request, .. } = &message
                        && may_return_value(request)
                    {
                        self.make_room_for_read(&mut calls).await;
                    }
                    self.dispatch(message, &mut calls);
                }
            }
            if !calls.is_empty() {
                self.node.hand_over(self.arbiter, calls);
            } else if closing_at.is_none()
                && let Err(denied) = self.caller.may(Need::Login)
            {
                closing_at = Some(self.say_goodbye(&denied.told()));
            }
        }
    }

    /// Waits for complete messages. Meanwhile it answers for the pings that are behind a long one.
    async fn read<R: AsyncRead + Unpin>(
        &self,
        reader: &mut FrameReader<R>,
        frames: &mut Vec<Bytes>,
    ) -> io::Result<bool> {
        let mut keepalive = Keepalive::default();
        while frames.is_empty() {
            if !reader.read_some(frames).await? {
                return Ok(false);
            }
            if keepalive.is_due(!frames.is_empty()) && self.has_pinged.get() {
                let _ = self.answers.outbox.push(ToClient::Pong(0));
            }
        }
        Ok(true)
    }

    /// Waits until the answers of all reads in flight would fit the connection's limit, even if each has a value of the
    /// maximum size. One small frame can ask for gigabytes.
    async fn make_room_for_read(&self, calls: &mut Vec<Call>) {
        let limits = &self.node.config.node.limits;
        let reads_max = (limits.message_bytes_max / limits.object.value_bytes_max.max(1)).max(1);
        while self.reads.in_flight.load(Ordering::Relaxed) >= reads_max {
            self.node.hand_over(self.arbiter, std::mem::take(calls));
            self.answers.answered.notified().await;
            self.answers.outbox.below(limits.link_queue_bytes_max as usize).await;
        }
    }

    /// Returns the deadline for further requests.
    fn say_goodbye(&self, why: &str) -> Moment {
        let _ = self.answers.outbox.push(ToClient::Goodbye(why.into()));
        self.gateway.hurry();
        now() + GOODBYE_GRACE
    }

    fn dispatch(self: &Rc<Self>, message: ToNode, calls: &mut Vec<Call>) {
        let millis = |ms: u32| Duration::from_millis(ms.into());
        match message {
            ToNode::Call { id, request, .. } if let Some(mode) = ReadMode::of(&request.operation) => {
                self.read_any(id, request, mode)
            }
            ToNode::Call { id, request, .. } => {
                self.answers.in_flight.fetch_add(1, Ordering::Relaxed);
                let answers: Arc<dyn Answers> = if may_return_value(&request) {
                    self.reads.in_flight.fetch_add(1, Ordering::Relaxed);
                    self.reads.clone()
                } else {
                    self.answers.clone()
                };
                let room = kv_redis::check_operation(&self.node, &request.operation);
                match self.node.admit(&self.caller, id, request, answers.clone()).and_then(|call| room.map(|()| call)) {
                    Ok(call) => calls.push(call),
                    Err(failure) => answers.answer(id, self.node.ring.load().ring.epoch, Err(failure)),
                }
            }
            ToNode::Inspect { id, what } => {
                self.answer_later(async move |Session { node, caller, version, .. }| {
                    let mut result = node.show(caller, what).await;
                    if let Ok(Inspection::Ring(report)) = &mut result {
                        report.buckets.limit_to(*version);
                    }
                    ToClient::Shown { id, result: result.map(Box::new) }
                })
            }
            ToNode::Tree { id, timeout_ms, request } => {
                self.answer_later(async move |Session { node, caller, gateway, version, .. }| {
                    let mut result = NodeHandle::ask_tree(caller, gateway, request.clone(), millis(timeout_ms)).await;
                    if result.is_ok() {
                        result = kv_redis::follow_bucket_change(node, &request).await.and(result);
                    }
                    if let Ok(TreeAnswer::Buckets(report)) = &mut result {
                        report.buckets.limit_to(*version);
                    }
                    ToClient::Tree { id, result: result.map(Box::new) }
                })
            }
            ToNode::List { id, timeout_ms, request } => {
                self.answer_later(async move |Session { node, caller, .. }| {
                    let page = node.list(caller, request, false, now() + millis(timeout_ms)).await;
                    let result = page.map(|page| convert_listing(page, node.env.wall_ms()));
                    ToClient::Listed { id, epoch: node.ring.load().ring.epoch, result }
                })
            }
            ToNode::Access { id, timeout_ms, request } => {
                self.answer_later(async move |Session { node, caller, .. }| ToClient::Access {
                    id,
                    result: node.access(caller, request, millis(timeout_ms)).await.map(Box::new),
                })
            }
            ToNode::Extension { id, request } => self.answer_later(async move |Session { node, caller, .. }| {
                let result = async { node.serve_request(caller, request.decode()?, capabilities).await };
                ToClient::Extension { id, result: result.await.map(Box::new) }
            }),
            ToNode::Ping(ping) => {
                self.has_pinged.set(true);
                let _ = self.answers.outbox.push(ToClient::Pong(ping));
            }
        }
    }

    fn read_any(self: &Rc<Self>, id: u64, Request { operation, options }: Request, mode: ReadMode) {
        let render = (mode == ReadMode::WithElements).then_some(encode_natively as Render);
        // A collection counts as all the values of the maximum size that it could hold.
        let limits = &self.node.config.node.limits.object;
        let bytes_max = transactional_read_bytes_max(&self.node, operation.key()).unwrap_or(limits.object_bytes_max);
        let values = render.map_or(1, |_| bytes_max / limits.value_bytes_max.max(1));
        self.reads.in_flight.fetch_add(values, Ordering::Relaxed);
        self.answer_later(async move |Session { node, caller, arbiter, reads, .. }| {
            let read = AnyRead { node, caller, arbiter: *arbiter, key: operation.key().clone(), options };
            let result = read.run(render).await;
            reads.in_flight.fetch_sub(values, Ordering::Relaxed);
            ToClient::Answer { id, epoch: node.ring.load().ring.epoch, result }
        });
    }

    fn answer_later(self: &Rc<Self>, answer: impl AsyncFnOnce(&Session) -> ToClient + 'static) {
        self.answers.in_flight.fetch_add(1, Ordering::Relaxed);
        let session = self.clone();
        tasks::spawn(async move { session.answers.push(answer(&session).await) });
    }
}

fn may_return_value(Request { operation, .. }: &Request) -> bool {
    !operation.is_write() || operation.is_program() || matches!(operation, Operation::Edit { edit, .. } if edit.fetch)
}
