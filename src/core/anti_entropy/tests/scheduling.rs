//! Tests of the anti-entropy schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::anti_entropy::{Cause, Due, Ended, Look, Mark, PairId, Schedule};
use crate::fixture::{epoch, member};
use crate::id::{Partition, StoreId};
use crate::ring::{Motion, Ring, Slice};

const OWN: StoreId = StoreId(1);
const ROUND: Duration = Duration::from_secs(1000);
const PARTITIONS: u16 = 16;

fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A ring of stores 1 to 4. The first three are the primaries of every partition not in `changed`.
fn ring(counter: u64, changed: &[(u16, Slice<u16>)]) -> Ring {
    let members = (1..=4).map(|store| member(store, "default", 1)).collect();
    let mut slices = vec![Slice::at_rest(vec![0, 1, 2]); PARTITIONS.into()];
    changed.iter().for_each(|(partition, slice)| slices[*partition as usize] = slice.clone());
    Ring::of(epoch(counter), 3, members, &slices).expect("a ring")
}

struct Fixture {
    schedule: Schedule,
    ring: Ring,
    live: BTreeSet<StoreId>,
    lost: BTreeSet<StoreId>,
    marks: BTreeMap<Partition, Mark>,
}

impl Fixture {
    fn new(is_unclean: bool) -> Fixture {
        Fixture {
            schedule: Schedule::new(OWN, ROUND, is_unclean),
            ring: ring(1, &[]),
            live: BTreeSet::new(),
            lost: BTreeSet::new(),
            marks: BTreeMap::new(),
        }
    }

    fn look(&mut self, now: u64) -> Vec<(Partition, Mark)> {
        let look = Look { ring: &self.ring, live: &self.live, lost: &self.lost, marks: &self.marks };
        self.schedule.look(s(now), &look)
    }

    fn lives(&mut self, stores: &[u128]) {
        self.live = stores.iter().copied().map(StoreId).collect();
    }

    /// Completes every exchange that is due.
    fn compare_all(&mut self, now: u64) -> Vec<Due> {
        let mut compared = vec![];
        while let Some(due) = self.schedule.next(s(now), Cause::Round, &BTreeSet::new()) {
            self.schedule.done(s(now), &due, Ended::Whole);
            compared.push(due);
            assert!(compared.len() < 1000, "it does not end");
        }
        compared
    }

    /// A fixture in which all pairs have been compared.
    fn quiet() -> Fixture {
        let mut fixture = Fixture::new(false);
        fixture.lives(&[1, 2, 3, 4]);
        fixture.look(0);
        fixture.compare_all(0);
        fixture
    }
}

fn pairs(compared: &[Due]) -> BTreeSet<PairId> {
    compared.iter().map(|due| due.id).collect()
}

#[test]
fn each_pair_is_due_once_per_round_and_has_one_leader() {
    let mut fixture = Fixture::quiet();
    let (mut led, mut most) = (BTreeMap::<PairId, usize>::new(), 0);
    for now in (1..=1001).step_by(10) {
        fixture.look(now);
        let compared = fixture.compare_all(now);
        most = most.max(compared.len());
        assert!(compared.iter().all(|due| due.cause == Cause::Round));
        compared.iter().for_each(|due| *led.entry(due.id).or_default() += 1);
    }
    assert!(most < 8, "{most} at once");
    assert!(led.values().all(|times| *times == 1), "{led:?}");
    assert_eq!(led.len() as u16, PARTITIONS, "half of the pairs with two others");
    let standing = fixture.schedule.standing(s(1000));
    assert_eq!((standing.led, standing.compared, standing.urgent), (16, 16, BTreeMap::new()));
}

#[test]
fn first_rounds_are_spread() {
    let mut fixture = Fixture::new(false);
    fixture.look(0);
    fixture.lives(&[2, 3, 4]);
    let rounds: BTreeSet<Duration> = (1..=1000).filter_map(|now| fixture.schedule.wakes_at(s(now))).collect();
    assert!(rounds.len() > 10, "{rounds:?}");
}

#[test]
fn after_a_start_everything_is_compared() {
    let mut unclean = Fixture::new(true);
    unclean.look(0);
    assert_eq!(unclean.compare_all(0), [], "nobody is there");
    unclean.lives(&[2]);
    unclean.look(1);
    let compared = unclean.compare_all(1);
    assert_eq!(compared.len() as u16, PARTITIONS);
    assert!(compared.iter().all(|due| due.id.1 == StoreId(2) && due.cause == Cause::Started));
    unclean.lives(&[2, 3]);
    unclean.look(2);
    assert_eq!(unclean.compare_all(2).len() as u16, PARTITIONS);

    let mut clean = Fixture::new(false);
    clean.lives(&[2, 3]);
    clean.look(0);
    // This includes pairs led by peers, which may have missed the restart.
    let compared = clean.compare_all(0);
    assert_eq!(compared.len() as u16, 2 * PARTITIONS);
    assert!(compared.iter().all(|due| due.cause == Cause::Returned));
}

#[test]
fn the_leader_compares_with_a_returning_peer() {
    let mut fixture = Fixture::quiet();
    fixture.lives(&[1, 3, 4]);
    fixture.look(1);
    assert_eq!(fixture.compare_all(1), []);
    fixture.lives(&[1, 2, 3, 4]);
    fixture.look(2);
    let compared = fixture.compare_all(2);
    assert_eq!(compared.len() as u16, PARTITIONS / 2);
    assert!(compared.iter().all(|due| due.id.1 == StoreId(2) && due.cause == Cause::Returned));
}

#[test]
fn a_mark_is_cleared_after_comparing_with_all_peers() {
    let mut fixture = Fixture::quiet();
    fixture.lives(&[1, 2]);
    fixture.marks.insert(Partition(5), 1);
    assert_eq!(fixture.look(1), []);
    let compared = fixture.compare_all(1);
    assert_eq!(pairs(&compared), BTreeSet::from([(Partition(5), StoreId(2))]));
    assert_eq!(fixture.look(2), [], "one is missing");
    fixture.lives(&[1, 2, 3]);
    fixture.look(3);
    let due = fixture.schedule.next(s(3), Cause::Marked, &BTreeSet::new()).expect("also in quiet hours");
    assert_eq!((due.id, due.cause, due.mark), ((Partition(5), StoreId(3)), Cause::Marked, Some(1)));
    // The partition is marked again during the exchange.
    fixture.marks.insert(Partition(5), 2);
    fixture.look(4);
    fixture.schedule.done(s(4), &due, Ended::Whole);
    assert_eq!(fixture.look(5), [], "what was compared before the mark proves nothing");
    assert_eq!(fixture.compare_all(5).iter().filter(|due| due.id.0 == Partition(5)).count(), 2);
    assert_eq!(fixture.look(6), [(Partition(5), 2)]);
    fixture.marks.clear();
    assert_eq!(fixture.look(7), []);
}

#[test]
fn marks_ignore_lost_peers_and_unowned_partitions() {
    let mut fixture = Fixture::quiet();
    fixture.ring = ring(2, &[(1, Slice { since: epoch(2), ..Slice::at_rest(vec![1, 2, 3]) })]);
    fixture.lives(&[1, 2]);
    fixture.lost.insert(StoreId(3));
    fixture.marks.extend([(Partition(1), 1), (Partition(2), 2)]);
    assert_eq!(fixture.look(1), [(Partition(1), 1)]);
    fixture.compare_all(1);
    assert_eq!(fixture.look(2), [(Partition(1), 1), (Partition(2), 2)]);
}

#[test]
fn a_partial_exchange_clears_no_mark_and_is_repeated() {
    let mut fixture = Fixture::quiet();
    fixture.lives(&[1, 2, 3]);
    fixture.marks.insert(Partition(5), 1);
    fixture.look(1);
    for _ in 0..2 {
        let due = fixture.schedule.next(s(1), Cause::Round, &BTreeSet::new()).expect("two are to be compared");
        fixture.schedule.done(s(1), &due, Ended::Skipping);
    }
    assert_eq!((fixture.look(1), fixture.schedule.next(s(1), Cause::Round, &BTreeSet::new())), (vec![], None));
    assert_eq!(fixture.schedule.wakes_at(s(1)), Some(Duration::from_millis(1500)));
    assert!(fixture.schedule.next(s(2), Cause::Round, &BTreeSet::new()).is_some());
}

#[test]
fn moving_partitions_are_compared_only_if_marked() {
    let pending =
        Slice { motion: Some(Motion::Pending(vec![0, 1, 3])), since: epoch(2), ..Slice::at_rest(vec![0, 1, 2]) };
    let mut fixture = Fixture::quiet();
    fixture.ring = ring(2, &[(4, pending.clone())]);
    fixture.look(1);
    fixture.schedule.ask(s(1), true);
    assert!(fixture.compare_all(1).iter().all(|due| due.id.0 != Partition(4)));
    fixture.marks.insert(Partition(4), 1);
    fixture.look(2);
    fixture.schedule.done(
        s(2),
        &Due { mark: None, ..fixture.schedule.next(s(2), Cause::Round, &BTreeSet::new()).unwrap() },
        Ended::Whole,
    );
    fixture.look(3);
    assert_eq!(pairs(&fixture.compare_all(3)).len(), 2);
    // Ownership changes, so the earlier comparisons no longer count.
    let switched =
        Slice { motion: Some(Motion::Switched(vec![0, 1, 2])), since: epoch(3), ..Slice::at_rest(vec![0, 1, 3]) };
    fixture.ring = ring(3, &[(4, switched)]);
    assert_eq!(fixture.look(4), []);
    assert_eq!(
        pairs(&fixture.compare_all(4)),
        BTreeSet::from([(Partition(4), StoreId(2)), (Partition(4), StoreId(4))])
    );
    assert_eq!(fixture.look(5), [(Partition(4), 1)]);
}

#[test]
fn an_exchange_from_before_an_ownership_change_is_ignored() {
    let mut fixture = Fixture::quiet();
    fixture.marks.insert(Partition(4), 1);
    fixture.look(1);
    let due = fixture.schedule.next(s(1), Cause::Round, &BTreeSet::new()).unwrap();
    fixture.ring = ring(2, &[(4, Slice { since: epoch(2), ..Slice::at_rest(vec![0, 1, 2]) })]);
    fixture.look(2);
    assert!(!fixture.schedule.stands(&due));
    fixture.schedule.done(s(2), &due, Ended::Whole);
    fixture.look(3);
    assert_eq!(pairs(&fixture.compare_all(3)).len(), 2);
}

#[test]
fn quiet_hours_hold_rounds_and_returns() {
    let mut fixture = Fixture::quiet();
    fixture.lives(&[1, 3]);
    fixture.look(1);
    fixture.lives(&[1, 2, 3]);
    fixture.look(2);
    let next = |fixture: &Fixture, now| fixture.schedule.next(s(now), Cause::Marked, &BTreeSet::new());
    assert_eq!(next(&fixture, 5000), None);
    fixture.schedule.ask(s(5000), false);
    let due = next(&fixture, 5000).expect("an operator asks");
    assert_eq!(due.cause, Cause::Asked);
    fixture.schedule.done(s(5000), &due, Ended::InPart);
    assert!(!fixture.schedule.is_asked(&due.id));
}

#[test]
fn the_others_share_the_load() {
    let mut fixture = Fixture::new(true);
    fixture.lives(&[2, 3]);
    fixture.look(0);
    let first = fixture.schedule.next(s(0), Cause::Round, &BTreeSet::new()).unwrap();
    let second = fixture.schedule.next(s(0), Cause::Round, &BTreeSet::from([first.id])).unwrap();
    assert_ne!(first.id.1, second.id.1);
}

#[test]
fn pauses_grow_and_end_when_the_other_returns() {
    let mut fixture = Fixture::quiet();
    fixture.marks.insert(Partition(0), 1);
    fixture.look(1);
    let due = fixture.schedule.next(s(1), Cause::Round, &BTreeSet::new()).unwrap();
    (0..20).for_each(|_| fixture.schedule.failed(s(1), due.id));
    let comes = |fixture: &Fixture, now| {
        fixture.schedule.next(s(now), Cause::Marked, &BTreeSet::new()).is_some_and(|next| next.id == due.id)
    };
    assert!(!comes(&fixture, 60) && comes(&fixture, 61));
    fixture.live.remove(&due.id.1);
    fixture.look(2);
    fixture.live.insert(due.id.1);
    fixture.look(3);
    assert!(comes(&fixture, 3));
}
