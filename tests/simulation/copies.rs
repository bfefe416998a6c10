//! A machine started on a copy of a running node's drive must never rely on a lease, and must exit.

use std::time::Duration;

use kv_checkers::history::What;

use crate::plan::Plan;
use crate::run::run_checked;
use crate::workload::Character;

#[test]
fn a_copy_vouches_for_nothing_and_gives_up() {
    let mut plan = Plan::of(0);
    plan.set_faults(&[]);
    plan.habits.characters = &[Character::Strict];
    plan.habits.duration = Duration::from_secs(30);
    plan.habits.pause_max = Duration::from_millis(300);
    plan.copy = true;
    let report = run_checked(plan);
    let (history, ended) = report.copy.expect("there was a copy");
    let vouched = history.events().iter().find(|event| matches!(event.what, What::StrictCounted { .. }));
    assert_eq!(vouched.map(ToString::to_string), None);
    let minted = history.events().iter().find(|event| matches!(event.what, What::Minted { .. }));
    assert_eq!(minted.map(ToString::to_string), None, "a strict write is not even begun");
    let ended = ended.expect("it gives up");
    assert!(ended.contains("Give this node its own ID and data directory"), "{ended}");
}
