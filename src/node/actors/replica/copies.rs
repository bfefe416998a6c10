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
use kv_config::NodeLimits;
use kv_core::id::{Epoch, Partition, StoreId};
use kv_core::key::Key;
use kv_core::version::Object;
use kv_wire::message::{ReplicaError, ToReplica};
use kv_wire::peer::{PageRequest, PeerMessage, PeerRequest};
use tokio::sync::Semaphore;

use super::copy_task::FETCH_BYTES_MAX;
use super::held::HeldRequest;
use super::messages::{Envelope, OwnQuestion, Question, ReplicaSink};
use super::parking::payload_bytes;
use super::turn::Check;
use crate::peers::peer_calls::PeerCaller;
use crate::runtime::env::Moment;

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

/// The keys that are being copied, and their waiting requests.
pub(super) struct Copies {
    waiting: BTreeMap<Key, VecDeque<HeldRequest>>,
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

    /// Makes the key's writes wait, and reserves `bytes` for the copy.
    pub fn begin(&mut self, key: Key, bytes: usize, limits: &NodeLimits) -> Check {
        debug_assert!(!self.is_running(&key), "a second copy of a key would drop the requests that wait for the first");
        self.reserve(bytes, limits).map(|()| _ = self.waiting.insert(key, VecDeque::new()))
    }

    pub fn is_running(&self, key: &Key) -> bool {
        self.waiting.contains_key(key)
    }

    /// Returns the requests that have waited.
    pub fn end(&mut self, key: &Key, bytes: usize) -> VecDeque<HeldRequest> {
        debug_assert!(self.is_running(key), "a key's writes wait until its copy has ended");
        let requests = self.waiting.remove(key).unwrap_or_default();
        self.requests -= 1 + requests.len();
        self.bytes -= bytes + requests.iter().map(|(_, request)| payload_bytes(&request.question)).sum::<usize>();
        requests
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

/// Has a replica read all pages of a collection. If one is lost, the record is marked as corrupt and repaired.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct VerifyPages(pub Key);
