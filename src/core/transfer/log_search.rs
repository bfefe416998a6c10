//! Finds the differing keys of a partition among its recently written ones, which saves both stores a scan.
//!
//! Both stores report the versions of the same candidate keys. With them they report each leaf's *remainder* at that
//! moment: its sum without the candidates. Equal remainders prove that no other key of the leaf differs. The logs thus
//! only suggest candidates, and a write to a candidate during the search does not disturb the proof.
//!
//! A leaf whose remainders differ is tried again with more candidates, which also covers the keys written meanwhile. If
//! that keeps failing, or would cost more than a scan, the search gives up.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::work::{Versions, Whom};
use crate::merkle::{LeafDelta, Sums};
use crate::mutant;
use crate::version::Clock;

/// How many of a leaf's newest keys each store adds in each attempt. The first attempt finds the leaves that differed
/// only by writes in flight.
const DEPTHS: [u32; 5] = [0, 1, 4, 16, DEPTH_MAX];
/// Also the number of keys that a store adds to one query.
pub const DEPTH_MAX: u32 = 64;
/// Looking up a key costs as much as scanning about this many.
const LOOKUP_COST: u64 = 8;
const LOOKUPS_MIN: u64 = 512;
/// The memory for the differing keys.
const FOUND_BYTES_MAX: usize = 4 << 20;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogQuery {
    /// Each leaf with the stored keys that are candidates already.
    pub leaves: Vec<(u32, Vec<Bytes>)>,
    /// How many of each leaf's newest keys the receiver adds.
    pub depth: u32,
}

/// The durable state of the first leaves of a query, at one moment. Empty if the store must be scanned instead.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LogPage {
    /// The candidates of each leaf in key order, with their versions. `None` means that the key is absent.
    candidates: Vec<Vec<(Bytes, Option<Clock>)>>,
    remainders: Sums,
}

impl LogQuery {
    pub fn weight(&self) -> usize {
        self.leaves.iter().map(|(_, keys)| size_of::<u32>() + keys.iter().map(Bytes::len).sum::<usize>()).sum()
    }
}

impl LogPage {
    /// Adds the next leaf.
    pub fn push(&mut self, sum: u128, candidates: Vec<(Bytes, Option<Clock>)>) {
        let removals = candidates.iter().map(|(key, clock)| LeafDelta::new(key, *clock, None).sum);
        self.remainders.0.push(removals.fold(sum, u128::wrapping_add));
        self.candidates.push(candidates);
    }

    pub fn weight(&self) -> usize {
        let keys = self.candidates.iter().flatten().map(|(key, _)| key.len() + size_of::<Clock>());
        size_of_val(&self.remainders.0[..]) + keys.sum::<usize>()
    }
}

pub enum SearchStep {
    Query(Whom, LogQuery),
    /// A complete answer to the comparison's next [`Ask::Clocks`](super::Ask::Clocks), without the keys that are equal.
    Found(Versions),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogSearch {
    peer: Whom,
    /// The unexplained leaves, by the index of their next attempt. Later attempts go first, to give up early.
    open: [Vec<u32>; DEPTHS.len()],
    stage: Stage,
    lookups_left: u64,
    /// The versions of the differing keys: the local ones, then the peer's. Empty once taken or given up.
    found: Vec<Versions>,
    found_bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    OwnCandidates,
    /// Has the local candidates.
    Peer(LogPage),
    /// Has the peer's versions of both stores' candidates.
    OwnVersions(LogPage),
}

impl LogSearch {
    /// `leaves` differ, in a partition of `keys` keys.
    pub fn new(peer: Whom, leaves: &[u32], keys: u64) -> LogSearch {
        LogSearch {
            peer,
            open: std::array::from_fn(|attempt| if attempt == 0 { leaves.to_vec() } else { vec![] }),
            stage: Stage::OwnCandidates,
            lookups_left: LOOKUPS_MIN.max(keys / LOOKUP_COST),
            found: vec![Versions::default(); 2],
            found_bytes: 0,
        }
    }

    fn attempt(&self) -> Option<usize> {
        self.open.iter().rposition(|leaves| !leaves.is_empty())
    }

    /// A query stays the same until its page is supplied. `None` once the comparison must continue by itself.
    pub fn step(&mut self) -> Option<SearchStep> {
        let Some(attempt) = self.attempt() else {
            let mut found = self.found.pop()?;
            found.clocks.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
            return Some(SearchStep::Found(found));
        };
        let (leaves, depth) = (self.open[attempt].iter().copied(), DEPTHS[attempt]);
        let keys = |page: &LogPage| -> Vec<Vec<Bytes>> {
            page.candidates.iter().map(|leaf| leaf.iter().map(|(key, _)| key.clone()).collect()).collect()
        };
        let (whom, depth, keys) = match &self.stage {
            Stage::OwnCandidates => {
                (Whom::Own, depth, vec![vec![]; DEPTH_MAX.checked_div(depth).map_or(leaves.len(), |n| n as usize)])
            }
            Stage::Peer(ours) => (self.peer, depth, keys(ours)),
            Stage::OwnVersions(theirs) => (Whom::Own, 0, keys(theirs)),
        };
        Some(SearchStep::Query(whom, LogQuery { leaves: leaves.zip(keys).collect(), depth }))
    }

    pub fn on_page(&mut self, page: LogPage) {
        match std::mem::replace(&mut self.stage, Stage::OwnCandidates) {
            _ if page.candidates.is_empty() || page.candidates.len() != page.remainders.0.len() => self.give_up(),
            Stage::OwnCandidates => self.stage = Stage::Peer(page),
            Stage::Peer(_) => self.stage = Stage::OwnVersions(page),
            Stage::OwnVersions(theirs) => self.compare(page, theirs).unwrap_or_else(|| self.give_up()),
        }
    }

    fn give_up(&mut self) {
        (self.open, self.found) = Default::default();
    }

    /// `None` if the search must give up.
    fn compare(&mut self, ours: LogPage, theirs: LogPage) -> Option<()> {
        let attempt = self.attempt()?;
        let count = ours.candidates.len().min(theirs.candidates.len()).min(self.open[attempt].len());
        for (index, leaf) in Vec::from_iter(self.open[attempt].drain(..count)).into_iter().enumerate() {
            let (our_keys, their_keys) = (&ours.candidates[index], &theirs.candidates[index]);
            self.lookups_left = self.lookups_left.checked_sub(our_keys.len() as u64)?;
            let is_trusted = mutant!(TrustChangeLog) && attempt > 0;
            if !our_keys.iter().map(|(key, _)| key).eq(their_keys.iter().map(|(key, _)| key)) {
                return None;
            } else if ours.remainders.0[index] != theirs.remainders.0[index] && !is_trusted {
                self.open.get_mut(attempt + 1)?.push(leaf);
                continue;
            }
            for ((key, our_clock), (_, their_clock)) in our_keys.iter().zip(their_keys).filter(|(a, b)| a.1 != b.1) {
                self.found_bytes += key.len() + 2 * size_of::<(Bytes, Option<Clock>)>();
                for (found, clock) in self.found.iter_mut().zip([our_clock, their_clock]) {
                    found.clocks.extend(clock.map(|clock| (key.clone(), Some(clock))));
                }
            }
        }
        let open_leaves: usize = self.open[1..].iter().map(Vec::len).sum();
        (self.found_bytes <= FOUND_BYTES_MAX && open_leaves as u64 <= self.lookups_left).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::id::StoreId;
    use crate::transfer::tests::world::{Store, stored};

    #[derive(Clone)]
    struct Logged {
        store: Store,
        log: Vec<Bytes>,
    }

    impl Logged {
        /// Two stores with the same keys and empty logs, which answer for `page` leaves at a time.
        fn pair(page: usize) -> [Logged; 2] {
            let mut store = Store::new(page);
            (0..150).for_each(|number| store.write(number, 7, true, 1));
            [store.clone(), Store { page: page + 2, ..store }].map(|store| Logged { store, log: vec![] })
        }

        fn write(&mut self, number: u16, actor: u64, is_logged: bool) {
            self.store.write(number, actor, true, 1);
            self.log.extend(is_logged.then(|| stored(number)));
        }

        fn answer(&self, query: LogQuery) -> LogPage {
            let (leaves, mut page) = (self.store.leaves(), LogPage::default());
            for (leaf, keys) in query.leaves.into_iter().take(self.store.page) {
                let newest = self.log.iter().rev().filter(|key| leaves.leaf_of(key) == leaf).take(query.depth as usize);
                let version = |key: &Bytes| (key.clone(), self.store.held.get(key).map(|object| object.clock()));
                let candidates = BTreeSet::from_iter(newest.chain(&keys)).into_iter().map(version).collect();
                page.push(leaves.sums(u32::MAX, &[leaf]).0[0], candidates);
            }
            page
        }
    }

    /// The differing keys, or `None` if the stores must be scanned.
    fn search(stores: &mut [Logged; 2], mut after_query: impl FnMut(&mut [Logged; 2])) -> Option<BTreeSet<Bytes>> {
        let leaves = stores[0].store.leaves().differing(&stores[1].store.leaves());
        let (mut search, mut found) = (LogSearch::new(Whom::Peer(StoreId(2)), &leaves, 150), None::<BTreeSet<_>>);
        while let Some(step) = search.step() {
            match step {
                SearchStep::Query(whom, query) => search.on_page(stores[usize::from(whom != Whom::Own)].answer(query)),
                SearchStep::Found(page) => {
                    found.get_or_insert_default().extend(page.clocks.into_iter().map(|(key, _)| key))
                }
            }
            after_query(stores);
        }
        found
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn it_finds_every_difference_or_gives_up(
            page in 1..40usize, writes in vec((0..200u16, 0..2usize, prop::bool::weighted(0.96)), 0..40),
        ) {
            let mut stores = Logged::pair(page);
            writes.iter().for_each(|(number, side, is_logged)| stores[*side].write(*number, *side as u64, *is_logged));
            let written = BTreeSet::from_iter(writes.iter().map(|(number, ..)| stored(*number)));
            let is_covered = written.iter().all(|key| stores.iter().any(|store| store.log.contains(key)));
            prop_assert_eq!(search(&mut stores, |_| {}), is_covered.then_some(written));
        }
    }

    #[test]
    fn a_key_that_always_has_a_write_in_flight_causes_no_scan() {
        let mut stores = Logged::pair(64);
        stores[1].write(3, 7, true);
        let found = search(&mut stores, |stores| stores.iter_mut().for_each(|store| store.write(3, 7, true)));
        assert!(found.unwrap().is_subset(&[stored(3)].into()));
    }
}
