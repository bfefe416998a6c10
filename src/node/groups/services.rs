//! What a node provides to its Raft groups: the disk writer, the links and the liveness of its peers.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{Partition, StoreId};
use kv_core::key::Key;
use kv_core::request::{Answer, Failure, Interpret, Kind};
use kv_core::version::Record;
use kv_storage::{Batch, Engine, Space};
use kv_wire::message::ToCoordinator;
use kv_wire::peer::{PeerReply, PeerRequest, PeerResponse};
use tokio::sync::oneshot;

use crate::NodeHandle;
use crate::actors::coordinator::messages::UsesBucket;
use crate::actors::replica::messages::Unwritten;
use crate::cluster::view::SharedHealth;
use crate::peers::outbox::Outbox;
use crate::repair::transfer::Watched;
use crate::stats::{Counter, Latency};
use crate::store::disk::{Disk, Gate};

/// Records per engine scan. Each may be as large as `limits.object_bytes_max`.
const SCAN_STEP: usize = 8;

pub struct Services {
    pub node: NodeHandle,
    pub engine: Arc<dyn Engine>,
    pub disk: Disk,
    pub gate: Arc<Gate>,
    /// `None` until the coordination service has accepted this start of the store.
    pub presence: Watched,
    /// One per arbiter.
    pub(crate) health: Vec<SharedHealth>,
}

async fn flushed(result: oneshot::Receiver<Result<(), Unwritten>>) -> Result<(), String> {
    result.await.map_or(Err("the node is stopping".into()), |result| result.map_err(|unwritten| unwritten.reason))
}

impl Services {
    pub fn store(&self) -> StoreId {
        self.node.start.store
    }

    pub fn interpret(&self) -> Interpret {
        self.node.inner.interpret
    }

    pub fn is_reachable(&self, arbiter: usize, store: StoreId) -> bool {
        store == self.store() || self.health[arbiter].load().binary_search(&store).is_ok()
    }

    /// Queues a batch at once. It succeeds when it is as durable as the sync policy requires.
    pub fn write(&self, batch: Batch) -> impl Future<Output = Result<(), String>> + use<> {
        flushed(self.disk.submit_awaited(batch))
    }

    /// Like [`Services::write`], but the batch may use the disk space that the engine keeps free.
    pub fn write_from_reserve(&self, batch: Batch) -> impl Future<Output = Result<(), String>> + use<> {
        flushed(self.disk.submit_from_reserve(batch))
    }

    /// Like [`Services::write`], but the batch is not atomic and yields to other writes. Setting `is_cancelled` drops
    /// the changes that are left.
    pub fn write_bulk(
        &self,
        batch: Batch,
        is_cancelled: Arc<AtomicBool>,
    ) -> impl Future<Output = Result<(), String>> + use<> {
        flushed(self.disk.submit_bulk(batch, is_cancelled))
    }

    /// Sends a message to the groups of a peer at once. `None` if the link fails or the peer does not support groups.
    pub fn call(
        &self,
        arbiter: usize,
        to: StoreId,
        message: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Option<Bytes>> + use<> {
        let answer = self.node.peer_caller(arbiter).call(to, PeerRequest::Group(message), timeout);
        async move {
            match answer.await.ok()? {
                PeerReply { response: PeerResponse::Group(response), .. } => response,
                _ => None,
            }
        }
    }

    /// Adds a client's request to the node's metrics. One that blocks has no meaningful latency.
    pub fn record(&self, kind: Kind, took: Option<Duration>, result: &Result<Answer, Failure>) {
        let stats = &self.node.stats;
        let (counter, latency) =
            if kind == Kind::Read { (Counter::Reads, Latency::Read) } else { (Counter::Writes, Latency::Write) };
        stats.count(counter);
        took.into_iter().for_each(|took| stats.measure(latency, took));
        stats.traffic.record(kind, took, result);
        stats.ended(kind, result);
    }

    /// Whether this node coordinates an ordinary request for a key of the bucket.
    pub async fn uses_bucket(&self, bucket: &Bytes) -> Result<bool, MailboxError> {
        let mut is_used = false;
        for coordinator in self.node.coordinators.iter() {
            is_used |= coordinator.send(UsesBucket(bucket.clone())).await?;
        }
        Ok(is_used)
    }

    /// A key of an ordinary bucket for which this store has a value. Blocks on the disk.
    pub fn find_key(&self, bucket: &Bytes) -> Result<Option<Key>, String> {
        let now_ms = self.node.env.wall_ms();
        for partition in 0..self.node.ring.load().ring.partitions() {
            let prefix = Key::new(bucket.clone(), "").stored(Partition(partition as u16));
            let mut after = Some(prefix.clone());
            while let Some(from) = after.take() {
                let page = self.engine.scan_page(Space::Objects, &prefix, Some(&from), SCAN_STEP);
                let page = page.map_err(|error| error.to_string())?;
                after = page.next;
                for (stored, record) in page.entries {
                    if !Record::decode(&record).is_ok_and(|record| record.object.is_deleted(now_ms)) {
                        return Ok(Some(Key::new(bucket.clone(), stored.slice(prefix.len()..))));
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Answers a peer's message. Dropping it tells the peer that there is no answer.
pub struct Responder {
    id: u64,
    outbox: Arc<Outbox<ToCoordinator>>,
    response: Option<Bytes>,
}

impl Responder {
    pub(crate) fn new(id: u64, outbox: Arc<Outbox<ToCoordinator>>) -> Responder {
        Responder { id, outbox, response: None }
    }

    pub fn send(mut self, response: Bytes) {
        self.response = Some(response);
    }

    /// Whether the link has ended.
    pub fn is_closed(&self) -> bool {
        self.outbox.is_closed()
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        let response = PeerResponse::Group(self.response.take());
        // If the link is closed, the peer has already failed the request.
        let _ = self.outbox.push(PeerReply { id: self.id, response });
    }
}
