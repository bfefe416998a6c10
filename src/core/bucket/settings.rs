//! The table of bucket properties, and the rules between them.

use serde::Serialize;

use super::databases::{DatabaseCount, EventClasses, MemoryPolicy};
use super::property::Applies::{Always, IgnoredWithTransactions, WithTransactions, WithoutTransactions};
use super::values::{ByteLimit, ImporterId, PropertyValue, Replicas, ShardCount, ZoneName};
use super::{BlindWrite, CollectionMode, Conflict, Eviction, Locality, OnSiblings, Property, QuorumSize};
use crate::database::{DATABASES_MAX, DatabaseZero};

/// A row has the help text, name, type and default, and then the fields of [`Property`] that differ from the usual.
macro_rules! properties {
    ($($(#[doc = $help:literal])+ $name:ident: $type:ty = $default:expr $(, $field:ident: $value:expr)*;)*) => {
        /// All properties of a bucket. The serialized form is the JSON that users see.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize)]
        pub struct BucketSettings {
            $($(#[doc = $help])+ pub $name: $type,)*
        }

        impl Default for BucketSettings {
            fn default() -> Self {
                BucketSettings { $($name: $default,)* }
            }
        }

        pub static PROPERTIES: &[Property] = &[$(Property {
            $($field: $value,)*
            ..Property {
                name: stringify!($name),
                expected: <$type as PropertyValue>::EXPECTED,
                since: 1,
                is_inherited: true,
                is_in_http: true,
                is_for_databases: false,
                is_set_at_run_time: false,
                applies: Always,
                help: &[$($help),+],
                format: |settings| settings.$name.format(),
                parse: |settings, text| PropertyValue::parse(text).map(|value| settings.$name = value),
                copy: |from, to| to.$name.clone_from(&from.$name),
            }
        }),*];
    };
}

properties! {
    /// Replicas of each key. The default and maximum is the cluster's replication factor.
    n: Replicas = None, is_in_http: false;
    /// Replicas that must answer a read: 1 to n, "one", "quorum" (more than half of n) or "all".
    r: QuorumSize = QuorumSize::Quorum;
    /// Replicas, including fallbacks, that must store a write. Lower is faster and survives fewer failures.
    w: QuorumSize = QuorumSize::Quorum;
    /// How many of r must be primaries, 0 to r. With pr + pw > n, a read sees every earlier acknowledged write.
    pr: QuorumSize = QuorumSize::Count(0), applies: IgnoredWithTransactions;
    /// How many of w must be primaries, 0 to w.
    pw: QuorumSize = QuorumSize::Count(0), applies: IgnoredWithTransactions;
    /// Whether fallbacks replace primaries that are down. With false, a request fails if too few primaries are up.
    sloppy: bool = true, is_in_http: false;
    /// Whether "not found" from a replica counts towards r. With false, a read continues until r replicas have
    /// found the key or all have answered, which slows down reads of missing keys.
    notfound_ok: bool = true;
    /// If notfound_ok is false, true ends a read once a majority has answered "not found".
    basic_quorum: bool = false;
    /// "siblings" keeps all concurrent writes. "lww" keeps the newest by timestamp and discards the others.
    conflict: Conflict = Conflict::Siblings, is_in_http: false;
    /// What a write without a causal context does. "supersede" overwrites, and the last such write wins.
    /// "sibling" adds a sibling and replaces nothing.
    blind_write: BlindWrite = BlindWrite::Supersede, is_in_http: false;
    /// With "error", Redis commands fail on a key with siblings and suggest KV.GET. "newest" uses the newest.
    resp_siblings: OnSiblings = OnSiblings::Error, is_in_http: false;
    /// In a Redis database that is neither transactional, merging nor local to a zone, true gives Redis commands
    /// strict quorums and refuses those that need several keys at once. Setting transactions to false turns it off.
    // Release 0.1.7 keeps the value and behaves as with false, so it can be set during an upgrade.
    resp_strict: bool = true, since: 9, is_in_http: false;
    /// "merge" makes new hashes, sets, sorted sets and counters CRDTs, which stay writable in a network partition.
    /// With "atomic", their writes need a majority.
    collections: CollectionMode = CollectionMode::Atomic, since: 4, applies: WithoutTransactions, is_in_http: false;
    /// true orders all keys of the bucket in one Raft log, so that MULTI and Lua scripts are atomic over any keys.
    /// To change it, the bucket must be empty, and for true all nodes must be up. A Redis database is transactional by
    /// default, and other buckets are not.
    transactions: bool = false, since: 5, is_inherited: false;
    /// The number of Raft groups, each with a range of Redis Cluster's hash slots. With more than 1, the keys of a
    /// transaction or script must share a hash tag. A bucket with keys can only grow to a multiple of its number.
    shards: ShardCount = 1, since: 7, applies: WithTransactions, is_inherited: false;
    /// "zone" counts r and w among the replicas in the zone of the node that receives a request, and replicates to
    /// the other zones asynchronously.
    locality: Locality = Locality::Cluster, since: 5, applies: WithoutTransactions;
    /// The zone that the bucket's leader should be in.
    leader_zone: ZoneName = None, since: 5, applies: WithTransactions, is_inherited: false;
    /// true lets the leader answer reads without a round trip. It assumes that the nodes' clocks advance at rates
    /// within 10% of each other, and adds up to 500 ms to a failover.
    read_lease: bool = false, since: 7, applies: WithTransactions, is_inherited: false, is_set_at_run_time: true;
    /// A size of one copy of the keys and values, such as "100MiB", past which writes that add data fail.
    max_bytes: ByteLimit = None, since: 5, is_inherited: false, is_set_at_run_time: true;
    /// The keys that a full bucket deletes instead: "lru" (least recently used) or "ttl" (soonest to expire).
    eviction: Eviction = Eviction::None,
        since: 5, applies: WithTransactions, is_inherited: false, is_set_at_run_time: true;
    /// Set by `kv-cli import --follow` until its cut-over. Meanwhile Redis clients cannot write to the bucket.
    /// "none" stops that import and allows writes.
    importer: Option<ImporterId> = None, since: 6, is_inherited: false, is_in_http: false;
    /// The bucket that is Redis database 0. A new cluster has "db0", unless its configuration sets transactions,
    /// collections or locality of the bucket default. A change moves no key, and disconnects all Redis clients.
    database_zero: DatabaseZero = DatabaseZero::Default,
        since: 10, is_inherited: false, is_in_http: false, is_for_databases: true;
    /// Each Redis database below this number is transactional unless it is given another kind, and gets its Raft
    /// group with its first write. To raise it, the added databases must be empty and all nodes must be up.
    /// A new cluster has 10000, or 0 if the databases inherit collections or locality from the bucket default.
    databases_on_demand: DatabaseCount = 0, since: 9, is_inherited: false, is_in_http: false, is_for_databases: true;
    /// The notify-keyspace-events of all transactional databases, which a new one starts with.
    initial_keyspace_events: Option<EventClasses> = None,
        since: 9, is_inherited: false, is_in_http: false, is_for_databases: true;
    /// Like max_bytes, for all transactional Redis databases together, except those that have their own max_bytes.
    maxmemory: ByteLimit = None, since: 9, is_inherited: false, is_in_http: false, is_for_databases: true;
    /// The keys that are evicted at maxmemory. The policies lfu, lrm and random evict like lru.
    maxmemory_policy: MemoryPolicy = MemoryPolicy::Noeviction,
        since: 9, is_inherited: false, is_in_http: false, is_for_databases: true;
}

/// How a bucket replicates its writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum BucketKind {
    /// Each key has its own quorums.
    Ordinary,
    /// Likewise, and new collections and counters are CRDTs.
    Merging,
    /// One Raft group orders all keys.
    Transactional,
}

/// A property that contradicts the others or the cluster.
#[derive(Clone, Debug, thiserror::Error)]
pub enum BadSettings {
    #[error("n is {n}, but the cluster's replication factor is {replication}")]
    TooManyReplicas { n: u8, replication: u8 },
    #[error("{name} is {}, but must be from 1 to n, which is {n}", size.of(*n))]
    Quorum { name: &'static str, size: QuorumSize, n: u8 },
    #[error("{name} is {size}, but must not exceed {of}, which is {answers}")]
    Primaries { name: &'static str, size: QuorumSize, of: &'static str, answers: u8 },
    #[error("{}={value} needs transactions=true", property.name)]
    NeedsTransactions { property: &'static Property, value: String },
    #[error("transactions=true needs {}={}", property.name, property.default_value())]
    ExcludesTransactions { property: &'static Property },
}

impl BucketSettings {
    /// The bucket `default` of a new cluster whose configuration says nothing about buckets.
    pub fn of_new_cluster() -> BucketSettings {
        let plain = BucketSettings::default();
        BucketSettings { database_zero: DatabaseZero::Db0, databases_on_demand: DATABASES_MAX, ..plain }
    }

    /// Whether the bucket merges or has local quorums, neither of which a transactional bucket can do.
    #[inline]
    pub fn excludes_transactions(&self) -> bool {
        self.collections == CollectionMode::Merge || self.locality == Locality::Zone
    }

    #[inline]
    pub fn kind(&self) -> BucketKind {
        match (self.transactions, self.collections) {
            (true, _) => BucketKind::Transactional,
            (false, CollectionMode::Merge) => BucketKind::Merging,
            (false, CollectionMode::Atomic) => BucketKind::Ordinary,
        }
    }

    /// What another bucket starts with, if these are the settings of `default`.
    #[must_use]
    pub fn inherited(&self) -> BucketSettings {
        self.without(|property| !property.is_inherited)
    }

    /// What a database that is created on demand starts with, if these are the settings of `default`.
    #[must_use]
    pub fn of_new_database(&self) -> BucketSettings {
        self.inherited().with_transactions(true)
    }

    /// Whether `databases_on_demand` includes the bucket, if these are the settings of `default`.
    #[inline]
    pub fn creates_on_demand(&self, bucket: &[u8]) -> bool {
        self.database_zero.database_of(bucket).is_some_and(|number| number < self.databases_on_demand)
    }

    /// Resets the properties that only `default` can have.
    #[must_use]
    pub fn without_database_properties(&self) -> BucketSettings {
        self.without(|property| property.is_for_databases)
    }

    /// Sets `transactions`, and resets the properties that such a bucket cannot have.
    #[must_use]
    pub fn with_transactions(&self, transactions: bool) -> BucketSettings {
        let settings = BucketSettings { transactions, ..self.clone() };
        settings.without(|property| !property.applies_to(&settings))
    }

    pub(super) fn without(&self, resets: impl Fn(&Property) -> bool) -> BucketSettings {
        let mut kept = BucketSettings::default();
        PROPERTIES.iter().filter(|property| !resets(property)).for_each(|property| (property.copy)(self, &mut kept));
        kept
    }

    /// The properties that differ, each with this value and the other.
    pub fn differences(&self, other: &BucketSettings) -> Vec<(&'static Property, String, String)> {
        let both = PROPERTIES.iter().map(|property| (property, property.get(self), property.get(other)));
        both.filter(|(_, own, other)| own != other).collect()
    }

    /// Empty if the settings are valid with this replication factor.
    pub fn problems(&self, replication: u8) -> Vec<BadSettings> {
        let misplaced = PROPERTIES.iter().filter(|property| !property.applies_to(self) && property.is_set(self));
        let mut problems = Vec::from_iter(misplaced.map(|property| match self.transactions {
            true => BadSettings::ExcludesTransactions { property },
            false => BadSettings::NeedsTransactions { property, value: property.get(self) },
        }));
        let n = self.n.unwrap_or(replication);
        if n > replication {
            problems.push(BadSettings::TooManyReplicas { n, replication });
            return problems;
        }
        for (of, total, name, size) in [("r", self.r, "pr", self.pr), ("w", self.w, "pw", self.pw)] {
            let answers = total.of(n);
            if !(1..=n).contains(&answers) {
                problems.push(BadSettings::Quorum { name: of, size: total, n });
            } else if size.of(n) > answers {
                problems.push(BadSettings::Primaries { name, size, of, answers });
            }
        }
        problems
    }
}
