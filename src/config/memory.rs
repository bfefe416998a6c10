//! The memory budget, `storage.memory_bytes`, and its division.

use super::available_memory;
use super::problem::Problems;
use super::source::Source;
use super::values::MIB;
use super::{Complaint, StorageConfig};

pub(super) const BUDGET_BYTES_MIN: u64 = 128 * MIB;
/// The default is this fraction of the memory. The page cache uses the rest better, since it holds compressed blocks.
const DEFAULT_DIVISOR: u64 = 16;
/// The least default, unless that is more than half of the memory.
const DEFAULT_BYTES_MIN: u64 = 384 * MIB;
const MEMTABLE_BYTES: (u64, u64) = (16 * MIB, 256 * MIB);
/// What a large budget leaves for memtables, snapshots, checkpoints and connections.
const UNCACHED_BYTES: u64 = 1024 * MIB;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MemoryBudget {
    pub total_bytes: u64,
    pub cache_bytes: u64,
    pub memtable_bytes: u64,
}

impl StorageConfig {
    /// The budget on this machine.
    pub fn budget(&self) -> MemoryBudget {
        self.budget_within(available_memory::bytes())
    }

    pub fn records_bytes(&self) -> u64 {
        self.cache_size() / 2
    }

    pub fn blocks_bytes(&self) -> u64 {
        self.cache_size().div_ceil(2)
    }

    fn cache_size(&self) -> u64 {
        self.cache_bytes.unwrap_or_else(|| self.budget().cache_bytes)
    }

    pub(super) fn check(&self, source: &Source, problems: &mut Problems) {
        if let (Some(cache), Some(budget)) = (self.cache_bytes, self.memory_bytes)
            && cache >= budget
        {
            let expected = "\"auto\" or less than storage.memory_bytes, which includes the cache";
            problems.push(source.problem("storage.cache_bytes", Complaint::unexpected(cache, expected)));
        }
    }

    fn budget_within(&self, available_bytes: Option<u64>) -> MemoryBudget {
        let default = available_bytes.map_or(DEFAULT_BYTES_MIN, |available| {
            (available / DEFAULT_DIVISOR).max(DEFAULT_BYTES_MIN).min(available / 2).max(BUDGET_BYTES_MIN)
        });
        let total_bytes = self.memory_bytes.unwrap_or(default);
        // The leaders of transactional buckets cache as many records again, so the caches may take 1.5 times this.
        let share = (total_bytes / 3).max(total_bytes.saturating_sub(UNCACHED_BYTES) / 3 * 2);
        let cache_bytes = self.cache_bytes.unwrap_or(share);
        let total_bytes = self.memory_bytes.unwrap_or(default + cache_bytes.saturating_sub(share));
        let memtable_bytes = (total_bytes / 4).min(total_bytes.saturating_sub(cache_bytes) / 2);
        MemoryBudget {
            total_bytes,
            cache_bytes,
            memtable_bytes: memtable_bytes.clamp(MEMTABLE_BYTES.0, MEMTABLE_BYTES.1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The total, the cache and the memtables, in MiB.
    fn budget(memory_mib: Option<u64>, cache_mib: Option<u64>, available_mib: u64) -> [u64; 3] {
        let memory_bytes = memory_mib.map(|mib| mib * MIB);
        let cache_bytes = cache_mib.map(|mib| mib * MIB);
        let storage = StorageConfig { memory_bytes, cache_bytes, ..StorageConfig::default() };
        let budget = storage.budget_within(Some(available_mib * MIB));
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
