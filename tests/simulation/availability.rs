//! Without a majority of voters, sloppy requests succeed and strict ones are refused. One failed node causes no outage.

use std::collections::BTreeMap;
use std::time::Duration;

use kv_checkers::history::{Call, History, Micros, Outcome, Quorums, What};

use crate::nemesis::Kind;
use crate::plan::Plan;
use crate::run::run_checked;
use crate::workload::Character;

/// Until the nodes detect a failure, requests may fail and leases may still be valid.
const NOTICED: Micros = 4_000_000;

/// The majority is lost for long, and nothing else happens.
fn plan(seed: u64) -> Plan {
    let mut plan = Plan::of(seed);
    plan.nodes = 5;
    plan.set_faults(&[Kind::LoseMajority]);
    plan.temper.pause_max = Duration::from_millis(500);
    plan.temper.fault_min = Duration::from_secs(8);
    plan.temper.fault_max = Duration::from_secs(10);
    plan
}

/// Operations that were asked and answered without a majority.
fn without_majority(history: &History) -> Vec<(Quorums, Call, Outcome)> {
    let (mut lost, mut asked, mut answered) = (None, BTreeMap::new(), vec![]);
    for event in history.events() {
        match &event.what {
            What::MajorityLost => lost = Some(event.at),
            What::MajorityBack => {
                lost = None;
                asked.clear();
            }
            What::Invoked { operation, quorums, call, .. } if lost.is_some_and(|lost| event.at > lost + NOTICED) => {
                asked.insert(*operation, (*quorums, call.clone()));
            }
            What::Answered { operation, outcome } => {
                answered.extend(asked.remove(operation).map(|(quorums, call)| (quorums, call, outcome.clone())));
            }
            _ => {}
        }
    }
    answered
}

#[test]
fn sloppy_requests_need_no_majority() {
    let (mut sloppy, mut refused) = (0, 0);
    for seed in 0..2 {
        let report = run_checked(plan(seed));
        for (quorums, call, outcome) in without_majority(&report.history) {
            let served = matches!(outcome, Outcome::Read(_) | Outcome::Written);
            if quorums.pr > 0 || quorums.pw > 0 {
                assert!(!served, "seed {seed}: {call:?} with {quorums} was served without a lease");
                refused += 1;
            } else if quorums.r <= 2 && quorums.w <= 2 {
                assert!(served, "seed {seed}: {call:?} with {quorums}: {outcome:?}");
                sloppy += 1;
            }
        }
    }
    assert!(sloppy > 100 && refused > 10, "{sloppy} sloppy requests were served and {refused} strict ones refused");
}

/// The longest that a retrying client may go without a success.
const WAIT_MAX: Micros = 2_000_000;

/// One node at a time is killed, stalled or isolated, sometimes for longer than the session timeout.
fn in_turn(seed: u64) -> Plan {
    let mut plan = plan(seed);
    plan.temper.faults = vec![Kind::Kill, Kind::Stall, Kind::Lonely, Kind::Unled];
    plan.temper.rest = Some(Duration::from_secs(3));
    plan.temper.fault_min = Duration::from_secs(1);
    plan.habits.quorums = Some(Quorums { n: 3, r: 2, w: 2, pr: 0, pw: 0, sloppy: true, local: false });
    plan.habits.characters = &[Character::Context, Character::Blind, Character::Counter, Character::Counter];
    plan.habits.pause_max = Duration::from_millis(100);
    plan.habits.duration = Duration::from_secs(40);
    plan.habits.keys = 2;
    plan
}

/// The longest time from an attempt that failed to the next success with the same key, and which key that was.
fn longest_wait(history: &History) -> (Micros, String) {
    let (mut asked, mut since, mut longest) = (BTreeMap::new(), BTreeMap::new(), (0, String::new()));
    for event in history.events() {
        match &event.what {
            // Only the final check reads from all replicas, and it first restarts every node.
            What::Invoked { quorums, .. } if quorums.r == quorums.n => break,
            What::Invoked { operation, key, .. } => _ = asked.insert(*operation, (event.at, key.to_string())),
            What::Answered { operation, outcome } => {
                let Some((invoked, key)) = asked.remove(operation) else { continue };
                let failing_since = match outcome {
                    Outcome::Failed(_) | Outcome::Unknown(_) => Some(*since.entry(key.clone()).or_insert(invoked)),
                    _ => since.remove(&key),
                };
                if let Some(since) = failing_since {
                    longest = longest.max((event.at - since, format!("{key} since {since}")));
                }
            }
            _ => {}
        }
    }
    longest
}

#[test]
#[ignore = "slow: `make sim`"]
fn one_failure_at_a_time_is_soon_over_for_callers() {
    for seed in 0..3 {
        let report = run_checked(in_turn(seed));
        let (wait, key) = longest_wait(&report.history);
        assert!(wait <= WAIT_MAX, "seed {seed}: {key} failed for {wait} us");
    }
}
