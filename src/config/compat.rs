//! Converts between [`Settings`] and the released [`Config`], which has only the keys of release 0.1.2 and
//! `transactions`.

use std::path::Path;

use kv_core::bucket::{BucketKind, BucketMap};
use kv_core::database::DatabaseZero;
use kv_core::id::NodeId;
use kv_core::key::DEFAULT_BUCKET;

use super::{ClusterConfig, Config, ConfigError, Loader, Overrides, Settings, StartMode};

/// The other keys get their defaults.
impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        let defaults = Settings::default();
        let mut settings = Settings { buckets: defaults.buckets_of(&config.cluster), config, ..defaults };
        settings.follow_kind_of_default(BucketKind::Ordinary);
        settings
    }
}

impl Settings {
    /// Changes the keys that a [`Config`] has. The result is not validated.
    pub fn configure(&mut self, change: impl FnOnce(&mut Config)) {
        let cache_bytes = self.config.node.storage.cache_bytes;
        let value_bytes_max = self.config.node.limits.object.value_bytes_max;
        let kind = self.config.cluster.bucket(DEFAULT_BUCKET.as_bytes()).decode().kind();
        change(&mut self.config);
        self.is_value_limit_auto &= self.config.node.limits.object.value_bytes_max == value_bytes_max;
        self.memory.sizes_cache &= self.config.node.storage.cache_bytes == cache_bytes;
        self.buckets = self.buckets_of(&self.config.cluster);
        self.follow_kind_of_default(kind);
    }

    /// Has the same effect on the Redis databases as a kind in the table `[buckets.default]`.
    fn follow_kind_of_default(&mut self, before: BucketKind) {
        let Some(default) = self.buckets.get_mut(DEFAULT_BUCKET).filter(|default| default.kind() != before) else {
            return;
        };
        default.database_zero = DatabaseZero::Default;
        if default.excludes_transactions() {
            default.databases_on_demand = 0;
        }
    }

    /// The buckets of `cluster`, with the properties that it cannot hold.
    pub fn buckets_of(&self, cluster: &ClusterConfig) -> BucketMap {
        let own = |name| self.buckets.get(name).cloned().unwrap_or_default();
        cluster.buckets.iter().map(|(name, bucket)| (name.clone(), bucket.decode_with(own(name)))).collect()
    }

    fn into_config(mut self) -> Config {
        (self.memory.sizes_cache, self.is_value_limit_auto) = (false, false);
        if self != Settings::from(self.config.clone()) {
            log::warn!("ignoring the configuration keys that a Config cannot hold; use kv::config::Settings instead");
        }
        self.config
    }
}

impl Config {
    /// Reads a node file and the cluster file that it names, if any. [`Settings::load`] also keeps the newer keys.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Config, ConfigError> {
        Loader::new(overrides).file(path)
    }

    /// The short form `ID LISTEN SERVERS`, where `servers` is `1|host:port,2|host:port`.
    ///
    /// The nodes create the cluster if it does not exist. Replication is 3, or the node count if that is lower. The
    /// data directory defaults to `data/node<ID>`. `overrides.id`, `listen` and `join` are ignored.
    pub fn from_servers(id: NodeId, listen: &str, servers: &str, overrides: &Overrides) -> Result<Config, ConfigError> {
        Loader::new(overrides).short_form(id, listen, servers)
    }

    /// A node without a file that joins through `overrides.join`. The listen address, which is also advertised, and the
    /// data directory are required.
    pub fn join(overrides: &Overrides) -> Result<Config, ConfigError> {
        Loader::new(overrides).join()
    }

    /// A single-node development cluster on ports 8000 (native), 8098 (HTTP) and 6380 (Redis). If `overrides.listen` is
    /// set, HTTP and Redis are off unless they are overridden too.
    pub fn dev(data_dir: &Path, overrides: &Overrides) -> Result<Config, ConfigError> {
        Loader::new(overrides).dev(data_dir)
    }
}

impl Loader {
    /// See [`Config::load`].
    pub fn file(self, path: &Path) -> Result<Config, ConfigError> {
        self.load(StartMode::File(path)).map(Settings::into_config)
    }

    /// A node without a file. `list` has the nodes that create the cluster, as `1|host:port,2|host:port`. A node that
    /// is not among them joins through them, provided that it has an address to advertise.
    pub fn nodes(self, list: &str) -> Result<Config, ConfigError> {
        self.load(StartMode::Nodes(list)).map(Settings::into_config)
    }

    /// See [`Config::from_servers`].
    pub fn short_form(self, id: NodeId, listen: &str, servers: &str) -> Result<Config, ConfigError> {
        self.load(StartMode::ShortForm { id, listen, servers }).map(Settings::into_config)
    }

    /// See [`Config::join`].
    pub fn join(self) -> Result<Config, ConfigError> {
        self.load(StartMode::Join).map(Settings::into_config)
    }

    /// See [`Config::dev`].
    pub fn dev(self, data_dir: &Path) -> Result<Config, ConfigError> {
        self.load(StartMode::Dev(data_dir)).map(Settings::into_config)
    }
}
