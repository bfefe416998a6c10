//! The memory budget, `storage.memory_bytes`, and its division.

use super::available_memory;
use super::problem::Problems;
use super::source::Source;
use super::table::{Table, integer};
use super::{Complaint, StorageConfig};

const MIB: u64 = 1 << 20;
const BYTES_MAX: u64 = 1 << 44;
const BUDGET_BYTES_MIN: u64 = 128 * MIB;
/// The default is this fraction of the memory. The page cache uses the rest better, since it holds compressed blocks.
const DEFAULT_DIVISOR: u64 = 16;
/// The least default, unless that is more than half of the memory.
const DEFAULT_BYTES_MIN: u64 = 384 * MIB;
const MEMTABLE_BYTES: (u64, u64) = (16 * MIB, 256 * MIB);
/// What a large budget leaves for memtables, snapshots, checkpoints and connections.
const UNCACHED_BYTES: u64 = 1024 * MIB;

/// What the configuration says about memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct MemoryConfig {
    /// `None` follows the machine.
    pub memory_bytes: Option<u64>,
    /// Whether [`StorageConfig::cache_bytes`] follows the budget, because the configuration does not set it.
    pub sizes_cache: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MemoryBudget {
    pub total_bytes: u64,
    pub cache_bytes: u64,
    pub memtable_bytes: u64,
}

impl MemoryConfig {
    /// The defaults of a configuration file.
    pub(super) const AUTO: MemoryConfig = MemoryConfig { memory_bytes: None, sizes_cache: true };

    pub(super) fn read(&mut self, cache_bytes: &mut u64, table: &mut Table) {
        read_bytes(table, "memory_bytes", &mut self.memory_bytes, BUDGET_BYTES_MIN);
        let mut cache = (!self.sizes_cache).then_some(*cache_bytes);
        read_bytes(table, "cache_bytes", &mut cache, MIB);
        (self.sizes_cache, *cache_bytes) = (cache.is_none(), cache.unwrap_or(*cache_bytes));
    }

    pub(super) fn check(&self, storage: &StorageConfig, source: &Source, problems: &mut Problems) {
        if !self.sizes_cache && self.memory_bytes.is_some_and(|budget| storage.cache_bytes >= budget) {
            let found = storage.cache_bytes.to_string();
            let expected = "\"auto\" or less than storage.memory_bytes, which includes the cache".into();
            problems.push(source.problem("storage.cache_bytes", Complaint::Unexpected { found, expected }));
        }
    }

    /// The budget on this machine.
    pub fn budget(&self, storage: &StorageConfig) -> MemoryBudget {
        self.budget_within(storage, available_memory::bytes())
    }

    fn budget_within(&self, storage: &StorageConfig, available_bytes: Option<u64>) -> MemoryBudget {
        let default = available_bytes.map_or(DEFAULT_BYTES_MIN, |available| {
            (available / DEFAULT_DIVISOR).max(DEFAULT_BYTES_MIN).min(available / 2).max(BUDGET_BYTES_MIN)
        });
        let total_bytes = self.memory_bytes.unwrap_or(default);
        // The leaders of transactional buckets cache as many records again, so the caches may take 1.5 times this.
        let share = (total_bytes / 3).max(total_bytes.saturating_sub(UNCACHED_BYTES) / 3 * 2);
        let cache_bytes = if self.sizes_cache { share } else { storage.cache_bytes };
        let total_bytes = self.memory_bytes.unwrap_or(default + cache_bytes.saturating_sub(share));
        let memtable_bytes = (total_bytes / 4).min(total_bytes.saturating_sub(cache_bytes) / 2);
        MemoryBudget {
            total_bytes,
            cache_bytes,
            memtable_bytes: memtable_bytes.clamp(MEMTABLE_BYTES.0, MEMTABLE_BYTES.1),
        }
    }
}

/// `None` stands for `"auto"`.
fn read_bytes(table: &mut Table, key: &str, into: &mut Option<u64>, min: u64) {
    let expected = format!("\"auto\" or a number of bytes from {min} to {BYTES_MAX}");
    table.value(key, into, &expected, |value| match value.as_str() {
        Some(text) => (text == "auto").then_some(None),
        None => u64::try_from(integer(value)?).ok().filter(|bytes| (min..=BYTES_MAX).contains(bytes)).map(Some),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The total, the cache and the memtables, in MiB.
    fn budget(memory_mib: Option<u64>, cache_mib: Option<u64>, available_mib: u64) -> [u64; 3] {
        let memory = MemoryConfig { memory_bytes: memory_mib.map(|mib| mib * MIB), sizes_cache: cache_mib.is_none() };
        let storage = StorageConfig { cache_bytes: cache_mib.unwrap_or(0) * MIB, ..StorageConfig::default() };
        let budget = memory.budget_within(&storage, Some(available_mib * MIB));
        [budget.total_bytes, budget.cache_bytes, budget.memtable_bytes].map(|bytes| bytes / MIB)
    }

    #[test]
    fn the_default_follows_the_machine() {
        assert_eq!(budget(None, None, 512), [256, 85, 64]);
        assert_eq!(budget(None, None, 4096), [384, 128, 96]);
        assert_eq!(budget(None, None, 65_536), [4096, 2048, 256]);
        assert_eq!(budget(Some(512), None, 65_536), [512, 170, 128]);
    }

    #[test]
    fn an_explicit_cache_keeps_its_size() {
        assert_eq!(budget(None, Some(16), 4096), [384, 16, 96]);
        assert_eq!(budget(None, Some(1024), 4096), [1280, 1024, 128]);
        assert_eq!(budget(Some(512), Some(400), 4096), [512, 400, 56]);
    }
}
