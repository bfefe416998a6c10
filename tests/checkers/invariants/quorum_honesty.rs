//! Acknowledgements are accurate: when a write is acknowledged, it is durable on W distinct stores, of which PW are
//! primaries. While a partition is moving, this holds for both the old and the new set of primaries: PW stores are in
//! the set, and W stores are in the set or in neither. A local quorum has only its zone's part of each set, so that
//! the primaries of other zones are its fallbacks. Only a sloppy write without PW that asks for one may count so.
//!
//! Clients do not learn which ring served them, so an acknowledgement is valid if it satisfies any ring that a node
//! used between request and response. A partitioned coordinator may serve sloppy requests with a very old ring.
//!
//! Failures are accurate too: a write reported as not applied never becomes durable on any store.
//!
//! The check uses the stores' own traces, not their replies to the coordinator.

use std::collections::BTreeSet;

use kv_core::id::StoreId;
use kv_core::key::Key;
use kv_core::ring::{Motion, Ring, Slice};

use super::Finding;
use super::timeline::Timeline;
use crate::history::Quorums;

/// How many stores had a write, counted for the set of primaries (old or new) that had the fewest.
struct Held {
    /// Stores that count toward W: primaries in that set, and stores in neither set.
    anybody: usize,
    /// Stores that count toward PW.
    owners: usize,
}

impl Held {
    /// The count for the whole cluster, and for each zone that could have served the write with a local quorum.
    fn counts(holders: &BTreeSet<StoreId>, ring: &Ring, key: &Key, quorums: Quorums) -> Vec<Held> {
        let Slice { owners, motion, .. } = ring.slice(ring.partition_of(key));
        let sides = Vec::from_iter([owners].into_iter().chain(motion.as_ref().map(Motion::others).map(Vec::from)));
        let zone = |store: &StoreId| ring.member(*store).map(|member| &member.zone);
        let mut counts = vec![Held::count(holders, &sides)];
        for holder in holders.iter().filter(|_| quorums.local && quorums.sloppy && quorums.pw == 0) {
            let mut local = sides.clone();
            local.iter_mut().for_each(|side| side.retain(|store| zone(store) == zone(holder)));
            if local.iter().all(|side| side.len() >= usize::from(quorums.w)) {
                counts.push(Held::count(holders, &local));
            }
        }
        counts
    }

    fn count(holders: &BTreeSet<StoreId>, sides: &[Vec<StoreId>]) -> Held {
        let strangers = holders.iter().filter(|store| sides.iter().all(|side| !side.contains(store))).count();
        let owners = sides.iter().map(|side| side.iter().filter(|store| holders.contains(store)).count()).min();
        let owners = owners.unwrap_or(0);
        Held { anybody: owners + strangers, owners }
    }
}

/// Checks every write that got a response, including in `lww` buckets.
pub fn check(timeline: &Timeline) -> Vec<Finding> {
    let mut findings = Vec::new();
    if timeline.history.is_untraced {
        return findings;
    }
    for operation in &timeline.operations {
        let Some(write) = operation.write() else { continue };
        if let (false, Some(trace)) = (operation.possible(), timeline.durable(write).first()) {
            let what = format!("{write} failed, but is durable on {:?}", trace.store);
            let events = operation.places().chain([trace.place]).collect();
            findings.push(Finding { about: operation.key.to_string(), what, events });
        }
        let Some(acknowledged) = operation.acknowledged() else { continue };
        let before = timeline.durable(write).iter().filter(|trace| trace.place < acknowledged);
        let holders: BTreeSet<StoreId> = before.map(|trace| trace.store).collect();
        let (w, pw) = (usize::from(operation.quorums.w), usize::from(operation.quorums.pw));
        let rings = timeline.rings(operation.invoked, acknowledged);
        let counts: Vec<Held> =
            rings.into_iter().flat_map(|ring| Held::counts(&holders, ring, operation.key, operation.quorums)).collect();
        if counts.iter().any(|held| held.anybody >= w && held.owners >= pw) {
            continue;
        }
        let anybody = counts.iter().map(|held| held.anybody).max().unwrap_or(0);
        let owners = counts.iter().filter(|held| held.anybody >= w).map(|held| held.owners).max().unwrap_or(0);
        let what = if anybody < w {
            format!("{write} was acknowledged with w={w}, held durably by {anybody}")
        } else {
            format!("{write} was acknowledged with pw={pw}, held durably by {owners} of the owners")
        };
        let traces = timeline.durable(write).iter().map(|trace| trace.place);
        findings.push(Finding {
            about: operation.key.to_string(),
            what,
            events: operation.places().chain(traces).collect(),
        });
    }
    findings
}

#[cfg(test)]
mod tests {
    use kv_core::ring::{Member, Motion, Ring, Slice};

    use super::super::sketch::{SLOPPY, STRICT, Sketch, ring, store};
    use crate::history::Covering::Nothing;
    use crate::history::{Quorums, What};

    const NAME: &str = "quorum honesty";

    /// A put that is durable on `before` when it is acknowledged, and on `after` later. Stores 1 to 3 are primaries.
    fn put(quorums: Quorums, before: &[u128], after: &[u128]) -> Vec<String> {
        put_in(Sketch::new(), quorums, before, after)
    }

    fn put_in(mut sketch: Sketch, quorums: Quorums, before: &[u128], after: &[u128]) -> Vec<String> {
        sketch.quorums = quorums;
        let put = sketch.begin_put(1, Nothing);
        sketch.minted(1, "a:1", 1);
        before.iter().for_each(|&store| sketch.durable(store, "a:1"));
        sketch.written(put);
        after.iter().for_each(|&store| sketch.durable(store, "a:1"));
        sketch.findings(NAME)
    }

    #[test]
    fn w_durable_copies_pass() {
        assert!(put(STRICT, &[1, 2], &[]).is_empty());
        assert!(put(SLOPPY, &[1, 4], &[2]).is_empty());
        assert!(put(Quorums { w: 0, ..SLOPPY }, &[], &[]).is_empty());
    }

    #[test]
    fn an_answer_before_the_sync_is_a_lie() {
        let expected = ["w1 was acknowledged with w=2, held durably by 1"];
        assert_eq!(put(STRICT, &[1], &[2]), expected);
    }

    #[test]
    fn one_store_counts_once() {
        let expected = ["w1 was acknowledged with w=2, held durably by 1"];
        assert_eq!(put(SLOPPY, &[1, 1], &[]), expected);
    }

    #[test]
    fn a_fallback_is_no_owner() {
        let expected = ["w1 was acknowledged with pw=2, held durably by 1 of the owners"];
        assert_eq!(put(STRICT, &[1, 4], &[]), expected);
    }

    /// Stores 4 and 5 replace stores 2 and 3.
    #[test]
    fn in_motion_each_side_needs_its_own() {
        let motion = Some(Motion::Pending(vec![1, 4, 5]));
        let pending = Slice { motion, ..Slice::at_rest(vec![1, 2, 3]) };
        let told = |quorums, before: &[u128]| {
            let mut sketch = Sketch::new();
            sketch.published(1, 1, pending.clone());
            put_in(sketch, quorums, before, &[])
        };
        for (quorums, held) in [(STRICT, &[1, 2, 5][..]), (STRICT, &[2, 3, 4, 5]), (SLOPPY, &[1, 6]), (SLOPPY, &[6, 7])]
        {
            assert!(told(quorums, held).is_empty(), "{quorums}: {held:?}");
        }
        let too_few = "w1 was acknowledged with w=2, held durably by 1";
        assert_eq!(told(SLOPPY, &[1, 2, 3]), [too_few]);
        assert_eq!(told(SLOPPY, &[1, 4, 5]), [too_few]);
        assert_eq!(told(STRICT, &[1, 2, 6]), ["w1 was acknowledged with pw=2, held durably by 1 of the owners"]);
    }

    /// Store 4 replaces store 2. Odd and even stores are in different zones.
    #[test]
    fn a_moving_primary_is_a_fallback_of_another_zone() {
        let slice = Slice { motion: Some(Motion::Pending(vec![1, 4, 3])), ..Slice::at_rest(vec![1, 2, 3]) };
        let plain = ring(1, slice.clone());
        let in_zone = |member: &Member| Member { zone: (member.node.0 % 2).to_string(), ..member.clone() };
        let zoned = Ring::of(plain.epoch, 3, plain.members().iter().map(in_zone).collect(), &[slice]).unwrap();
        let passes = |ring: &Ring, quorums, before: &[u128]| {
            let mut sketch = Sketch::new();
            sketch.record(What::Published { store: store(1), ring: ring.clone().into() });
            put_in(sketch, quorums, before, &[]).is_empty()
        };
        let local = Quorums { local: true, ..SLOPPY };
        assert!(passes(&zoned, local, &[1, 2]));
        assert!(!passes(&zoned, SLOPPY, &[1, 2]));
        assert!(!passes(&plain, local, &[1, 2]));
        assert!(!passes(&zoned, Quorums { local: true, ..STRICT }, &[1, 2]));
        assert!(!passes(&zoned, local, &[1]));
        assert!(!passes(&zoned, local, &[2, 4]));
    }

    /// A lagging node routes by its outdated ring.
    #[test]
    fn any_ring_that_somebody_works_by_will_do() {
        let moved = Slice::at_rest(vec![4, 5, 6]);
        let mut sketch = Sketch::new();
        sketch.published(2, 1, moved.clone());
        assert!(put_in(sketch, STRICT, &[1, 2], &[]).is_empty(), "store 1 is behind");
        let mut sketch = Sketch::new();
        sketch.published(1, 1, moved);
        assert_eq!(put_in(sketch, STRICT, &[1, 2], &[]).len(), 1, "nobody is");
    }

    #[test]
    fn another_write_s_copies_do_not_count() {
        let mut sketch = Sketch::new();
        sketch.minted(1, "a:1", 2);
        sketch.durable(1, "a:1");
        sketch.durable(2, "a:1");
        sketch.put(1, Nothing);
        assert_eq!(sketch.findings(NAME), ["w1 was acknowledged with w=2, held durably by 0"]);
    }

    #[test]
    fn a_failed_write_must_be_nowhere() {
        let mut sketch = Sketch::new();
        let put = sketch.begin_put(1, Nothing);
        sketch.minted(1, "a:1", 1);
        sketch.failed(put);
        assert!(sketch.findings(NAME).is_empty());
        sketch.durable(2, "a:1");
        assert_eq!(sketch.findings(NAME), ["w1 failed, but is durable on s00000002"]);
    }

    #[test]
    fn an_unknown_outcome_promises_nothing() {
        let mut sketch = Sketch::new();
        let put = sketch.begin_put(1, Nothing);
        sketch.unknown(put);
        assert!(sketch.findings(NAME).is_empty());
    }
}
