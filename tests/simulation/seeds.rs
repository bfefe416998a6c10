//! Seeds that must pass, and that a seed fixes everything.
//!
//! `KV_SIM_SEEDS` says how many, and `KV_SIM_SEED` from which on, or which one alone; `KV_SIM_TRACE=1` prints their histories. Of the first
//! one that fails the least is sought that still does ([`crate::shrink`]), and `KV_SIM_ONLY` runs that alone.
//! `KV_SIM_SHRINK=0` skips that search.

use std::time::Duration;

use crate::numbers::number;
use crate::run::{Plan, Report, run};
use crate::shrink::{Part, smallest};

/// Seeds in the short form.
const FEW: u64 = 2;
/// With ring changes a run takes many times as long. Seed 0 once had a write forwarded to two nodes.
const FEW_MOVING: u64 = 1;

/// Clients that count are quick to judge.
const FEW_COUNTING: u64 = 2;

/// So are those who write plainly.
const FEW_PLAIN: u64 = 2;

/// With a short grace and many keys a run takes a few times as long.
const FEW_REAPING: u64 = 1;

/// Ring changes and a short grace together.
const FEW_OF_ALL: u64 = 1;

/// Shorter ones.
const FEW_RESTORING: u64 = 1;

/// Handshakes take long without optimisation.
const FEW_LOCKED: u64 = 1;

/// A run has thousands of operations.
const FEW_REDIS: u64 = 1;

fn replay(seed: u64, test: &str) -> String {
    format!(
        "KV_SIM_SEED={seed} KV_SIM_TRACE=1 cargo test --profile simulation --features mutants --test simulation -- seeds::{test} --exact --nocapture"
    )
}

#[test]
fn seeds_pass() {
    pass(Plan::of, FEW, "seeds_pass");
}

/// Owners come and go while clients work and the nemesis strikes.
#[test]
fn seeds_pass_while_the_ring_changes() {
    pass(Plan::moving, FEW_MOVING, "seeds_pass_while_the_ring_changes");
}

/// Every mechanism against every fault.
#[test]
fn seeds_pass_with_everything_at_once() {
    pass(Plan::all, FEW_OF_ALL, "seeds_pass_with_everything_at_once");
}

/// No two who count are told the same sum, whichever nodes take themselves for the first.
#[test]
fn seeds_pass_while_clients_count() {
    pass(Plan::counting, FEW_COUNTING, "seeds_pass_while_clients_count");
}

/// Transactions and scripts are done once and whole or not at all, and no two have a lock.
#[test]
fn seeds_pass_while_clients_send_programs() {
    pass(Plan::programs, FEW_COUNTING, "seeds_pass_while_clients_send_programs");
}

/// Strict Redis commands are linearizable under every fault.
#[test]
fn seeds_pass_with_redis_strict() {
    pass(Plan::redis_strict, FEW_REDIS, "seeds_pass_with_redis_strict");
}

/// With default quorums, Redis commands are linearizable and never fail while nodes restart gracefully.
#[test]
fn seeds_pass_with_redis_healthy() {
    pass(Plan::redis_healthy, FEW_REDIS, "seeds_pass_with_redis_healthy");
}

/// Of plain writes the last one is read, whoever took them.
#[test]
fn seeds_pass_while_clients_write_plainly() {
    pass(Plan::plain, FEW_PLAIN, "seeds_pass_while_clients_write_plainly");
}

/// What is deleted is forgotten while faults last longer than the grace.
#[test]
fn seeds_pass_while_deletes_are_reaped() {
    pass(Plan::reaping, FEW_REAPING, "seeds_pass_while_deletes_are_reaped");
}

/// Old copies of everything are merged again and again, as long as deletes are remembered.
#[test]
fn seeds_pass_while_backups_are_restored() {
    pass(Plan::restoring, FEW_RESTORING, "seeds_pass_while_backups_are_restored");
}

/// All links are encrypted, certificates end, and users are removed while they work.
#[test]
fn seeds_pass_behind_locked_doors() {
    pass(Plan::locked, FEW_LOCKED, "seeds_pass_behind_locked_doors");
}

/// A node that is no voter came back on an old copy of its disk. The leader did not call it any more, and as it asked nobody else it was not told why.
#[test]
fn whoever_is_on_an_old_copy_is_told() {
    let report = run(Plan::all(154));
    assert!(report.passes(), "{}", report.failure());
}

fn pass(plan: fn(u64) -> Plan, few: u64, test: &str) {
    // `RUST_LOG=kv=debug` shows the nodes' logs in the order of events.
    let _ =
        env_logger::builder().filter_level(log::LevelFilter::Off).parse_default_env().format_timestamp(None).try_init();
    let first = number("KV_SIM_SEED");
    let count = number("KV_SIM_SEEDS").unwrap_or(if first.is_some() { 1 } else { few });
    let first = first.unwrap_or(0);
    let seeds = first..first + count;
    let (mut failed, mut operations) = (vec![], 0);
    for seed in seeds.clone() {
        let plan = || Plan { part: Part::wanted(), ..plan(seed) };
        let report = run(plan());
        operations += report.history.events().len();
        if std::env::var_os("KV_SIM_TRACE").is_some() {
            report.history.events().iter().for_each(|event| println!("{event}"));
        }
        if !report.passes() {
            println!("seed {seed} FAILS\n{}\nagain: {}", report.failure(), replay(seed, test));
            let shrinks = failed.is_empty() && number("KV_SIM_SHRINK") != Some(0);
            let smallest = if shrinks { smallest(plan, &report) } else { None };
            if let Some((part, report)) = smallest {
                println!("this is enough:\n{}\nagain: KV_SIM_ONLY=\"{part}\" {}", report.failure(), replay(seed, test));
            }
            failed.push(seed);
        }
    }
    println!("{} seeds, {operations} events, failed: {failed:?}", seeds.end - seeds.start);
    assert!(failed.is_empty(), "seeds {failed:?} fail");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let trace = |report: Report| report.history.events().iter().map(ToString::to_string).collect::<Vec<_>>();
    let plan = |seed| {
        let mut plan = Plan::of(seed);
        plan.habits.duration = Duration::from_secs(5);
        plan
    };
    let (once, again) = (trace(run(plan(3))), trace(run(plan(3))));
    let differing = once.iter().zip(&again).position(|(a, b)| a != b);
    assert_eq!(differing.map(|at| (&once[at], &again[at])), None);
    assert_eq!(once.len(), again.len());
    assert_ne!(once, trace(run(plan(4))), "another seed gives another trace");
}
