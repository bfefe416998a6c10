//! Brings a large collection up to date without blocking the event loop.
//!
//! A replica that is behind gets only a root. It opens a [snapshot](super::snapshots) on the store that has that
//! version, fetches the pages that differ ([`kv_core::collection::diff`]), and stores the result like any other
//! object. A join of large mergeable values, and a check of all local pages, run in the same way.
//!
//! Meanwhile the key's writes wait, in order. The local pages therefore stay as they are, and the patches of later
//! writes apply once the copy has ended, so even a key that is written continuously catches up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use kv_config::NodeLimits;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::version::Object;
use kv_wire::message::{ReplicaError, ToCoordinator, ToReplica};
use kv_wire::peer::{PageRequest, PeerMessage, PeerReply, PeerRequest, PeerResponse};
use tokio::sync::Semaphore;

use super::Replica;
use super::copy_task::{CopyError, CopyTask, FETCH_BYTES_MAX, Prepared};
use super::messages::{Envelope, OwnQuestion, Question, ReplicaBatch, ReplicaSink};
use super::parking::payload_bytes;
use super::records::object_of;
use super::turn::{Check, Outcome, Reply};
use crate::peers::peer_calls::PeerCaller;
use crate::runtime::env::{Moment, now};

/// A request that ends as a store request, once its object has been prepared.
pub(super) struct PendingStore {
    pub id: u64,
    pub partition: Partition,
    pub epoch: Epoch,
    pub expires: Moment,
    pub key: Key,
    pub hint: Option<StoreId>,
    pub sink: Arc<dyn ReplicaSink>,
}

pub(super) enum CopyKind {
    Fetch(StoreId),
    Join(Object),
    Verify,
}

type WaitingRequest = (Arc<dyn ReplicaSink>, Envelope);

/// The keys that are being copied, and their waiting requests.
pub(super) struct Copies {
    waiting: BTreeMap<Key, VecDeque<WaitingRequest>>,
    /// The number and size of the copies and waiting requests.
    requests: usize,
    bytes: usize,
    pub memory: Arc<Semaphore>,
    pub peers: Option<PeerCaller>,
}

impl Copies {
    pub fn new() -> Copies {
        let memory = Arc::new(Semaphore::new(FETCH_BYTES_MAX));
        Copies { waiting: BTreeMap::new(), requests: 0, bytes: 0, memory, peers: None }
    }

    /// The key of a write that must wait for a copy.
    #[inline]
    pub fn blocked_key(&self, envelope: &Envelope) -> Option<Key> {
        written_key(&envelope.question).filter(|key| self.waiting.contains_key(key)).cloned()
    }

    /// Holds a request until the copy of `key` has ended.
    pub fn hold(&mut self, key: Key, envelope: Envelope, sink: &Arc<dyn ReplicaSink>, limits: &NodeLimits) -> Check {
        self.reserve(payload_bytes(&envelope.question), limits)?;
        self.waiting.entry(key).or_default().push_back((sink.clone(), envelope));
        Ok(())
    }

    fn reserve(&mut self, bytes: usize, limits: &NodeLimits) -> Check {
        if self.requests >= limits.calls_in_flight_max as usize {
            return Err(ReplicaError::Overloaded("limits.calls_in_flight_max".into()));
        }
        if self.bytes > 0 && (self.bytes + bytes) as u64 > limits.disk_queue_bytes_max {
            return Err(ReplicaError::Overloaded("limits.disk_queue_bytes_max".into()));
        }
        (self.requests, self.bytes) = (self.requests + 1, self.bytes + bytes);
        Ok(())
    }
}

/// The key of a request that writes, or that prepares a write.
fn written_key(question: &Question) -> Option<&Key> {
    match question {
        Question::Own(OwnQuestion::Mint { key, .. } | OwnQuestion::Open { key, .. })
        | Question::Any(
            ToReplica::Store { key, .. }
            | ToReplica::Propose { key, .. }
            | ToReplica::Claim { key, .. }
            | ToReplica::Release { key, .. }
            | PeerMessage {
                request:
                    PeerRequest::Pages { key, request: PageRequest::Copy { .. } | PageRequest::Pin | PageRequest::Unpin },
                ..
            },
        ) => Some(key),
        _ => None,
    }
}

impl Replica {
    pub(super) fn copy_task(&mut self, partition: Partition, key: &Key) -> Result<CopyTask, ReplicaError> {
        // A corrupt record counts as absent, and is replaced.
        let slot = self.records.load(partition, key).ok().filter(|slot| self.records.decode_newest(*slot).is_ok());
        let ours = slot.map(|slot| self.records.newest_root(slot)).transpose()?.flatten();
        let (pages, workers) = (self.records.pages().clone(), self.parts.env.workers().clone());
        let conflict = self.parts.ring.load().buckets.settings(&key.bucket).conflict;
        Ok(CopyTask { key: key.clone(), ours, conflict, pages, workers })
    }

    pub(super) fn start_copy(&mut self, store: PendingStore, kind: CopyKind, ctx: &Context<Self>) -> Outcome {
        let task = self.copy_task(store.partition, &store.key)?;
        let (key, ours) = (store.key.clone(), task.ours.clone());
        let (peers, memory) = (self.copies.peers.clone(), self.copies.memory.clone());
        let bytes = if let CopyKind::Join(theirs) = &kind { theirs.value_bytes() } else { 0 };
        self.copies.reserve(bytes, &self.parts.limits)?;
        self.copies.waiting.insert(key, VecDeque::new());
        let replica = ctx.address();
        actix_rt::spawn(async move {
            let result = match (kind, peers) {
                (CopyKind::Fetch(source), Some(peers)) => task.fetch(peers, source, memory).await,
                (CopyKind::Fetch(_), None) => Err(ReplicaError::Late.into()),
                (CopyKind::Join(theirs), _) => task.join(theirs).await,
                (CopyKind::Verify, _) => task.verify().await,
            };
            replica.do_send(CopyEnded { store, ours, bytes, result });
        });
        Ok(Reply::None)
    }

    /// Answers with the error. If local pages are lost and the record is still `ours`, also marks it as corrupt.
    fn on_copy_failed(&mut self, store: &PendingStore, ours: Option<Bytes>, error: CopyError, ctx: &mut Context<Self>) {
        let error = match (error, self.records.load(store.partition, &store.key)) {
            (CopyError::Other(error), _) | (_, Err(error)) => error,
            (CopyError::Local(error), Ok(slot)) if object_of(self.records.cache().newest(slot)) == Ok(ours) => {
                let mut turn = self.begin_turn(self.parts.store);
                let error = self.records.on_lost_pages(&mut turn, slot, &store.key, error);
                self.commit_repair_marks(ctx);
                self.commit(turn.batch, ctx);
                error
            }
            (CopyError::Local(_), Ok(_)) => ReplicaError::Late,
        };
        log::debug!("copying {} failed: {error}", store.key);
        store.sink.answer(vec![ToCoordinator::Failed { id: store.id, error }]);
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct CopyEnded {
    store: PendingStore,
    ours: Option<Bytes>,
    /// What the copy has reserved.
    bytes: usize,
    result: Result<Prepared, CopyError>,
}

impl Handler<CopyEnded> for Replica {
    type Result = ();

    fn handle(&mut self, CopyEnded { store, ours, bytes, result }: CopyEnded, ctx: &mut Context<Self>) {
        let mut requests = self.copies.waiting.remove(&store.key).unwrap_or_default();
        self.copies.requests -= 1 + requests.len();
        self.copies.bytes -=
            bytes + requests.iter().map(|(_, request)| payload_bytes(&request.question)).sum::<usize>();
        match result {
            _ if self.is_halting => return,
            Err(error) => self.on_copy_failed(&store, ours, error, ctx),
            Ok(Prepared { object: None, .. }) => {
                store.sink.answer(vec![ToCoordinator::Stored {
                    id: store.id,
                    leased: false,
                    met: false,
                    result: Ok(()),
                }]);
            }
            Ok(Prepared { object: Some(object), fetched_bytes, step }) => {
                let PendingStore { id, partition, epoch, expires, key, hint, sink } = store;
                if let Some((before, after, changed)) = step {
                    self.changes.record(&key, &before, after, changed);
                }
                if fetched_bytes > 0 {
                    let response = PeerResponse::Copied { bytes: fetched_bytes as u64 };
                    sink.answer(vec![PeerReply { id, response }]);
                }
                let question = Question::Any(ToReplica::Store { id, epoch, deadline_ms: 0, key, object, hint });
                requests.push_front((sink, Envelope { partition, expires, question }));
            }
        }
        for (sink, envelope) in requests {
            self.execute(ReplicaBatch { questions: vec![envelope], sink }, ctx);
        }
    }
}

/// Has a replica read all pages of a collection. If one is lost, the record is marked as corrupt and repaired.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct VerifyPages(pub Key);

impl Handler<VerifyPages> for Replica {
    type Result = ();

    fn handle(&mut self, VerifyPages(key): VerifyPages, ctx: &mut Context<Self>) {
        if self.is_halting || self.copies.waiting.contains_key(&key) {
            return;
        }
        let (partition, sink) = (self.parts.ring.load().ring.partition_of(&key), Arc::new(Discard(self.parts.store)));
        let store = PendingStore { id: 0, partition, epoch: Epoch::default(), expires: now(), key, hint: None, sink };
        // The next read of a lost page tries again.
        let _ = self.start_copy(store, CopyKind::Verify, ctx);
    }
}

/// Drops the replies of the local store.
struct Discard(StoreId);

impl ReplicaSink for Discard {
    fn answer(&self, _: Vec<ToCoordinator>) {}

    fn asker(&self) -> StoreId {
        self.0
    }
}

impl Handler<PeerCaller> for Replica {
    type Result = ();

    fn handle(&mut self, peers: PeerCaller, _: &mut Context<Self>) {
        self.copies.peers = Some(peers);
    }
}
