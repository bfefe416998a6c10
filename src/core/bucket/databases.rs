//! The properties of the bucket `default` that apply to all Redis databases.

use std::fmt;

use serde::Serialize;

use super::Eviction;
use super::values::PropertyValue;
use crate::database::DATABASES_MAX;

/// Which keys the databases evict to stay within `maxmemory`. The names are those of Redis.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemoryPolicy {
    #[default]
    Noeviction,
    AllkeysLru,
    AllkeysLfu,
    AllkeysLrm,
    AllkeysRandom,
    VolatileTtl,
    VolatileLru,
    VolatileLfu,
    VolatileLrm,
    VolatileRandom,
}

/// The order in which a leader evicts keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EvictionOrder {
    #[default]
    None,
    Lru,
    /// Like `Lru`, among the keys that have a TTL.
    VolatileLru,
    Ttl,
}

impl MemoryPolicy {
    pub fn named(name: &str) -> Option<MemoryPolicy> {
        MemoryPolicy::parse(name)
    }

    /// The valid names, for messages.
    pub fn names() -> String {
        MemoryPolicy::EXPECTED.replace(" or ", ", ").replace('"', "")
    }

    pub fn order(self) -> EvictionOrder {
        match self {
            Self::Noeviction => EvictionOrder::None,
            Self::AllkeysLru | Self::AllkeysLfu | Self::AllkeysLrm | Self::AllkeysRandom => EvictionOrder::Lru,
            Self::VolatileTtl => EvictionOrder::Ttl,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileLrm | Self::VolatileRandom => {
                EvictionOrder::VolatileLru
            }
        }
    }

    /// The closest value of the property `eviction`.
    pub fn eviction(self) -> Eviction {
        match self.order() {
            EvictionOrder::None => Eviction::None,
            EvictionOrder::Lru => Eviction::Lru,
            EvictionOrder::VolatileLru | EvictionOrder::Ttl => Eviction::Ttl,
        }
    }
}

impl fmt::Display for MemoryPolicy {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.format())
    }
}

impl EvictionOrder {
    /// Whether a bucket has keys to evict, if `expiring` of them have a TTL.
    #[inline]
    pub fn can_evict(self, expiring: u64) -> bool {
        self == EvictionOrder::Lru || self != EvictionOrder::None && expiring > 0
    }

    #[inline]
    pub fn is_by_use(self) -> bool {
        matches!(self, EvictionOrder::Lru | EvictionOrder::VolatileLru)
    }
}

impl From<Eviction> for EvictionOrder {
    #[inline]
    fn from(eviction: Eviction) -> EvictionOrder {
        match eviction {
            Eviction::None => EvictionOrder::None,
            Eviction::Lru => EvictionOrder::Lru,
            Eviction::Ttl => EvictionOrder::Ttl,
        }
    }
}

/// The size limit that applies to a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeLimit {
    pub max_bytes: u64,
    pub order: EvictionOrder,
    /// Whether it is `maxmemory`, which the bucket shares with the other databases.
    pub is_shared: bool,
}

pub type DatabaseCount = u32;

impl PropertyValue for DatabaseCount {
    const EXPECTED: &str = "a number from 0 to 10000";

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok().filter(|count| *count <= DATABASES_MAX)
    }

    fn format(&self) -> String {
        self.to_string()
    }
}

/// A value of Redis's `notify-keyspace-events`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct EventClasses(pub String);

impl PropertyValue for Option<EventClasses> {
    const EXPECTED: &str = r#"the letters of notify-keyspace-events, or "none""#;

    fn parse(text: &str) -> Option<Self> {
        const LETTERS: &str = "Ag$lshzxetdnKEmoc";
        if text == "none" {
            return Some(None);
        }
        let is_valid = (1..=LETTERS.len()).contains(&text.len()) && text.chars().all(|letter| LETTERS.contains(letter));
        is_valid.then(|| Some(EventClasses(text.into())))
    }

    fn format(&self) -> String {
        self.as_ref().map_or("none", |classes| &classes.0).into()
    }
}
