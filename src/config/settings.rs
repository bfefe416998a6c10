//! All settings of a node.

use std::path::Path;

use kv_core::limits::Limits;

use super::{ClusterConfig, ConfigError, Loader, NodeConfig, Overrides, StartMode};

/// The value of every key of `config/reference.toml`.
///
/// Read it from a file, or build it with a [`Loader`]. The default is node 1 of the local cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Settings {
    pub cluster: ClusterConfig,
    pub node: NodeConfig,
}

/// Another name for [`Settings`].
pub type Config = Settings;

impl Settings {
    /// Reads a node file and the cluster file that it names, if any.
    pub fn load(path: &Path, overrides: &Overrides) -> Result<Settings, ConfigError> {
        Loader::new(overrides).load(StartMode::File(path))
    }

    /// The limits in a kind of bucket. A transactional one has no siblings, so one value may fill a whole object.
    pub fn limits(&self, is_transactional: bool) -> Limits {
        let mut limits = self.node.limits.object.clone();
        if is_transactional && self.node.limits.is_value_limit_auto {
            limits.value_bytes_max = limits.object_bytes_max;
        }
        limits
    }
}
