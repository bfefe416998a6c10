//! The `[storage]` section.

use std::fmt;

use serde::Deserialize;

use super::memory::BUDGET_BYTES_MIN;
use super::values::{MIB, PIB, TIB, auto_or_within, within};

const MEMORY_BYTES_MAX: u64 = 16 * TIB;

/// Storage settings (`[storage]`).
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table")]
pub struct StorageConfig {
    pub engine: EngineKind,
    pub sync: SyncPolicy,
    /// Time between fsyncs; used only with [`SyncPolicy::Interval`].
    #[serde(deserialize_with = "within::<_, _, 1, 3_600_000>")]
    pub sync_interval_ms: u64,
    /// The memory budget. `None` follows the machine.
    #[serde(deserialize_with = "auto_or_within::<_, _, BUDGET_BYTES_MIN, MEMORY_BYTES_MAX>")]
    pub memory_bytes: Option<u64>,
    /// Split evenly between the record cache and the engine's block cache. `None` follows the budget.
    #[serde(deserialize_with = "auto_or_within::<_, _, MIB, MEMORY_BYTES_MAX>")]
    pub cache_bytes: Option<u64>,
    /// With less free space the replica accepts only removals, and other writes go to fallbacks. Reads continue.
    #[serde(deserialize_with = "within::<_, _, MIB, PIB>")]
    pub disk_free_bytes_min: u64,
}

/// The storage engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// A log-structured merge tree on disk.
    #[default]
    Fjall,
    /// All data is lost when the node stops.
    Memory,
}

/// When a replica acknowledges a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncPolicy {
    /// After fsync. Concurrent writes share one fsync (group commit).
    #[default]
    Always,
    /// Before fsync, which runs every `sync_interval_ms`. A power loss can lose the writes since the last one.
    Interval,
    /// Without fsync. A power loss can lose any acknowledged write.
    Never,
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            EngineKind::Fjall => "fjall",
            EngineKind::Memory => "memory",
        })
    }
}

impl fmt::Display for SyncPolicy {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(match self {
            SyncPolicy::Always => "always",
            SyncPolicy::Interval => "interval",
            SyncPolicy::Never => "never",
        })
    }
}

impl Default for StorageConfig {
    fn default() -> Self {
        StorageConfig {
            engine: EngineKind::default(),
            sync: SyncPolicy::default(),
            sync_interval_ms: 1000,
            memory_bytes: None,
            cache_bytes: None,
            disk_free_bytes_min: 256 << 20,
        }
    }
}
