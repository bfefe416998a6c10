//! Runs each plan on a range of seeds, and checks that a seed determines a run.
//!
//! | variable | meaning |
//! |---|---|
//! | `KV_SIM_SEEDS` | how many seeds to run; one by default |
//! | `KV_SIM_SEED` | the first seed |
//! | `KV_SIM_TRACE=1` | print the histories |
//! | `KV_SIM_SHRINK=0` | do not [shrink](crate::shrink) the first failing run |
//! | `KV_SIM_ONLY` | replay only this part of a run, as printed after shrinking |

use std::panic::catch_unwind;
use std::time::Duration;

use kv_test_support::numbers::number;

use crate::run::{Plan, Report, run, run_checked};
use crate::shrink::{Part, smallest};

pub fn seeds(default_count: u64) -> std::ops::Range<u64> {
    let first = number("KV_SIM_SEED").unwrap_or(0);
    first..first + number("KV_SIM_SEEDS").unwrap_or(default_count)
}

pub fn replay(seed: u64, test: &str) -> String {
    format!(
        "KV_SIM_SEED={seed} KV_SIM_TRACE=1 cargo test --profile simulation --features mutants --test simulation -- {test} --exact --nocapture"
    )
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
    seeds_pass: Plan::of,
    /// Nodes join and leave under load and faults.
    seeds_pass_while_the_ring_changes: Plan::moving,
    /// The replication factor rises and falls. The seed selects the workload.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_while_the_replication_factor_changes: changing_replication,
    /// Every mechanism against every fault.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_with_everything_at_once: Plan::all,
    /// No two increments return the same value, even if several nodes act as the first primary.
    seeds_pass_while_clients_count: Plan::counting,
    /// Transactions and scripts are atomic and run at most once, and no two clients hold a lock.
    seeds_pass_while_clients_send_programs: Plan::programs,
    /// Strict Redis commands are linearizable under every fault.
    seeds_pass_with_redis_strict: Plan::redis_strict,
    /// With default quorums, Redis commands are linearizable and never fail while nodes restart gracefully.
    seeds_pass_with_redis_healthy: Plan::redis_healthy,
    /// Collections keep their elements and pages under every fault, waiters are woken, and messages stay in order.
    seeds_pass_with_collections: Plan::collections,
    /// Mergeable values follow their model under every fault, ring changes and reaping.
    seeds_pass_with_merging: Plan::merging,
    /// Local quorums keep their promise, and all other guarantees hold across zones.
    seeds_pass_in_zones: Plan::zones,
    /// One node is enough to read and write mergeable values.
    seeds_pass_with_merging_in_partitions: Plan::merging_in_partitions,
    /// A transactional bucket is strictly serializable under every fault and ring changes.
    seeds_pass_with_transactions: Plan::transactions,
    /// A transactional bucket is strictly serializable while its leader keeps changing.
    seeds_pass_with_transaction_failovers: Plan::transaction_failovers,
    /// Reads stay linearizable, and followers keep their promises, while leaders change under drifting clocks.
    seeds_pass_with_read_leases: |seed| Plan::leader_changes(seed, true),
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_without_read_leases: |seed| Plan::leader_changes(seed, false),
    /// Each hash slot of a sharded bucket is strictly serializable, and listings and backups have all of them.
    seeds_pass_with_shards: Plan::shards,
    /// One slow node or bad link delays the other nodes' clients only for seconds.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_with_an_impaired_node: Plan::impaired,
    /// Redis commands are linearizable and never fail while the nodes disagree about which should order a key.
    seeds_pass_with_cordons: Plan::cordons,
    /// A request that is sent again through a relay runs once.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_with_relays: Plan::relays,
    /// A follower returns no stale read from a leader that has been replaced.
    seeds_pass_with_deposed_leaders: Plan::deposed_leaders,
    /// A subscriber gets every message of a transactional bucket or is disconnected.
    seeds_pass_with_transaction_messages: Plan::transaction_messages,
    /// The last write without a context wins, whichever nodes coordinated the writes.
    seeds_pass_while_clients_write_plainly: Plan::plain,
    /// Requests that wait for a disk read keep their order, and no read brings back a replaced record.
    seeds_pass_with_slow_reads: Plan::slow_reads,
    /// A rebuild of a damaged store loses no write, however few replicas have it.
    seeds_pass_with_rebuilds: Plan::rebuilding,
    /// Tombstones are reaped while faults outlast the grace period.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_while_deletes_are_reaped: Plan::reaping,
    /// Values neither expire early nor return, although clocks are skewed and jump.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_while_values_expire: Plan::expiring,
    /// Backups are restored repeatedly within the grace period.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_while_backups_are_restored: Plan::restoring,
    /// All links use TLS, certificates expire, and active users are removed.
    #[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
    seeds_pass_with_tls_and_users: Plan::locked,
}

fn changing_replication(seed: u64) -> Plan {
    const PLANS: [fn(u64) -> Plan; 7] = [
        Plan::moving,
        Plan::all,
        Plan::counting,
        Plan::redis_strict,
        Plan::collections,
        Plan::merging,
        Plan::transactions,
    ];
    PLANS[seed as usize % PLANS.len()](seed).with_replication_changes()
}

/// On this seed a learner restarts on an old copy of its disk. The leader no longer contacts it, so it must ask a voter.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
fn a_learner_detects_that_its_disk_was_rolled_back() {
    run_checked(Plan::all(154));
}

/// On this seed a disk fails between a plain write and its repetition.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
fn a_write_that_cannot_be_repeated_has_an_unknown_outcome() {
    run_checked(Plan::plain(132));
}

/// On this seed a value whose fsync failed is on the disk after a restart, long after it was replaced.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
fn a_failed_disk_blocks_reaping() {
    run_checked(Plan::expiring(158));
}

/// On this seed a node begins to stop while it proposes under a retained claim.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimization: `make sim`")]
fn a_handover_does_not_fence_a_running_round() {
    run_checked(Plan::redis_healthy(40));
}

fn pass(plan: fn(u64) -> Plan, test: &str) {
    // `RUST_LOG=kv=debug` shows the nodes' logs in the order of events.
    let _ =
        env_logger::builder().filter_level(log::LevelFilter::Off).parse_default_env().format_timestamp(None).try_init();
    let seeds = seeds(1);
    let (mut failed, mut operations) = (vec![], 0);
    for seed in seeds.clone() {
        let plan = || Plan { part: Part::wanted(), ..plan(seed) };
        let Ok(report) = catch_unwind(|| run(plan())) else {
            println!("seed {seed} PANICS\nagain: {}", replay(seed, test));
            failed.push(seed);
            continue;
        };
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
