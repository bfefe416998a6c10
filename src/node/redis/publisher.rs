//! Sends the messages of one [`Source`] to the nodes that [may have subscribers](super::peer_filters).
//!
//! Each peer has a queue, and one batch of it in flight, so a burst of messages cannot fill the link. A batch is sent
//! again until it is acknowledged. Messages that exceed the queue's limits are discarded, and the peer's
//! [receiver](super::receiver) notices that from the numbers. Without a link, a batch goes through a third node.
//!
//! No message is skipped while an earlier one is in flight, which could reach a new subscriber that then misses it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kv_core::id::{Epoch, NodeId, StoreId};
use kv_core::mutant;
use kv_core::sync::lock;
use kv_wire::peer::{PeerRequest, PeerResponse, TopicKind};
use kv_wire::publication::{MessageBatch, Position, Publication, Source};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout_at};

use super::peer_queue::{Chunk, Counts, PeerQueue};
use crate::NodeHandle;
use crate::runtime::env::now;
use crate::runtime::tasks;

/// The subscribers of a peer that takes longer are not counted. They still receive the message.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The link detects a dead peer much sooner.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const BATCH_BYTES_MAX: usize = 1 << 20;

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
    /// The ring that `queues` is for.
    epoch: Option<Epoch>,
    queues: BTreeMap<StoreId, Arc<Mutex<PeerQueue>>>,
}

impl Publisher {
    pub fn new(source: Source, arbiter: usize, next: Position, previous_ms: u64) -> Publisher {
        Publisher {
            source,
            arbiter,
            previous_ms,
            state: Mutex::new(State { next, epoch: None, queues: BTreeMap::new() }),
        }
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
        let (source, end) = (self.source, first.number + messages.len() as u64);
        let numbers = (first.number..end).collect();
        let batch = MessageBatch { source, first, end, complete_since_ms: self.previous_ms, messages, numbers };
        node.receive_messages(batch, move |counts| _ = done.send(counts));
        let local_deadline = match source {
            // The replies of writes wait for these counts, so one client's slow patterns must not hold them back.
            Source::Group { .. } => node.redis.broker.backlog_since().map_or(deadline, |since| since + COUNT_TIMEOUT),
            Source::Node { .. } => deadline + node.config.node.timing.request_timeout(),
        };
        async move {
            let mut totals = match timeout_at(local_deadline, local).await {
                Ok(Ok(counts)) => counts,
                _ => vec![0; (end - first.number) as usize],
            };
            while let Ok(Some((number, count))) = timeout_at(deadline, remote.recv()).await {
                totals.get_mut((number - first.number) as usize).into_iter().for_each(|total| *total += count);
            }
            totals
        }
    }

    /// Returns the position of the first message.
    fn enqueue(&self, node: &NodeHandle, messages: &[Publication], counts: &Counts) -> Position {
        let State { next, epoch, queues } = &mut *lock(&self.state);
        let (first, chunks) = (*next, Chunk::split(messages, self.source, next.number, batch_bytes_max(node)));
        next.number += messages.len() as u64;
        let current = node.ring.load().ring.epoch;
        if epoch.replace(current) != Some(current) {
            let (peers, new) = (peers(node), || Arc::new(PeerQueue::new(first, self.previous_ms).into()));
            *queues = peers.iter().map(|peer| (*peer, queues.remove(peer).unwrap_or_else(new))).collect();
            node.follow_filters(&peers);
        }
        let (filters, boot_time) = (node.redis.peer_filters.read(), node.env.boot_time());
        for (&peer, shared) in &*queues {
            let (mut queue, filter) = (lock(shared), filters.of(peer, boot_time));
            queue.end = next.number;
            queue.needs_position |= chunks.is_empty();
            queue.make_room(node.config.node.limits.link_queue_bytes_max as usize, || node.env.wall_ms());
            for chunk in &chunks {
                if chunk.is_needed(filter) {
                    let is_reachable = node.inner.health.load().binary_search(&peer).is_ok();
                    queue.push(chunk, is_reachable.then(|| counts.clone()));
                } else if queue.has_sender {
                    queue.push(chunk, None);
                }
            }
            if !queue.is_idle() && !std::mem::replace(&mut queue.has_sender, true) {
                let (node, queue) = (node.clone(), shared.clone());
                tasks::spawn(Sender { node, source: self.source, arbiter: self.arbiter, peer, queue }.run());
            }
        }
        first
    }
}

/// The task that runs until a peer has acknowledged the end of its queue.
struct Sender {
    node: NodeHandle,
    source: Source,
    arbiter: usize,
    peer: StoreId,
    queue: Arc<Mutex<PeerQueue>>,
}

impl Sender {
    async fn run(self) {
        let mut failures = 0;
        while self.has_work() {
            let Some(batch) = self.next_batch() else {
                if !lock(&self.queue).is_idle() {
                    tokio::task::yield_now().await;
                }
                continue;
            };
            let (end, numbers) = (batch.end, batch.numbers.clone());
            if let Some(counts) = self.send(batch, failures).await {
                lock(&self.queue).on_acknowledged(end, numbers.into_iter().zip(counts));
            } else {
                lock(&self.queue).on_failure(self.node.env.wall_ms());
                failures += 1;
                let has_publisher = Arc::strong_count(&self.queue) > 1;
                if !has_publisher || !is_peer(&self.node, self.peer) {
                    return;
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }

    fn has_work(&self) -> bool {
        let mut queue = lock(&self.queue);
        queue.has_sender = !queue.is_idle();
        queue.has_sender
    }

    fn next_batch(&self) -> Option<MessageBatch> {
        let filters = self.node.redis.peer_filters.read();
        let mut queue = lock(&self.queue);
        queue.next_batch(self.source, filters.of(self.peer, self.node.env.boot_time()), batch_bytes_max(&self.node))
    }

    async fn send(&self, batch: MessageBatch, failures: usize) -> Option<Vec<u64>> {
        let batch = Box::new(batch);
        let Some(relay) = self.choose_relay(failures) else {
            return self.node.send_messages(self.arbiter, self.peer, PeerRequest::Messages(batch)).await;
        };
        let send =
            |batch| self.node.send_messages(self.arbiter, relay, PeerRequest::RelayMessages { to: self.peer, batch });
        // Most unreachable peers are down, and the batch may be large.
        if failures > 0 {
            send(None).await?;
        }
        send(Some(batch)).await
    }

    /// Each failure moves on to the next node. `None` if the direct link works, or no other does.
    fn choose_relay(&self, failures: usize) -> Option<StoreId> {
        let reachable = self.node.peer_caller(self.arbiter).health.load();
        if reachable.binary_search(&self.peer).is_ok() || mutant!(SkipMessageRelay) {
            return None;
        }
        reachable.get(failures.checked_rem(reachable.len())?).copied()
    }
}

pub(super) fn peers(node: &NodeHandle) -> Vec<StoreId> {
    node.ring.load().ring.members().iter().map(|member| member.store).filter(|store| is_peer(node, *store)).collect()
}

/// A replaced store has no node.
pub(super) fn is_peer(node: &NodeHandle, store: StoreId) -> bool {
    store != node.start.store && node.ring.load().ring.member(store).is_some_and(|member| member.node != NodeId::NONE)
}

fn batch_bytes_max(node: &NodeHandle) -> usize {
    let limits = &node.config.node.limits;
    BATCH_BYTES_MAX.min(limits.link_queue_bytes_max as usize / 8).min(limits.message_bytes_max as usize / 8)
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
    async fn send_messages(&self, arbiter: usize, to: StoreId, request: PeerRequest) -> Option<Vec<u64>> {
        match self.request_peers(arbiter, Some(vec![to]), request, SEND_TIMEOUT).await.pop()? {
            PeerResponse::Delivered(counts) => Some(counts),
            _ => None,
        }
    }

    /// Serves [`PeerRequest::RelayMessages`]. The batch keeps its numbers, so its receiver skips a second copy.
    pub(crate) async fn relay_messages(
        &self,
        arbiter: usize,
        to: StoreId,
        batch: Option<Box<MessageBatch>>,
    ) -> PeerResponse {
        let counts = match batch {
            _ if !self.peer_caller(arbiter).health.load().contains(&to) => None,
            Some(batch) => self.send_messages(arbiter, to, PeerRequest::Messages(batch)).await,
            None => Some(vec![]),
        };
        counts.map_or(PeerResponse::Unreachable, PeerResponse::Delivered)
    }

    /// Returns the number of receivers in the cluster. Messages that one arbiter publishes arrive in order.
    pub async fn publish(&self, arbiter: usize, kind: TopicKind, channel: Bytes, payload: Bytes) -> u64 {
        let source = Source::Node { store: self.start.store, arbiter: arbiter as u16 };
        let new = || Arc::new(Publisher::new(source, arbiter, Position { term: self.start.number, number: 0 }, 0));
        let publisher = lock(&self.redis.publishers.0).entry(arbiter).or_insert_with(new).clone();
        publisher.publish(self, vec![(kind, channel, payload)]).await.iter().sum()
    }
}
