//! The settings of all buckets, including what they inherit.

use std::collections::BTreeMap;

use super::{BucketKind, BucketSettings, CollectionMode, Locality, SizeLimit};
use crate::database::DatabaseZero;
use crate::key::DEFAULT_BUCKET;
use crate::shard::{HeldShards, Resharding, Shard, ShardMap, ShardSpec};

/// The buckets that have their own properties, by name.
pub type BucketMap = BTreeMap<String, BucketSettings>;

/// The start of the name of a bucket that has a Riak bucket type.
pub const TYPES: &[u8] = b"types/";

/// `types/TYPE` of the bucket `types/TYPE/NAME`.
pub fn type_of(bucket: &[u8]) -> Option<&[u8]> {
    let length = bucket.strip_prefix(TYPES)?.iter().position(|byte| *byte == b'/')?;
    Some(&bucket[..TYPES.len() + length])
}

/// The configured buckets and the defaults for all others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Buckets {
    configured: BucketMap,
    /// The configured buckets, with what their types add.
    effective: BTreeMap<Vec<u8>, BucketSettings>,
    /// For the other buckets of each configured type.
    by_type: BTreeMap<Vec<u8>, BucketSettings>,
    /// Of the bucket `default`, which has the properties of all Redis databases.
    databases: BucketSettings,
    /// For the databases that will be created on demand.
    unused_database: BucketSettings,
    /// For all remaining buckets.
    inherited: BucketSettings,
    has_transactions: bool,
    has_importer: bool,
    has_shards: bool,
    groups: ShardMap,
    reshardings: BTreeMap<String, Resharding>,
    held: BTreeMap<String, HeldShards>,
}

impl Default for Buckets {
    fn default() -> Buckets {
        Buckets::resolve(BucketMap::new())
    }
}

impl Buckets {
    pub fn resolve(configured: BucketMap) -> Buckets {
        let databases = configured.get(DEFAULT_BUCKET).cloned().unwrap_or_default();
        let inherited = databases.inherited();
        let (mut effective, mut by_type) = (BTreeMap::new(), BTreeMap::new());
        for (name, own) in &configured {
            let name = name.as_bytes();
            let of_type = type_of(name).and_then(|of_type| configured.get(str::from_utf8(of_type).ok()?));
            effective.insert(name.into(), of_type.map_or_else(|| own.clone(), |of_type| with_type(own, of_type)));
            if name.starts_with(TYPES) && type_of(name).is_none() {
                by_type.insert(name.into(), with_type(&inherited, own));
            }
        }
        let has_transactions =
            databases.databases_on_demand > 0 || configured.values().any(|settings| settings.transactions);
        let has_importer = configured.values().any(|settings| settings.importer.is_some());
        Buckets {
            configured,
            effective,
            by_type,
            unused_database: databases.of_new_database(),
            databases,
            inherited,
            has_transactions,
            has_importer,
            has_shards: false,
            groups: ShardMap::new(),
            reshardings: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn with_groups(self, groups: ShardMap) -> Buckets {
        Buckets { has_shards: groups.values().any(|shards| shards.len() > 1), groups, ..self }
    }

    #[must_use]
    pub fn with_reshardings(self, reshardings: BTreeMap<String, Resharding>) -> Buckets {
        Buckets { reshardings, ..self }
    }

    #[must_use]
    pub fn with_held(self, held: BTreeMap<String, HeldShards>) -> Buckets {
        Buckets { held, ..self }
    }

    /// By bucket.
    pub fn held(&self) -> &BTreeMap<String, HeldShards> {
        &self.held
    }

    #[inline]
    pub fn is_held(&self, name: &[u8]) -> bool {
        !self.held.is_empty() && str::from_utf8(name).is_ok_and(|name| self.held.contains_key(name))
    }

    pub fn reshardings(&self) -> &BTreeMap<String, Resharding> {
        &self.reshardings
    }

    pub fn resharding(&self, name: &[u8]) -> Option<&Resharding> {
        self.reshardings.get(str::from_utf8(name).ok()?)
    }

    /// See [`Resharding::other_shards`].
    pub fn other_shards(&self, name: &[u8]) -> &[ShardSpec] {
        self.resharding(name).map_or(&[], Resharding::other_shards)
    }

    #[inline]
    pub fn settings(&self, name: &[u8]) -> &BucketSettings {
        self.effective.get(name).or_else(|| self.by_type.get(type_of(name)?)).unwrap_or_else(|| self.unconfigured(name))
    }

    #[inline]
    fn unconfigured(&self, name: &[u8]) -> &BucketSettings {
        if self.databases.creates_on_demand(name) { &self.unused_database } else { &self.inherited }
    }

    /// Has the properties that apply to all Redis databases.
    #[inline]
    pub fn databases(&self) -> &BucketSettings {
        &self.databases
    }

    #[inline]
    pub fn database_zero(&self) -> DatabaseZero {
        self.databases.database_zero
    }

    /// The number by which Redis clients select the bucket.
    #[inline]
    pub fn database_of(&self, name: &[u8]) -> Option<u32> {
        self.database_zero().database_of(name)
    }

    /// Whether the bucket is a Redis database that is ordinary although nobody has chosen that.
    #[inline]
    pub fn is_strict_database(&self, name: &[u8]) -> bool {
        let bucket = self.settings(name);
        bucket.resp_strict
            && !bucket.transactions
            && !bucket.excludes_transactions()
            && self.database_of(name).is_some()
    }

    /// Whether the bucket is a transactional database that gets its group with its first write.
    pub fn is_unused_database(&self, name: &[u8]) -> bool {
        self.databases.creates_on_demand(name) && !self.effective.contains_key(name)
    }

    /// The bucket's own `max_bytes`, or else the `maxmemory` of the databases.
    pub fn size_limit(&self, name: &[u8]) -> Option<SizeLimit> {
        self.size_limit_with(name, self.settings(name))
    }

    /// [`Buckets::size_limit`] for a caller that has looked up the bucket's settings.
    #[inline]
    pub fn size_limit_with(&self, name: &[u8], bucket: &BucketSettings) -> Option<SizeLimit> {
        if let Some(max_bytes) = bucket.max_bytes {
            return Some(SizeLimit { max_bytes, order: bucket.eviction.into(), is_shared: false });
        }
        self.shared_limit().filter(|_| bucket.transactions && self.database_of(name).is_some())
    }

    #[inline]
    pub fn shared_limit(&self) -> Option<SizeLimit> {
        let max_bytes = self.databases.maxmemory?;
        Some(SizeLimit { max_bytes, order: self.databases.maxmemory_policy.order(), is_shared: true })
    }

    /// Whether `maxmemory` is set and applies to the bucket.
    pub fn shares_limit(&self, name: &[u8]) -> bool {
        self.size_limit(name).is_some_and(|limit| limit.is_shared)
    }

    /// The properties as they were set.
    pub fn configured(&self) -> &BucketMap {
        &self.configured
    }

    #[inline]
    pub fn is_transactional(&self, name: &[u8]) -> bool {
        self.has_transactions && self.settings(name).transactions
    }

    #[inline]
    pub fn groups(&self) -> &ShardMap {
        &self.groups
    }

    /// Empty unless the bucket is transactional. The property `shards` differs while a change is undecided.
    #[inline]
    pub fn shards(&self, name: &[u8]) -> &[ShardSpec] {
        str::from_utf8(name).ok().and_then(|name| self.groups.get(name)).map_or(&[], Vec::as_slice)
    }

    #[inline]
    pub fn shard(&self, name: &[u8], shard: Shard) -> Option<&ShardSpec> {
        let specs = self.shards(name);
        specs.get(usize::from(shard.index)).filter(|_| specs.len() == usize::from(shard.count))
    }

    /// Whether the bucket has several shards.
    #[inline]
    pub fn is_sharded(&self, name: &[u8]) -> bool {
        self.has_shards && self.shards(name).len() > 1
    }

    /// Whether the bucket has `collections = merge`. For the bucket `types/TYPE/NAME`, `types/TYPE` can also set that.
    pub fn merges(&self, name: &[u8]) -> bool {
        self.settings(name).kind() == BucketKind::Merging
    }

    pub fn any_is_sharded(&self) -> bool {
        self.has_shards
    }

    /// The buckets that have `max_bytes` and are not transactional.
    pub fn limited(&self) -> impl Iterator<Item = &[u8]> {
        let limited = self.effective.iter().filter(|(_, bucket)| bucket.max_bytes.is_some() && !bucket.transactions);
        limited.map(|(name, _)| &name[..])
    }

    #[inline]
    pub fn any_has_importer(&self) -> bool {
        self.has_importer
    }
}

/// A bucket type can make its buckets merge, and give them local quorums.
fn with_type(own: &BucketSettings, of_type: &BucketSettings) -> BucketSettings {
    let collections = if of_type.collections == CollectionMode::Merge { of_type.collections } else { own.collections };
    let locality = if of_type.locality == Locality::Zone { of_type.locality } else { own.locality };
    BucketSettings { collections, locality, ..own.clone() }.with_transactions(own.transactions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfigured_databases_are_transactional_and_share_the_limit() {
        let plain = BucketSettings::default();
        let default = BucketSettings { databases_on_demand: 4, maxmemory: Some(9), ..plain.with_transactions(true) };
        let limited = BucketSettings { max_bytes: Some(1), ..plain.with_transactions(true) };
        let configured =
            [("default", default), ("db1", limited), ("db2", plain.clone()), ("jobs", plain.with_transactions(true))];
        let buckets = Buckets::resolve(configured.map(|(name, settings)| (name.into(), settings)).into());
        let names = ["default", "db0", "db1", "db2", "db3", "db03", "db4", "jobs"];
        let matching = |test: fn(&Buckets, &[u8]) -> bool| {
            Vec::from_iter(names.into_iter().filter(|name| test(&buckets, name.as_bytes())))
        };
        assert_eq!(matching(Buckets::is_transactional), ["default", "db1", "db3", "jobs"]);
        assert_eq!(matching(Buckets::is_unused_database), ["db3"]);
        assert_eq!(matching(Buckets::shares_limit), ["default", "db3"]);
    }

    #[test]
    fn only_a_database_that_is_ordinary_by_default_is_strict() {
        let plain = BucketSettings::default();
        let chosen = BucketSettings { resp_strict: false, ..plain.clone() };
        let merging = BucketSettings { collections: CollectionMode::Merge, ..plain.clone() };
        let strict = |default: &BucketSettings| {
            let configured = [("default", default), ("db1", &chosen), ("db2", &merging), ("carts", &plain)];
            let buckets = Buckets::resolve(configured.map(|(name, settings)| (name.into(), settings.clone())).into());
            let names = ["default", "db0", "db1", "db2", "db3", "carts"];
            Vec::from_iter(names.into_iter().filter(|name| buckets.is_strict_database(name.as_bytes())))
        };
        assert_eq!(strict(&plain), ["default", "db3"]);
        assert!(strict(&chosen).is_empty());
        assert!(strict(&BucketSettings::of_new_cluster()).is_empty());
    }

    #[test]
    fn buckets_inherit_from_the_default_and_from_their_type() {
        let plain = BucketSettings::default();
        let local = BucketSettings { locality: Locality::Zone, collections: CollectionMode::Merge, ..plain.clone() };
        let limited = BucketSettings { max_bytes: Some(1), ..local.clone() };
        let names = ["default", "own", "types/t", "types/t/own", "types/t/ordered"];
        let own = |name: &str| plain.with_transactions(name.ends_with("ordered"));
        for (parent, heirs, others) in [
            ("default", ["other", "types/u/other"], ["own", "types/t/own"]),
            ("types/t", ["types/t/other", "types/t/own"], ["other", "types/t/ordered"]),
        ] {
            let mut configured = BucketMap::from(names.map(|name| (name.into(), own(name))));
            configured.insert(parent.into(), limited.clone());
            let buckets = Buckets::resolve(configured);
            let settings = |name: &str| buckets.settings(name.as_bytes()).clone();
            assert_eq!(settings(parent), limited);
            assert_eq!((heirs.map(settings), others.map(settings)), ([local.clone(), local.clone()], others.map(own)));
        }
    }
}
