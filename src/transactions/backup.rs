//! Presents a snapshot of a group in the object format of ordinary buckets, so that a backup restores into either kind.
//! A collection that is too large for that becomes a sequence of [segments](Segment), each at the end of its page.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kv_core::collection::patch::{self, PageCursor, Segment};
use kv_core::collection::{Collection, PageError, PageResult};
use kv_core::group::Phase;
use kv_core::id::Partition;
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::msgpack;
use kv_core::request::{Failure, Value};
use kv_core::sync::lock;
use kv_core::transfer::Objects;
use kv_core::version::{Dot, Object, Payload, Sibling};
use kv_node::groups::{BackupSource, SnapshotScope};
use kv_wire::frame::FrameLimits;
use kv_wire::history::{BaseCursor, BasePage, Position};
use tokio::time::timeout;

use crate::group::Group;
use crate::history::base;
use crate::raft::Log;
use crate::raft::snapshot::Snapshot;
use crate::raft::storage::{SCAN_STEP, Storage};
use crate::state::native::{NativeStep, actor_of, context_of};
use crate::state::{Settings, StoredRecord, describe_damage, keys};

const PAGE_BYTES_MAX: usize = 1 << 20;
/// Reading, sending or decoding such a page occupies a core for about as long as a request takes.
const SMALL_PAGE_BYTES: usize = 16 << 10;
/// The client holds one page of each shard.
const ALL_PAGES_BYTES_MAX: usize = 32 << 20;
/// Starts a cursor within a collection. No stored key starts like this, because its bucket would be empty.
const SEGMENT_CURSOR: &[u8] = b"\xff\xfe\0\0";

/// What to do with a key of which any part is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum LostKeys {
    Fail,
    Skip,
    /// Skip it, and add it to [`Objects::unreadable`].
    List,
}

/// Reads a snapshot as pages of objects.
pub struct ObjectReader {
    pub snapshot: Snapshot,
    pub bucket: Bytes,
    pub group: u64,
    /// The number of shards of which the client holds a page each.
    pub shards: usize,
    /// See [`Settings::bytes_max`].
    pub transaction_bytes_max: usize,
    pub object_bytes_max: usize,
    pub lost_keys: LostKeys,
}

struct Backup {
    reader: ObjectReader,
    storage: Arc<Storage>,
    page_bytes_max: AtomicUsize,
    /// `None` unless the snapshot is a committed state.
    position: Option<Position>,
}

impl Backup {
    fn new(snapshot: Snapshot, storage: Arc<Storage>, settings: &Settings, lost_keys: LostKeys) -> Backup {
        let reader = ObjectReader {
            snapshot,
            bucket: settings.bucket.clone(),
            group: settings.group,
            shards: settings.shard.count.into(),
            transaction_bytes_max: settings.bytes_max,
            object_bytes_max: settings.limits.object_bytes_max as usize,
            lost_keys,
        };
        Backup { reader, storage, page_bytes_max: PAGE_BYTES_MAX.into(), position: None }
    }

    fn describe_error(&self, error: PageError) -> String {
        self.storage.report_read_error(&error);
        let bucket = self.storage.host.name();
        format!("its replica of bucket {bucket} cannot be read ({}); start the backup again", describe_damage(&error))
    }
}

/// See [`kv_node::groups::Groups::snapshot`].
pub async fn open(group: Arc<Group>, scope: SnapshotScope) -> Result<Arc<dyn BackupSource>, Failure> {
    let refusal = |reason: &str| Failure::Invalid(format!("bucket {}: {reason}", group.host.name()));
    if scope != SnapshotScope::Whole {
        return Ok(Arc::new(open_damaged(&group, scope).await.map_err(|reason| refusal(&reason))?));
    }
    let began_ms = group.host.node().env.wall_ms();
    group.run_step::<()>(&NativeStep::Barrier, None).await?;
    let replica = group
        .replica()
        .filter(|replica| !group.is_damaged() && replica.generation == group.client.tracker.known().route.generation);
    let replica = replica.ok_or_else(|| refusal("this node has no healthy replica"))?;
    let take = async {
        replica.machine.await_applied(group.client.seen_index()).await;
        let machine = replica.machine.clone();
        // A disk that is nearly full may have no space left before a checkpoint ends.
        let snapshot = match group.host.services.gate.is_open() {
            true => Snapshot::take(&machine).await,
            false => group.host.blocking(move || Snapshot::replay_applied(&machine)).await,
        };
        snapshot.map_err(|reason| refusal(&reason))
    };
    let snapshot = timeout(group.host.request_timeout(), take).await;
    let snapshot = snapshot.map_err(|_| refusal("this node's replica is behind"))??;
    let position = Some(base::position_of(&snapshot, group.id(), replica.generation, began_ms));
    Ok(Arc::new(Backup { position, ..Backup::new(snapshot, replica.storage.clone(), &group.settings, LostKeys::Fail) }))
}

/// Opens a replica of a shard that may lose keys when an operator accepts a loss. It needs no leader.
async fn open_damaged(group: &Group, scope: SnapshotScope) -> Result<Backup, String> {
    let is_recovering = group.host.spec().is_some_and(|spec| spec.phase == Phase::Recovering);
    let is_forced = scope == SnapshotScope::Readable { is_forced: true };
    if !is_forced && !is_recovering && !group.has_unusable_replica() {
        return Err("this node has no replica that is beyond repair".into());
    }
    let running = lock(&group.local).replica.clone().filter(|replica| replica.log.last().is_some());
    let retired = lock(&group.local).retired.clone();
    // A learner may have only a part of what the retired replica has.
    let is_preferred = group.is_beyond_repair() || group.replica_status().is_some_and(|status| status.is_voter());
    let (snapshot, storage, log) = match (running, retired) {
        (Some(replica), retired) if is_preferred || retired.is_none() => {
            (Snapshot::take(&replica.machine).await?, replica.storage.clone(), Some(replica.log.clone()))
        }
        (_, Some(retired)) => {
            let storage = Storage::new(group.host.clone(), Some(retired.id.incarnation));
            let snapshot = Snapshot::of_stopped(storage.clone()).await?;
            // The log cannot continue an unknown state.
            let log = snapshot.checkpoint.applied.and_then(|_| Log::open_retired(storage.clone(), retired.id).ok());
            (snapshot, storage, log)
        }
        _ => return Err("this node has no replica".into()),
    };
    let mut snapshot = snapshot.without_damage();
    if let Some(log) = log {
        let replayed = group.host.blocking(move || snapshot.with_unapplied(&log)).await;
        snapshot = replayed.map_err(|error| describe_damage(&error))?;
    }
    Ok(Backup::new(snapshot, storage, &group.settings, LostKeys::Skip))
}

impl ObjectReader {
    /// Without a node, the default limits decide which collections need segments.
    pub fn offline(snapshot: Snapshot, bucket: Bytes, group: u64, shards: usize, lost_keys: LostKeys) -> ObjectReader {
        let transaction_bytes_max = FrameLimits::default().message_bytes_max as usize / 4;
        let object_bytes_max = Limits::default().object_bytes_max as usize;
        ObjectReader { snapshot, bucket, group, shards, transaction_bytes_max, object_bytes_max, lost_keys }
    }

    /// `bytes_max` does not apply to segments, because those of all replicas must end at the same places.
    fn read_within(&self, after: Option<Bytes>, bytes_max: usize) -> PageResult<Objects> {
        let Some(position) = after.as_ref().and_then(|after| after.strip_prefix(SEGMENT_CURSOR)) else {
            return self.page(after, bytes_max);
        };
        let malformed = |_| PageError::Unreadable("the cursor is malformed".into());
        let (partition, name, cursor) = msgpack::decode(position).map_err(malformed)?;
        let key = Key { bucket: self.bucket.clone(), name };
        let position = key.stored(partition);
        let mut page = Objects { next: Some(position.clone()), ..Objects::default() };
        let added = self.add_segment(&mut page, partition, key, cursor);
        self.unless_lost(added, &mut page, &position).map(|()| page)
    }

    fn page(&self, after: Option<Bytes>, bytes_max: usize) -> PageResult<Objects> {
        let Snapshot { checkpoint, map } = &self.snapshot;
        let (namespace, mut page, mut bytes) = (checkpoint.header.namespace, Objects::default(), 0);
        let after = after
            .as_ref()
            .and_then(Key::from_stored)
            .map(|(partition, key)| keys::record(namespace, partition, &key.name));
        let mut next = Some(Bytes::from(after.unwrap_or_default()));
        while let Some(after) = next.take() {
            for (stored, value) in map.pairs(&keys::section(namespace, keys::RECORD), &after, SCAN_STEP)? {
                let (partition, name) = keys::parse_record(&stored);
                let key = Key::new(self.bucket.clone(), name);
                let position = key.stored(partition);
                let added = self.add_record(&mut page, partition, key, value);
                bytes += stored.len() + self.unless_lost(added, &mut page, &position)?;
                if bytes >= (ALL_PAGES_BYTES_MAX / self.shards).min(self.page_bytes()).min(bytes_max) {
                    page.next.get_or_insert(position);
                }
                if page.next.is_some() {
                    return Ok(page);
                }
                next = Some(stored);
            }
        }
        Ok(page)
    }

    /// Returns the size of the object. A first segment ends the page instead.
    fn add_record(&self, page: &mut Objects, partition: Partition, key: Key, value: Bytes) -> PageResult<usize> {
        let record = StoredRecord::decode(&key.name, value)?;
        if !self.needs_segments(&record)? {
            return Ok(page.objects.push_mut((key, self.object(record)?)).1.len());
        }
        self.add_segment(page, partition, key, PageCursor::start(&record.value)?)?;
        Ok(0)
    }

    fn unless_lost<T: Default>(&self, result: PageResult<T>, page: &mut Objects, key: &Bytes) -> PageResult<T> {
        match result {
            Err(PageError::Corrupt | PageError::Missing) if self.lost_keys != LostKeys::Fail => {
                if self.lost_keys == LostKeys::List {
                    page.unreadable.push(key.clone());
                }
                Ok(T::default())
            }
            result => result,
        }
    }

    fn page_bytes(&self) -> usize {
        PAGE_BYTES_MAX.min(self.transaction_bytes_max / 4)
    }

    /// Whether the record exceeds what an ordinary bucket holds, or what one transaction can restore.
    fn needs_segments(&self, record: &StoredRecord) -> PageResult<bool> {
        let Some(root) = record.root() else { return Ok(false) };
        Ok(record.bytes() > self.transaction_bytes_max / 2
            || Collection::decode(root, || None)?.bytes() > self.object_bytes_max)
    }

    fn add_segment(
        &self,
        page: &mut Objects,
        partition: Partition,
        key: Key,
        mut cursor: PageCursor,
    ) -> PageResult<()> {
        let stored =
            self.snapshot.get(&keys::record(self.snapshot.checkpoint.header.namespace, partition, &key.name))?;
        let record = StoredRecord::decode(&key.name, stored.ok_or(PageError::Missing)?)?;
        let load = self.snapshot.loader(record.root().and(record.tree).ok_or(PageError::Missing)?);
        let segment = Segment::read(record.into_value(), &mut cursor, self.page_bytes(), &load)?;
        let position = msgpack::encode(&(partition, &key.name, &cursor));
        page.next =
            Some(if cursor.is_done() { key.stored(partition) } else { [SEGMENT_CURSOR, &position].concat().into() });
        page.objects.push((key, segment));
        Ok(())
    }

    fn object(&self, mut record: StoredRecord) -> PageResult<Bytes> {
        let group = self.group;
        if let Some(tree) = record.tree {
            let load = self.snapshot.loader(tree);
            record = match record.string_root() {
                Some(root) => StoredRecord { value: root.read_whole(&load)?, tree: None, ..record },
                None => StoredRecord { value: patch::attach_all(&record.value, &load)?, ..record },
            };
        }
        let (dot, mut context) =
            (Dot { actor: actor_of(group), counter: record.version }, context_of(group, record.version));
        // An ordinary bucket expects a collection to have been written by a command.
        let time = kv_core::version::next_edit(context.time, 0);
        context.add(dot, time);
        let Value { bytes, metadata, expires_ms, .. } = record.into_value();
        let siblings = vec![Sibling { dot, time, payload: Payload::Value(bytes), metadata, expires_ms }];
        Ok(Object { context, siblings }.encode())
    }
}

impl BackupSource for ObjectReader {
    fn read(&self, after: Option<Bytes>, _: bool) -> Result<Objects, String> {
        self.read_within(after, PAGE_BYTES_MAX).map_err(|error| describe_damage(&error))
    }
}

impl BackupSource for Backup {
    fn read(&self, after: Option<Bytes>, _: bool) -> Result<Objects, String> {
        let bytes_max = self.page_bytes_max.load(Ordering::Relaxed);
        self.reader.read_within(after, bytes_max).map_err(|error| self.describe_error(error))
    }

    fn read_base(&self, cursor: BaseCursor) -> Result<BasePage, String> {
        let position = self.position.ok_or("this snapshot is that of a damaged shard")?;
        let bytes_max = self.storage.host.chunk_bytes();
        base::read(&self.reader.snapshot, position, cursor, bytes_max).map_err(|error| self.describe_error(error))
    }

    fn shrink_pages(&self) {
        self.page_bytes_max.store(SMALL_PAGE_BYTES, Ordering::Relaxed);
    }
}
