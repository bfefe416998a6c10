//! Serves snapshots of the store for online backups.
//!
//! An engine snapshot is cheap and reflects a single point in time, so it contains a prefix of each client's ordered
//! writes. The backup client takes a snapshot on every node at the same time and reads it page by page. The node writes
//! nothing and keeps one page in memory: a local copy would be lost with the disk, and would need space on a disk that
//! may be nearly full.
//!
//! A snapshot may include writes that are applied but not yet fsynced. That is safe: it contains every acknowledged
//! write, and an unacknowledged write is allowed to take effect.
//!
//! Each shard of a transactional bucket has a snapshot of its own, which the client takes on one of its replicas.
//!
//! An open snapshot makes the engine retain overwritten data. Snapshots are therefore limited in number and expire when
//! idle, in case the client has gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use kv_core::id::{ClusterId, NodeId, Partition, Start, StoreId};
use kv_core::shard::SlotRange;
use kv_core::transfer::Objects;
use kv_core::version::Record;
use kv_storage::{Engine, Ranges, StorageError};
use kv_wire::client::{BackupCommand, ClientResponse};
use kv_wire::history::{HistoryCommand, HistoryRequest, HistoryResponse};
use kv_wire::report::{BackupAnswer, SnapshotReport, SnapshotRoots};

use super::roots::{RootCheck, verify_trees};
use crate::actors::replica::{Budget, KeyCache, Replica, Visited, Walk, page_bytes, put};
use crate::cluster::view::{RingView, SharedRing};
use crate::groups::{BackupSource, GroupsHandle, SnapshotScope};
use crate::runtime::env::{Env, Moment, now};
use crate::runtime::tasks;
use crate::store::pages::{SnapshotPages, whole_object};

const SNAPSHOTS_MAX: usize = 4;
const IDLE: Duration = Duration::from_secs(60);
/// The size of a page. A single large object may exceed it.
const PAGE: Budget = Budget { keys: 4096, bytes: 1 << 20, time: Duration::MAX };
/// Partitions scanned per page. Even an empty partition costs a lookup.
const PARTITIONS_MAX: u32 = 4096;

pub struct ArchivistParts {
    pub node: NodeId,
    pub cluster: ClusterId,
    pub start: Start,
    pub ring: SharedRing,
    pub engine: Arc<dyn Engine>,
    pub replicas: Arc<Vec<Addr<Replica>>>,
    pub groups: GroupsHandle,
    pub env: Env,
}

/// The actor that owns the open snapshots.
pub struct Archivist {
    parts: ArchivistParts,
    snapshots: BTreeMap<u64, OpenSnapshot>,
    last: u64,
}

struct OpenSnapshot {
    snapshot: Arc<dyn BackupSource>,
    /// `None` for a snapshot of the ordinary buckets.
    shard: Option<(Bytes, SlotRange)>,
    roots: SnapshotRoots,
    last_used: Moment,
}

/// The store's objects, with the ring that determines which of them it is a primary for.
struct Snapshot {
    own: StoreId,
    objects: Box<dyn Ranges>,
    view: Arc<RingView>,
    check: RootCheck,
}

#[derive(Message)]
#[rtype(result = "ClientResponse")]
pub(crate) struct RunCommand(pub BackupCommand);

#[derive(Message)]
#[rtype(result = "HistoryResponse")]
pub(crate) struct ReadHistory(pub HistoryRequest);

impl Archivist {
    pub fn new(parts: ArchivistParts) -> Archivist {
        Archivist { parts, snapshots: BTreeMap::new(), last: 0 }
    }

    fn take(&self) -> ResponseActFuture<Self, ClientResponse> {
        let engine = self.parts.engine.clone();
        let take = RootCheck::around(self.parts.replicas.clone(), move || engine.snapshot_without_queues());
        // A restore relies on the snapshot being no older than this.
        let taken_ms = self.parts.env.wall_ms();
        let (view, own) = (self.parts.ring.load_full(), self.parts.start.store);
        Box::pin(take.into_actor(self).map(move |(objects, check), this, _| {
            let (taken, roots) = (objects.map_err(|error| error.to_string()), check.roots.clone());
            let open = |objects| this.open(Arc::new(Snapshot { own, objects, view, check }), None, roots);
            let opened = taken.and_then(open).map(|report| SnapshotReport { taken_ms, ..report });
            respond(opened.map(BackupAnswer::Taken))
        }))
    }

    fn take_transactional(
        &self,
        bucket: Bytes,
        slots: SlotRange,
        scope: SnapshotScope,
    ) -> ResponseActFuture<Self, ClientResponse> {
        let snapshot = self.parts.groups.get().map(|groups| groups.snapshot(bucket.clone(), slots, scope));
        let snapshot = async move { snapshot?.await };
        Box::pin(snapshot.into_actor(self).map(move |snapshot, this, _| {
            let open = |snapshot| this.open(snapshot, Some((bucket, slots)), SnapshotRoots::default());
            let opened = snapshot.map_err(|failure| failure.to_string()).and_then(open);
            respond(opened.map(BackupAnswer::Taken))
        }))
    }

    fn open(
        &mut self,
        snapshot: Arc<dyn BackupSource>,
        shard: Option<(Bytes, SlotRange)>,
        roots: SnapshotRoots,
    ) -> Result<SnapshotReport, String> {
        if self.snapshots.values().filter(|open| open.shard == shard).count() >= SNAPSHOTS_MAX {
            return Err(format!(
                "{SNAPSHOTS_MAX} backups are already running; retry later (an abandoned backup expires after a minute)"
            ));
        }
        let ArchivistParts { node, cluster, start, ring, env, .. } = &self.parts;
        let (epoch, own) = (ring.load().ring.epoch, start.store);
        self.last += 1;
        // Include the start number, so that a backup cannot continue on a different snapshot after a restart.
        let number = (start.number << 32) | self.last;

        self.snapshots.insert(number, OpenSnapshot { snapshot, shard, roots, last_used: now() });
        let (node, cluster, taken_ms) = (*node, *cluster, env.wall_ms());
        Ok(SnapshotReport { snapshot: number, node, cluster, store: own, start: start.number, epoch, taken_ms })
    }

    fn read(&mut self, number: u64, after: Option<Bytes>, strays: bool) -> ResponseActFuture<Self, ClientResponse> {
        let page = self.read_with(number, move |snapshot| snapshot.read(after, strays));
        Box::pin(async { respond(page.await.map(BackupAnswer::Page)) }.into_actor(self))
    }

    /// Reads a page off the event loop, so that requests are not delayed.
    fn read_with<T: Send + 'static>(
        &mut self,
        number: u64,
        read: impl FnOnce(&dyn BackupSource) -> Result<T, String> + Send + 'static,
    ) -> ResponseFuture<Result<T, String>> {
        let has_threads = self.parts.env.has_threads();
        let snapshot = match self.find(number).map(|open| open.snapshot.clone()) {
            // Two references are the map's and this one. A third belongs to a read in progress.
            Ok(snapshot) if Arc::strong_count(&snapshot) > 2 => {
                Err("another read of this snapshot is in progress".into())
            }
            found => found,
        };
        Box::pin(async move {
            let snapshot = snapshot?;
            let read = move || read(&*snapshot);
            match has_threads {
                true => tasks::spawn_blocking(read).await.unwrap_or(Err(StorageError::Closed.to_string())),
                false => read(),
            }
        })
    }

    /// Looks up a snapshot and resets its idle timer.
    fn find(&mut self, number: u64) -> Result<&OpenSnapshot, String> {
        let open = self
            .snapshots
            .get_mut(&number)
            .ok_or("the snapshot has expired or the node restarted; start the backup again")?;
        open.last_used = now();
        Ok(open)
    }
}

/// Adds a record's object to `page`, with all pages of its collection.
pub(super) fn put_whole(store: &dyn Ranges, page: &mut Objects, stored: Bytes, record: &Bytes) {
    let count = page.objects.len();
    put(page, stored.clone(), record);
    let Some((key, object)) = page.objects.get_mut(count).filter(|_| Record::is_paged(record)) else { return };
    match whole_object(&SnapshotPages(store), key, object) {
        Ok(whole) => *object = whole,
        Err(_) => {
            page.objects.pop();
            page.unreadable.push(stored);
        }
    }
}

impl Snapshot {
    /// Reads one page after the key `after`. `strays` includes partitions for which this store is not a primary.
    fn read_page(&self, mut after: Option<Bytes>, strays: bool) -> Result<Objects, String> {
        let (mut page, mut left, nothing_in_flight) = (Objects::default(), PAGE, KeyCache::new(0));
        let partitions = self.view.ring.partitions();
        let first = after.as_ref().and_then(|after| after.first_chunk()).map_or(0, |bytes| u16::from_be_bytes(*bytes));
        let mut sum = self.check.resume(after.as_ref());
        for number in u32::from(first)..partitions.min(u32::from(first) + PARTITIONS_MAX) {
            let partition = Partition(number as u16);
            if strays || self.view.ring.owns(self.own, partition, u8::MAX) {
                let walk = Walk::new(&*self.objects, &nothing_in_flight, partition);
                let budget = left;
                let visit = |stored: Bytes, record: Bytes| {
                    left.keys = left.keys.saturating_sub(1);
                    left.bytes = left.bytes.saturating_sub(stored.len() + record.len() + page_bytes(&record));
                    sum = sum.map(|sum| RootCheck::add(sum, &stored, &record));
                    put_whole(&*self.objects, &mut page, stored, &record);
                    if left.bytes > 0 { Visited::GoOn } else { Visited::Enough }
                };
                page.next = walk.on(after, budget, visit).map_err(|error| error.to_string())?;
                if walk.met_damage() {
                    page.unreadable.push(beginning_of(partition));
                }
                if let Some(sum) = sum.filter(|_| page.unreadable.is_empty()) {
                    self.check.on_read(partition, page.next.as_ref(), sum)?;
                }
                if page.next.is_some() {
                    return Ok(page);
                }
            }
            (after, sum) = (None, Some(0));
            page.next = (number + 1 < partitions).then(|| beginning_of(Partition(partition.0 + 1)));
            if left.keys == 0 || left.bytes == 0 {
                break;
            }
        }
        Ok(page)
    }
}

impl BackupSource for Snapshot {
    fn read(&self, after: Option<Bytes>, strays: bool) -> Result<Objects, String> {
        let mut page = self.read_page(after, strays)?;
        // These are tombstones from before the bucket became transactional.
        page.objects.retain(|(key, _)| !self.view.buckets.is_transactional(&key.bucket));
        Ok(page)
    }
}

/// A key that sorts before all keys of `partition` and after those of the previous partition.
fn beginning_of(partition: Partition) -> Bytes {
    Bytes::copy_from_slice(&partition.0.to_be_bytes())
}

impl Actor for Archivist {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(IDLE / 4, |this, _| this.snapshots.retain(|_, open| open.last_used.elapsed() < IDLE));
    }
}

impl Handler<RunCommand> for Archivist {
    type Result = ResponseActFuture<Self, ClientResponse>;

    fn handle(&mut self, RunCommand(command): RunCommand, _: &mut Context<Self>) -> Self::Result {
        let answer = match command {
            BackupCommand::Take => return self.take(),
            BackupCommand::Roots { snapshot } => match self.find(snapshot) {
                Ok(open) => return Box::pin(fut::ready(ClientResponse::Roots(open.roots.clone()))),
                Err(reason) => Err(reason),
            },
            BackupCommand::Verify { snapshot } => {
                self.find(snapshot).map(|_| BackupAnswer::Done).inspect(|_| verify_trees(&self.parts.replicas))
            }
            BackupCommand::Keep { snapshot } => self.find(snapshot).map(|_| BackupAnswer::Done),
            BackupCommand::ShrinkPages { snapshot } => {
                self.find(snapshot).inspect(|open| open.snapshot.shrink_pages()).map(|_| BackupAnswer::Done)
            }
            BackupCommand::Release { snapshot } => {
                self.snapshots.remove(&snapshot);
                Ok(BackupAnswer::Done)
            }
            BackupCommand::TakeBucket { bucket, .. } => {
                return self.take_transactional(bucket, SlotRange::ALL, SnapshotScope::Whole);
            }
            BackupCommand::TakeDamagedShard { bucket, slots, is_forced } => {
                return self.take_transactional(bucket, slots, SnapshotScope::Readable { is_forced });
            }
            BackupCommand::TakeShard { bucket, slots } => {
                return self.take_transactional(bucket, slots, SnapshotScope::Whole);
            }
            BackupCommand::Start { has_buckets: false, .. }
                if self.parts.groups.get().is_ok_and(|all| all.has_keys()) =>
            {
                Err("the backup would lack the transactional buckets; upgrade the client".into())
            }
            BackupCommand::Start { snapshot, strays, .. } => return self.read(snapshot, None, strays),
            BackupCommand::Continue { snapshot, strays, after } => return self.read(snapshot, Some(after), strays),
        };
        Box::pin(fut::ready(respond(answer)))
    }
}

impl Handler<ReadHistory> for Archivist {
    type Result = ResponseFuture<HistoryResponse>;

    fn handle(&mut self, ReadHistory(request): ReadHistory, _: &mut Context<Self>) -> Self::Result {
        if request.cluster != self.parts.cluster {
            return Box::pin(async { HistoryResponse::OtherCluster });
        }
        let pending = match request.command {
            HistoryCommand::ReadBase { snapshot, cursor } => {
                let page = self.read_with(snapshot, |snapshot| snapshot.read_base(cursor));
                return Box::pin(async { page.await.map_or_else(HistoryResponse::Refused, HistoryResponse::Base) });
            }
            HistoryCommand::KeepLog { bytes } => self.parts.groups.get().map(|groups| groups.keep_log(bytes)),
            HistoryCommand::ReadBatches { bucket, slots, after } => {
                self.parts.groups.get().map(|groups| groups.read_batches(&bucket, slots, after))
            }
        };
        let response = async { pending?.await };
        Box::pin(async { response.await.unwrap_or_else(|failure| HistoryResponse::Refused(failure.to_string())) })
    }
}

fn respond(result: Result<BackupAnswer, String>) -> ClientResponse {
    ClientResponse::Backup(result.unwrap_or_else(BackupAnswer::Refused))
}
