//! Sizes requests by the bytes of their replies.
//!
//! Redis builds the replies to a whole pipeline in memory that counts towards `maxmemory`, so large replies make a
//! cache evict keys.

use super::info::Info;

const REPLY_BYTES_MIN: usize = 16 << 10;
const REPLY_BYTES_MAX: usize = 256 << 10;
/// [`Budget::burst_bytes`] of a server without `maxmemory`, and of one that does not say.
const BURST_BYTES_UNLIMITED: usize = 64 << 20;
const BURST_BYTES_UNKNOWN: usize = 4 << 20;
pub const PAGE_ELEMENTS_MAX: usize = 500;
/// A page has at most this many times the elements of the previous one.
const GROWTH: usize = 8;

#[derive(Clone, Copy)]
pub struct Budget {
    /// What the replies to one round trip should not exceed.
    pub reply_bytes: usize,
    /// What the server can spare once, for a reply that cannot be split or whose size was misjudged.
    pub burst_bytes: usize,
    /// Reading a larger element would make the server evict keys.
    pub element_bytes_max: usize,
}

/// The size of a key's value, as far as the server reports it.
#[derive(Clone, Copy, Default)]
pub struct Size {
    pub elements: Option<usize>,
    /// A string's length, or the memory of a collection.
    pub bytes: Option<usize>,
}

/// Chooses the number of elements for each page of a scan, from the pages so far.
#[derive(Default)]
pub struct Pager {
    size: Size,
    /// The most memory that the server needs for an element, besides its bytes.
    overhead_bytes: usize,
    elements: usize,
    bytes: usize,
    last_count: usize,
    last_average: usize,
}

impl Budget {
    pub fn of(info: &Info) -> Budget {
        let headroom = info.headroom().map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
        let burst_bytes = if info.is_unlimited() { BURST_BYTES_UNLIMITED } else { BURST_BYTES_UNKNOWN };
        Budget {
            reply_bytes: headroom.map_or(REPLY_BYTES_MAX, |bytes| (bytes / 8).clamp(REPLY_BYTES_MIN, REPLY_BYTES_MAX)),
            burst_bytes: headroom.map_or(burst_bytes, |bytes| (bytes / 4).min(BURST_BYTES_UNLIMITED)),
            // The smallest page may have two elements.
            element_bytes_max: headroom.filter(|_| info.evicts()).map_or(usize::MAX, |bytes| bytes / 2),
        }
    }
}

impl Pager {
    pub fn new(size: Size, overhead_bytes: usize) -> Pager {
        Pager { size, overhead_bytes, ..Pager::default() }
    }

    pub fn record(&mut self, elements: usize, bytes: usize) {
        self.elements += elements;
        self.bytes += bytes;
        self.last_average = bytes.checked_div(elements).unwrap_or(self.last_average);
    }

    pub fn next_count(&mut self, budget: Budget) -> usize {
        let average = self.bytes.div_ceil(self.elements.max(1));
        // Memory that elements like those so far cannot explain belongs to larger ones, which may all be in the next
        // page. The allocator rounds sizes up by at most a quarter.
        let explained = self.size.elements.map(|all| all.saturating_mul(average + average / 4 + self.overhead_bytes));
        let unexplained = self.size.bytes.zip(explained).map_or(0, |(all, explained)| all.saturating_sub(explained));
        let fitting = budget.reply_bytes / average.max(self.last_average).max(1);
        let count = if unexplained > budget.burst_bytes { 1 } else { fitting.min(self.last_count * GROWTH) };
        self.last_count = count.clamp(1, PAGE_ELEMENTS_MAX);
        self.last_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Budget = Budget { reply_bytes: 100_000, burst_bytes: 1_000_000, element_bytes_max: usize::MAX };

    /// The bytes of each page of a collection with elements of these sizes.
    fn pages(mut sizes: &[usize], is_measured: bool) -> Vec<usize> {
        let size = Size { elements: Some(sizes.len()), bytes: is_measured.then(|| sizes.iter().sum()) };
        let mut pager = Pager::new(size, 0);
        let mut pages = vec![];
        while !sizes.is_empty() {
            let page = sizes.split_off(..pager.next_count(BUDGET).min(sizes.len())).unwrap();
            pages.push(page.iter().sum());
            pager.record(page.len(), page.iter().sum());
        }
        pages
    }

    #[test]
    fn pages_fit_the_budget_and_grow_to_it() {
        for is_measured in [false, true] {
            assert_eq!(pages(&[20_000; 100], is_measured).into_iter().max(), Some(BUDGET.reply_bytes));
            assert!(pages(&[10; 10_000], is_measured).len() < 25);
        }
    }

    #[test]
    fn large_elements_after_small_ones_are_anticipated() {
        let sizes = [vec![10; 2000], vec![100_000; 200], vec![10; 2000]].concat();
        assert!(pages(&sizes, true).into_iter().all(|bytes| bytes <= BUDGET.reply_bytes + BUDGET.burst_bytes));
    }
}
