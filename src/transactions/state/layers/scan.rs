//! The pages that scans of single layers return, and their merge.

use bytes::Bytes;

/// A scan ends with the entry at which its keys and values reach this size.
pub const SCAN_BYTES_MAX: usize = 4 << 20;

pub type Pairs = Vec<(Bytes, Bytes)>;
/// With the key to continue after, if any.
pub type Page = (Pairs, Option<Bytes>);

/// For a scan that has found `limit` entries, or all that are left.
pub fn page_of(pairs: Pairs, limit: usize) -> Page {
    let mut bytes = 0;
    let full = pairs.iter().find(|(key, value)| {
        bytes += key.len() + value.len();
        bytes >= SCAN_BYTES_MAX
    });
    let end = full.or(pairs.get(limit - 1)).map(|(key, _)| key.clone());
    (pairs, end)
}

/// Merges the pages of some layers, from the lowest to the highest, up to where all are complete.
pub fn merge_pages(mut pages: Vec<Page>) -> Page {
    let end = pages.iter_mut().filter_map(|(_, end)| end.take()).min();
    pages.retain(|(pairs, _)| !pairs.is_empty());
    let (mut merged, _) = pages.pop().unwrap_or_default();
    if !pages.is_empty() {
        merged.extend(pages.into_iter().rev().flat_map(|(pairs, _)| pairs));
        merged.sort_by(|(one, _), (other, _)| one.cmp(other));
        merged.dedup_by(|(lower, _), (higher, _)| lower == higher);
    }
    merged.truncate(merged.partition_point(|(key, _)| end.as_ref().is_none_or(|end| key <= end)));
    merged.retain(|(_, value)| !value.is_empty());
    (merged, end)
}
