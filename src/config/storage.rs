//! The `[storage]` section.

use std::fmt;

use super::MemoryConfig;
use super::table::Table;

/// Storage settings (`[storage]`).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StorageConfig {
    pub engine: EngineKind,
    pub sync: SyncPolicy,
    /// Time between fsyncs; used only with [`SyncPolicy::Interval`].
    pub sync_interval_ms: u64,
    /// Split evenly between the record cache and the engine's block cache.
    pub cache_bytes: u64,
    /// With less free space the replica accepts only removals, and other writes go to fallbacks. Reads continue.
    pub disk_free_bytes_min: u64,
}

impl StorageConfig {
    pub fn records_bytes(&self) -> u64 {
        self.cache_bytes / 2
    }

    pub fn blocks_bytes(&self) -> u64 {
        self.cache_bytes - self.records_bytes()
    }
}

/// The storage engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum EngineKind {
    /// A log-structured merge tree on disk.
    #[default]
    Fjall,
    /// All data is lost when the node stops.
    Memory,
}

/// When a replica acknowledges a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SyncPolicy {
    /// After fsync. Concurrent writes share one fsync (group commit).
    #[default]
    Always,
    /// Before fsync, which runs every `sync_interval_ms`. A power loss can lose the writes since the last one.
    Interval,
    /// Without fsync. A power loss can lose any acknowledged write.
    Never,
}

impl EngineKind {
    const WORDS: [(&str, EngineKind); 2] = [("fjall", EngineKind::Fjall), ("memory", EngineKind::Memory)];
}

impl SyncPolicy {
    const WORDS: [(&str, SyncPolicy); 3] =
        [("always", SyncPolicy::Always), ("interval", SyncPolicy::Interval), ("never", SyncPolicy::Never)];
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
            cache_bytes: 128 << 20,
            disk_free_bytes_min: 256 << 20,
        }
    }
}

impl StorageConfig {
    pub(super) fn read(&mut self, memory: &mut MemoryConfig, table: &mut Table) {
        table.word("engine", &mut self.engine, &EngineKind::WORDS);
        table.word("sync", &mut self.sync, &SyncPolicy::WORDS);
        table.number("sync_interval_ms", &mut self.sync_interval_ms, 1..=3_600_000, "a number of milliseconds");
        memory.read(&mut self.cache_bytes, table);
        table.number("disk_free_bytes_min", &mut self.disk_free_bytes_min, 1 << 20..=1 << 50, "a number of bytes");
    }
}
