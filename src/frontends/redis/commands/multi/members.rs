//! A list of members with scores, in the order in which collections store them, so that two lists combine in one pass.

use std::cmp::Ordering;

use bytes::Bytes;
use kv_core::collection::member_hash;

#[derive(Default)]
pub struct Members {
    names: Vec<u8>,
    items: Vec<Item>,
}

/// The sources of a command are limited to far less than 4 GiB, so its offsets fit.
#[derive(Clone, Copy)]
struct Item {
    hash: u32,
    start: u32,
    end: u32,
    is_removed: bool,
    score: f64,
}

impl Item {
    fn name(self, names: &[u8]) -> &[u8] {
        &names[self.start as usize..self.end as usize]
    }

    #[inline]
    fn compare(self, names: &[u8], other: Item, other_names: &[u8]) -> Ordering {
        self.hash.cmp(&other.hash).then_with(|| self.name(names).cmp(other.name(other_names)))
    }
}

impl Members {
    pub fn from_unordered<'a>(members: impl Iterator<Item = (&'a [u8], f64)>) -> Members {
        let mut list = Members::default();
        for (name, score) in members {
            list.push(member_hash(name), name, score);
        }
        list.sort_and_fold(|first, _| first);
        list
    }

    pub fn reserve(&mut self, count: usize) {
        self.items.reserve(count);
    }

    /// The member must follow all others.
    #[inline]
    pub fn push(&mut self, hash: u32, name: &[u8], score: f64) {
        let start = self.names.len() as u32;
        self.names.extend_from_slice(name);
        self.items.push(Item { hash, start, end: self.names.len() as u32, is_removed: false, score });
    }

    /// Includes those that [`Members::mark_removed`] has marked.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// The size of all names that were ever added.
    pub fn allocated_bytes(&self) -> usize {
        self.names.len()
    }

    pub fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.items.iter().map(|item| item.name(&self.names))
    }

    /// Adds all members of `other`. The list is out of order until [`Members::sort_and_fold`].
    pub fn append(&mut self, other: &Members, weigh: impl Fn(f64) -> f64) {
        let offset = self.names.len() as u32;
        self.names.extend_from_slice(&other.names);
        let moved = |item: &Item| Item {
            start: item.start + offset,
            end: item.end + offset,
            score: weigh(item.score),
            ..*item
        };
        self.items.extend(other.items.iter().map(moved));
    }

    /// Leaves each member once, and folds its scores in the order in which they were added.
    pub fn sort_and_fold(&mut self, fold: impl Fn(f64, f64) -> f64) {
        let names = &self.names;
        self.items.sort_by(|left, right| left.compare(names, *right, names));
        self.items.dedup_by(|later, earlier| {
            let is_same = later.compare(names, *earlier, names).is_eq();
            if is_same {
                earlier.score = fold(earlier.score, later.score);
            }
            is_same
        });
    }

    /// Keeps the members that `other` has too, and folds its scores into theirs.
    pub fn intersect(&mut self, other: &Members, fold: impl Fn(f64, f64) -> f64) {
        let mut position = 0;
        self.items.retain_mut(|item| {
            let is_common = other.seek(&mut position, *item, &self.names);
            if is_common {
                item.score = fold(item.score, other.items[position].score);
            }
            is_common
        });
    }

    /// Marks the members that `other` has too, and returns how many of them were not marked yet. Unlike a removal,
    /// that takes time only in proportion to `other`.
    pub fn mark_removed(&mut self, other: &Members) -> usize {
        let mut position = 0;
        let mut marked = 0;
        for item in &other.items {
            if self.seek(&mut position, *item, &other.names) {
                marked += usize::from(!std::mem::replace(&mut self.items[position].is_removed, true));
            }
        }
        marked
    }

    pub fn remove_marked(&mut self) {
        self.items.retain(|item| !item.is_removed);
    }

    /// Advances `position` to the first member that is not before `wanted`, and returns whether they are equal. The
    /// time grows with the logarithm of the distance.
    #[inline]
    fn seek(&self, position: &mut usize, wanted: Item, wanted_names: &[u8]) -> bool {
        let mut stride = 1;
        while self.items.get(*position + stride).is_some_and(|item| item.hash < wanted.hash) {
            *position += stride;
            stride *= 2;
        }
        let window = &self.items[*position..self.items.len().min(*position + stride)];
        *position += window.partition_point(|item| item.hash < wanted.hash);
        while let Some(item) = self.items.get(*position) {
            match item.compare(&self.names, wanted, wanted_names) {
                Ordering::Less => *position += 1,
                order => return order.is_eq(),
            }
        }
        false
    }

    /// All names share one allocation.
    pub fn into_scored(self) -> impl Iterator<Item = (Bytes, f64)> {
        let names = Bytes::from(self.names);
        self.items.into_iter().map(move |item| (names.slice(item.start as usize..item.end as usize), item.score))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Model = BTreeMap<(u32, u8), f64>;

    /// Many names share each hash.
    fn model() -> impl Strategy<Value = Model> {
        let key = any::<u8>().prop_map(|name| (u32::from(name % 61), name));
        proptest::collection::btree_map(key, (1..9).prop_map(f64::from), 0..200)
    }

    fn members(model: &Model) -> Members {
        let mut list = Members::default();
        model.iter().for_each(|((hash, name), score)| list.push(*hash, &[*name], *score));
        list
    }

    fn contents(list: Members) -> Vec<(Bytes, f64)> {
        list.into_scored().collect()
    }

    proptest! {
        #[test]
        fn lists_combine_like_maps(left in model(), right in model()) {
            let fold = |left: f64, right: f64| 10.0 * left + right;
            let mut union = members(&left);
            union.append(&members(&right), |score| score);
            union.sort_and_fold(fold);
            let mut expected = left.clone();
            for (key, score) in &right {
                expected.entry(*key).and_modify(|total| *total = fold(*total, *score)).or_insert(*score);
            }
            prop_assert_eq!(contents(union), contents(members(&expected)));

            let mut intersection = members(&left);
            intersection.intersect(&members(&right), fold);
            expected.retain(|key, _| left.contains_key(key) && right.contains_key(key));
            prop_assert_eq!(contents(intersection), contents(members(&expected)));

            let mut difference = members(&left);
            prop_assert_eq!(difference.mark_removed(&members(&right)), expected.len());
            prop_assert_eq!(difference.mark_removed(&members(&right)), 0);
            difference.remove_marked();
            let expected = left.into_iter().filter(|(key, _)| !right.contains_key(key)).collect();
            prop_assert_eq!(contents(difference), contents(members(&expected)));
        }
    }
}
