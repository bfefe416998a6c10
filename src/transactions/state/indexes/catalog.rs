//! The definitions of a shard's indexes. The first shard of a bucket decides them, and the others copy it.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use kv_core::access::{Grants, Need, Right};
use kv_core::collection::{self, PageError, PageResult};
use kv_core::sync::lock;
use kv_core::{allowance, msgpack};
use kv_search::{Entries, Schema, Statistics, Target, VectorCache};
use kv_wire::index::{IndexChange, IndexDefinition};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::stored::{BUILD, CATALOG, DROP, task_key};
use crate::state::{Abort, StoredRecord, Transaction};

/// Clients compare these texts.
pub const UNKNOWN_INDEX: &str = "Unknown Index name";
const EXISTS: &str = "Index already exists";

const INDEXES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1024;
const CATALOG_BYTES_MAX: usize = 1 << 20;

/// What searches keep in memory. It is not replicated.
#[derive(Default)]
pub struct SearchCache {
    catalog: Mutex<Arc<Catalog>>,
    pub vectors: VectorCache,
}

impl SearchCache {
    pub(in crate::state) fn clear(&self) {
        *lock(&self.catalog) = Arc::default();
        self.vectors.clear();
    }

    /// `None` also while the cache lacks the catalog that has this hash.
    pub fn name_of(&self, id: u64, catalog_hash: u64) -> Option<String> {
        let catalog = lock(&self.catalog).clone();
        if catalog.hash != catalog_hash {
            return None;
        }
        catalog.by_id(id).map(|index| index.definition().name.clone())
    }

    pub fn has_index(&self, id: u64) -> bool {
        lock(&self.catalog).by_id(id).is_some()
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Definitions {
    /// The first shard's latest version when it had these.
    pub revision: u64,
    pub list: Vec<IndexDefinition>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredIndex {
    pub id: u64,
    definition: IndexDefinition,
    /// Whether any key has ever been too large for entries.
    pub has_oversized: bool,
    /// Whether its `HNSW` fields have partitions. An index of release 0.1.6 has none.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_partitions: bool,
}

pub struct Index {
    pub(super) stored: StoredIndex,
    pub schema: Schema,
    /// The same in all shards that have this definition.
    pub fingerprint: u64,
}

impl Index {
    pub fn definition(&self) -> &IndexDefinition {
        &self.stored.definition
    }

    pub(super) fn target<'a>(&'a self, cache: &'a SearchCache) -> Target<'a> {
        Target { index: self.stored.id, schema: &self.schema, vectors: &cache.vectors }
    }

    pub(super) fn has_type_of(&self, record: &StoredRecord) -> bool {
        record.root().and_then(|root| collection::kind_of(root)) == Some(self.schema.kind)
    }
}

#[derive(Default)]
pub struct Catalog {
    hash: u64,
    revision: u64,
    pub indexes: Vec<Arc<Index>>,
}

impl Catalog {
    fn decode(hash: u64, encoded: &[u8]) -> Option<Catalog> {
        let (revision, list): (u64, Vec<StoredIndex>) = msgpack::decode(encoded).ok()?;
        let parse = |stored: StoredIndex| {
            let IndexDefinition { name, arguments, .. } = &stored.definition;
            let fingerprint = xxh3_64(&msgpack::encode(&(name, arguments)));
            let mut schema = Schema::parse(arguments).ok()?;
            if stored.has_partitions {
                schema.enable_partitions();
            }
            Some(Arc::new(Index { schema, fingerprint, stored }))
        };
        Some(Catalog { hash, revision, indexes: list.into_iter().map(parse).collect::<Option<_>>()? })
    }

    /// By its name or an alias.
    pub fn find(&self, name: &[u8]) -> Option<Arc<Index>> {
        self.indexes.iter().find(|index| index.definition().names().any(|own| own.as_bytes() == name)).cloned()
    }

    pub(super) fn by_id(&self, id: u64) -> Option<Arc<Index>> {
        self.indexes.iter().find(|index| index.stored.id == id).cloned()
    }
}

/// The definitions in a namespace of a map that no replica has open.
pub fn stored_definitions(
    namespace: u64,
    get: impl FnOnce(&[u8]) -> PageResult<Option<Bytes>>,
) -> PageResult<Option<Vec<IndexDefinition>>> {
    let key = [&crate::state::keys::section(namespace, crate::state::keys::INDEX), CATALOG].concat();
    let Some(value) = get(&key)? else { return Ok(None) };
    super::checksum_of(&key, &value)?;
    let catalog = Catalog::decode(0, &value[size_of::<u64>()..]).ok_or(PageError::Corrupt)?;
    Ok(Some(catalog.indexes.iter().map(|index| index.definition().clone()).collect()))
}

impl Transaction {
    pub fn catalog(&self) -> PageResult<Arc<Catalog>> {
        let hash = self.header.totals.indexes.catalog;
        let cache = self.layers.lock().search.clone();
        let cached = lock(&cache.catalog).clone();
        if hash == cached.hash {
            return Ok(cached);
        } else if hash == 0 {
            return Ok(Arc::default());
        }
        let encoded = self.area(CATALOG).get(b"")?.ok_or(PageError::Missing)?;
        allowance::spend(4 * encoded.len())?;
        let catalog = Arc::new(Catalog::decode(hash, &encoded).ok_or(PageError::Corrupt)?);
        *lock(&cache.catalog) = catalog.clone();
        Ok(catalog)
    }

    pub(in crate::state) fn defines_indexes(&self) -> PageResult<bool> {
        Ok(self.settings.shard.index == 0 && !self.catalog()?.indexes.is_empty())
    }

    pub(in crate::state) fn definitions(&self) -> PageResult<Definitions> {
        // A later leader may have lower versions than those that are not committed.
        self.depend_on_open_batch();
        let list = self.catalog()?.indexes.iter().map(|index| index.definition().clone()).collect();
        Ok(Definitions { revision: self.header.version, list })
    }

    /// With the revision at which this shard got them.
    pub(in crate::state) fn stored_catalog(&self) -> PageResult<Definitions> {
        Ok(Definitions { revision: self.catalog()?.revision, ..self.definitions()? })
    }

    /// The inner error is the Redis reply of a change that had no effect.
    pub fn change_indexes(
        &mut self,
        change: IndexChange,
        grants: Option<&Grants>,
    ) -> Result<Result<(), String>, Abort> {
        self.use_all_slots()?;
        self.check_time()?;
        let mut definitions = self.definitions()?;
        let result = self.edit(&mut definitions.list, change, grants);
        if result.is_ok() {
            self.set_definitions(Definitions { revision: self.next_version(), ..definitions })?;
        }
        Ok(result)
    }

    fn edit(
        &self,
        list: &mut Vec<IndexDefinition>,
        change: IndexChange,
        grants: Option<&Grants>,
    ) -> Result<(), String> {
        let find = |list: &[IndexDefinition], name| list.iter().position(|own| own.names().any(|own| own == name));
        let authorize = |definition: &IndexDefinition| {
            let schema = Schema::parse(&definition.arguments).map_err(|error| format!("ERR {error}"))?;
            self.authorize_index(&schema, grants)
        };
        let remove_alias = |list: &mut [IndexDefinition], alias: &String| {
            let owner = list.iter_mut().find(|own| own.aliases.contains(alias)).ok_or("Alias does not exist")?;
            owner.aliases.retain(|own| own != alias);
            authorize(owner)
        };
        match &change {
            IndexChange::Drop(name) => return authorize(&list.remove(find(list, name).ok_or(UNKNOWN_INDEX)?)),
            IndexChange::DeleteAlias(alias) => return remove_alias(list, alias),
            IndexChange::Replace(new) if let Some(old) = list.iter_mut().find(|old| old.name == new.name) => {
                authorize(old).and(authorize(new))?;
                old.arguments.clone_from(&new.arguments);
            }
            IndexChange::Create(new) | IndexChange::Replace(new) => {
                if new.names().any(|name| find(list, name).is_some()) {
                    return Err(EXISTS.into());
                }
                authorize(list.push_mut(new.clone()))?;
            }
            IndexChange::AddAlias { alias, index, may_exist } => {
                let target = find(list, index).ok_or("Unknown index name")?;
                match find(list, alias) {
                    Some(owner) if *may_exist && list[owner].name != *alias => remove_alias(list, alias)?,
                    Some(_) => return Err("Alias already exists".into()),
                    None => {}
                }
                authorize(&list[target])?;
                list[target].aliases.push(alias.clone());
            }
        }
        self.check_definitions(list).map_err(|reason| format!("ERR {reason}; nothing was changed"))
    }

    fn check_definitions(&self, list: &[IndexDefinition]) -> Result<(), String> {
        let bytes_max = CATALOG_BYTES_MAX.min(self.settings.bytes_max / 8);
        if list.iter().flat_map(IndexDefinition::names).any(|name| !(1..=NAME_BYTES_MAX).contains(&name.len())) {
            Err(format!("the name of an index or alias must have 1 to {NAME_BYTES_MAX} bytes"))
        } else if list.len() > INDEXES_MAX || msgpack::encode(list).len() > bytes_max {
            Err(format!("a bucket is limited to {INDEXES_MAX} indexes and {bytes_max} bytes of definitions"))
        } else {
            Ok(())
        }
    }

    /// Changing an index needs the permissions to read and write all its keys.
    pub fn authorize_index(&self, schema: &Schema, grants: Option<&Grants>) -> Result<(), String> {
        for prefix in &schema.prefixes {
            for need in [Right::Read, Right::Write].map(|right| Need::Key(right, &self.settings.bucket, prefix)) {
                if grants.is_some_and(|grants| !grants.meet(need)) {
                    return Err(format!("NOPERM access denied: the user lacks {need}, which is a prefix of the index"));
                }
            }
        }
        Ok(())
    }

    /// Starts building the new indexes and deleting the former ones, unless the shard has later definitions.
    pub(in crate::state) fn set_definitions(
        &mut self,
        Definitions { revision, list }: Definitions,
    ) -> Result<(), Abort> {
        // A build reads the records of hashes, which are always stored from now on.
        self.require_stored_records()?;
        self.encode_all()?;
        let catalog = self.catalog()?;
        if revision < catalog.revision || catalog.indexes.iter().map(|index| index.definition()).eq(&list) {
            return Ok(());
        }
        self.header.version = self.next_version();
        let mut former = catalog.indexes.clone();
        let mut indexes = vec![];
        for definition in list {
            let is_same = |old: &IndexDefinition| old.name == definition.name && old.arguments == definition.arguments;
            if let Some(kept) = former.iter().position(|old| is_same(old.definition())) {
                indexes.push(StoredIndex { definition, ..former.remove(kept).stored });
                continue;
            }
            self.header.version += 1;
            let has_partitions =
                Schema::parse(&definition.arguments).is_ok_and(|mut schema| schema.enable_partitions());
            indexes.push(StoredIndex { id: self.header.version, definition, has_oversized: false, has_partitions });
            if self.header.totals.keys > 0 {
                self.replace_entry(&task_key(self.header.version, BUILD, b""), None, Some(b""))?;
            }
        }
        for id in former.iter().map(|index| index.stored.id) {
            let bytes = Statistics::read(&mut self.entries(id))?.bytes;
            self.header.totals.bytes = self.header.totals.bytes.saturating_sub(bytes);
            self.replace_entry(&task_key(id, DROP, b""), None, Some(b""))?;
        }
        self.store_catalog(revision, &indexes)
    }

    pub(super) fn note_oversized(&mut self, id: u64) -> Result<(), Abort> {
        let catalog = self.catalog()?;
        let mut indexes = Vec::from_iter(catalog.indexes.iter().map(|index| index.stored.clone()));
        for index in &mut indexes {
            index.has_oversized |= index.id == id;
        }
        self.store_catalog(catalog.revision, &indexes)
    }

    fn store_catalog(&mut self, revision: u64, indexes: &[StoredIndex]) -> Result<(), Abort> {
        let encoded = Bytes::from(msgpack::encode(&(revision, indexes)));
        self.header.totals.indexes.catalog = xxh3_64(&encoded).max(1);
        self.set_entry(CATALOG, Some(&encoded))
    }
}
