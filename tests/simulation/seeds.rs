//! Runs the plans whose conditions [`crate::explore`] does not create, and checks that a seed determines a run.
//!
//! | variable | meaning |
//! |---|---|
//! | `KV_SIM_SEEDS` | how many seeds to run; one by default |
//! | `KV_SIM_SEED` | the first seed |
//! | `KV_SIM_TRACE=1` | print the histories, and do not shrink |
//! | `KV_SIM_SHRINK=0` | do not [shrink](crate::shrink) the first failing run |
//! | `KV_SIM_ONLY` | replay only this part of a run, as printed after shrinking |

use std::time::Duration;

use kv_test_support::numbers::number;

use crate::logging;
use crate::plan::Plan;
use crate::run::{Report, run};
use crate::shrink::{self, Part};

pub fn seeds(default_count: u64) -> std::ops::Range<u64> {
    let first = number("KV_SIM_SEED").unwrap_or(0);
    first..first + number("KV_SIM_SEEDS").unwrap_or(default_count)
}

pub fn replay(seed: u64, test: &str) -> String {
    format!("KV_SIM_SEED={seed} KV_SIM_TRACE=1 tests/simulate.sh --exact {test}")
}

/// Defines one test for each plan.
macro_rules! plans {
    ($($(#[$attribute:meta])* $test:ident: $plan:expr,)*) => {
        $($(#[$attribute])*
        #[test]
        fn $test() {
            pass($plan, concat!("seeds::", stringify!($test)));
        })*
    };
}

plans! {
    /// With default quorums, Redis commands are linearizable and never fail while nodes restart gracefully.
    seeds_pass_with_redis_healthy: Plan::redis_healthy,
    /// Local quorums keep their promise, and all other guarantees hold across zones.
    seeds_pass_in_zones: Plan::zones,
    /// One node is enough to read and write mergeable values.
    seeds_pass_with_merging_in_partitions: Plan::merging_in_partitions,
    /// Reads stay linearizable, and followers keep their promises, while leaders change under drifting clocks.
    seeds_pass_with_read_leases: Plan::leader_changes,
    /// One slow node or bad link delays the other nodes' clients only for seconds.
    #[ignore = "slow: `make sim`"]
    seeds_pass_with_an_impaired_node: Plan::impaired,
    /// Redis commands are linearizable and never fail while the nodes disagree about which should order a key.
    seeds_pass_with_cordons: Plan::cordons,
    /// A request that is sent again through a relay runs once.
    #[ignore = "slow: `make sim`"]
    seeds_pass_with_relays: Plan::relays,
    /// A follower returns no stale read from a leader that has been replaced.
    seeds_pass_with_deposed_leaders: Plan::deposed_leaders,
    /// A subscriber gets every message of a transactional bucket or is disconnected.
    seeds_pass_with_transaction_messages: Plan::transaction_messages,
    /// Once the clocks agree again, the later of two writes with disjoint quorums wins.
    seeds_pass_with_stepping_clocks: Plan::stepping_clocks,
    /// A database that is ordinary only by default refuses a write that a fallback would take.
    seeds_pass_with_a_strict_database: Plan::redis_strict_by_default,
    /// Redis commands stay linearizable while timestamps fall.
    seeds_pass_with_redis_and_stepping_clocks: Plan::redis_with_stepping_clocks,
    /// Values neither expire early nor return, although clocks are skewed and jump.
    #[ignore = "slow: `make sim`"]
    seeds_pass_while_values_expire: Plan::expiring,
    /// Backups are restored repeatedly within the grace period.
    #[ignore = "slow: `make sim`"]
    seeds_pass_while_backups_are_restored: Plan::restoring,
    /// All links use TLS, certificates expire, and active users are removed.
    #[ignore = "slow: `make sim`"]
    seeds_pass_with_tls_and_users: Plan::locked,
}

fn pass(plan: fn(u64) -> Plan, test: &str) {
    let mut failed = vec![];
    for seed in seeds(1) {
        if !run_and_explain(|| plan(seed), &replay(seed, test), failed.is_empty()).passes() {
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} fail");
}

/// Prints a failure with the command that replays it, and then does the same for its smallest part.
pub fn run_and_explain(plan: impl Fn() -> Plan, replay: &str, may_shrink: bool) -> Report {
    logging::init();
    let plan = || Plan { part: Part::wanted(), ..plan() };
    let report = run(plan());
    let is_traced = std::env::var_os("KV_SIM_TRACE").is_some();
    if is_traced {
        report.history.events().iter().for_each(|event| println!("{event}"));
    }
    if !report.passes() {
        println!("seed {} FAILS\n{}\nagain: {replay}", plan().seed, report.failure());
        let shrinks = may_shrink && !is_traced && number("KV_SIM_SHRINK") != Some(0);
        if shrinks && let Some((part, report)) = shrink::smallest(plan, &report, shrink::TIME_LIMIT) {
            println!("this is enough:\n{}\nagain: KV_SIM_ONLY=\"{part}\" {replay}", report.failure());
        }
    }
    report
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
