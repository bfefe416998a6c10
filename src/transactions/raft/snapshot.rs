//! Snapshots of the state: sent to a replica that the log cannot reach, read by backups, and verified periodically.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use kv_core::collection::patch::{PageCursor, Segment};
use kv_core::collection::{PageError, PageResult};
use kv_node::store::readable;
use kv_storage::{Ranges, ScanPage, Space, StorageError};
use kv_wire::index::IndexDefinition;

use super::deltas::LOST_VALUE;
use super::machine::Machine;
use super::storage::{Area, CHECKPOINT, CHECKPOINT_TARGET, DATA, Storage};
use super::types::Checkpoint;
use crate::budgets::SharedRate;
use crate::state::{Header, Pairs, SCAN_BYTES_MAX, StoredRecord, describe_damage, indexes, keys};

/// The state at a checkpoint, in a snapshot of the engine.
pub struct Snapshot {
    pub checkpoint: Checkpoint,
    pub map: Area<Box<dyn Ranges>>,
}

impl Snapshot {
    /// Has everything that has been applied.
    pub async fn take(machine: &Arc<Machine>) -> Result<Snapshot, String> {
        let machine = machine.clone();
        let take = async move {
            let storage = &machine.storage;
            let (checkpoint, ranges) =
                machine.checkpoint(|checkpoint| (checkpoint, storage.engine().snapshot_without_queues())).await?;
            let (ranges, prefix) = (ranges.map_err(|error| error.to_string())?, storage.area(checkpoint.area).prefix);
            Ok(Snapshot { checkpoint, map: Area { ranges, prefix } })
        };
        // The caller may be cancelled, but a checkpoint must not be.
        tokio::spawn(take).await.map_err(|error| error.to_string())?
    }

    /// The map of a replica that does not run. If its last checkpoint is unreadable or the next one was interrupted,
    /// the entries belong to no known state, and `checkpoint` has only their area and namespace.
    pub async fn of_stopped(storage: Arc<Storage>) -> Result<Snapshot, String> {
        let host = storage.host.clone();
        let open = move || {
            let ranges = storage.engine().snapshot_without_queues().map_err(|error| error.to_string())?;
            let checkpoint = match storage.read::<Checkpoint>(&storage.key(CHECKPOINT)) {
                Ok(Some(checkpoint)) => match storage.read(&storage.key(CHECKPOINT_TARGET)) {
                    Ok(target) if target <= checkpoint.applied => checkpoint,
                    _ => unknown_state(checkpoint.area, checkpoint.header.namespace),
                },
                Ok(None) => return Err("it has no checkpoint".to_owned()),
                Err(reason) => find_map(&storage, &*ranges).map_err(|error| error.to_string())?.ok_or(reason)?,
            };
            let prefix = storage.area(checkpoint.area).prefix;
            Ok(Snapshot { checkpoint, map: Area { ranges, prefix } })
        };
        host.blocking(open).await
    }

    /// Leaves out the entries that the engine cannot read.
    pub fn without_damage(mut self) -> Snapshot {
        self.map.ranges = Box::new(ReadableRanges(self.map.ranges));
        self
    }

    pub fn get(&self, key: &[u8]) -> PageResult<Option<Bytes>> {
        let first = self.map.pairs(key, b"", 1)?.pop();
        Ok(first.filter(|(found, _)| found == key).map(|(_, value)| value))
    }

    /// `None` if there is no catalog.
    pub fn index_definitions(&self) -> PageResult<Option<Vec<IndexDefinition>>> {
        indexes::stored_definitions(self.checkpoint.header.namespace, |key| self.get(key))
    }

    /// Reads the slots of a record's tree.
    pub fn loader(&self, tree: u64) -> impl Fn(u64) -> PageResult<Option<Bytes>> {
        let tree = keys::tree(self.checkpoint.header.namespace, tree);
        move |slot| self.get(&keys::page(&tree, slot))
    }

    /// Checks every page of the records among `pairs` against its hash.
    pub fn verify_pages(&self, pairs: Pairs) -> PageResult<()> {
        let records = keys::section(self.checkpoint.header.namespace, keys::RECORD);
        for (key, value) in pairs.into_iter().filter(|(key, _)| key.starts_with(&records)) {
            let record = StoredRecord::decode(&keys::parse_record(&key).1, value)?;
            let Some(load) = record.tree.map(|tree| self.loader(tree)) else { continue };
            if let Some(root) = record.string_root() {
                root.read_whole(&load)?;
                continue;
            }
            let mut cursor = PageCursor::start(&record.value)?;
            while !cursor.is_done() {
                Segment::read(record.clone().into_value(), &mut cursor, SCAN_BYTES_MAX, &load)?;
            }
        }
        Ok(())
    }

    /// Some entries that follow `after`. Fails only if the very next one cannot be read.
    pub fn readable_chunk(&self, after: Bytes, mut bytes_max: usize) -> PageResult<Pairs> {
        loop {
            match self.chunk(after.clone(), bytes_max) {
                Err(_) if bytes_max > 1 => bytes_max = bytes_max.div_ceil(4),
                chunk => return chunk.map(|(pairs, _)| pairs),
            }
        }
    }

    /// The entries that follow `after`, and the digest of the records and index entries among them.
    pub fn chunk(&self, after: Bytes, bytes_max: usize) -> PageResult<(Pairs, u64)> {
        let records = keys::section(self.checkpoint.header.namespace, keys::RECORD);
        let chunk = self.map.chunk(&after, bytes_max)?;
        if chunk.iter().any(|(_, value)| value == LOST_VALUE) {
            return Err(PageError::Corrupt);
        }
        let mut digest = 0;
        for (key, value) in chunk.iter().filter(|(key, _)| key.starts_with(&records)) {
            digest ^= StoredRecord::decode(&keys::parse_record(key).1, value.clone())?.checksum;
        }
        let index_entries = keys::section(self.checkpoint.header.namespace, keys::INDEX);
        for (key, value) in chunk.iter().filter(|(key, _)| key.starts_with(&index_entries)) {
            digest ^= indexes::checksum_of(key, value)?;
        }
        Ok((chunk, digest))
    }
}

fn unknown_state(area: u64, namespace: u64) -> Checkpoint {
    Checkpoint { area, header: Header { namespace, ..Header::default() }, ..Checkpoint::default() }
}

/// Finds the latest namespace with a readable entry, in any area.
fn find_map(storage: &Storage, ranges: &dyn Ranges) -> Result<Option<Checkpoint>, StorageError> {
    let prefix = storage.key(&[DATA]);
    let mut latest = None;
    let mut after = None;
    loop {
        let page = readable::scan(ranges, Space::Records, &prefix, after.as_deref(), 1)?;
        after = page.entries.first().map(|(key, _)| key.clone()).or(page.next);
        let Some(key) = after.clone() else { break };
        let Some(mut numbers) = key.get(prefix.len()..prefix.len() + 2 * size_of::<u64>()) else { continue };
        if page.entries.is_empty() {
            continue;
        }
        let area = numbers.get_u64();
        let namespace = numbers.get_u64();
        if namespace != keys::REPLY_NAMESPACE {
            latest = latest.max(Some((namespace, area)));
        }
        after = Some(storage.area(area).key(&keys::section(namespace, u8::MAX)).into());
    }
    Ok(latest.map(|(namespace, area)| unknown_state(area, namespace)))
}

/// Its pages leave out the unreadable entries.
struct ReadableRanges(Box<dyn Ranges>);

impl Ranges for ReadableRanges {
    fn scan(&self, space: Space, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Pairs, StorageError> {
        collect_pages(self, space, prefix, after, limit)
    }

    fn scan_page(
        &self,
        space: Space,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<ScanPage, StorageError> {
        let mut page = readable::scan(&*self.0, space, prefix, after, limit)?;
        page.entries.retain(|(_, value)| value != LOST_VALUE);
        Ok(page)
    }
}

/// [`Ranges::scan`] for a view that defines its pages.
pub(super) fn collect_pages(
    ranges: &dyn Ranges,
    space: Space,
    prefix: &[u8],
    after: Option<&[u8]>,
    limit: usize,
) -> Result<Pairs, StorageError> {
    let mut page = ranges.scan_page(space, prefix, after, limit)?;
    let mut entries = page.entries;
    while let Some(after) = page.next.filter(|_| entries.len() < limit) {
        page = ranges.scan_page(space, prefix, Some(&after), limit - entries.len())?;
        entries.extend(page.entries);
    }
    Ok(entries)
}

/// Reads a whole snapshot at a limited rate, and compares it with the digest that the leader computed.
pub struct Reader {
    machine: Arc<Machine>,
    pub snapshot: Arc<Snapshot>,
    pub(super) chunk_bytes: usize,
    after: Bytes,
    digest: u64,
    rate: Arc<SharedRate>,
}

impl Reader {
    pub async fn open(machine: &Arc<Machine>, rate: Arc<SharedRate>) -> Result<Reader, String> {
        Ok(Reader::of(machine, Snapshot::take(machine).await?, rate))
    }

    pub(super) fn of(machine: &Arc<Machine>, snapshot: Snapshot, rate: Arc<SharedRate>) -> Reader {
        let after = Bytes::copy_from_slice(&snapshot.checkpoint.header.namespace.to_be_bytes());
        let chunk_bytes = machine.storage.host.chunk_bytes();
        Reader { machine: machine.clone(), snapshot: Arc::new(snapshot), chunk_bytes, after, digest: 0, rate }
    }

    pub async fn verify(mut self) -> Result<(), String> {
        while self.next().await?.is_some() {}
        Ok(())
    }

    /// Corruption also marks the replica as damaged.
    pub async fn next(&mut self) -> Result<Option<Pairs>, String> {
        let result = self.read().await.inspect_err(|error| self.machine.storage.report_read_error(error));
        result.map_err(|error| describe_damage(&error))
    }

    async fn read(&mut self) -> PageResult<Option<Pairs>> {
        self.rate.wait(&self.machine.storage.host.services).await;
        let (snapshot, after, bytes_max) = (self.snapshot.clone(), self.after.clone(), self.chunk_bytes);
        let (chunk, digest) = self.machine.storage.host.blocking(move || snapshot.chunk(after, bytes_max)).await?;
        self.digest ^= digest;
        match chunk.last() {
            Some((last, _)) => self.after = last.clone(),
            None if self.digest == self.snapshot.checkpoint.header.totals.digest => return Ok(None),
            None => return Err(PageError::Corrupt),
        }
        self.rate.spend(size_of_pairs(&chunk));
        Ok(Some(chunk))
    }
}

pub fn size_of_pairs(pairs: &Pairs) -> u64 {
    pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}
