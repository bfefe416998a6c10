//! A group's records in the storage engine. They are in [`SPACES`], under `groups/`, the group's ID and the
//! replica's incarnation. A rebuilt replica thus never meets what could not be removed of a damaged one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use kv_core::collection::{PageError, PageResult};
use kv_core::id::Epoch;
use kv_core::sync::lock;
use kv_core::{allowance, msgpack};
use kv_node::runtime::env::{Moment, now};
use kv_node::store::pages::{get_within_allowance, page_error};
use kv_node::store::readable;
use kv_storage::{Batch, Engine, Ranges, Space, StorageError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::host::Host;
use crate::message::decode;
use crate::state::{Checkpointed, Page, Pairs, SCAN_BYTES_MAX, describe_damage};

pub const PREFIX: &[u8] = b"groups/";
/// The keys of kind [`DATA`] are in the second. A removal goes in this order, so it begins with the [`BOUNDS`].
pub const SPACES: [Space; 2] = [Space::Queues, Space::Records];
/// Followed by a group's ID. It is apart from the rest, so that the groups on a disk can be listed.
const IDENTITIES: &[u8] = b"group-identities/";

/// Likewise in a bucket with several shards. Release 0.1.4 would delete a listed group that its ring lacks.
const SHARD_IDENTITIES: &[u8] = b"shard-identities/";
/// Likewise for the replicas besides the current one.
const FORMER_REPLICAS: &[u8] = b"former-replicas/";
/// The number of the store's start in which the replica was created.
pub const CREATED: &[u8] = b"s";
pub const VOTE: &[u8] = b"v";
/// The first and last entry of the log.
pub const BOUNDS: &[u8] = b"b";
/// Followed by an index.
pub const LOG: u8 = b'l';
pub const CHECKPOINT: &[u8] = b"c";
/// The entry up to which the last checkpoint has begun to write.
pub const CHECKPOINT_TARGET: &[u8] = b"t";
/// The area of the last snapshot that was received, and the number of its chunks so far.
pub const INCOMING: &[u8] = b"i";
/// Followed by an area and a key of the state's map. A received area also has the empty key, which shows that no
/// sweep of it has begun.
pub const DATA: u8 = b'd';

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A disk that completes no write for this long counts as failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// After a transient read error, a replica leaves the leadership to others for this long.
const READ_ERROR_TIME: Duration = Duration::from_secs(5);
/// Entries per scan. Each may be large.
pub const SCAN_STEP: usize = 16;
/// The work units of a scan that has passed as many deleted entries as the engine allows.
const SHORT_PAGE_COST: usize = 16 << 10;
const REMOVALS_MAX: usize = 4096;
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Which replica of the group this store has, or had last.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Identity {
    pub generation: u32,
    pub incarnation: u64,
    /// A ring that has the group.
    pub epoch: Epoch,
    pub is_discarded: bool,
}

pub fn numbered(kind: u8, number: u64) -> [u8; 9] {
    let mut key = [kind; _];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Encodes a value with a checksum.
pub fn seal(value: &impl Serialize) -> Bytes {
    let mut out = vec![0; size_of::<u64>()];
    msgpack::append(value, &mut out);
    let (mut checksum, body) = out.split_at_mut(size_of::<u64>());
    checksum.put_u64(xxh3_64(body));
    // The engine keeps the allocation until it flushes.
    out.shrink_to_fit();
    out.into()
}

pub fn unseal<T: DeserializeOwned>(sealed: &Bytes) -> Result<T, String> {
    match sealed.split_first_chunk() {
        Some((checksum, body)) if u64::from_be_bytes(*checksum) == xxh3_64(body) => decode(&sealed.slice_ref(body)),
        _ => Err("a record of the Raft log fails its checksum".into()),
    }
}

/// The groups that have records on this disk.
pub fn stored_groups(engine: &dyn Engine) -> Vec<u64> {
    let list = |prefix| engine.scan(Space::Meta, prefix, None, usize::MAX).unwrap_or_default();
    let identities = [IDENTITIES, SHARD_IDENTITIES].map(list).concat();
    identities.iter().filter_map(|(key, _)| key.last_chunk().copied().map(u64::from_be_bytes)).collect()
}

pub struct Storage {
    pub host: Arc<Host>,
    prefix: Vec<u8>,
    is_closed: Arc<AtomicBool>,
    /// When each write in progress began.
    writes: Mutex<Vec<Moment>>,
    has_rejected_log_write: AtomicBool,
    damage: Mutex<Option<String>>,
    read_failed_at: Mutex<Option<Moment>>,
}

impl Storage {
    /// Without an incarnation, the storage covers all of them.
    pub fn new(host: Arc<Host>, incarnation: Option<u64>) -> Arc<Storage> {
        let numbers = [host.group].into_iter().chain(incarnation).flat_map(u64::to_be_bytes);
        let (prefix, (is_closed, writes, damage)) =
            (PREFIX.iter().copied().chain(numbers).collect(), Default::default());
        let has_rejected_log_write = AtomicBool::new(false);
        Arc::new(Storage {
            host,
            prefix,
            is_closed,
            writes,
            has_rejected_log_write,
            damage,
            read_failed_at: Mutex::default(),
        })
    }

    pub fn engine(&self) -> &Arc<dyn Engine> {
        &self.host.services.engine
    }

    pub fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }

    pub fn identity_key(&self) -> Vec<u8> {
        let [of_only_shard, of_shard] = self.identity_keys();
        if self.host.shard.count == 1 { of_only_shard } else { of_shard }
    }

    pub fn identity_keys(&self) -> [Vec<u8>; 2] {
        [IDENTITIES, SHARD_IDENTITIES].map(|prefix| [prefix, &self.host.group.to_be_bytes()].concat())
    }

    pub fn former_key(&self) -> Vec<u8> {
        [FORMER_REPLICAS, &self.host.group.to_be_bytes()].concat()
    }

    pub fn read<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, String> {
        self.get(key)?.as_ref().map(unseal).transpose()
    }

    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, String> {
        self.engine().get(Space::of(key), key).map_err(|error| {
            if !matches!(error, StorageError::Corrupt { .. }) {
                self.note_read_error();
            }
            error.to_string()
        })
    }

    pub fn are_readable(&self, keys: &[&[u8]]) -> bool {
        keys.iter().all(|key| self.get(&self.key(key)).is_ok())
    }

    pub fn put(&self, batch: &mut Batch, key: &[u8], value: &impl Serialize) {
        let key = self.key(key);
        batch.put(Space::of(&key), key, seal(value));
    }

    /// Writes a batch durably, and waits for as long as the disk is full. Fails once the storage is closed.
    pub async fn write(&self, batch: Batch) -> Result<(), String> {
        self.repeat(|| self.host.services.write(batch.clone())).await
    }

    /// Like [`Storage::write`], for the log and the vote. On a full disk they use the space that the engine keeps free,
    /// so that the shard can elect a leader. That leader is [read-only](crate::read_only) and adds nothing more.
    pub async fn write_log(&self, batch: Batch) -> Result<(), String> {
        let services = &self.host.services;
        let write = async || {
            if !services.gate.is_exhausted() {
                return services.write(batch.clone()).await;
            }
            let written = services.write_from_reserve(batch.clone()).await;
            self.has_rejected_log_write.store(written.is_err(), Ordering::Relaxed);
            written
        };
        let written = self.repeat(write).await;
        self.has_rejected_log_write.store(false, Ordering::Relaxed);
        written
    }

    /// Like [`Storage::write_log`], if that is possible without a wait. See [`kv_node::store::disk::Disk::try_write`].
    pub fn try_write_log(&self, batch: &Batch) -> bool {
        !self.is_closed() && self.host.is_only_node() && self.host.services.disk.try_write(batch)
    }

    pub fn has_rejected_log_write(&self) -> bool {
        self.has_rejected_log_write.load(Ordering::Relaxed)
    }

    /// Like [`Storage::write`], for a batch that may be applied in parts, in order, between other writes.
    pub async fn write_bulk(&self, batch: Batch) -> Result<(), String> {
        while !self.is_closed() {
            // A replica can vote without its checkpoints, so their wait for space does not count as a stall.
            if !self.is_blocked() {
                let _write = WriteInProgress::begin(&self.writes);
                if self.host.services.write_bulk(batch.clone(), self.is_closed.clone()).await.is_ok() {
                    return Ok(());
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err("the replica has stopped".into())
    }

    async fn repeat<F: Future<Output = Result<(), String>>>(&self, write: impl Fn() -> F) -> Result<(), String> {
        let _write = WriteInProgress::begin(&self.writes);
        while !self.is_closed() {
            if !self.host.services.gate.has_failed() && write().await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Err("the replica has stopped".into())
    }

    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Whether the disk is full or has failed.
    pub fn is_blocked(&self) -> bool {
        let gate = &self.host.services.gate;
        gate.has_failed() || gate.is_exhausted()
    }

    pub fn is_stalled(&self) -> bool {
        self.host.services.gate.has_failed()
            || lock(&self.writes).first().is_some_and(|began| began.elapsed() > STALL_TIMEOUT)
    }

    pub fn clear_damage(&self) {
        *lock(&self.damage) = None;
    }

    /// Marks the replica as damaged, unless the read may succeed later.
    pub fn report_read_error(&self, error: &PageError) {
        if !self.is_transient(error) {
            lock(&self.damage).get_or_insert_with(|| describe_damage(error));
            if let Some(observer) = self.host.node().env.observer().filter(|_| !self.is_closed()) {
                observer.found_damaged_replica();
            }
        }
    }

    /// Whether a read that has just failed may succeed later.
    pub fn is_transient(&self, error: &PageError) -> bool {
        matches!(error, PageError::Unreadable(_)) && self.note_read_error()
    }

    /// Returns whether an I/O error counts as transient. The engine reports one that persists as damage.
    fn note_read_error(&self) -> bool {
        let is_transient = self.engine().damage().is_none();
        *lock(&self.read_failed_at) = is_transient.then(now);
        is_transient
    }

    /// Whether a read has just failed without showing damage, for example for lack of file descriptors.
    pub fn has_transient_error(&self) -> bool {
        lock(&self.read_failed_at).is_some_and(|at| at.elapsed() < READ_ERROR_TIME)
    }

    pub fn damage(&self) -> Option<String> {
        lock(&self.damage).clone()
    }

    pub fn note_garbage(&self, bytes: u64) {
        self.engine().note_replaced(bytes);
    }

    pub fn area(&self, area: u64) -> Area<Arc<dyn Engine>> {
        Area { ranges: self.engine().clone(), prefix: self.key(&numbered(DATA, area)) }
    }

    /// The area must never have been used. It then stays readable between the keys of a damaged block.
    pub fn note_new_area(&self, area: u64) {
        self.engine().note_new_prefix(Space::Records, &self.area(area).prefix);
    }

    /// Removes the keys that start with `prefix` and are less than `end`. Skips damaged keys, and retries after any
    /// other read error.
    pub async fn remove_range(&self, prefix: Vec<u8>, end: Option<Vec<u8>>) -> Result<(), String> {
        for space in SPACES.into_iter().filter(|space| space.may_have(&prefix)) {
            self.remove_range_in(space, &prefix, end.as_deref()).await?;
        }
        Ok(())
    }

    async fn remove_range_in(&self, space: Space, prefix: &[u8], end: Option<&[u8]>) -> Result<(), String> {
        let mut next = Some(Bytes::new());
        while next.is_some() {
            let engine = self.engine().clone();
            let prefix = prefix.to_vec();
            let end = end.map(<[u8]>::to_vec);
            let mut cursor = next.clone();
            let collect = move || {
                let mut batch = Batch::default();
                let mut bytes = 0;
                while let Some(after) = cursor.take_if(|_| batch.changes.len() < REMOVALS_MAX) {
                    let limit = REMOVALS_MAX - batch.changes.len();
                    let page = readable::scan(&*engine, space, &prefix, Some(&after), limit).ok()?;
                    let is_in_range = |key: &Bytes| end.as_ref().is_none_or(|end| key < end);
                    cursor = page.next.filter(is_in_range);
                    for (key, value) in page.entries.iter().filter(|(key, _)| is_in_range(key)) {
                        bytes += key.len() + value.len();
                        batch.remove(space, Bytes::copy_from_slice(key));
                    }
                }
                Some((batch, bytes, cursor))
            };
            let Some((batch, bytes, rest)) = self.host.background(collect).await else {
                tokio::time::sleep(READ_RETRY_DELAY).await;
                continue;
            };
            if !batch.changes.is_empty() {
                // On a full disk, the removals are what lets compactions continue.
                if self.host.services.gate.is_open() {
                    self.host.yield_to_requests().await;
                }
                self.write_bulk(batch).await?;
                self.note_garbage(bytes as u64);
            }
            next = rest;
        }
        Ok(())
    }
}

struct WriteInProgress<'a>(&'a Mutex<Vec<Moment>>, Moment);

impl WriteInProgress<'_> {
    fn begin(writes: &Mutex<Vec<Moment>>) -> WriteInProgress<'_> {
        WriteInProgress(writes, *lock(writes).push_mut(now()))
    }
}

impl Drop for WriteInProgress<'_> {
    fn drop(&mut self) {
        lock(self.0).extract_if(.., |began| *began == self.1).next();
    }
}

/// The state's map in the engine, or in a snapshot of it.
pub struct Area<R> {
    pub ranges: R,
    pub prefix: Vec<u8>,
}

impl<R: std::ops::Deref<Target: Ranges>> Area<R> {
    pub fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }

    /// The entries that follow `after`, up to the one that reaches `bytes_max`.
    pub fn chunk(&self, after: &[u8], bytes_max: usize) -> PageResult<Pairs> {
        // No entry is empty, and the count keeps an engine from reading ahead into damage.
        self.read(b"", after, bytes_max, bytes_max)
    }

    /// See [`Checkpointed::scan`].
    fn page(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        let page =
            self.ranges.scan_bytes(Space::Records, &self.key(prefix), Some(&self.key(after)), (limit, SCAN_BYTES_MAX));
        let mut page = page.map_err(page_error)?;
        for key in page.entries.iter_mut().map(|(key, _)| key).chain(&mut page.next) {
            key.advance(self.prefix.len());
        }
        if page.next.is_some() && page.entries.len() < limit {
            allowance::spend(SHORT_PAGE_COST)?;
        }
        Ok((page.entries, page.next))
    }

    /// There are fewer than `limit` only at the end of the range, or if they reach [`SCAN_BYTES_MAX`].
    pub fn pairs(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Pairs> {
        self.read(prefix, after, limit, SCAN_BYTES_MAX)
    }

    fn read(&self, prefix: &[u8], after: &[u8], limit: usize, mut bytes_max: usize) -> PageResult<Pairs> {
        let prefix = self.key(prefix);
        let mut pairs = vec![];
        let mut next = Some(Bytes::from(self.key(after)));
        while next.is_some() && pairs.len() < limit && bytes_max > 0 {
            let page =
                self.ranges.scan_bytes(Space::Records, &prefix, next.as_deref(), (limit - pairs.len(), bytes_max));
            let page = page.map_err(page_error)?;
            next = page.next;
            pairs.extend(page.entries.into_iter().map(|(mut key, value)| {
                key.advance(self.prefix.len());
                bytes_max = bytes_max.saturating_sub(key.len() + value.len());
                (key, value)
            }));
        }
        Ok(pairs)
    }
}

impl Checkpointed for Area<Arc<dyn Engine>> {
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        let key = self.key(key);
        // A read that may wait caches its whole block, which evicts the filters and indexes of a large bucket.
        if !allowance::is_limited()
            && let Some(value) = self.ranges.try_get(Space::Records, &key)
        {
            return Ok(value);
        }
        get_within_allowance(&*self.ranges, Space::Records, &key)?.map_err(page_error)
    }

    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        self.page(prefix, after, limit)
    }

    fn is_slow(&self) -> bool {
        self.ranges.has_slow_reads()
    }

    fn snapshot(&self) -> PageResult<Box<dyn Checkpointed>> {
        let ranges = self.ranges.snapshot_without_queues().map_err(page_error)?;
        Ok(Box::new(Area { ranges, prefix: self.prefix.clone() }))
    }
}

impl Checkpointed for Area<Box<dyn Ranges>> {
    fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        self.ranges.lookup(Space::Records, &self.key(key)).map_err(page_error)
    }

    fn scan(&self, prefix: &[u8], after: &[u8], limit: usize) -> PageResult<Page> {
        self.page(prefix, after, limit)
    }
}
