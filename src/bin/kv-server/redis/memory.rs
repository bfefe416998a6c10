//! The directives about the size of the data.

use kv_config::TRANSACTIONAL_DATABASES_MAX;
use kv_core::bucket::Eviction;
use kv_redis::memory::Settings;

use super::Result;
use super::options::{choose, number, size};
use super::syntax::Directive;

/// Each policy evicts only keys that it could evict in Redis.
const POLICIES: [(&str, Eviction); 10] = [
    ("noeviction", Eviction::None),
    ("allkeys-lru", Eviction::Lru),
    ("allkeys-lfu", Eviction::Lru),
    ("allkeys-lrm", Eviction::Lru),
    ("allkeys-random", Eviction::Lru),
    ("volatile-ttl", Eviction::Ttl),
    ("volatile-lru", Eviction::Ttl),
    ("volatile-lfu", Eviction::Ttl),
    ("volatile-lrm", Eviction::Ttl),
    ("volatile-random", Eviction::Ttl),
];

pub struct Options {
    pub databases: u32,
    /// Zero means no limit.
    pub max_bytes: u64,
    pub eviction: Eviction,
}

impl Default for Options {
    fn default() -> Options {
        Options { databases: 16, max_bytes: 0, eviction: Eviction::None }
    }
}

impl Options {
    /// Returns whether the directive is one of this module's.
    pub fn apply(&mut self, directive: &Directive) -> Result<bool> {
        match &*directive.name {
            "databases" => self.databases = number(directive.value()?, 1..=TRANSACTIONAL_DATABASES_MAX)?,
            "maxmemory" => self.max_bytes = size(directive.value()?).ok_or("expected a size, such as 100mb")?,
            "maxmemory-policy" => self.eviction = choose(directive.value()?, &POLICIES)?,
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// Also logs what the limit means.
pub fn settings(options: &super::Options) -> Settings {
    if options.memory.max_bytes > 0 {
        log::info!("maxmemory limits the keys and values of each database, with eviction={}", options.memory.eviction);
    }
    Settings::default()
}

/// The keys of the node file and of the cluster file that follow from the directives.
pub fn configure_files(options: &super::Options, node: &mut toml::Table, cluster: Option<&mut toml::Table>) {
    node.insert("resp".into(), toml::Table::from_iter([("databases".into(), options.memory.databases.into())]).into());
    if let Some(cluster) = cluster {
        cluster.insert("transactional_databases".into(), true.into());
    }
}
