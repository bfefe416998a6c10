//! Batches an actor's requests to local and remote replicas.
//!
//! Every store takes a [`ToReplica`] and replies with a [`ToCoordinator`]. Requests to other stores go through the
//! [pool](crate::actors::connection_pool). Requests to the local store go to the [`Replica`] on the arbiter (event-loop
//! thread) that the partition is pinned to; only the local store also takes an [`OwnQuestion`]. Replies arrive as
//! [`StoreEvent`]s.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use kv_core::collection::diff;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::push_in_place;
use kv_core::transfer::Whom;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PageRequest, PeerMessage, PeerReply, PeerRequest, PeerResponse};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::actors::replica::Replica;
use crate::actors::replica::messages::{Envelope, OwnAnswer, OwnQuestion, Question, ReplicaBatch, ReplicaSink};
use crate::runtime::env::{Moment, now};

/// The actor that sent a request. It is encoded in the top byte of the request ID, which routes the reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    Coordinator = 0,
    Handoff = 1,
    Inspector = 2,
    Lister = 3,
    Transfer = 4,
    Reaper = 6,
    AntiEntropy = 5,
    /// A client connection: script lookups, pub/sub and reads of collections.
    Scripts = 7,
}

const ORIGIN_SHIFT: u32 = 56;
/// The most requests for which a batch is preallocated.
const BATCH_ROOM_MAX: usize = 256;

impl Origin {
    /// The ID of this origin's `sequence`-th request.
    pub fn number(self, sequence: u64) -> u64 {
        ((self as u64) << ORIGIN_SHIFT) | sequence & ((1 << ORIGIN_SHIFT) - 1)
    }

    pub fn of(id: u64) -> Option<Origin> {
        use Origin::*;
        /// In the order of their numbers.
        const ALL: [Origin; 8] = [Coordinator, Handoff, Inspector, Lister, Transfer, AntiEntropy, Reaper, Scripts];
        ALL.get((id >> ORIGIN_SHIFT) as usize).copied()
    }

    /// Whether this is background work, which yields to client requests.
    pub fn is_background(self) -> bool {
        matches!(self, Origin::Handoff | Origin::Transfer | Origin::Reaper | Origin::AntiEntropy)
    }
}

/// Sends messages to another store, in order. Those that cannot be sent come back as [`StoreEvent::Refused`].
#[derive(Message)]
#[rtype(result = "()")]
pub struct PeerSend {
    pub to: StoreId,
    pub messages: Vec<ToReplica>,
}

/// Replies from a store, or a change in its link.
#[derive(Message)]
#[rtype(result = "()")]
pub enum StoreEvent {
    /// Replies that arrived together.
    Answers { from: StoreId, answers: Vec<ToCoordinator> },
    /// Replies to [`OwnQuestion`]s.
    Own(Vec<OwnAnswer>),
    /// The IDs of requests that were never sent, with the reasons.
    Refused { from: StoreId, refused: Vec<(u64, ReplicaError)> },
    /// The peer has stopped responding. Replies may still arrive, but an operation with alternatives should not wait.
    Silent { from: StoreId },
    /// The link broke. No outstanding request will be answered.
    Lost { from: StoreId },
}

/// Gives a background actor its connection pool, which starts later than the actor.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AskThrough(pub Recipient<PeerSend>);

/// One actor's outgoing requests to all stores.
pub struct Stores {
    origin: Origin,
    own: StoreId,
    replicas: Arc<Vec<Addr<Replica>>>,
    connection: Option<Connection>,
    /// Unsent requests: local ones by arbiter, remote ones by store.
    local: Vec<Vec<Envelope>>,
    remote: BTreeMap<StoreId, Vec<ToReplica>>,
    /// The room in a new batch: twice the recent size, because growing a batch copies it.
    batch_length: usize,
    last: u64,
}

struct Connection {
    pool: Recipient<PeerSend>,
    sink: Arc<dyn ReplicaSink>,
}

/// Delivers the replies of the local Replicas.
struct OwnSink {
    own: StoreId,
    asker: Recipient<StoreEvent>,
}

impl ReplicaSink for OwnSink {
    fn answer(&self, answers: Vec<ToCoordinator>) {
        self.asker.do_send(StoreEvent::Answers { from: self.own, answers });
    }

    fn answer_own(&self, answers: Vec<OwnAnswer>) {
        self.asker.do_send(StoreEvent::Own(answers));
    }

    fn asker(&self) -> StoreId {
        self.own
    }
}

impl Stores {
    /// Nothing is sent before [`Stores::connect`].
    pub fn new(origin: Origin, own: StoreId, replicas: Arc<Vec<Addr<Replica>>>) -> Stores {
        let local = replicas.iter().map(|_| vec![]).collect();
        Stores { origin, own, replicas, connection: None, local, remote: BTreeMap::new(), batch_length: 0, last: 0 }
    }

    /// Sets the pool that reaches other stores and the recipient of all replies.
    pub fn connect(&mut self, pool: Recipient<PeerSend>, asker: Recipient<StoreEvent>) {
        self.connection = Some(Connection { pool, sink: Arc::new(OwnSink { own: self.own, asker }) });
    }

    /// Whether [`Stores::connect`] has been called.
    pub fn can_ask(&self) -> bool {
        self.connection.is_some()
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    pub fn of(&self, whom: Whom) -> StoreId {
        match whom {
            Whom::Own => self.own,
            Whom::Peer(store) => store,
        }
    }

    /// The inverse of [`Stores::of`].
    pub fn name(&self, store: StoreId) -> Whom {
        if store == self.own { Whom::Own } else { Whom::Peer(store) }
    }

    /// The number of local Replica actors.
    pub fn arbiters(&self) -> usize {
        self.replicas.len()
    }

    pub fn number(&mut self) -> u64 {
        self.last += 1;
        self.origin.number(self.last)
    }

    /// Queues a request until the next [`Stores::send`].
    #[inline(always)]
    pub fn ask(&mut self, store: StoreId, partition: Partition, question: ToReplica) {
        if store == self.own {
            self.local_batch(partition).push(Envelope::new(partition, now(), question));
        } else {
            push_in_place!(self.remote_batch(store), question);
        }
    }

    /// Like [`Stores::ask`], but builds a request to a peer in the queue, which saves frequent requests a copy.
    #[inline(always)]
    pub fn ask_with(&mut self, store: StoreId, partition: Partition, question: impl FnOnce() -> ToReplica) {
        if store == self.own {
            self.ask(store, partition, question());
        } else {
            push_in_place!(self.remote_batch(store), question());
        }
    }

    /// Like [`Stores::ask_with`], but also builds a request to the local store in its queue, with this deadline.
    #[inline(always)]
    pub fn ask_until(
        &mut self,
        store: StoreId,
        partition: Partition,
        expires: Moment,
        question: impl FnOnce() -> ToReplica,
    ) {
        if store == self.own {
            push_in_place!(
                self.local_batch(partition),
                Envelope { partition, expires, question: Question::Any(question()) }
            );
        } else {
            push_in_place!(self.remote_batch(store), question());
        }
    }

    /// Queues a request that only the local store accepts.
    #[inline(always)]
    pub fn ask_own(&mut self, partition: Partition, question: OwnQuestion) {
        push_in_place!(self.local_batch(partition), Envelope::own(partition, question));
    }

    /// Queues a request to the local store that has no reply.
    pub(crate) fn tell_own(&mut self, partition: Partition, key: Key, request: PageRequest) {
        self.ask(self.own, partition, PeerMessage { id: 0, request: PeerRequest::Pages { key, request } });
    }

    fn remote_batch(&mut self, store: StoreId) -> &mut Vec<ToReplica> {
        self.remote.entry(store).or_insert_with(|| Vec::with_capacity(self.batch_length))
    }

    fn local_batch(&mut self, partition: Partition) -> &mut Vec<Envelope> {
        let batch = &mut self.local[arbiter_of(partition, self.replicas.len())];
        if batch.is_empty() {
            batch.reserve(self.batch_length);
        }
        batch
    }

    pub fn is_empty(&self) -> bool {
        self.remote.is_empty() && self.local.iter().all(Vec::is_empty)
    }

    /// Sends the queued requests, as one message per peer and per local Replica.
    pub fn send(&mut self) {
        let Some(Connection { pool, sink }) = &self.connection else { return };
        let lengths = self.remote.values().map(Vec::len).chain(self.local.iter().map(Vec::len));
        self.batch_length = (2 * lengths.max().unwrap_or(0)).clamp(self.batch_length * 7 / 8, BATCH_ROOM_MAX);
        while let Some((to, messages)) = self.remote.pop_first() {
            pool.do_send(PeerSend { to, messages });
        }
        for (replica, questions) in self.replicas.iter().zip(&mut self.local) {
            if !questions.is_empty() {
                let questions = std::mem::take(questions);
                replica.do_send(ReplicaBatch { questions, sink: sink.clone() });
            }
        }
    }
}

/// Turns a request to store an object that was read from `source` into a request to fetch its pages, if it lacks them.
pub(crate) fn store_from(source: StoreId, store: ToReplica) -> ToReplica {
    match store {
        ToReplica::Store { id, epoch, key, object, hint, .. } if diff::lacks_pages(&object) => {
            copy_request(id, key, epoch, source, hint)
        }
        store => store,
    }
}

pub(crate) fn copy_request(id: u64, key: Key, epoch: Epoch, source: StoreId, hint: Option<StoreId>) -> ToReplica {
    PeerMessage { id, request: PeerRequest::Pages { key, request: PageRequest::Copy { epoch, source, hint } } }
}

/// The size of the pages that replicas have fetched in order to answer requests from [`store_from`].
pub(crate) fn copied_bytes(answers: &[ToCoordinator]) -> u64 {
    let bytes = |answer: &ToCoordinator| match answer {
        PeerReply { response: PeerResponse::Copied { bytes }, .. } => *bytes,
        _ => 0,
    };
    answers.iter().map(bytes).sum()
}

/// The arbiter to which a partition is pinned.
pub fn arbiter_of(partition: Partition, arbiters: usize) -> usize {
    partition.0 as usize % arbiters
}

/// The time until `deadline`. Messages carry this because monotonic clocks are not comparable between nodes.
pub fn millis_left(deadline: Moment) -> u32 {
    millis(deadline.saturating_duration_since(now()))
}

/// Saturates at `u32::MAX`.
pub fn millis(left: Duration) -> u32 {
    u32::try_from(left.as_millis()).unwrap_or(u32::MAX)
}

/// Passes the replies of the local store to a task.
pub(crate) struct ChannelSink {
    store: StoreId,
    answers: UnboundedSender<ToCoordinator>,
}

impl ReplicaSink for ChannelSink {
    fn answer(&self, answers: Vec<ToCoordinator>) {
        // The caller may have timed out.
        answers.into_iter().for_each(|answer| _ = self.answers.send(answer));
    }

    fn asker(&self) -> StoreId {
        self.store
    }
}

impl ChannelSink {
    pub fn open(store: StoreId) -> (Arc<dyn ReplicaSink>, UnboundedReceiver<ToCoordinator>) {
        let (answers, receiver) = unbounded_channel();
        (Arc::new(ChannelSink { store, answers }), receiver)
    }
}
