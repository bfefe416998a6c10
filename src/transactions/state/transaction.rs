//! One step's view of the whole bucket.
//!
//! A transaction keeps its most recent keys decoded, so that a script's many commands on a collection encode it once.
//! Other changes are in the open layer, with an undo log.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kv_core::allowance::{self, BYTES_PER_WORK_UNIT};
use kv_core::bucket::OnSiblings;
use kv_core::collection::{Collection, Environment, Kind, PageError, PageSource, is_reduction, patch};
use kv_core::id::{NodeId, Partition};
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::listing::Cursor;
use kv_core::request::{Interpret, Setting};
use kv_core::version::from_wall_us;
use kv_wire::redis::TopicKind;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::batch::Header;
use super::cache::Cache;
use super::eviction::Evictor;
use super::keys;
use super::layers::{Pairs, SharedLayers};
use super::record::{Record, StoredRecord, Value};

const DECODED_KEYS_MAX: usize = 16;
/// The work units of reading or writing an entry, besides its bytes.
const ENTRY_COST: usize = 16;
/// What a change occupies in the layer and in the undo log, besides its key and value.
const CHANGE_OVERHEAD_BYTES: usize = 64;
const PLACEHOLDER: Bytes = Bytes::from_static(&[0]);
/// The pages of a larger collection are deleted in the background.
const DELETE_BYTES_MAX: usize = 256 << 10;
const CURSOR_BYTES_MAX: usize = 2 << 20;

/// Runs a step, given its request's context, and appends its reply.
pub type Execute = fn(&Bytes, Bytes, &mut Transaction, &mut BytesMut) -> Result<Progress, Abort>;

/// A message's kind, channel and payload.
pub type Publication = (TopicKind, Bytes, Bytes);

type NamedRecords = Vec<(Bytes, StoredRecord)>;

pub enum Progress {
    Done,
    /// The step would rather wait for a collection of this kind at one of the keys. Its reply is that of a timeout.
    Blocked(Vec<Bytes>, Kind),
}

/// The state of a key when a client began to watch it. The client's node keeps it, so the leader needs no state for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchToken {
    Version(u64),
    Absent { creations: u64 },
}

/// Why a transaction was rolled back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Abort {
    /// Stored data is unreadable, or the [`allowance`] is spent.
    Read(PageError),
    TooLarge,
    DiskFull,
}

impl From<PageError> for Abort {
    fn from(error: PageError) -> Abort {
        match error {
            PageError::Unreadable(reason) if reason == super::pages::OVER_LIMIT => Abort::TooLarge,
            error => Abort::Read(error),
        }
    }
}

pub struct Settings {
    pub bucket: Bytes,
    pub group: u64,
    pub node: NodeId,
    pub partitions: u32,
    pub limits: Limits,
    /// The limit on a transaction's changes, and on its reply.
    pub bytes_max: usize,
    pub script_time_max: Duration,
    pub redis: Execute,
    pub interpret: Interpret,
}

impl Settings {
    /// No step starts once the changes and replies of a batch have this size, so that every entry fits in a message.
    pub(super) fn batch_bytes_max(&self) -> usize {
        (self.bytes_max / 4).min(4 << 20)
    }
}

/// What execution needs to know about the world.
#[derive(Clone, Copy, Default)]
pub struct Input {
    pub now_ms: u64,
    /// Whether only transactions that add no data may commit.
    pub is_disk_full: bool,
}

struct DecodedKey {
    name: Bytes,
    partition: Partition,
    stored: Option<StoredRecord>,
    current: Option<Record>,
    is_changed: bool,
}

/// Reused from step to step, between `begin` and a commit or rollback.
pub struct Transaction {
    pub settings: Arc<Settings>,
    /// Set when a blocked step runs again: the key that has become ready.
    pub ready_key: Option<Bytes>,
    /// For `SCAN`: the names that its recent cursors stand for. This is not replicated.
    pub cursors: Cache,
    pub(super) layers: Arc<SharedLayers>,
    pub(super) header: Header,
    pub(super) evictor: Evictor,
    /// The names that this transaction has written.
    pub(super) written: Vec<Bytes>,
    /// The names that it has read, if its client tracks them.
    pub(super) tracked: Option<Vec<Bytes>>,
    /// Whether the step leaves its keyspace notifications to the transaction.
    pub(super) is_native: bool,
    /// The messages of the whole request.
    pub(super) messages: Vec<Publication>,
    earlier_messages: usize,
    earlier_header: Header,
    pub(super) input: Input,
    decoded: Vec<DecodedKey>,
    key_buffer: Vec<u8>,
    undo: Vec<(Bytes, Option<Bytes>)>,
    pub(super) bytes: usize,
    adds_data: bool,
    created: Vec<u64>,
    seed: u64,
}

impl Transaction {
    pub(super) fn new(settings: Arc<Settings>, layers: Arc<SharedLayers>, seed: u64) -> Transaction {
        Transaction {
            settings,
            ready_key: None,
            cursors: Cache::new(CURSOR_BYTES_MAX),
            layers,
            header: Header::default(),
            evictor: Evictor::default(),
            written: vec![],
            tracked: None,
            is_native: false,
            messages: vec![],
            earlier_messages: 0,
            earlier_header: Header::default(),
            input: Input::default(),
            decoded: vec![],
            key_buffer: vec![],
            undo: vec![],
            bytes: 0,
            adds_data: false,
            created: vec![],
            seed,
        }
    }

    pub(super) fn begin(&mut self, input: Input) {
        self.header.time_ms = self.header.time_ms.max(input.now_ms);
        (self.earlier_header, self.earlier_messages) = (self.header, self.messages.len());
        (self.input, self.bytes, self.adds_data) = (input, 0, false);
    }

    /// Returns whether the transaction has any effect. After an error the caller must roll back.
    pub(super) fn commit(&mut self) -> Result<bool, Abort> {
        self.encode_all()?;
        allowance::spend(ENTRY_COST)?;
        if self.input.is_disk_full && self.adds_data && self.header.totals.bytes >= self.earlier_header.totals.bytes {
            return Err(Abort::DiskFull);
        }
        if !self.created.is_empty() {
            self.layers.lock().speculation.created.append(&mut self.created);
        }
        self.undo.clear();
        Ok(self.header != self.earlier_header || self.messages.len() > self.earlier_messages)
    }

    /// Discards everything that the step has done so far.
    pub fn roll_back(&mut self) {
        self.undo.drain(..).rev().for_each(|(key, replaced)| self.layers.lock().undo(key, replaced));
        self.decoded.clear();
        self.written.clear();
        self.created.clear();
        self.messages.truncate(self.earlier_messages);
        self.header = self.earlier_header;
        self.begin(self.input);
    }

    /// Milliseconds since 1970. Time stands still during a transaction.
    pub fn now_ms(&self) -> u64 {
        self.header.time_ms
    }

    /// Whether the bucket exceeded `max_bytes` when the step began, and has nothing to evict.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.evictor.is_full(&self.earlier_header.totals)
    }

    pub(super) fn has_grown(&mut self) -> Result<bool, Abort> {
        self.encode_all()?;
        Ok(self.header.totals.bytes > self.earlier_header.totals.bytes)
    }

    pub fn random(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(1);
        xxh3_64(&self.seed.to_le_bytes())
    }

    pub fn setting<'a>(&self, limits: &'a Limits) -> Setting<'a> {
        Setting { limits, now_ms: self.now_ms(), on_siblings: OnSiblings::Error }
    }

    pub fn environment(&mut self) -> Environment {
        let (node, bytes_max, pages) = (self.settings.node, usize::MAX, self.layers.clone());
        Environment { node, pages, may_create: true, may_extend: true, bytes_max, seed: self.random(), writer: None }
    }

    pub fn key(&self, name: &Bytes) -> Key {
        Key { bucket: self.settings.bucket.clone(), name: name.clone() }
    }

    /// A collection from here stays readable only until the transaction uses another key.
    pub fn get(&mut self, name: &Bytes) -> Result<Option<Record>, Abort> {
        Ok(self.load(name)?.current.clone())
    }

    /// `None` deletes. A collection must be new, or derive from the last [`Transaction::get`] of this key.
    pub fn set(&mut self, name: &Bytes, record: Option<Record>) -> Result<(), Abort> {
        let key = self.load(name)?;
        let (existed, exists) = (key.current.is_some(), record.is_some());
        (key.current, key.is_changed) = (record, true);
        if exists && !existed {
            self.notify(b'n', "new", name)?;
        }
        match self.is_native {
            true if exists => self.notify(b'$', "set", name),
            true if existed => self.notify(b'g', "del", name),
            _ => Ok(()),
        }
    }

    /// Records that the client may cache what it has read of these keys.
    pub fn track<'a>(&mut self, mut names: impl Iterator<Item = &'a Bytes>) -> Result<(), Abort> {
        names.try_for_each(|name| {
            self.tracked.iter_mut().for_each(|tracked| tracked.push(name.clone()));
            self.charge(name.len())
        })
    }

    #[inline]
    pub fn is_tracking(&self) -> bool {
        self.tracked.is_some()
    }

    /// The key as it would be stored now.
    pub(super) fn stored(&mut self, name: &Bytes) -> Result<Option<StoredRecord>, Abort> {
        if self.load(name)?.is_changed {
            self.encode_all()?;
        }
        Ok(self.load(name)?.stored.clone())
    }

    /// Replaces `destination` with the different key `source`, in constant time if it does not exist.
    pub fn rename(&mut self, source: &Bytes, destination: &Bytes) -> Result<(), Abort> {
        let record = self.stored(source)?;
        self.set(destination, None)?;
        self.encode_all()?;
        self.replace(source.clone(), self.partition_of(source), record.clone(), None)?;
        self.notify(b'n', "new", destination)?;
        self.replace(destination.clone(), self.partition_of(destination), None, record)
    }

    /// Creates an absent key from a record whose pages are stored already.
    pub(super) fn insert_stored(&mut self, name: &Bytes, record: StoredRecord) -> Result<(), Abort> {
        self.encode_all()?;
        self.notify(b'n', "new", name)?;
        self.notify(b'$', "set", name)?;
        self.replace(name.clone(), self.partition_of(name), None, Some(record))
    }

    /// Deletes all keys in constant time.
    pub fn flush(&mut self) -> Result<(), Abort> {
        self.encode_all()?;
        self.header = Header {
            namespace: self.header.namespace + 1,
            totals: Default::default(),
            deadlines: 0,
            discarded_trees: 0,
            ..self.header
        };
        Ok(())
    }

    /// The number of keys. As in Redis, it can include expired ones for a moment if very many expire together.
    pub fn count(&mut self) -> Result<u64, Abort> {
        self.encode_all()?;
        Ok(self.header.totals.keys)
    }

    /// Some keys of one partition that start with `prefix`, and the cursor to continue at.
    pub fn list(&mut self, from: &Cursor, prefix: &[u8]) -> Result<(NamedRecords, Option<Cursor>), Abort> {
        if self.count()? == 0 {
            return Ok((vec![], None));
        }
        let key = |name: &[u8]| keys::record(self.header.namespace, from.partition, name);
        let (pairs, end) = self.scan(&key(prefix), &from.after.as_deref().map(key).unwrap_or_default())?;
        let mut found = Vec::with_capacity(pairs.len());
        for (key, value) in pairs {
            let name = Bytes::copy_from_slice(&keys::parse_record(&key).1);
            match StoredRecord::decode(&name, value)? {
                record if record.is_expired(self.now_ms()) => self.set(&name, None)?,
                record => found.push((name, record)),
            }
        }
        Ok((found, from.advance(end.map(|key| keys::parse_record(&key).1), self.settings.partitions)))
    }

    pub fn watch(&mut self, name: &Bytes) -> Result<WatchToken, Abort> {
        let version = self.stored(name)?.map(|stored| stored.version);
        Ok(version.map_or(WatchToken::Absent { creations: self.header.creations }, WatchToken::Version))
    }

    /// Call it before the transaction writes.
    pub fn is_unchanged(&mut self, name: &Bytes, since: WatchToken) -> Result<bool, Abort> {
        Ok(match (since, self.watch(name)?) {
            (WatchToken::Absent { creations: then }, WatchToken::Absent { creations: now }) => {
                !self.layers.lock().may_have_created(xxh3_64(name), now.wrapping_sub(then))?
            }
            (then, now) => then == now,
        })
    }

    /// Queues a message for the commit, and returns its position among the request's messages.
    pub fn publish(&mut self, message: Publication) -> Result<usize, Abort> {
        self.charge(message.1.len() + message.2.len())?;
        self.messages.push(message);
        Ok(self.messages.len() - 1)
    }

    pub(super) fn scan(&self, prefix: &[u8], after: &[u8]) -> Result<(Pairs, Option<Bytes>), Abort> {
        Ok(self.layers.lock().scan(prefix, after)?)
    }

    /// An empty value removes the key.
    pub(super) fn put(&mut self, key: impl Into<Bytes>, value: Bytes) -> Result<(), Abort> {
        let key = key.into();
        self.charge(key.len() + value.len())?;
        let replaced = self.layers.lock().put(key.clone(), value);
        self.undo.push((key, replaced));
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Abort> {
        allowance::spend(ENTRY_COST + bytes / BYTES_PER_WORK_UNIT)?;
        self.bytes += CHANGE_OVERHEAD_BYTES + bytes;
        if self.bytes > self.settings.bytes_max { Err(Abort::TooLarge) } else { Ok(()) }
    }

    pub(super) fn partition_of(&self, name: &Bytes) -> Partition {
        self.key(name).token().partition(self.settings.partitions)
    }

    /// Stands for a collection in [`PageSource::page`].
    pub(super) fn tree_key(&self, tree: u64) -> Key {
        Key { bucket: Bytes::new(), name: keys::tree(self.header.namespace, tree) }
    }

    /// Deletes the key if it has expired: a later leader with a slower clock must not serve it again.
    fn load(&mut self, name: &Bytes) -> Result<&mut DecodedKey, Abort> {
        if let Some(index) = self.decoded.iter().rposition(|key| key.name == *name) {
            self.decoded[index..].rotate_left(1);
            return Ok(self.decoded.last_mut().expect("the key was found"));
        }
        if self.decoded.len() == DECODED_KEYS_MAX {
            let oldest = self.decoded.remove(0);
            self.encode(oldest)?;
        }
        allowance::spend(ENTRY_COST)?;
        let partition = self.partition_of(name);
        keys::write_record(&mut self.key_buffer, self.header.namespace, partition, name);
        let encoded = self.layers.lock().get(&self.key_buffer)?;
        let stored = encoded.map(|encoded| StoredRecord::decode(name, encoded)).transpose()?;
        let live = stored.as_ref().filter(|stored| !stored.is_expired(self.now_ms()));
        let current = live.map(|stored| self.decode(stored)).transpose()?;
        if self.evictor.records_reads() && current.is_some() {
            self.evictor.on_read(name, self.next_version());
        }
        let is_changed = stored.is_some() && current.is_none();
        if let Some(expired) = stored.as_ref().filter(|_| is_changed) {
            self.notify_expired(name, expired)?;
        }
        Ok(self.decoded.push_mut(DecodedKey { name: name.clone(), partition, stored, current, is_changed }))
    }

    fn notify_expired(&mut self, name: &Bytes, record: &StoredRecord) -> Result<(), Abort> {
        match self.decode(record)?.value {
            Value::Collection(hash) if hash.own_expiry(record.expires_ms) != record.expires_ms => {
                self.notify(b'h', "hexpired", name)?;
                self.notify(b'g', "del", name)
            }
            _ => self.notify(b'x', "expired", name),
        }
    }

    fn decode(&self, stored: &StoredRecord) -> Result<Record, Abort> {
        let value = match stored.tree {
            None => Value::String(stored.value.clone()),
            Some(tree) => {
                let source = || Some((self.pages_of(tree), Key::bare("")));
                Value::Collection(Collection::decode(&stored.value, source)?)
            }
        };
        Ok(Record { value, metadata: stored.metadata.clone(), expires_ms: stored.expires_ms })
    }

    fn encode_all(&mut self) -> Result<(), Abort> {
        if !self.decoded.iter().any(|key| key.is_changed) {
            self.decoded.clear();
            return Ok(());
        }
        let mut decoded = std::mem::take(&mut self.decoded);
        let result = decoded.drain(..).try_for_each(|key| self.encode(key));
        self.decoded = decoded;
        result
    }

    fn encode(&mut self, DecodedKey { name, partition, stored, current, is_changed }: DecodedKey) -> Result<(), Abort> {
        if !is_changed {
            return Ok(());
        }
        let mut old_tree = stored.as_ref().and_then(|stored| stored.tree);
        let may_share_pages = match &current {
            Some(Record { value: Value::Collection(new), .. }) => new.has_source() && new.is_paged(),
            _ => false,
        };
        if let Some(tree) =
            old_tree.take_if(|_| !may_share_pages && stored.as_ref().is_some_and(|old| old.bytes() > DELETE_BYTES_MAX))
        {
            self.discard_tree(tree)?;
        }
        let tree = old_tree.unwrap_or(self.next_version());
        let mut new = current.map(|Record { value, metadata, expires_ms }| {
            let (value, tree) = match value {
                Value::String(bytes) => (bytes, None),
                Value::Collection(collection) => (collection.encode(), Some(tree)),
            };
            StoredRecord { checksum: 0, version: 0, expires_ms, tree, metadata, value }
        });
        let [old_root, new_root] = [&stored, &new].map(|record| record.as_ref().and_then(StoredRecord::root));
        self.adds_data |= self.input.is_disk_full
            && match old_root.zip(new_root) {
                Some((old, new)) => !is_reduction(old, new),
                None => new.as_ref().is_some_and(|new| stored.as_ref().is_none_or(|old| old.value != new.value)),
            };
        if old_root.or(new_root).is_some() {
            self.replace_pages(tree, old_tree.and(old_root), new_root)?;
        }
        if let Some(new) = new.as_mut().filter(|new| new.tree.is_some()) {
            new.value = patch::root_of(&new.value);
        }
        self.replace(name, partition, stored, new)
    }

    fn replace_pages(&mut self, tree: u64, old: Option<&Bytes>, new: Option<&Bytes>) -> Result<(), Abort> {
        let tree = self.tree_key(tree);
        let plan = patch::plan(old, new, &|slot| self.layers.page(&tree, slot))?;
        if plan.is_incomplete {
            return Err(PageError::Corrupt.into());
        }
        let mut changes = plan.removals.into_iter().map(|slot| (slot, Bytes::new())).chain(plan.puts);
        changes.try_for_each(|(slot, page)| self.put(keys::page(&tree.name, slot), page))
    }

    pub(super) fn next_version(&self) -> u64 {
        from_wall_us(self.now_ms() * 1000).max(self.header.version + 1)
    }

    /// Writes a record, and updates the totals and the expiry index.
    pub(super) fn replace(
        &mut self,
        name: Bytes,
        partition: Partition,
        old: Option<StoredRecord>,
        mut new: Option<StoredRecord>,
    ) -> Result<(), Abort> {
        let (namespace, version) = (self.header.namespace, self.next_version());
        self.header.version = version;
        if old.is_none() {
            self.header.creations += 1;
            self.created.push(xxh3_64(&name));
        }
        new.iter_mut().for_each(|new| new.version = version);
        let encoded = new.as_mut().map(|new| new.encode(&name));
        self.put(keys::record(namespace, partition, &name), encoded.unwrap_or_default())?;
        let totals = &mut self.header.totals;
        for (record, sign) in old.iter().map(|old| (old, -1)).chain(new.iter().map(|new| (new, 1))) {
            totals.keys = totals.keys.saturating_add_signed(sign);
            totals.expiring = totals.expiring.saturating_add_signed(sign * i64::from(record.expires_ms.is_some()));
            totals.bytes = totals.bytes.saturating_add_signed(sign * (name.len() + record.bytes()) as i64);
            totals.digest ^= record.checksum;
        }
        let [before, after] = [old, new].map(|record| record.and_then(|record| record.deadline_ms()));
        self.header.deadlines =
            (self.header.deadlines + u64::from(after.is_some())).saturating_sub(before.is_some().into());
        if let Some(at_ms) = before.filter(|_| before != after) {
            self.put(keys::expiry(namespace, at_ms, &name), Bytes::new())?;
        }
        if let Some(at_ms) = after.filter(|_| before != after) {
            self.put(keys::expiry(namespace, at_ms, &name), PLACEHOLDER)?;
            self.header.next_expiry_ms = self.header.next_expiry_ms.min(at_ms);
        }
        after.into_iter().for_each(|at_ms| self.evictor.on_deadline(at_ms, &name));
        self.written.push(name);
        Ok(())
    }
}
