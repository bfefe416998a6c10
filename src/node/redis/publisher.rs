//! Sends the messages of one [`Source`] to every node.
//!
//! Each peer has a queue, and one batch of it in flight, so a burst of messages cannot fill the link. A batch is sent
//! again until it is acknowledged. Messages that exceed the queue's limits are discarded, and the peer's
//! [receiver](super::receiver) notices that from the numbers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kv_core::id::{NodeId, StoreId};
use kv_wire::peer::{PeerRequest, PeerResponse, TopicKind};
use kv_wire::publication::{MessageBatch, Position, Publication, Source};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout_at};

use super::{Feature, lock};
use crate::NodeHandle;
use crate::runtime::env::{Moment, now};

/// How long messages are kept for a peer that cannot be reached.
pub(super) const RETENTION: Duration = Duration::from_secs(10);
/// The subscribers of a peer that takes longer are not counted. They still receive the message.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The link detects a dead peer much sooner.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Release 0.1.3 needs a request for each message. This many are in flight.
const SINGLE_REQUESTS_MAX: usize = 256;

/// After it is dropped, queued messages are still sent, but no longer retried.
pub struct Publisher {
    source: Source,
    arbiter: usize,
    /// When the last message before this publisher's first was published, at the latest.
    previous_ms: u64,
    state: Mutex<State>,
}

struct State {
    next: Position,
    queues: BTreeMap<StoreId, Arc<Mutex<Queue>>>,
}

struct Queue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
    /// Of the first queued message.
    first: Position,
    /// See [`MessageBatch::complete_since_ms`].
    complete_since_ms: u64,
    has_sender: bool,
}

/// Messages that were published together, and fit in one batch.
#[derive(Clone)]
struct Chunk {
    messages: Arc<[Publication]>,
    bytes: usize,
    published: Moment,
    /// Takes the number of the first message, and each message's count of receivers.
    counts: Option<UnboundedSender<(u64, Vec<u64>)>>,
}

impl Publisher {
    pub fn new(source: Source, arbiter: usize, next: Position, previous_ms: u64) -> Publisher {
        Publisher { source, arbiter, previous_ms, state: Mutex::new(State { next, queues: BTreeMap::new() }) }
    }

    pub fn next_number(&self) -> u64 {
        lock(&self.state).next.number
    }

    /// Queues the messages at once, and resolves to each one's number of receivers in the cluster. Without messages, it
    /// only tells every node the current position.
    pub fn publish(
        &self,
        node: &NodeHandle,
        messages: Vec<(TopicKind, Bytes, Bytes)>,
    ) -> impl Future<Output = Vec<u64>> + use<> {
        // A slice would keep the whole buffer of its request in memory.
        let messages = Vec::from_iter(messages.into_iter().map(|(kind, channel, payload)| Publication {
            kind,
            channel: Bytes::copy_from_slice(&channel),
            payload: Bytes::copy_from_slice(&payload),
        }));
        let ((counts, mut remote), (done, local)) = (unbounded_channel(), oneshot::channel());
        let (first, deadline) = (self.enqueue(node, &messages, &counts), now() + COUNT_TIMEOUT);
        let batch = MessageBatch { source: self.source, first, complete_since_ms: self.previous_ms, messages };
        node.receive_messages(batch, move |counts| _ = done.send(counts));
        async move {
            let mut totals = local.await.unwrap_or_default();
            while let Ok(Some((number, counts))) = timeout_at(deadline, remote.recv()).await {
                let totals = totals.iter_mut().skip((number - first.number) as usize);
                totals.zip(counts).for_each(|(total, count)| *total += count);
            }
            totals
        }
    }

    /// Returns the position of the first message.
    fn enqueue(
        &self,
        node: &NodeHandle,
        messages: &[Publication],
        counts: &UnboundedSender<(u64, Vec<u64>)>,
    ) -> Position {
        let (State { next, queues }, view) = (&mut *lock(&self.state), node.ring.load());
        let (first, chunks) = (*next, split(messages, batch_bytes_max(node)));
        next.number += messages.len() as u64;
        queues.retain(|store, _| is_peer(node, *store));
        for peer in view.ring.members().iter().map(|member| member.store).filter(|store| is_peer(node, *store)) {
            let shared = queues.entry(peer).or_insert_with(|| Arc::new(Queue::new(first, self.previous_ms).into()));
            let (mut queue, is_reachable) = (lock(shared), node.inner.health.load().contains(&peer));
            while queue.bytes > node.config.node.limits.link_queue_bytes_max as usize {
                queue.discard_oldest(node.env.wall_ms());
            }
            for chunk in &chunks {
                queue.bytes += chunk.bytes;
                queue.chunks.push_back(Chunk { counts: is_reachable.then(|| counts.clone()), ..chunk.clone() });
            }
            if !std::mem::replace(&mut queue.has_sender, true) {
                let (node, queue) = (node.clone(), shared.clone());
                actix_rt::spawn(Sender { node, source: self.source, arbiter: self.arbiter, peer, queue }.run());
            }
        }
        first
    }
}

impl Queue {
    fn new(first: Position, complete_since_ms: u64) -> Queue {
        Queue { chunks: VecDeque::new(), bytes: 0, first, complete_since_ms, has_sender: false }
    }

    fn next_batch(&self, source: Source, bytes_max: usize) -> MessageBatch {
        let (mut messages, mut bytes) = (vec![], 0);
        for chunk in &self.chunks {
            bytes += chunk.bytes;
            if bytes > bytes_max && !messages.is_empty() {
                break;
            }
            messages.extend_from_slice(&chunk.messages);
        }
        MessageBatch { source, first: self.first, complete_since_ms: self.complete_since_ms, messages }
    }

    /// `counts` is the answer to the batch from `first`, part of which may have been discarded meanwhile.
    fn on_acknowledged(&mut self, first: u64, counts: &[u64]) {
        while let number = self.first.number
            && let Some(rest @ [_, ..]) = counts.get((number - first) as usize..)
            && let Some(chunk) = self.pop()
        {
            if let Some(publisher) = chunk.counts {
                // The publisher may have stopped waiting.
                let _ = publisher.send((number, rest.iter().copied().take(chunk.messages.len()).collect()));
            }
        }
    }

    fn on_failure(&mut self, now_ms: u64) {
        while self.chunks.front().is_some_and(|chunk| chunk.published.elapsed() > RETENTION) {
            self.discard_oldest(now_ms);
        }
        self.chunks.iter_mut().for_each(|chunk| chunk.counts = None);
    }

    fn discard_oldest(&mut self, now_ms: u64) {
        if let Some(chunk) = self.pop() {
            self.complete_since_ms = now_ms.saturating_sub(chunk.published.elapsed().as_millis() as u64);
        }
    }

    fn pop(&mut self) -> Option<Chunk> {
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.bytes;
        self.first.number += chunk.messages.len() as u64;
        Some(chunk)
    }
}

/// The task that runs until a peer has acknowledged the end of its queue.
struct Sender {
    node: NodeHandle,
    source: Source,
    arbiter: usize,
    peer: StoreId,
    queue: Arc<Mutex<Queue>>,
}

impl Sender {
    async fn run(self) {
        loop {
            let batch = lock(&self.queue).next_batch(self.source, batch_bytes_max(&self.node));
            let first = batch.first.number;
            if let Some(counts) = self.send(batch).await {
                let mut queue = lock(&self.queue);
                queue.on_acknowledged(first, &counts);
                queue.has_sender = !queue.chunks.is_empty() || queue.first.number > first + counts.len() as u64;
                if !queue.has_sender {
                    return;
                }
            } else {
                lock(&self.queue).on_failure(self.node.env.wall_ms());
                let has_publisher = Arc::strong_count(&self.queue) > 1;
                if !has_publisher || !is_peer(&self.node, self.peer) {
                    return;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn send(&self, batch: MessageBatch) -> Option<Vec<u64>> {
        if !self.node.redis.gate.allows(Feature::Version6) {
            return Some(self.send_singly(&batch.messages).await);
        }
        match self.ask(PeerRequest::Messages(Box::new(batch))).await? {
            PeerResponse::Delivered(counts) => Some(counts),
            _ => None,
        }
    }

    /// These requests have no numbers, so they cannot be retried.
    async fn send_singly(&self, messages: &[Publication]) -> Vec<u64> {
        let mut counts = vec![];
        for some in messages.chunks(SINGLE_REQUESTS_MAX) {
            let ask =
                |Publication { kind, channel, payload }| self.ask(PeerRequest::Publish { kind, channel, payload });
            let count = |response| if let Some(PeerResponse::Receivers(count)) = response { count } else { 0 };
            counts.extend(join_all(some.iter().cloned().map(ask)).await.into_iter().map(count));
        }
        counts
    }

    fn ask(&self, request: PeerRequest) -> impl Future<Output = Option<PeerResponse>> + use<> {
        let responses = self.node.request_peers(self.arbiter, Some(vec![self.peer]), request, SEND_TIMEOUT);
        async move { responses.await.pop() }
    }
}

/// A replaced store has no node.
fn is_peer(node: &NodeHandle, store: StoreId) -> bool {
    store != node.start.store && node.ring.load().ring.member(store).is_some_and(|member| member.node != NodeId::NONE)
}

fn batch_bytes_max(node: &NodeHandle) -> usize {
    let limits = &node.config.node.limits;
    BATCH_BYTES_MAX.min(limits.link_queue_bytes_max as usize / 8).min(limits.message_bytes_max as usize / 8)
}

fn split(mut messages: &[Publication], bytes_max: usize) -> Vec<Chunk> {
    let mut chunks = vec![];
    while !messages.is_empty() {
        let (mut count, mut bytes) = (0, 0);
        while count < messages.len() && bytes < bytes_max {
            (count, bytes) = (count + 1, bytes + messages[count].weight());
        }
        chunks.push(Chunk { messages: messages[..count].into(), bytes, published: now(), counts: None });
        messages = &messages[count..];
    }
    chunks
}

/// The publishers of this node's clients, by arbiter.
#[derive(Default)]
pub struct ClientPublishers(Mutex<BTreeMap<usize, Arc<Publisher>>>);

impl ClientPublishers {
    pub fn stop(&self) {
        lock(&self.0).clear();
    }
}

impl NodeHandle {
    /// Returns the number of receivers in the cluster. Messages that one arbiter publishes arrive in order.
    #[doc(hidden)]
    pub async fn publish(&self, arbiter: usize, kind: TopicKind, channel: Bytes, payload: Bytes) -> u64 {
        let source = Source::Node { store: self.start.store, arbiter: arbiter as u16 };
        let new = || Arc::new(Publisher::new(source, arbiter, Position { term: self.start.number, number: 0 }, 0));
        let publisher = lock(&self.redis.publishers.0).entry(arbiter).or_insert_with(new).clone();
        publisher.publish(self, vec![(kind, channel, payload)]).await.iter().sum()
    }
}
