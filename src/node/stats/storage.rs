//! The metrics of the storage engine and the memory budget. The released [`Gauge`](super::Gauge) and
//! [`Counter`](super::Counter) cannot gain variants.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

use kv_storage::{Engine, EngineUsage};

/// One metric and its current value.
pub struct StorageMetric {
    pub name: &'static str,
    pub help: &'static str,
    pub is_counter: bool,
    pub value: u64,
}

#[derive(Debug, Default)]
pub struct StorageStats {
    /// The engine and the memory budget.
    source: OnceLock<(Weak<dyn Engine>, u64)>,
    has_quarantined: AtomicBool,
}

impl StorageStats {
    pub(crate) fn attach(&self, engine: &Arc<dyn Engine>, memory_bytes: u64) {
        self.source.get_or_init(|| (Arc::downgrade(engine), memory_bytes));
    }

    pub(crate) fn set_quarantined(&self, has_quarantined: bool) {
        self.has_quarantined.store(has_quarantined, Relaxed);
    }

    pub fn metrics(&self) -> Vec<StorageMetric> {
        let usage = self.source.get().and_then(|(engine, _)| engine.upgrade()).map(|engine| engine.usage());
        let budget = self.source.get().map_or(0, |(_, budget)| *budget);
        let EngineUsage {
            memtable_bytes,
            snapshot_bytes,
            block_cache_bytes,
            index_bytes,
            reads,
            slow_reads,
            backlog_bytes,
            pressure_percent,
            throttled_batches,
            is_damaged,
        } = usage.unwrap_or_default();
        let has_quarantined = self.has_quarantined.load(Relaxed);
        let gauge = |name, value, help| StorageMetric { name, help, is_counter: false, value };
        let counter = |name, value, help| StorageMetric { name, help, is_counter: true, value };
        vec![
            gauge("memory_budget_bytes", budget, "The memory budget, storage.memory_bytes."),
            gauge("memory_used_bytes", resident_bytes().unwrap_or(0), "Resident memory of the process."),
            gauge("memtable_bytes", memtable_bytes, "Memory of the writes that are not flushed to tables yet."),
            gauge("snapshot_memory_bytes", snapshot_bytes, "Memory of flushed writes that a long read still needs."),
            gauge("block_cache_bytes", block_cache_bytes, "Memory of the cached blocks of tables."),
            gauge("table_index_bytes", index_bytes, "Memory of the filters and indexes outside the block cache."),
            gauge("compaction_backlog_bytes", backlog_bytes, "Flushed tables that have not been compacted yet."),
            gauge("write_throttle_percent", pressure_percent, "Above 0 writes are rate-limited, and at 100 they stop."),
            gauge("store_damaged", is_damaged.into(), "Whether a table is damaged, so that the store needs a rebuild."),
            gauge("store_quarantined", has_quarantined.into(), "Whether the data directory has a quarantined store."),
            counter("cache_misses", reads, "Reads of a record or page from the storage engine."),
            counter("slow_disk_reads", slow_reads, "Cache misses that were seen to wait for the disk."),
            counter("throttled_writes", throttled_batches, "Batches of writes that waited for the rate limit."),
        ]
    }
}

/// `None` without Linux's `/proc`.
pub fn resident_bytes() -> Option<u64> {
    process_size("VmRSS:")
}

/// The highest value of [`resident_bytes`] so far.
pub fn peak_resident_bytes() -> Option<u64> {
    process_size("VmHWM:")
}

fn process_size(field: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Some(kib?.parse::<u64>().ok()? << 10)
}
