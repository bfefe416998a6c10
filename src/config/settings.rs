//! All settings of a node.

use std::path::Path;

use kv_core::bucket::{BucketMap, BucketSettings};
use kv_core::key::DEFAULT_BUCKET;

use super::{Config, ConfigError, FailoverConfig, Loader, MemoryConfig, Overrides, StartMode};

/// The value of every key of `config/reference.toml`. Unlike a [`Config`], it gains the keys of later releases.
///
/// Read it from a file, build it with a [`Loader`], or convert a [`Config`]. The default is node 1 of the local
/// cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Settings {
    pub(super) config: Config,
    #[doc(hidden)]
    pub buckets: BucketMap,
    #[doc(hidden)]
    pub failover: FailoverConfig,
    #[doc(hidden)]
    pub memory: MemoryConfig,
}

impl Default for Settings {
    fn default() -> Self {
        let (config, failover, memory) = Default::default();
        Settings { config, buckets: [(DEFAULT_BUCKET.into(), BucketSettings::default())].into(), failover, memory }
    }
}

impl Settings {
    /// Reads a node file and the cluster file that it names, if any.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Settings, ConfigError> {
        Loader::new(overrides).load(StartMode::File(path))
    }

    /// The keys that a [`Config`] has.
    pub fn config(&self) -> &Config {
        &self.config
    }
}
