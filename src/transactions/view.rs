//! Reads all keys of several shards as they were at one moment, from this node's replicas.

use std::sync::Arc;

use bytes::Bytes;
use kv_core::collection::{Collection, PageError, PageResult, PageSource, PagedCollection};
use kv_core::key::Key;

use crate::group::Group;
use crate::raft::storage::Storage;
use crate::state::{CommittedState, StateReader, StoredRecord, describe_damage};

/// It keeps the space of overwritten data in use.
pub struct ShardView {
    storage: Arc<Storage>,
    state: CommittedState,
}

pub enum Value {
    String(Bytes),
    /// One that has only its root.
    Collection(Collection),
    Paged(PagedCollection),
}

pub struct ViewedKey {
    pub name: Bytes,
    pub value: Value,
    pub expires_ms: Option<u64>,
}

pub struct ViewReader {
    storage: Arc<Storage>,
    state: Arc<StateReader>,
}

struct TreePages {
    state: Arc<StateReader>,
    tree: u64,
}

impl PageSource for TreePages {
    fn page(&self, _: &Key, slot: u64) -> PageResult<Option<Bytes>> {
        self.state.page(self.tree, slot)
    }
}

impl ShardView {
    /// The views have everything that the replicas have applied. No replica applies an entry while they are taken.
    pub fn of_all(groups: &[Arc<Group>]) -> Result<Vec<ShardView>, String> {
        let mut replicas = vec![];
        for group in groups {
            let replica = group.replica().filter(|_| !group.is_damaged());
            replicas.push(replica.ok_or_else(|| format!("bucket {} has no healthy replica", group.host.name()))?);
        }
        // Nothing else holds the layers of two shards, and the saves of a node take turns.
        let mut locked = Vec::from_iter(replicas.iter().map(|replica| replica.machine.layers.lock()));
        let views = replicas.iter().zip(&mut locked).map(|(replica, layers)| {
            let state = layers.committed_state().map_err(|error| describe_damage(&error))?;
            Ok(ShardView { storage: replica.storage.clone(), state })
        });
        views.collect()
    }

    pub fn into_reader(self) -> ViewReader {
        ViewReader { storage: self.storage, state: self.state.into_reader().into() }
    }
}

impl ViewReader {
    pub fn bucket(&self) -> &Bytes {
        &self.storage.host.bucket
    }

    /// Leaves out the keys that have expired at `now_ms`. It waits for the disk.
    pub fn keys(&self, now_ms: u64) -> impl Iterator<Item = PageResult<ViewedKey>> {
        let is_expired = move |read: &PageResult<(Bytes, StoredRecord)>| {
            read.as_ref().is_ok_and(|(_, record)| record.is_expired(now_ms))
        };
        let live = self.state.records().filter(move |read| !is_expired(read));
        live.map(|read| read.and_then(|(name, record)| self.open(name, record)))
    }

    fn open(&self, name: Bytes, record: StoredRecord) -> PageResult<ViewedKey> {
        let mut expires_ms = record.expires_ms;
        let value = match (record.tree, record.string_root()) {
            (None, _) => Value::String(record.value),
            (Some(tree), Some(root)) => Value::String(root.read_whole(&|slot| self.state.page(tree, slot))?),
            (Some(tree), None) => {
                let collection = Collection::decode(&record.value, || None)?;
                expires_ms = collection.own_expiry(expires_ms);
                if collection.is_paged() {
                    let pages = Arc::new(TreePages { state: self.state.clone(), tree });
                    Value::Paged(PagedCollection { root: record.value, pages })
                } else {
                    Value::Collection(collection)
                }
            }
        };
        Ok(ViewedKey { name, value, expires_ms })
    }

    /// Marks the replica as damaged if the error shows that, and describes it.
    pub fn report(&self, error: &PageError) -> String {
        self.storage.report_read_error(error);
        format!("bucket {} cannot be read: {}", self.storage.host.name(), describe_damage(error))
    }
}
