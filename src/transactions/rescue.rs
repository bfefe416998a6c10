//! Reads the shards of a stopped node, without their identities and without Raft.
//!
//! The keys of a replica start with its group and its incarnation, so a scan finds all replicas. The state of each is
//! its map with the log replayed on it, committed or not. The header of that state has the number of keys
//! and their digest, which show whether anything is lost or outdated.

mod replay;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kv_core::collection::PageResult;
use kv_core::database::DatabaseZero;
use kv_core::group::GroupSpec;
use kv_core::id::Epoch;
use kv_node::groups::BackupSource;
use kv_node::store::pages::page_error;
use kv_node::store::readable;
use kv_storage::fjall::rescue::DamagedDatabase;
use kv_storage::{Ranges, Space, StorageError};
use kv_wire::index::IndexDefinition;

use self::replay::{State, StoredReplica};
use crate::backup::{LostKeys, ObjectReader};
use crate::raft::storage::{PREFIX, SPACES};
use crate::state::describe_damage;

/// The numbers that follow `prefix` in the readable keys of groups, in order.
pub(crate) fn numbers_after(ranges: &dyn Ranges, prefix: &[u8]) -> Result<Vec<u64>, StorageError> {
    let mut numbers = BTreeSet::new();
    for space in SPACES.into_iter().filter(|space| space.may_have(prefix)) {
        numbers.extend(numbers_in(ranges, space, prefix)?);
    }
    Ok(numbers.into_iter().collect())
}

fn numbers_in(ranges: &dyn Ranges, space: Space, prefix: &[u8]) -> Result<Vec<u64>, StorageError> {
    let mut numbers = vec![];
    let mut after = None;
    loop {
        let page = readable::scan(ranges, space, prefix, after.as_deref(), 1)?;
        let number = page.entries.first().and_then(|(key, _)| key[prefix.len()..].first_chunk().copied());
        let number = number.map(u64::from_be_bytes);
        numbers.extend(number);
        after = match number {
            Some(number) => number.checked_add(1).map(|next| [prefix, &next.to_be_bytes()].concat().into()),
            None => page.next,
        };
        if after.is_none() {
            return Ok(numbers);
        }
    }
}

/// The IDs of the groups that have any record.
pub fn stored_groups(database: &DamagedDatabase) -> Result<Vec<u64>, StorageError> {
    numbers_after(database, PREFIX)
}

/// Finds the Redis databases that these groups belong to. An ID is the hash of the bucket's name and of the epoch in
/// which it became transactional, plus the number of the shard.
pub fn guess_buckets(groups: &[u64]) -> BTreeMap<u64, String> {
    const DATABASES: u32 = 256;
    const EPOCHS: u64 = 1024;
    const SHARDS: u64 = 1 << 14;
    let mut buckets = BTreeMap::new();
    let mut names = Vec::from_iter((0..DATABASES).map(|database| DatabaseZero::Db0.bucket_of(database)));
    names.push(DatabaseZero::Default.bucket().into());
    for counter in 0..EPOCHS {
        if buckets.len() == groups.len() {
            break;
        }
        for name in &names {
            let first = GroupSpec::new(name, Epoch { generation: 0, counter }).id;
            let shards = groups.iter().filter(|group| (first..first + SHARDS).contains(*group));
            buckets.extend(shards.map(|group| (*group, name.clone())));
        }
    }
    buckets
}

/// The latest state of one group on this disk.
pub struct RescuedShard {
    state: State,
    group: u64,
}

impl RescuedShard {
    /// Reads all records of the group. `None` if it has no replica.
    pub fn open(database: &DamagedDatabase, group: u64) -> Result<Option<RescuedShard>, String> {
        let open = || -> PageResult<_> {
            let prefix = [PREFIX, &group.to_be_bytes()].concat();
            let mut states = vec![];
            for incarnation in numbers_after(database, &prefix).map_err(page_error)? {
                let prefix = [&prefix[..], &incarnation.to_be_bytes()].concat();
                states.push(StoredReplica { database, prefix }.latest_state()?);
            }
            // A replica that replaces a damaged one may have none of its keys yet.
            let has_several = states.iter().filter(|state| state.keys > 0).count() > 1;
            let rank = |state: &State| (state.snapshot.checkpoint.header.version, state.doubt.is_none());
            let has_doubt = states.iter().any(|state| state.doubt.is_some());
            let Some(mut state) = states.into_iter().max_by_key(rank) else { return Ok(None) };
            if has_several || has_doubt {
                state.doubt.get_or_insert("the store has several replicas of it, and only the latest was read".into());
            }
            Ok(Some(RescuedShard { state, group }))
        };
        open().map_err(|error| describe_damage(&error))
    }

    /// Why keys may be missing or outdated. `None` if the records are known to be the latest.
    pub fn doubt(&self) -> Option<&str> {
        self.state.doubt.as_deref()
    }

    pub fn is_empty(&self) -> bool {
        self.state.keys == 0
    }

    /// Whether it has stopped serving its bucket, or has not begun to.
    pub fn is_closed(&self) -> bool {
        self.state.snapshot.checkpoint.header.is_closed
    }

    /// `None` if the definitions are lost.
    pub fn indexes(&self) -> Option<Vec<IndexDefinition>> {
        let snapshot = &self.state.snapshot;
        match snapshot.index_definitions().ok()? {
            None if snapshot.checkpoint.header.totals.indexes.is_unused() => Some(vec![]),
            definitions => definitions,
        }
    }

    /// `shards` is the number of shards that are read together.
    pub fn into_source(self, bucket: Bytes, shards: usize) -> impl BackupSource {
        ObjectReader::offline(self.state.snapshot, bucket, self.group, shards, LostKeys::List)
    }
}
