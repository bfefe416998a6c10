//! Connects the [state](crate::state) to Raft.

use std::io::Cursor;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kv_core::sync::lock;
use kv_storage::Batch;
use openraft::storage::RaftStateMachine;
use openraft::{EmptyNode, EntryPayload, LogIdOptionExt, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use tokio::sync::{Notify, watch};

use super::log::Log;
use super::rewrite::Mirror;
use super::storage::{CHECKPOINT, CHECKPOINT_TARGET, INCOMING, Storage};
use super::types::{Checkpoint, Entry, LogId, Membership, RaftResult, ReplicaId, Types, fatal};
use crate::message::{decode, encode};
use crate::state::{BatchId, Header, Layers, SharedLayers};

pub struct Machine {
    pub storage: Arc<Storage>,
    pub log: Arc<Log>,
    pub layers: Arc<SharedLayers>,
    /// Held while requests execute and while entries are applied, so that a transaction sees one state.
    pub turn: Arc<tokio::sync::Mutex<()>>,
    /// The state after the last applied entry.
    pub(super) current: watch::Sender<Checkpoint>,
    /// The last durable checkpoint.
    pub(super) durable: Mutex<Checkpoint>,
    /// Held while the map in the engine changes.
    pub(super) checkpointing: tokio::sync::Mutex<()>,
    pub(super) checkpoint_due: Notify,
    /// Has a receiver for each task that waits for a checkpoint to end, which then makes no pauses.
    pub(super) hurry: watch::Sender<()>,
    /// The number of chunks received into `incoming_area`. Held while a chunk is written or the snapshot installed.
    pub(super) incoming_chunks: tokio::sync::Mutex<u64>,
    pub(super) incoming_area: AtomicU64,
    pub(super) sweep_due: Notify,
    pub(super) mirror: Mutex<Option<Mirror>>,
    /// The last entry that a checkpoint had begun to write when the replica was opened.
    pub(super) replayed_until: Option<LogId>,
    /// Counts the deltas whose bases were damaged.
    pub lost_values: AtomicU64,
}

impl Machine {
    pub fn open(storage: Arc<Storage>, log: Arc<Log>) -> Result<Arc<Machine>, String> {
        let stored: Checkpoint = storage.read(&storage.key(CHECKPOINT))?.unwrap_or_default();
        if stored.applied.map(|applied| applied.index) < log.purged() {
            return Err("the checkpoint is older than the Raft log".into());
        }
        let is_intact = |(area, _): &(u64, u64)| storage.read(&storage.area(*area).prefix) == Ok(Some(()));
        let incoming = storage.read(&storage.key(INCOMING)).ok().flatten().filter(is_intact);
        let (incoming_area, incoming_chunks) = incoming.unwrap_or((stored.area, 0));
        Ok(Arc::new(Machine {
            layers: SharedLayers::new(
                Layers::new(stored.header, Box::new(storage.area(stored.area))).of_shard(storage.host.shard),
            ),
            replayed_until: storage.read(&storage.key(CHECKPOINT_TARGET))?,
            lost_values: AtomicU64::new(0),
            storage,
            log,
            turn: Arc::default(),
            current: watch::Sender::new(stored.clone()),
            checkpointing: Default::default(),
            checkpoint_due: Notify::new(),
            hurry: watch::Sender::new(()),
            incoming_chunks: incoming_chunks.into(),
            incoming_area: incoming_area.into(),
            sweep_due: Notify::new(),
            mirror: Mutex::default(),
            durable: Mutex::new(stored),
        }))
    }

    pub fn applied(&self) -> Option<LogId> {
        self.current.borrow().applied
    }

    /// The last applied entry, and the header of that same state.
    pub fn applied_header(&self) -> (Option<LogId>, Header) {
        let current = self.current.borrow();
        (current.applied, current.header)
    }

    pub fn area(&self) -> u64 {
        self.current.borrow().area
    }

    /// Without a transfer, `incoming_area` is the area in use. That must not keep a former one from being swept.
    pub(super) fn release_incoming(&self, former: u64) {
        _ = self.incoming_area.compare_exchange(former, self.area(), Ordering::Relaxed, Ordering::Relaxed);
    }

    pub fn header(&self) -> Header {
        self.current.borrow().header
    }

    /// The last committed membership.
    pub fn membership(&self) -> Membership {
        self.current.borrow().membership.clone()
    }

    pub fn membership_id(&self) -> Option<LogId> {
        *self.current.borrow().membership.log_id()
    }

    /// The last entry of the durable checkpoint, and its [`Header::log_bytes`].
    pub fn checkpointed(&self) -> Option<(LogId, u64)> {
        let durable = lock(&self.durable);
        Some((durable.applied?, durable.header.log_bytes))
    }

    /// Waits for a proposed batch. Returns `false` if a later leader may have replaced it.
    pub async fn await_batch(&self, batch: BatchId) -> bool {
        let mut current = self.current.subscribe();
        let reached = current.wait_for(|current| current.header.batch.number >= batch.number).await;
        reached.is_ok_and(|current| current.header.batch.term == batch.term)
    }

    pub async fn await_applied(&self, index: u64) {
        // `self` owns the sender, so this cannot fail.
        let _ = self.current.subscribe().wait_for(|current| current.applied.is_some_and(|at| at.index >= index)).await;
    }
}

impl Checkpoint {
    pub(super) fn to_snapshot(&self) -> Snapshot<Types> {
        let (last_log_id, last_membership) = (self.applied, self.membership.clone());
        let meta = SnapshotMeta { last_log_id, last_membership, snapshot_id: String::new() };
        Snapshot { meta, snapshot: Box::new(Cursor::new(encode(self).into())) }
    }
}

impl RaftSnapshotBuilder<Types> for Arc<Machine> {
    async fn build_snapshot(&mut self) -> RaftResult<Snapshot<Types>> {
        Ok(lock(&self.durable).to_snapshot())
    }
}

impl RaftStateMachine<Types> for Arc<Machine> {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> RaftResult<(Option<LogId>, Membership)> {
        Ok((self.applied(), self.membership()))
    }

    async fn apply<I>(&mut self, entries: I) -> RaftResult<Vec<bool>>
    where
        I: IntoIterator<Item = Entry, IntoIter: Send> + Send,
    {
        let mut results = vec![];
        for Entry { log_id, payload } in entries {
            self.log.await_durable(log_id.index).await.map_err(fatal)?;
            let _turn = self.turn.lock().await;
            let batch = if let EntryPayload::Normal(batch) = &payload { Some(batch) } else { None };
            let resolved = match batch.filter(|batch| !batch.deltas.is_empty()) {
                Some(batch) => self.resolve_deltas(log_id, batch).await.map_err(fatal)?,
                None => vec![],
            };
            let mut layers = self.layers.lock();
            let is_applied = batch.is_some_and(|batch| layers.apply(log_id.leader_id.term, batch, resolved));
            results.push(is_applied);
            if is_applied && let Some(observer) = self.storage.host.node().env.observer() {
                let Header { batch, time_ms, totals, .. } = layers.header();
                observer.applied_batch(self.storage.host.group, (batch.number, batch.term, totals.digest), time_ms);
            }
            self.current.send_modify(|current| {
                debug_assert_eq!(log_id.index, current.applied.next_index(), "each entry must apply once, in order");
                (current.applied, current.header) = (Some(log_id), layers.header());
                if let EntryPayload::Membership(membership) = payload {
                    current.membership = Membership::new(Some(log_id), membership);
                }
            });
            if self.fill(&layers) >= 1.0 {
                self.checkpoint_due.notify_one();
            }
        }
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> RaftResult<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<ReplicaId, EmptyNode>,
        data: Box<Cursor<Vec<u8>>>,
    ) -> RaftResult<()> {
        let checkpoint: Checkpoint = decode(&data.into_inner().into()).map_err(fatal)?;
        debug_assert!(checkpoint.applied > self.applied(), "a snapshot must not take the state back");
        let _hurry = self.hurry.subscribe();
        let (_checkpointing, mut batch) = (self.checkpointing.lock().await, Batch::default());
        self.storage.put(&mut batch, CHECKPOINT, &checkpoint);
        self.storage.write(batch).await.map_err(fatal)?;
        let _turn = self.turn.lock().await;
        *self.layers.lock() = Layers::new(checkpoint.header, Box::new(self.storage.area(checkpoint.area)))
            .of_shard(self.storage.host.shard);
        *lock(&self.durable) = checkpoint.clone();
        self.current.send_replace(checkpoint);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> RaftResult<Option<Snapshot<Types>>> {
        Ok(Some(lock(&self.durable).to_snapshot()).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}
