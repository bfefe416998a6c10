//! The first load of `kv-server redis`, which sorts the entries of all databases for a [`Load`] of each.

use std::collections::BTreeMap;

use bytes::Bytes;
use kv_cli_runtime::page_file::describe_temporary_error;
use kv_core::collection::{PageError, PageResult};
use kv_core::database::DatabaseZero;
use kv_core::key::Key;
use kv_core::limits::Limits;
use kv_core::version::from_wall_us;
use kv_transactions::load::Load;
use kv_transactions::state::{Loaded, StateBuilder, describe_damage};

use crate::dataset::Found;
use crate::entry::Data;
use crate::sorter::{Sorted, Sorter};

pub struct Target {
    pub partitions: u32,
    pub limits: Limits,
    /// The most that one transaction may write.
    pub page_bytes_max: usize,
    pub memory_bytes: usize,
    pub now_ms: u64,
}

/// An error never names a key, because it is logged.
pub struct Collector {
    target: Target,
    /// Most files have their databases one after another, so the last one is the likeliest.
    builders: Vec<StateBuilder>,
    sorter: Sorter,
}

pub struct Collected {
    /// Those that have keys.
    pub databases: BTreeMap<u32, Loaded>,
    entries: Sorted,
}

impl Collector {
    pub fn new(target: Target) -> Result<Collector, String> {
        let sorter = Sorter::new(target.memory_bytes).map_err(describe_temporary_error)?;
        Ok(Collector { target, builders: vec![], sorter })
    }

    pub fn add(&mut self, key: Key, found: Found) -> Result<(), String> {
        let value = match found {
            Found::Value(value) => value,
            Found::Gone => return Ok(()),
            Found::Skipped(reason) => return Err(reason),
        };
        let Target { partitions, limits, page_bytes_max, now_ms, .. } = &self.target;
        check_limits(&key, &value.data, limits)?;
        let builder = match self.builders.iter().rposition(|builder| *builder.bucket() == key.bucket) {
            Some(index) => &mut self.builders[index],
            None => {
                let database = DatabaseZero::default().database_of(&key.bucket).ok_or("its database is invalid")?;
                // The number serves as the namespace, so that each database's entries are sorted together.
                let version = from_wall_us(now_ms * 1000);
                self.builders.push_mut(StateBuilder::new(key.bucket, *partitions, database.into(), version))
            }
        };
        let sink = &mut |key: &[u8], value: &[u8]| {
            if value.len() > *page_bytes_max {
                return Err(PageError::Unreadable("an element exceeds a quarter of limits.message_bytes_max".into()));
            }
            self.sorter.add(key, value).map_err(|error| PageError::Unreadable(describe_temporary_error(error)))
        };
        let added: PageResult<()> = match &value.data {
            Data::Large(collection) => builder.add_large(&key.name, collection, value.expires_ms, sink),
            _ => value.encode(key.name).and_then(|encoded| builder.add(encoded, sink)),
        };
        added.map_err(|error| describe_damage(&error))
    }

    pub fn finish(self) -> Result<Collected, String> {
        let loaded = self.builders.into_iter().map(|builder| (builder.loaded.namespace as u32, builder.loaded));
        Ok(Collected { databases: loaded.collect(), entries: self.sorter.finish().map_err(describe_temporary_error)? })
    }
}

/// The error goes to the log, so it must not show the key's name.
fn check_limits(key: &Key, data: &Data, limits: &Limits) -> Result<(), String> {
    let bucket = key.bucket.escape_ascii();
    let name_bytes = key.name.len();
    let describe = |reason| format!("a key with a name of {name_bytes} bytes in bucket {bucket}: {reason}");
    let limit = limits.key_bytes_max;
    if name_bytes > limit as usize {
        return Err(describe(format!("limits.key_bytes_max is {limit}")));
    }
    limits.check_key(key).map_err(|failure| describe(failure.to_string()))?;
    let bytes = match data {
        Data::String { bytes, .. } => bytes.len(),
        Data::Collection(contents) => contents.longest_string(),
        Data::Large(_) => 0,
    };
    let limit = limits.value_bytes_max;
    if bytes > limit as usize {
        return Err(describe(format!("a string has {bytes} bytes, and limits.value_bytes_max is {limit}")));
    }
    Ok(())
}

impl Collected {
    /// Call it for each database, in ascending order. It blocks, and asks `is_cancelled` before each entry.
    pub fn store(&mut self, database: u32, load: &Load, is_cancelled: &dyn Fn() -> bool) -> Result<(), String> {
        let namespace = u64::from(database).to_be_bytes();
        let mut previous = Bytes::new();
        let mut next = || {
            let Some(key) = self.entries.next_key().filter(|key| key.starts_with(&namespace)) else { return Ok(None) };
            let key = load.engine_key(key);
            if key == std::mem::replace(&mut previous, key.clone()) {
                return Err(format!("database {database} has the same key twice, which Redis refuses too"));
            }
            if is_cancelled() {
                return Err("the server is stopping".into());
            }
            Ok(Some((key, self.entries.take_value().map_err(describe_temporary_error)?)))
        };
        let mut failure = None;
        let mut entries = std::iter::from_fn(|| next().map_err(|error| failure = Some(error)).ok().flatten());
        load.store(&mut entries).map_err(|error| error.to_string())?;
        failure.map_or(Ok(()), Err)
    }
}
