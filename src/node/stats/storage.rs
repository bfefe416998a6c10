//! The metrics that the storage engine and the process keep themselves.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};

use kv_core::containment;
use kv_storage::Engine;

use super::{Counter, Gauge, Stats};

/// The engine and the memory budget, once the store is open.
#[derive(Debug, Default)]
pub(crate) struct StorageSource(OnceLock<(Weak<dyn Engine>, u64)>);

impl StorageSource {
    pub fn attach(&self, engine: &Arc<dyn Engine>, memory_budget_bytes: u64) {
        self.0.get_or_init(|| (Arc::downgrade(engine), memory_budget_bytes));
    }
}

impl Stats {
    /// Brings those metrics up to date, before a report reads them.
    pub(crate) fn refresh(&self) {
        let source = self.storage.0.get();
        let usage = source.and_then(|(engine, _)| engine.upgrade()).map(|engine| engine.usage()).unwrap_or_default();
        self.set(Gauge::MemoryBudgetBytes, source.map_or(0, |(_, budget)| *budget));
        self.set(Gauge::MemoryUsedBytes, resident_bytes().unwrap_or(0));
        self.set(Gauge::MemtableBytes, usage.memtable_bytes);
        self.set(Gauge::SnapshotMemoryBytes, usage.snapshot_bytes);
        self.set(Gauge::BlockCacheBytes, usage.block_cache_bytes);
        self.set(Gauge::TableIndexBytes, usage.index_bytes);
        self.set(Gauge::CompactionBacklogBytes, usage.backlog_bytes);
        self.set(Gauge::WriteThrottlePercent, usage.pressure_percent);
        self.set(Gauge::StoreDamaged, usage.is_damaged.into());
        for (counter, total) in [
            (Counter::CacheMisses, usage.reads),
            (Counter::SlowDiskReads, usage.slow_reads),
            (Counter::ThrottledWrites, usage.throttled_batches),
            (Counter::ContainedPanics, containment::panics()),
        ] {
            self.counters[counter as usize].store(total, Relaxed);
        }
    }
}

/// `None` without Linux's `/proc`.
pub fn resident_bytes() -> Option<u64> {
    resident_and_peak_bytes().map(|(resident, _)| resident)
}

/// Like [`resident_bytes`], with its highest value so far.
pub fn resident_and_peak_bytes() -> Option<(u64, u64)> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let bytes = |field| {
        let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
        Some(kib?.parse::<u64>().ok()? << 10)
    };
    bytes("VmRSS:").zip(bytes("VmHWM:"))
}
