//! Opens the LSM tree of each [`Space`]. Fjall only creates them, and names them in a tree of its own.

use std::path::Path;
use std::sync::{Arc, Mutex};

use ::fjall::{Database, Error};
use lsm_tree::compaction::filter::Factory;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, MemtableId, SeqNo, SequenceNumberCounter,
};

use super::{descriptors, layout, manifest, reading_failed};
use crate::file_lock::LockedFile;
use crate::{Space, StorageError, disk};

/// The directory of the tree in which fjall lists the others.
pub(super) const FJALL_KEYSPACE: u16 = 0;
/// In that tree, it precedes the number of a keyspace. The value is the name.
const NAME_PREFIX: &[u8] = b"n";

pub(super) struct Keyspace {
    /// The number of its directory.
    pub id: u16,
    /// Its own memtables stay empty.
    pub tree: AnyTree,
    /// The memtables with lower IDs are in the tables. Held while a flush adds its tables.
    pub flushed_below: Mutex<MemtableId>,
}

impl Keyspace {
    pub fn new(id: u16, tree: AnyTree) -> Keyspace {
        Keyspace { id, tree, flushed_below: Mutex::default() }
    }

    pub fn path(&self) -> &Path {
        &self.tree.tree_config().path
    }
}

pub(super) struct Keyspaces {
    /// In the order of [`Space::ALL`].
    pub all: [Keyspace; Space::ALL.len()],
    pub cache: Arc<Cache>,
    /// Numbers the batches, and the changes of the trees.
    pub seqno: SequenceNumberCounter,
    /// Exceeds the numbers of all that are complete.
    pub visible_seqno: SequenceNumberCounter,
    _lock: LockedFile,
}

/// Creates the database unless it exists, and those of `spaces` that it lacks. The database must not be locked.
pub(super) fn create(path: &Path, spaces: &[Space]) -> Result<(), StorageError> {
    let failed = |error| match error {
        Error::Locked => StorageError::Held { path: path.into(), pid: None },
        Error::Io(error) => reading_failed(path, error.into()),
        Error::Storage(error) => reading_failed(path, error),
        other => StorageError::corrupt(path, other.to_string()),
    };
    // Without workers, it flushes nothing of what it recovers.
    let database = Database::builder(path).worker_threads_unchecked(0).open().map_err(failed)?;
    for space in spaces {
        database.keyspace(layout::name(*space), layout::fjall_options).map_err(failed)?;
    }
    // Fjall does not fsync the directory entry of a new keyspace.
    disk::sync_directory(&path.join(manifest::TREES)).map_err(|error| StorageError::io(path, error))
}

impl Keyspaces {
    /// The manifests must have been verified.
    pub fn open(
        path: &Path,
        lock: LockedFile,
        cache_bytes: u64,
        compaction_filter: Arc<dyn Factory>,
    ) -> Result<Keyspaces, StorageError> {
        let cache = Arc::new(Cache::with_capacity_bytes(cache_bytes));
        let files = Arc::new(DescriptorTable::new(descriptors::for_tables()));
        let seqno = SequenceNumberCounter::default();
        let visible_seqno = SequenceNumberCounter::default();
        let missing = |name: &str| StorageError::corrupt(path, format!("its key space {name:?} is missing"));
        let open = |id: u16, name: &str| {
            let folder = manifest::tree_path(path, id);
            // Opening would create an empty tree.
            if !folder.try_exists().map_err(|error| StorageError::io(&folder, error))? {
                return Err(missing(name));
            }
            let config = Config::new(&folder, seqno.clone(), visible_seqno.clone())
                .use_cache(cache.clone())
                .use_descriptor_table(Some(files.clone()))
                .with_compaction_filter_factory(Some(compaction_filter.clone()));
            let tree = layout::configure(config).open().map_err(|error| reading_failed(path, error))?;
            seqno.fetch_max(tree.get_highest_persisted_seqno().map_or(0, |highest| highest + 1));
            Ok(Keyspace::new(id, tree))
        };
        let own = open(FJALL_KEYSPACE, "of fjall")?;
        let names: Result<Vec<_>, _> = own.tree.prefix(NAME_PREFIX, SeqNo::MAX, None).map(Guard::into_inner).collect();
        let names = names.map_err(|error| reading_failed(path, error))?;
        let mut all = vec![];
        for name in Space::ALL.map(layout::name) {
            let key = names.iter().find(|(_, stored)| **stored == *name.as_bytes()).map(|(key, _)| key);
            let id = key.and_then(|key| key.last_chunk()).ok_or_else(|| missing(name))?;
            all.push(open(u16::from_be_bytes(*id), name)?);
        }
        let Ok(all) = all.try_into() else { unreachable!("there is one for each space") };
        Ok(Keyspaces { all, cache, seqno, visible_seqno, _lock: lock })
    }
}
