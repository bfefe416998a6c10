//! All settings of a node.

use std::path::Path;

use kv_core::bucket::{BucketMap, BucketSettings};
use kv_core::key::DEFAULT_BUCKET;
use kv_core::limits::Limits;

use super::{Config, ConfigError, FailoverConfig, Loader, MemoryConfig, Overrides, RedisPortConfig, StartMode};

/// The value of every key of `config/reference.toml`. Unlike a [`Config`], it gains the keys of later releases.
///
/// Read it from a file, build it with a [`Loader`], or convert a [`Config`]. The default is node 1 of the local
/// cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Settings {
    pub(super) config: Config,
    pub buckets: BucketMap,
    pub failover: FailoverConfig,
    pub memory: MemoryConfig,
    pub redis_port: RedisPortConfig,
    /// Whether `limits.value_bytes_max` is higher in transactional buckets, because the configuration does not set it.
    pub(super) is_value_limit_auto: bool,
}

impl Default for Settings {
    fn default() -> Self {
        let (config, failover, memory, is_value_limit_auto) = Default::default();
        Settings {
            config,
            buckets: [(DEFAULT_BUCKET.into(), BucketSettings::of_new_cluster())].into(),
            failover,
            memory,
            redis_port: RedisPortConfig::default(),
            is_value_limit_auto,
        }
    }
}

impl Settings {
    /// Reads a node file and the cluster file that it names, if any.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Settings, ConfigError> {
        Loader::new(overrides).load(StartMode::File(path))
    }

    /// The limits in a kind of bucket. A transactional one has no siblings, so one value may fill a whole object.
    pub fn limits(&self, is_transactional: bool) -> Limits {
        let mut limits = self.config.node.limits.object.clone();
        if is_transactional && self.is_value_limit_auto {
            limits.value_bytes_max = limits.object_bytes_max;
        }
        limits
    }

    /// The keys that a [`Config`] has.
    pub fn config(&self) -> &Config {
        &self.config
    }
}
