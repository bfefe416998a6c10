//! Key ranges that the older tables of a keyspace are known to lack.
//!
//! A table's index names only the last key of each block, so a read in the gap between two stored keys loads a block.
//! If that block is damaged, the read fails although all of its data is in newer tables.

use std::collections::BTreeMap;
use std::ops::Bound;

use lsm_tree::TableId;

use crate::KeyRange;

#[derive(Clone)]
struct NewRange {
    /// Exclusive.
    end: Vec<u8>,
    first_table: TableId,
}

/// By their first key. They do not overlap.
#[derive(Clone, Default)]
pub(super) struct NewRanges(BTreeMap<Vec<u8>, NewRange>);

impl NewRanges {
    pub fn insert(&mut self, range: KeyRange, first_table: TableId) {
        if let (Bound::Included(start), Bound::Excluded(end)) = range {
            self.0.insert(start, NewRange { end, first_table });
        }
    }

    /// The lowest ID of a table that may have the key.
    #[inline]
    pub fn first_table_of_key(&self, key: &[u8]) -> TableId {
        if self.0.is_empty() {
            return 0;
        }
        self.containing(key).map_or(0, |range| range.first_table)
    }

    /// The lowest ID of a table that may have a key in the range.
    pub fn first_table_of_range(&self, range: &KeyRange) -> TableId {
        let (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end)) = range else { return 0 };
        self.containing(start).filter(|range| *end <= range.end).map_or(0, |range| range.first_table)
    }

    fn containing(&self, key: &[u8]) -> Option<&NewRange> {
        let (_, range) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        (key < &range.end[..]).then_some(range)
    }
}
