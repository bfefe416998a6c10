//! The Archivist: shows a backup what the store holds, while it serves.
//!
//! A snapshot of the engine costs nothing to take and is of one moment: what one client wrote in order is in it up to some write, not here
//! and there. Whoever makes a backup takes one on each node at the same time, and then reads page after page. Nothing is
//! written on the node itself: a copy beside the original is lost with it, needs room on a disk that may be nearly full, and the one who last_used
//! knows best where it should go. In memory there is a page at a time.
//!
//! What a snapshot holds may be applied and not synced yet, which is no harm: everything acknowledged is in it, and of a write whose
//! outcome is unknown nobody may be surprised.
//!
//! While it is snapshots the engine keeps what is overwritten. So there are few at a time, and one that nobody asks for is dropped: the client
//! may be gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use super::env::{Env, Moment, now};
use super::replica::{Budget, Keys, Visited, Walk, put};
use super::view::{RingView, SharedRing};
use crate::core::id::{ClusterId, NodeId, Partition, Start, StoreId};
use crate::core::transfer::Objects;
use crate::storage::{Engine, Ranges, StorageError};
use crate::wire::report::{BackupAnswer, BackupRequest, SnapshotReport};

/// Snapshots snapshots at a time.
const SNAPSHOTS_MAX: usize = 4;
/// One that nobody has last_used for so long is dropped.
const IDLE: Duration = Duration::from_secs(60);
/// What a page holds; a single object may have more.
const PAGE: Budget = Budget { keys: 4096, bytes: 1 << 20, time: Duration::MAX };
/// Partitions looked through for one page: those that hold nothing cost a look each.
const PARTITIONS_MAX: u32 = 4096;

/// What an Archivist is made of.
pub struct ArchivistParts {
    /// This node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its store, and which start of it.
    pub start: Start,
    /// The ring.
    pub ring: SharedRing,
    /// Where things are kept.
    pub engine: Arc<dyn Engine>,
    /// Its surroundings.
    pub env: Env,
}

/// The actor.
pub struct Archivist {
    parts: ArchivistParts,
    snapshots: BTreeMap<u64, OpenSnapshot>,
    last: u64,
}

struct OpenSnapshot {
    snapshot: Arc<Snapshot>,
    last_used: Moment,
}

/// What the store snapshots, and the ring that said what of it is its own.
struct Snapshot {
    own: StoreId,
    objects: Box<dyn Ranges>,
    view: Arc<RingView>,
}

/// A question, as it came.
#[derive(Message)]
#[rtype(result = "BackupAnswer")]
pub struct Archive(pub BackupRequest);

impl Archivist {
    /// Holds nothing.
    pub fn new(parts: ArchivistParts) -> Archivist {
        Archivist { parts, snapshots: BTreeMap::new(), last: 0 }
    }

    fn take(&mut self) -> Result<SnapshotReport, String> {
        if self.snapshots.len() >= SNAPSHOTS_MAX {
            return Err(format!(
                "{SNAPSHOTS_MAX} backups are already running; retry later (an abandoned backup expires after a minute)"
            ));
        }
        let ArchivistParts { node, cluster, start, ring, engine, env } = &self.parts;
        let (view, own) = (ring.load_full(), start.store);
        let (epoch, objects) = (view.ring.epoch, engine.snapshot().map_err(|error| error.to_string())?);
        self.last += 1;
        // Another one than any of an earlier start: what is read on after a restart must not be of two moments.
        let number = (start.number << 32) | self.last;
        let snapshot = Arc::new(Snapshot { own, objects, view });
        self.snapshots.insert(number, OpenSnapshot { snapshot, last_used: now() });
        let (node, cluster, taken_ms) = (*node, *cluster, env.wall_ms());
        Ok(SnapshotReport { snapshot: number, node, cluster, store: own, start: start.number, epoch, taken_ms })
    }

    /// A snapshot that is last_used for.
    fn find(&mut self, number: u64) -> Result<Arc<Snapshot>, String> {
        let open = self
            .snapshots
            .get_mut(&number)
            .ok_or("the snapshot has expired or the node restarted; start the backup again")?;
        open.last_used = now();
        Ok(open.snapshot.clone())
    }
}

impl Snapshot {
    /// As much as a page holds, from `after` on.
    fn read(&self, mut after: Option<Bytes>, strays: bool) -> Result<Objects, StorageError> {
        let (mut page, mut left, nothing_in_flight) = (Objects::default(), PAGE, Keys::new(0));
        let partitions = self.view.ring.partitions();
        let first = after.as_ref().and_then(|after| after.first_chunk()).map_or(0, |bytes| u16::from_be_bytes(*bytes));
        for number in u32::from(first)..partitions.min(u32::from(first) + PARTITIONS_MAX) {
            let partition = Partition(number as u16);
            if strays || self.view.ring.owns(self.own, partition, u8::MAX) {
                let walk = Walk::new(&*self.objects, &nothing_in_flight, partition);
                let budget = left;
                let visit = |stored: Bytes, record: Bytes| {
                    left.keys = left.keys.saturating_sub(1);
                    left.bytes = left.bytes.saturating_sub(stored.len() + record.len());
                    put(&mut page, stored, &record);
                    Visited::GoOn
                };
                page.next = walk.on(after, budget, visit)?;
                if walk.met_damage() {
                    page.unreadable.push(beginning_of(partition));
                }
                if page.next.is_some() {
                    return Ok(page);
                }
            }
            after = None;
            page.next = (number + 1 < partitions).then(|| beginning_of(Partition(partition.0 + 1)));
            if left.keys == 0 || left.bytes == 0 {
                break;
            }
        }
        Ok(page)
    }
}

/// Lies before all keys of a partition, and behind those of the one before.
fn beginning_of(partition: Partition) -> Bytes {
    Bytes::copy_from_slice(&partition.0.to_be_bytes())
}

impl Actor for Archivist {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(IDLE / 4, |this, _| this.snapshots.retain(|_, open| open.last_used.elapsed() < IDLE));
    }
}

impl Handler<Archive> for Archivist {
    type Result = ResponseFuture<BackupAnswer>;

    fn handle(&mut self, archive: Archive, _: &mut Context<Self>) -> Self::Result {
        let answer = match archive.0 {
            BackupRequest::Take => self.take().map(BackupAnswer::Taken),
            BackupRequest::Keep { snapshot } => self.find(snapshot).map(|_| BackupAnswer::Done),
            BackupRequest::Release { snapshot } => {
                self.snapshots.remove(&snapshot);
                Ok(BackupAnswer::Done)
            }
            BackupRequest::Read { snapshot, after, strays } => match self.find(snapshot) {
                // Its reader has the only other handle.
                Ok(snapshot) if Arc::strong_count(&snapshot) > 2 => {
                    Err("another read of this snapshot is in progress".into())
                }
                Ok(snapshot) => return Box::pin(page(self.parts.env.has_threads(), snapshot, after, strays)),
                Err(reason) => Err(reason),
            },
        };
        Box::pin(std::future::ready(answer.unwrap_or_else(BackupAnswer::Refused)))
    }
}

/// Reads a page where it keeps no request waiting.
async fn page(has_threads: bool, snapshot: Arc<Snapshot>, after: Option<Bytes>, strays: bool) -> BackupAnswer {
    let read = move || snapshot.read(after, strays);
    let page = match has_threads {
        true => tokio::task::spawn_blocking(read).await.unwrap_or(Err(StorageError::Closed)),
        false => read(),
    };
    page.map_or_else(|error| BackupAnswer::Refused(error.to_string()), BackupAnswer::Page)
}
