//! Step-by-step tests of a reap round.

use std::time::Duration;

use bytes::Bytes;

use crate::id::StoreId;
use crate::reap::{Block, ReapAnswer, ReapQuestion, Removal, Round, RoundStep, Standing, Stray, Vouched};
use crate::version::Clock;

const OWNERS: [StoreId; 2] = [StoreId(0), StoreId(1)];
const OTHER: StoreId = StoreId(2);
const GRACE: Duration = Duration::from_secs(100);
const LASTING: Duration = Duration::from_secs(10);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn round() -> Round {
    Round::new(OWNERS.to_vec(), vec![OTHER], &[], Duration::ZERO).expect("nobody is absent")
}

/// The response of a healthy store that has run for `ran` seconds.
fn well(ran: u64) -> Vouched {
    Vouched { life: 1, ran: secs(ran), taken: 0, lasting: LASTING, grace: GRACE, stray: None }
}

fn look(round: &mut Round, now: u64, how: impl Fn(StoreId) -> Vouched) -> Result<(), Block> {
    for store in [OWNERS[0], OWNERS[1], OTHER] {
        round.answered(store, ReapAnswer::Looked(how(store)), secs(now))?;
    }
    Ok(())
}

fn candidates(count: u8) -> Vec<Removal> {
    let candidate = |i| Removal { stored: Bytes::copy_from_slice(&[0, 0, i]), clock: Clock(i.into()), prunes: i > 1 };
    (0..count).map(candidate).collect()
}

/// A round that has passed both checks and awaits candidates.
fn cleared() -> Round {
    let mut round = round();
    look(&mut round, 0, |_| well(5)).unwrap();
    round.rested(LASTING);
    look(&mut round, 10, |_| well(15)).unwrap();
    assert_eq!(round.next(), RoundStep::Fill);
    round
}

#[test]
fn all_members_are_checked_twice_before_the_primaries() {
    let mut round = round();
    let everybody = vec![OWNERS[0], OWNERS[1], OTHER];
    assert_eq!(round.next(), RoundStep::Ask(everybody.clone(), ReapQuestion::Look));
    round.answered(OWNERS[1], ReapAnswer::Looked(well(0)), secs(0)).unwrap();
    assert_eq!(
        round.next(),
        RoundStep::Ask(vec![OWNERS[0], OTHER], ReapQuestion::Look),
        "who has answered is not asked again"
    );
    look(&mut round, 1, |_| well(0)).unwrap();
    assert_eq!(round.next(), RoundStep::Rest(secs(11)));
    round.rested(secs(10));
    assert_eq!(round.next(), RoundStep::Rest(secs(11)));
    round.rested(secs(11));
    assert_eq!(round.next(), RoundStep::Ask(everybody, ReapQuestion::Look));
    look(&mut round, 11, |_| well(10)).unwrap();
    round.fill(candidates(3));
    let keys = candidates(3).into_iter().map(|key| (key.stored, key.clock)).collect();
    assert_eq!(round.next(), RoundStep::Ask(OWNERS.to_vec(), ReapQuestion::Held(keys)));
    // One primary has had the first key too briefly. One primary lacks the last key, which is to be pruned.
    let held = |held: [Standing; 3]| ReapAnswer::Held(held.to_vec());
    let enough = Standing::Held(GRACE + secs(12));
    round.answered(OWNERS[0], held([enough, enough, enough]), secs(12)).unwrap();
    round
        .answered(OWNERS[1], held([Standing::Held(GRACE + secs(11)), Standing::Nothing, Standing::Nothing]), secs(12))
        .unwrap();
    let removal = Removal { stored: Bytes::from_static(&[0, 0, 1]), clock: Clock(1), prunes: false };
    assert_eq!(round.next(), RoundStep::Ask(OWNERS.to_vec(), ReapQuestion::Remove(vec![removal])));
    OWNERS.iter().for_each(|owner| round.answered(*owner, ReapAnswer::Removed(vec![true]), secs(13)).unwrap());
    assert_eq!(round.next(), RoundStep::Fill);
    round.fill(vec![]);
    assert_eq!(round.next(), RoundStep::Done);
}

#[test]
fn an_absent_store_or_stray_data_blocks() {
    let absent = Round::new(OWNERS.to_vec(), vec![], &[OTHER], Duration::ZERO);
    assert_eq!(absent.err(), Some(Block::Absent(OTHER)));
    for stray in [Stray::Hint(OWNERS[0]), Stray::Copy, Stray::NeedsSync] {
        let held = |store| Vouched { stray: (store == OTHER).then_some(stray), ..well(0) };
        assert_eq!(look(&mut round(), 0, held), Err(Block::Holds(OTHER, stray)));
    }
}

#[test]
fn a_change_between_the_checks_blocks() {
    let again = |change: fn(Vouched) -> Vouched| {
        let mut round = round();
        look(&mut round, 0, |_| well(5)).unwrap();
        round.rested(LASTING);
        look(&mut round, 10, |store| if store == OTHER { change(well(15)) } else { well(15) })
    };
    assert_eq!(again(|same| same), Ok(()));
    assert_eq!(again(|one| Vouched { taken: 1, ..one }), Err(Block::Took(OTHER)));
    assert_eq!(again(|one| Vouched { life: 2, ..one }), Err(Block::Restarted(OTHER)));
    assert_eq!(again(|one| Vouched { stray: Some(Stray::Copy), ..one }), Err(Block::Holds(OTHER, Stray::Copy)));
}

#[test]
fn a_paused_store_extends_the_wait() {
    let mut round = round();
    look(&mut round, 0, |_| well(5)).unwrap();
    round.rested(LASTING);
    look(&mut round, 10, |store| well(if store == OTHER { 8 } else { 15 })).unwrap();
    assert_eq!(round.next(), RoundStep::Rest(secs(17)), "it has run for three seconds of ten");
    round.rested(secs(17));
    look(&mut round, 17, |_| well(22)).unwrap();
    assert_eq!(round.next(), RoundStep::Fill);
}

#[test]
fn one_version_at_all_owners_or_none() {
    let mut round = cleared();
    round.fill(candidates(1));
    round.answered(OWNERS[0], ReapAnswer::Held(vec![Standing::Held(secs(1000))]), secs(10)).unwrap();
    round.answered(OWNERS[1], ReapAnswer::Held(vec![Standing::Other]), secs(10)).unwrap();
    assert_eq!(round.next(), RoundStep::Fill, "nothing is removed");
    assert_eq!(round.differing().get(&OWNERS[1]), Some(&1));
}

#[test]
fn an_incomplete_response_is_no_agreement() {
    let mut round = cleared();
    round.fill(candidates(2));
    OWNERS.iter().for_each(|owner| {
        round.answered(*owner, ReapAnswer::Held(vec![Standing::Held(secs(1000))]), secs(10)).unwrap();
    });
    assert!(matches!(round.next(), RoundStep::Ask(_, ReapQuestion::Remove(removals)) if removals.len() == 1));
}
