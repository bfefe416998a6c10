//! Serves an incoming link from another node.
//!
//! The messages from one socket read are passed on as one batch per actor. Heartbeats are answered here, without an
//! actor. The peer's own admission control bounds how many requests it has in flight.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::push_in_place;
use kv_core::request::{Answer, Failure, Request, Value};
use kv_core::transfer::Versions;
use kv_core::version::{Clock, Timestamp};
use kv_wire::batch::{self, Batch};
use kv_wire::boxed;
use kv_wire::exchange::{LeavesAnswer, SumsAnswer};
use kv_wire::heartbeat;
use kv_wire::message::{ToCoordinator, ToReplica};
use kv_wire::net::Stream;
use kv_wire::peer::{ForwardedCommand, PeerMessage, PeerReply, PeerRequest};
use kv_wire::sample::LATENCY_BOUNDS_US;
use tokio::io::{AsyncRead, split};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::NodeHandle;
use crate::actors::connection_pool::LinkReader;
use crate::actors::connection_pool::messages::Called;
use crate::actors::coordinator::messages::{Answers, Call, OrderedCall};
use crate::actors::replica::messages::{Envelope, Question, ReplicaBatch, ReplicaSink};
use crate::peers::outbox::{Order, Outbox, OutboxLimits, Weigh};
use crate::peers::peer_server::PeerServer;
use crate::peers::stores::arbiter_of;
use crate::runtime::env::{Moment, now};
use crate::runtime::tasks;

/// Serves the link of a peer with this protocol `version` until it breaks.
#[boxed(?Send)]
pub async fn serve_peer(
    node: NodeHandle,
    arbiter: usize,
    from: StoreId,
    version: u16,
    stream: Stream,
) -> io::Result<()> {
    let (read, mut write) = split(stream);
    let limits = &node.config.node.limits;
    let outbox = Arc::new(Outbox::for_peer(OutboxLimits::UNBOUNDED, reply_order));
    let reader = LinkReader::new(read, limits.frames());
    // A live peer sends heartbeats. After this much silence it has long since dropped the link.
    let silence = node.config.node.timing.link_silence();
    node.pools.iter().for_each(|pool| pool.do_send(Called(from)));
    let link = Inbound {
        node: node.clone(),
        from,
        version,
        arbiter,
        outbox: outbox.clone(),
        silence,
        drain_confirmed: Notify::new(),
        requests: PeerServer::new(node.clone(), arbiter, from, outbox.clone()),
    };
    node.redis.waiters.wake_all();
    let result = tokio::select! {
        biased;
        result = link.receive(reader) => result,
        result = outbox.write_to(&mut write, limits.frame_bytes_max, silence) => result,
        result = tasks::with_own_waker(link.announce_drain()) => result,
    };
    outbox.close();
    let peer = node.ring.load().ring.node_of(from);
    log::debug!("link from node {peer} ended: {result:?}");
    result
}

struct Inbound {
    node: NodeHandle,
    version: u16,
    from: StoreId,
    arbiter: usize,
    outbox: Arc<Outbox<ToCoordinator>>,
    silence: Duration,
    drain_confirmed: Notify,
    requests: PeerServer,
}

impl Inbound {
    /// Tells the peer when this node has drained, and holds up the stop until the peer confirms. Never returns.
    async fn announce_drain(&self) -> io::Result<()> {
        let mut drained = self.node.inner.drained.subscribe();
        if drained.wait_for(|is_drained| *is_drained).await.is_ok() {
            let _ = self.outbox.push(ToCoordinator::Drained);
            self.drain_confirmed.notified().await;
        }
        drop(drained);
        std::future::pending().await
    }

    async fn receive<R: AsyncRead + Unpin>(&self, mut reader: LinkReader<R>) -> io::Result<()> {
        let sink: Arc<dyn ReplicaSink> = Arc::new(LinkSink { outbox: self.outbox.clone(), from: self.from });
        let answers: Arc<dyn Answers> = Arc::new(LinkAnswers(self.outbox.clone()));
        let mut frames = vec![];
        let mut working = None;
        // Postponing a timer is much cheaper than starting one.
        let mut silence = pin!(sleep(self.silence));
        loop {
            // Backpressure: stop reading from a peer that does not read its replies.
            self.outbox.below(self.node.config.node.limits.link_queue_bytes_max as usize).await;
            silence.as_mut().reset(now() + self.silence);
            let is_open = tokio::select! {
                biased;
                is_open = reader.read(&self.outbox, &mut frames) => is_open?,
                () = &mut silence => return Err(io::Error::new(io::ErrorKind::TimedOut, "no heartbeat from the peer")),
            };
            if !is_open {
                return Ok(());
            }
            self.node.redis.gate.check_peer(self.version)?;
            if reader.is_keepalive_due() {
                let _ = self.outbox.push(ToCoordinator::Pong(0));
            }
            let (arrived, partitions) = (now(), self.node.ring.load().ring.partitions());
            let mut batches: Vec<Vec<Envelope>> = self.node.replicas.iter().map(|_| vec![]).collect();
            let (mut forwards, mut ordered) = (vec![], vec![]);
            for (began, frame) in frames.drain(..) {
                let messages = Batch::new(&frame)?;
                let capacity = messages.capacity();
                for message in messages {
                    let message = message?;
                    match message {
                        ToReplica::Ping(ping) => {
                            // The peer sends no ping until its MTU probe has returned.
                            working.get_or_insert_with(|| self.node.stats.links.on_incoming(self.from));
                            self.requests.on_ping();
                            let pong = heartbeat::answer(ping, self.node.env.own_wall_ms());
                            let _ = self.outbox.push(ToCoordinator::Pong(pong));
                        }
                        ToReplica::Forward { id, epoch, deadline_ms, request } => {
                            let deadline = began + Duration::from_millis(deadline_ms.into());
                            forwards.extend(self.admit(id, epoch, request, arrived, deadline, &answers));
                        }
                        ToReplica::Script { id, request } => {
                            let source = self.node.redis.scripts.serve(request);
                            let _ = self.outbox.push(ToCoordinator::Script { id, source });
                        }
                        PeerMessage { id, request: PeerRequest::Forward(command) } => {
                            let ForwardedCommand { epoch, deadline_ms, request, expires_ms, is_ordered, constraints } =
                                *command;
                            let deadline = began + Duration::from_millis(deadline_ms.into());
                            if ordered.is_empty() {
                                ordered.reserve(capacity);
                            }
                            if let Some(call) = self.admit(id, epoch, request, arrived, deadline, &answers) {
                                push_in_place!(
                                    &mut ordered,
                                    OrderedCall { expires_ms, is_ordered, constraints, ..OrderedCall::new(call) }
                                );
                            }
                        }
                        PeerMessage { id, request }
                            if !matches!(request, PeerRequest::Pages { .. } | PeerRequest::Repair { .. }) =>
                        {
                            self.requests.serve(id, request)
                        }
                        ToReplica::Sample { id } => self.serve_sample(id),
                        ToReplica::DrainedAck => self.drain_confirmed.notify_one(),
                        _ => {
                            if let ToReplica::Pull { bytes_max, .. } = message {
                                self.node.stats.delays.add_copied(bytes_max.into());
                            }
                            let partition = partition_of(&message, partitions);
                            let batch = &mut batches[arbiter_of(partition, self.node.replicas.len())];
                            if batch.is_empty() {
                                batch.reserve(capacity.div_ceil(self.node.replicas.len()));
                            }
                            let expires = Envelope::expiry(began, &message);
                            push_in_place!(batch, Envelope { partition, expires, question: Question::Any(message) });
                        }
                    }
                }
            }
            for (replica, questions) in self.node.replicas.iter().zip(batches) {
                if !questions.is_empty() {
                    replica.do_send(ReplicaBatch { questions, sink: sink.clone() });
                }
            }
            if !forwards.is_empty() {
                self.node.hand_over(self.arbiter, forwards);
            }
            if !ordered.is_empty() {
                self.node.submit_ordered(self.arbiter, ordered);
            }
        }
    }

    fn serve_sample(&self, id: u64) {
        let (node, outbox) = (self.node.clone(), self.outbox.clone());
        tasks::spawn(async move {
            if let Some(sample) = node.own_sample().await {
                let _ = outbox.push(ToCoordinator::Sample { id, sample: Box::new(sample) });
            }
        });
    }

    /// Admits a forwarded request, or answers it as overloaded.
    #[inline(always)]
    fn admit(
        &self,
        id: u64,
        epoch: Epoch,
        request: Request,
        arrived: Moment,
        deadline: Moment,
        answers: &Arc<dyn Answers>,
    ) -> Option<Call> {
        match self.node.admission.admit_call(&request) {
            Ok(permit) => {
                let (caller, forwarded) = (answers.clone(), Some(epoch));
                Some(Call { id, request, caller, permit, arrived, deadline, forwarded })
            }
            Err(overloaded) => {
                answers.answer(id, Epoch::default(), Err(overloaded));
                None
            }
        }
    }
}

fn partition_of(question: &ToReplica, partitions: u32) -> Partition {
    match question {
        ToReplica::Store { key, .. }
        | ToReplica::Fetch { key, .. }
        | ToReplica::Examine { key, .. }
        | ToReplica::Claim { key, .. }
        | ToReplica::Propose { key, .. }
        | ToReplica::Release { key, .. }
        | PeerMessage { request: PeerRequest::Pages { key, .. }, .. } => key.token().partition(partitions),
        ToReplica::Leaves { partition, .. }
        | ToReplica::Sums { partition, .. }
        | ToReplica::Clocks { partition, .. }
        | ToReplica::Pull { partition, .. }
        | ToReplica::Objects { partition, .. }
        | PeerMessage { request: PeerRequest::Repair { partition, .. }, .. }
        | ToReplica::Missed { partition, .. }
        | ToReplica::Reap { partition, .. }
        | ToReplica::CountBuckets { partition, .. }
        | ToReplica::Count { partition, .. } => *partition,
        ToReplica::Scan { scan, .. } | ToReplica::ScanValues { scan, .. } | ToReplica::ScanNames { scan, .. } => {
            scan.partition
        }
        ToReplica::Forward { .. }
        | ToReplica::DrainedAck
        | ToReplica::Script { .. }
        | PeerMessage { .. }
        | ToReplica::Sample { .. }
        | ToReplica::Ping(_) => Partition(0),
    }
}

/// Sends a Replica's replies over the link. If the link is closed, the peer has already failed the requests.
struct LinkSink {
    outbox: Arc<Outbox<ToCoordinator>>,
    from: StoreId,
}

impl ReplicaSink for LinkSink {
    fn answer(&self, answers: Vec<ToCoordinator>) {
        let _ = self.outbox.push_batch(answers);
    }

    fn asker(&self) -> StoreId {
        self.from
    }
}

struct LinkAnswers(Arc<Outbox<ToCoordinator>>);

impl Answers for LinkAnswers {
    fn answer(&self, id: u64, _: Epoch, result: Result<Answer, Failure>) {
        let _ = self.0.push(ToCoordinator::Forwarded { id, result });
    }

    fn too_late(&self, id: u64, ballot: Timestamp) {
        let _ = self.0.push(ToCoordinator::ClaimRefused { id, ballot });
    }
}

/// Replies may arrive in any order, but `Drained` promises that every executed request has been answered.
fn reply_order(reply: &ToCoordinator) -> Order {
    if matches!(reply, ToCoordinator::Drained) { Order::Last } else { Order::Any }
}

impl Weigh for ToCoordinator {
    fn write_directly(&self, out: &mut BytesMut) -> bool {
        batch::write_reply(self, out)
    }

    fn weight(&self) -> usize {
        const OVERHEAD: usize = 64;
        OVERHEAD
            + match self {
                ToCoordinator::Fetched { result: Ok(Some(object)), .. } => object.0.len(),
                ToCoordinator::Examined { result: Ok(examined), .. } => {
                    examined.object.as_ref().map_or(0, |object| object.0.len())
                }
                ToCoordinator::Leaves { result: Ok(LeavesAnswer::Whole(holding)), .. } => holding.leaves.bytes(),
                ToCoordinator::Sums { result: Ok(SumsAnswer::Whole(sums)), .. } => size_of_val(&sums.0[..]),
                ToCoordinator::Clocks { result: Ok(page), .. } => clocks_weight(page),
                ToCoordinator::Page { result: Ok(page), .. } => page.weight(),
                ToCoordinator::Scanned { scanned, .. } => scanned.weight(),
                PeerReply { response, .. } => response.weight(),
                ToCoordinator::BucketsCounted { buckets: Some(buckets), .. } => {
                    buckets.keys().map(|bucket| OVERHEAD + bucket.len()).sum()
                }
                ToCoordinator::Sample { sample, .. } => size_of_val(&**sample) + 2 * size_of_val(&LATENCY_BOUNDS_US),
                ToCoordinator::Script { source: Some(source), .. } => source.len(),
                ToCoordinator::Forwarded { result: Ok(Answer::Read { values, .. }), .. } => {
                    values.iter().map(Value::weight).sum()
                }
                ToCoordinator::Forwarded { result: Ok(Answer::Edited(edited)), .. } => {
                    edited.before.as_ref().map_or(0, Bytes::len)
                }
                _ => 0,
            }
    }
}

fn clocks_weight(page: &Versions) -> usize {
    let clock = size_of::<(Bytes, Option<Clock>)>();
    page.clocks.iter().map(|(stored, _)| clock + stored.len()).sum()
}
