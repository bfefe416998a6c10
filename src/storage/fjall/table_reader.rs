//! Looks up a key in one table, optionally without waiting for the disk.
//!
//! `lsm-tree`'s own lookup always waits, so an event loop could not use it even for data that is in the page cache. It
//! also caches every data block. With more data than cache, those evict the filters and indexes and are rarely used
//! again.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::ops::Deref;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use kv_core::sync::lock;
use lsm_tree::coding::Decode;
use lsm_tree::table::block::{BlockType, Header};
use lsm_tree::table::filter::block::FilterBlock;
use lsm_tree::table::{Block, BlockHandle, DataBlock, IndexBlock};
use lsm_tree::{AbstractTree, AnyTree, SeqNo, Slice};
use lsm_tree::{CompressionType, DescriptorTable, Error, GlobalTableId, InternalValue, Result, Table};
use rustix::io::Errno;

use super::{is_corruption, outline};

const ADMISSION_INTERVAL: u32 = 8;
/// A larger block has little besides one large record, which the caller caches itself.
const ADMITTED_BYTES_MAX: usize = 8 << 10;
/// Only a data block that ends with a large value exceeds this size.
pub(super) const LARGE_BLOCK_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadMode {
    Blocking,
    /// Blocks, and keeps the data out of the block cache.
    Scan,
    /// Fails with [`would_block`] unless the blocks are in memory.
    NonBlocking,
    /// Fails with [`io::ErrorKind::FileTooLarge`] instead of decoding a large data block.
    Prefetch {
        may_wait: bool,
    },
}

impl ReadMode {
    pub fn may_wait(self) -> bool {
        matches!(self, ReadMode::Blocking | ReadMode::Scan | ReadMode::Prefetch { may_wait: true })
    }
}

/// Whether a block that is read enters the block cache.
#[derive(Clone, Copy)]
pub(super) enum Admission {
    Always,
    /// One in [`ADMISSION_INTERVAL`] does, so mostly the popular ones do.
    Sampled {
        bytes_max: usize,
    },
    Never,
}

pub(super) fn would_block() -> Error {
    Error::Io(io::ErrorKind::WouldBlock.into())
}

pub(super) fn is_eio(error: &Error) -> bool {
    matches!(error, Error::Io(error) if Errno::from_io_error(error) == Some(Errno::IO))
}

pub(super) struct TableReader {
    table: Table,
    id: GlobalTableId,
    files: Option<Arc<DescriptorTable>>,
    /// The top-level indexes of the filter and of the data. `lsm-tree` does not share its own copies.
    filter_index: OnceLock<IndexBlock>,
    data_index: OnceLock<IndexBlock>,
    uncompressed_bytes: OnceLock<Option<u64>>,
    loads: AtomicU32,
    pub is_preloaded: AtomicBool,
    /// Makes `EIO` count as corruption, so that a rebuild or a backup continues after such a block.
    pub has_bad_sector: AtomicBool,
    /// A block that could not be read, and since when.
    failed_read: Mutex<Option<(BlockHandle, BlockType, Instant)>>,
}

impl Deref for TableReader {
    type Target = Table;

    fn deref(&self) -> &Table {
        &self.table
    }
}

impl TableReader {
    pub fn new(tree: &AnyTree, table: Table) -> TableReader {
        let (id, files) = ((tree.id(), table.id()).into(), tree.tree_config().descriptor_table.clone());
        let (filter_index, data_index, loads, is_preloaded) = Default::default();
        TableReader {
            table,
            id,
            files,
            filter_index,
            data_index,
            loads,
            is_preloaded,
            uncompressed_bytes: OnceLock::new(),
            has_bad_sector: AtomicBool::new(false),
            failed_read: Mutex::default(),
        }
    }

    /// The memory of the filters and indexes that are not in the block cache.
    pub fn pinned_bytes(&self) -> u64 {
        let own = [&self.filter_index, &self.data_index].map(|index| index.get().map_or(0, |index| index.inner.size()));
        (self.pinned_filter_size() + self.pinned_block_index_size() + own.iter().sum::<usize>()) as u64
    }

    /// The size of the data blocks, which `lsm-tree` stores but does not load. `None` if it cannot be read.
    pub fn uncompressed_bytes(&self) -> Option<u64> {
        *self.uncompressed_bytes.get_or_init(|| {
            let block = self.read(self.regions.metadata, BlockType::Meta, ReadMode::Blocking).ok()?;
            let entry = DataBlock::new(block).point_read(b"user_data_size", SeqNo::MAX)?;
            entry.value.first_chunk().copied().map(u64::from_le_bytes)
        })
    }

    /// The size of the filter and of the index, where they are partitioned.
    pub fn partition_bytes(&self) -> u64 {
        let regions = [self.regions.filter_tli.and(self.regions.filter), self.regions.index];
        regions.into_iter().flatten().map(|region| u64::from(region.size())).sum()
    }

    /// Reads those partitions into the block cache, while `may_continue` allows another.
    pub fn preload(&self, mut may_continue: impl FnMut() -> bool) -> Result<()> {
        let tops = [
            (&self.filter_index, self.regions.filter_tli, BlockType::Filter),
            (&self.data_index, self.regions.index.and(Some(self.regions.tli)), BlockType::Index),
        ];
        for (cell, top, kind) in tops {
            let Some(top) = top else { continue };
            for entry in self.pinned(cell, top, ReadMode::Blocking)?.iter().take_while(|_| may_continue()) {
                self.load(BlockHandle::new(entry.offset, entry.size), kind, ReadMode::Blocking)?;
            }
        }
        Ok(())
    }

    /// The newest version of the key, whose Bloom filter hash is `hash`.
    pub fn find(&self, key: &[u8], hash: u64, mode: ReadMode) -> Result<Option<InternalValue>> {
        match self.may_contain(key, hash, mode) {
            Ok(false) => return Ok(None),
            // A scan must return every key whose data block is intact, even if the filter is damaged.
            Err(error) if mode != ReadMode::Scan || !is_corruption(&error) => return Err(error),
            Ok(true) | Err(_) => {}
        }
        let index = self.index_after(key, SeqNo::MAX, mode)?;
        let Some(handle) = index.and_then(|index| search(&index, key, SeqNo::MAX)) else { return Ok(None) };
        let admission = match mode.may_wait() {
            true if mode == ReadMode::Scan => Admission::Never,
            true => Admission::Always,
            false => Admission::Sampled { bytes_max: ADMITTED_BYTES_MAX },
        };
        let block = self.data_block(handle, mode, admission)?;
        Ok(block.point_read(key, SeqNo::MAX).map(|entry| detach(entry, &block)))
    }

    /// The part of the index that lists the first block to end after this version of the key.
    pub fn index_after(&self, key: &[u8], seqno: SeqNo, mode: ReadMode) -> Result<Option<Cow<'_, IndexBlock>>> {
        let load = |handle| Ok(Cow::Owned(IndexBlock::new(self.load(handle, BlockType::Index, mode)?)));
        let top = self.top_index(mode)?;
        if self.regions.index.is_some() { search(&top, key, seqno).map(load).transpose() } else { Ok(Some(top)) }
    }

    pub fn top_index(&self, mode: ReadMode) -> Result<Cow<'_, IndexBlock>> {
        Ok(match self.data_index.get().is_some() || self.pinned_block_index_size() > 0 {
            true => Cow::Borrowed(self.pinned(&self.data_index, self.regions.tli, mode)?),
            false => Cow::Owned(IndexBlock::new(self.load(self.regions.tli, BlockType::Index, mode)?)),
        })
    }

    pub fn block_or_outline(&self, handle: BlockHandle, admission: Admission) -> Result<DataBlock> {
        if let Some(outline) = self.cache.get_block(self.id, outline::offset(handle)) {
            return Ok(DataBlock::new(outline));
        }
        let block = self.data_block(handle, ReadMode::Scan, admission)?;
        if block.inner.size() <= LARGE_BLOCK_BYTES {
            return Ok(block);
        }
        let outline = outline::of(&block)?;
        self.cache.insert_block(self.id, outline::offset(handle), outline.clone());
        Ok(DataBlock::new(outline))
    }

    fn data_block(&self, handle: BlockHandle, mode: ReadMode, admission: Admission) -> Result<DataBlock> {
        self.load_with(handle, BlockType::Data, mode, admission).map(DataBlock::new)
    }

    fn may_contain(&self, key: &[u8], hash: u64, mode: ReadMode) -> Result<bool> {
        if let Some(filter) = &self.pinned_filter_block {
            return filter.maybe_contains_hash(hash);
        }
        let handle = match self.regions.filter_tli {
            Some(index) => search(self.pinned(&self.filter_index, index, mode)?, key, SeqNo::MAX),
            None => self.regions.filter,
        };
        let Some(handle) = handle else { return Ok(true) };
        FilterBlock::new(self.load(handle, BlockType::Filter, mode)?).maybe_contains_hash(hash)
    }

    fn pinned<'a>(&self, cell: &'a OnceLock<IndexBlock>, at: BlockHandle, mode: ReadMode) -> Result<&'a IndexBlock> {
        match cell.get() {
            Some(index) => Ok(index),
            None => self.read(at, BlockType::Index, mode).map(|block| cell.get_or_init(|| IndexBlock::new(block))),
        }
    }

    fn load(&self, handle: BlockHandle, kind: BlockType, mode: ReadMode) -> Result<Block> {
        self.load_with(handle, kind, mode, Admission::Always)
    }

    /// Reads a block through the block cache.
    fn load_with(&self, handle: BlockHandle, kind: BlockType, mode: ReadMode, admission: Admission) -> Result<Block> {
        if let Some(block) = self.cache.get_block(self.id, handle.offset()) {
            return Ok(block);
        }
        let block = self.read(handle, kind, mode)?;
        let is_admitted = match admission {
            Admission::Always => true,
            Admission::Sampled { bytes_max } => {
                block.size() <= bytes_max && self.loads.fetch_add(1, Relaxed).is_multiple_of(ADMISSION_INTERVAL)
            }
            Admission::Never => false,
        };
        if is_admitted {
            self.cache.insert_block(self.id, handle.offset(), block.clone());
        }
        Ok(block)
    }

    /// Returns the error of a block that is still unreadable, and the time since its first failure.
    pub fn repeat_failed_read(&self) -> Option<(Error, Duration)> {
        let (handle, kind, since) = (*lock(&self.failed_read))?;
        let error = self.read_file(handle, kind, ReadMode::Blocking).err();
        if error.is_none() {
            *lock(&self.failed_read) = None;
        }
        Some((error?, since.elapsed()))
    }

    fn read(&self, handle: BlockHandle, kind: BlockType, mode: ReadMode) -> Result<Block> {
        let block = self.read_file(handle, kind, mode);
        if block.is_err() && matches!(mode, ReadMode::Blocking | ReadMode::Scan) {
            lock(&self.failed_read).get_or_insert((handle, kind, Instant::now()));
        }
        match block {
            Err(error) if is_eio(&error) && self.has_bad_sector.load(Relaxed) => {
                Err(Error::Io(io::Error::new(io::ErrorKind::InvalidData, "a block keeps returning I/O errors")))
            }
            block => block,
        }
    }

    fn read_file(&self, handle: BlockHandle, kind: BlockType, mode: ReadMode) -> Result<Block> {
        let compression = match kind {
            BlockType::Data => self.metadata.data_block_compression,
            BlockType::Index => self.metadata.index_block_compression,
            _ => CompressionType::None,
        };
        let file = self.file(mode)?;
        let block = match mode {
            ReadMode::Prefetch { may_wait } if kind == BlockType::Data => {
                Block::from_reader(&mut &read_small_block(&file, handle, may_wait)?[..], compression)?
            }
            _ if mode.may_wait() => Block::from_file(&file, handle, compression)?,
            _ => {
                Block::from_reader(&mut &read_from_page_cache(&file, handle).ok_or_else(would_block)?[..], compression)?
            }
        };
        if block.header.block_type == kind { Ok(block) } else { Err(Error::InvalidHeader("block of another type")) }
    }

    /// Scans and blocking reads share `lsm-tree`'s descriptor. Event loops get one without readahead, which the kernel
    /// would start whenever a missing page follows a cached one. `lsm-tree` caches it as that of a blob file: KV has
    /// none.
    fn file(&self, mode: ReadMode) -> io::Result<Arc<File>> {
        let cached = self.files.as_ref().and_then(|files| match mode.may_wait() {
            true => files.access_for_table(&self.id),
            false => files.access_for_blob_file(&self.id),
        });
        if let Some(file) = cached {
            return Ok(file);
        }
        let file = Arc::new(File::open(&*self.path)?);
        if !mode.may_wait() {
            let _ = rustix::fs::fadvise(&*file, 0, None, rustix::fs::Advice::Random);
        }
        self.files.iter().for_each(|files| match mode.may_wait() {
            true => files.insert_for_table(self.id, file.clone()),
            false => files.insert_for_blob_file(self.id, file.clone()),
        });
        Ok(file)
    }
}

impl Drop for TableReader {
    fn drop(&mut self) {
        self.files.iter().for_each(|files| files.remove_for_blob_file(&self.id));
    }
}

/// Copies a small value out of a large block. As a slice, it would keep all of that in memory.
fn detach(mut entry: InternalValue, block: &DataBlock) -> InternalValue {
    if block.inner.size() > LARGE_BLOCK_BYTES.max(2 * entry.value.len()) {
        entry.value = Slice::new(&entry.value);
    }
    entry
}

/// Returns the stored form of a block, unless it is large. If it `may_wait`, a large one still enters the page cache.
fn read_small_block(file: &File, handle: BlockHandle, may_wait: bool) -> Result<Vec<u8>> {
    let size = handle.size() as usize;
    let mut bytes = vec![];
    if may_wait {
        for start in (0..size).step_by(LARGE_BLOCK_BYTES) {
            bytes.resize(LARGE_BLOCK_BYTES.min(size - start), 0);
            file.read_exact_at(&mut bytes, *handle.offset() + start as u64)?;
        }
    } else if size <= LARGE_BLOCK_BYTES {
        bytes = read_from_page_cache(file, handle).ok_or_else(would_block)?;
    }
    if size > LARGE_BLOCK_BYTES
        || Header::decode_from(&mut &bytes[..])?.uncompressed_length as usize > LARGE_BLOCK_BYTES
    {
        return Err(Error::Io(io::ErrorKind::FileTooLarge.into()));
    }
    Ok(bytes)
}

/// The first block that ends after this version of the key. With `SeqNo::MAX`, it has the key's newest version, if any.
fn search(index: &IndexBlock, key: &[u8], seqno: SeqNo) -> Option<BlockHandle> {
    let mut entries = index.iter();
    entries.seek(key, seqno).then(|| entries.next())?.map(|entry| BlockHandle::new(entry.offset, entry.size))
}

/// `None` if a part of the block is not cached, in which case the kernel starts reading it, or if the file system
/// cannot tell.
fn read_from_page_cache(file: &File, handle: BlockHandle) -> Option<Vec<u8>> {
    use rustix::io::{ReadWriteFlags, preadv2};
    let mut bytes = vec![0; handle.size() as usize];
    let length = preadv2(file, &mut [io::IoSliceMut::new(&mut bytes)], *handle.offset(), ReadWriteFlags::NOWAIT);
    (length == Ok(bytes.len())).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use ::fjall::config::PinningPolicy;
    use ::fjall::{Database, KeyspaceCreateOptions};

    use super::super::keyspaces::Keyspace;
    use super::super::layout;
    use super::super::table_scan::{SliceRange, TableScan};
    use super::super::tests::{flush, open};
    use super::super::tree_view::TreeView;
    use super::*;
    use crate::{Batch, Engine, Space};

    fn view_of(space: &::fjall::Keyspace) -> TreeView {
        TreeView::new(&Keyspace::new(1, space.tree.clone()), 0)
    }

    fn check_scans(table: &TableReader) {
        let key = |key: u32| ::fjall::Slice::from(key.to_be_bytes());
        let parts = |entry: Result<InternalValue>| entry.map(|it| (it.is_tombstone(), it.key, it.value)).unwrap();
        let check = |range: SliceRange| {
            assert!(
                TableScan::new(table, range.clone()).map(parts).eq(table.range(range.clone()).map(parts)),
                "{range:?}"
            );
        };
        check((Unbounded, Unbounded));
        for start in (0..5).chain(640..760).chain((760..15_990).step_by(97)).chain(15_990..16_002) {
            check((Included(key(start)), Excluded(key(start + 50))));
            check((Excluded(key(start)), Included(key(start + 50))));
        }
    }

    #[test]
    fn lookups_and_scans_agree_with_fjall_in_every_kind_of_table() {
        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).cache_size(0).open().unwrap();
        let unpinned = || KeyspaceCreateOptions::default().index_block_pinning_policy(PinningPolicy::all(false));
        for (number, options) in
            [layout::fjall_options, KeyspaceCreateOptions::default, unpinned].into_iter().enumerate()
        {
            let space = database.keyspace(&number.to_string(), options).unwrap();
            // The snapshot keeps the versions of one key, which then span several blocks.
            let _snapshot = database.snapshot();
            (0..8000u32).for_each(|key| space.insert((2 * key).to_be_bytes(), format!("{key:200}")).unwrap());
            (0..50).for_each(|version| space.insert(700u32.to_be_bytes(), [version; 1000]).unwrap());
            (0..500u32).for_each(|key| space.remove((6 * key).to_be_bytes()).unwrap());
            space.rotate_memtable_and_wait().unwrap();
            for _ in 0..2 {
                let view = view_of(&space);
                for key in (0..16_020u32).step_by(7).map(u32::to_be_bytes) {
                    let expected = space.get(key).unwrap().map(Into::into);
                    match view.get(&key, SeqNo::MAX, ReadMode::NonBlocking) {
                        Err(Error::Io(error)) => assert_eq!(error.kind(), io::ErrorKind::WouldBlock),
                        found => assert_eq!(found.unwrap(), expected),
                    }
                    assert_eq!(view.get(&key, SeqNo::MAX, ReadMode::Blocking).unwrap(), expected);
                }
                view.tables.iter().for_each(|table| check_scans(table));
                space.major_compact().unwrap();
            }
        }
    }

    #[test]
    fn a_key_that_is_only_on_the_disk_needs_a_blocking_read() {
        let dir = tempfile::tempdir().unwrap();
        let (engine, mut batch) = (open(dir.path()), Batch::default());
        (0..=u8::MAX).for_each(|key| batch.put(Space::Objects, vec![key], vec![key; 5000]));
        engine.apply(batch).unwrap();
        flush(&engine, Space::Objects);
        let file = engine
            .store
            .view
            .load()
            .tree(Space::Objects)
            .tables
            .iter()
            .next()
            .unwrap()
            .file(ReadMode::Blocking)
            .unwrap();
        // A fast disk may complete a read before the system call that has started it returns.
        let is_refused = |key: &u8| {
            rustix::fs::fadvise(&*file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
            engine.try_get(Space::Objects, &[*key]).is_none()
        };
        let key = (0..=u8::MAX).find(is_refused).unwrap();
        assert!(engine.has_slow_reads());
        let value = Some(vec![key; 5000].into());
        assert_eq!(engine.get(Space::Objects, &[key]).unwrap(), value);
        assert_eq!(engine.try_get(Space::Objects, &[key]), Some(value));
    }

    #[test]
    fn a_nonblocking_read_starts_no_readahead_and_leaves_no_descriptor() {
        use lsm_tree::table::BlockOffset;
        use nix::sys::resource::{UsageWho, getrusage};

        let dir = tempfile::tempdir().unwrap();
        let database = Database::builder(dir.path()).open().unwrap();
        let space = database.keyspace("objects", KeyspaceCreateOptions::default).unwrap();
        space.insert("key", vec![1; 4 << 20]).unwrap();
        space.rotate_memtable_and_wait().unwrap();
        let view = view_of(&space);
        let file = view.tables.iter().next().unwrap().file(ReadMode::NonBlocking).unwrap();
        rustix::fs::fadvise(&*file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        let read = |offset| {
            let bytes_read = || getrusage(UsageWho::RUSAGE_THREAD).unwrap().block_reads() * 512;
            let before = bytes_read();
            read_from_page_cache(&file, BlockHandle::new(BlockOffset(offset), 64 << 10));
            bytes_read() - before
        };
        // The first call may also read this test's code from the disk.
        read(2 << 20);
        assert!(read(0) <= 64 << 10);
        drop(view);
        assert_eq!(Arc::strong_count(&file), 1);
    }
}
