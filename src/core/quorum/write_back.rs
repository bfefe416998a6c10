//! The second phase of a linearizable read: storing the result on a majority before returning it.
//!
//! A read can see a write that has reached only one replica. If it returned that value at once, a later read of the
//! other replicas could return the older one.

use std::sync::Arc;

use bytes::Bytes;

use super::tally::Verdict;
use super::write::Live;
use crate::collection::merge::is_same_version;
use crate::id::StoreId;
use crate::ring::Route;
use crate::version::Object;

#[derive(Debug)]
pub struct WriteBack {
    route: Arc<Route>,
    n: u8,
    object: Bytes,
    holders: Vec<StoreId>,
    pending: Vec<StoreId>,
}

impl WriteBack {
    /// Plans the write-back of `merged`, the merge of a majority's `answers`. `None` if none is needed.
    pub fn plan<'a>(
        route: &Arc<Route>,
        n: u8,
        merged: &Object,
        answers: impl Iterator<Item = (StoreId, &'a Option<Bytes>)> + Clone,
    ) -> Option<WriteBack> {
        let (_, first) = answers.clone().next()?;
        if route.others.is_empty() && answers.clone().skip(1).all(|(_, object)| object == first) {
            return None;
        }
        let object = merged.encode();
        let holders = answers
            .filter(|(_, held)| held.as_ref().is_some_and(|held| is_same_version(held, &object)))
            .map(|(store, _)| store)
            .collect();
        let plan = WriteBack { route: route.clone(), n, object, holders, pending: vec![] };
        (plan.verdict() != Verdict::Met).then_some(plan)
    }

    /// Returns the encoded object and the replicas to send it to.
    pub fn start(&mut self, live: Live) -> (&Bytes, &[StoreId]) {
        for &store in self.route.owners(self.n).iter().chain(self.route.others(self.n)) {
            if live(store) && !self.holders.contains(&store) && !self.pending.contains(&store) {
                self.pending.push(store);
            }
        }
        (&self.object, &self.pending)
    }

    pub fn object(&self) -> &Bytes {
        &self.object
    }

    pub fn on_reply(&mut self, from: StoreId, is_stored: bool) {
        if let Some(index) = self.pending.iter().position(|store| *store == from) {
            self.pending.remove(index);
            self.holders.extend(is_stored.then_some(from));
        }
    }

    /// During a rebalance both the old and the new primaries need a majority: the next read may ask either set.
    pub fn verdict(&self) -> Verdict {
        let has_majorities = |also: &[StoreId]| {
            [self.route.owners(self.n), self.route.others(self.n)].iter().all(|set| {
                let holders = set.iter().filter(|store| self.holders.contains(store) || also.contains(store));
                set.is_empty() || holders.count() > set.len() / 2
            })
        };
        match (has_majorities(&[]), has_majorities(&self.pending)) {
            (true, _) => Verdict::Met,
            (false, true) => Verdict::Open,
            (false, false) => Verdict::Lost,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, Partition};

    /// Stores 1 to 3 are the primaries. Each answer says whether that store has the object.
    fn plan(arriving: &[u128], answers: &[(u128, bool)]) -> Option<WriteBack> {
        let stores = |ids: &[u128]| ids.iter().copied().map(StoreId).collect();
        let (owners, others) = (stores(&[1, 2, 3]), stores(arriving));
        let route = Route { partition: Partition(0), since: Epoch::default(), owners, others, strangers: vec![] };
        let object = Object::default();
        let held = [None, Some(object.encode())];
        let answers = answers.iter().map(|(id, has_it)| (StoreId(*id), &held[usize::from(*has_it)]));
        WriteBack::plan(&Arc::new(route), 3, &object, answers)
    }

    #[test]
    fn a_value_on_a_majority_needs_no_write_back() {
        assert!(plan(&[], &[(1, true), (2, true)]).is_none());
        assert!(plan(&[], &[(1, true), (2, false), (3, true)]).is_none());
    }

    #[test]
    fn any_further_primary_completes_the_majority() {
        let mut write_back = plan(&[], &[(1, true), (2, false)]).unwrap();
        assert_eq!(write_back.start(&|_| true).1, [StoreId(2), StoreId(3)]);
        write_back.on_reply(StoreId(2), false);
        assert_eq!(write_back.verdict(), Verdict::Open);
        write_back.on_reply(StoreId(3), true);
        assert_eq!(write_back.verdict(), Verdict::Met);
    }

    #[test]
    fn a_rebalance_needs_a_majority_of_the_new_primaries_too() {
        assert!(plan(&[1, 2, 4], &[(1, true), (2, true)]).is_none());
        let mut write_back = plan(&[1, 2, 4], &[(1, true), (3, true)]).unwrap();
        assert_eq!(write_back.start(&|store| store != StoreId(2)).1, [StoreId(4)]);
        write_back.on_reply(StoreId(4), false);
        assert_eq!(write_back.verdict(), Verdict::Lost);
    }
}
