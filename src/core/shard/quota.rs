//! Divides a bucket's `max_bytes` among its shards.

use crate::sort::ColdSort;

/// The limit of each shard, given the sizes of all. Any shard may use the room that the others leave. A full bucket
/// that `evicts` takes the excess from its largest shards.
pub fn byte_limits(sizes: &[u64], max_bytes: u64, evicts: bool) -> Vec<u64> {
    let total: u64 = sizes.iter().sum();
    if total <= max_bytes || !evicts {
        // Otherwise a small shard of a full bucket would evict each key that it gets.
        let reserved = if evicts { max_bytes / sizes.len() as u64 } else { 0 };
        return sizes.iter().map(|size| max_bytes.saturating_sub(total - size).max(reserved)).collect();
    }
    let mut ascending = sizes.to_vec();
    ascending.cold_sort();
    let mut left = max_bytes;
    let mut larger = sizes.len() as u64;
    for size in ascending {
        if size * larger > left {
            break;
        }
        left -= size;
        larger -= 1;
    }
    vec![left / larger; sizes.len()]
}
