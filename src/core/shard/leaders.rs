//! Spreads the leaders of a bucket's shards over their replicas.
//!
//! This is a semi-matching (Harvey, Ladner, Lovász and Tamir, 2003). Each shard in turn adds one leader to the least
//! loaded store that it can reach, directly or by moving earlier shards to other candidates of theirs.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::StoreId;

/// A store that `shard` could move to.
struct Step {
    store: StoreId,
    shard: usize,
    /// The step that found the shard's current leader. `None` for the new shard.
    parent: Option<usize>,
}

/// One of each shard's `candidates`, in proportion to the weights as far as possible. No list may be empty.
pub fn preferred_leaders(candidates: &[Vec<StoreId>], weight: &dyn Fn(StoreId) -> u32) -> Vec<StoreId> {
    let mut leaders = Vec::from_iter(candidates.iter().map(|stores| stores[0]));
    let mut led = BTreeMap::from_iter(candidates.iter().flatten().map(|store| (*store, vec![])));
    for new in 0..candidates.len() {
        let steps = search(new, candidates, &led);
        let load = |store| ((led[&store].len() as u64 + 1) << 32) / u64::from(weight(store).max(1));
        let mut next = (0..steps.len()).min_by_key(|index| load(steps[*index].store));
        while let Some(&Step { store, shard, parent }) = next.map(|index| &steps[index]) {
            led.entry(leaders[shard]).or_default().retain(|other| *other != shard);
            led.entry(store).or_default().push(shard);
            leaders[shard] = store;
            next = parent;
        }
    }
    leaders
}

/// A breadth-first search from the candidates of the shard `new`.
fn search(new: usize, candidates: &[Vec<StoreId>], led: &BTreeMap<StoreId, Vec<usize>>) -> Vec<Step> {
    let mut steps = Vec::from_iter(candidates[new].iter().map(|&store| Step { store, shard: new, parent: None }));
    let mut found = BTreeSet::from_iter(&candidates[new]);
    let mut index = 0;
    while index < steps.len() && steps.len() < led.len() {
        for &shard in &led[&steps[index].store] {
            let others = candidates[shard].iter().filter(|store| found.insert(store));
            steps.extend(others.map(|&store| Step { store, shard, parent: Some(index) }));
        }
        index += 1;
    }
    steps
}
