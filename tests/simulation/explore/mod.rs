//! Searches for bugs with runs in which the seed chooses everything: `make explore MINUTES=10`.
//!
//! 1. The seed selects a configuration, workloads and faults ([`plans`]). Some runs lose data on at most one store and
//!    must satisfy every invariant. The others are *destructive*: they damage any number of stores.
//! 2. The [`durability`] workload writes unique values. At each fault that destroys data, the [`census`] reads the
//!    disks and records which values have lost their last copy.
//! 3. When the faults have ended, an operator follows the steps that status names ([`recovery`]). The cluster must
//!    become healthy, and return every other acknowledged value.
//! 4. One run in three ends with [`lasting`] faults, under which a healthy majority must serve its clients.
//!
//! One run in 40 has [`cluster_clients`] in place of the other Redis workloads, another has [`databases`] and [`moves`]
//! between them, and a third [`tenants`]. One in ten adds [`large_values`], another [`indexes`] and [`panics`], and a
//! third [`shared_pages`]. A quarter of those kill a single node that does not fsync. Two runs in seven also have an
//! [`archive`], and three in eleven a [`resharding`]. One run in 44 returns the coordination service to a state from
//! before its reshardings, and one in twenty ends with [`undo`]. One in 41 is a [`bulk`] load. About one in ten
//! has an [`fsync`] interval.
//!
//! [`search`] runs fresh seeds in parallel. Any change to the nodes or the plans changes what a seed does in detail.

pub mod archive;
pub mod bulk;
pub mod census;
pub mod cluster_clients;
pub mod databases;
pub mod durability;
pub mod fsync;
pub mod indexes;
pub mod large_values;
pub mod lasting;
pub mod moves;
mod panics;
mod plans;
pub mod recovery;
pub mod resharding;
pub mod rewind;
mod search;
pub mod shared_pages;
mod tenants;
pub mod undo;
mod vectors;

use std::collections::BTreeMap;

use kv_core::bucket::BucketSettings;
use kv_test_support::numbers::number;

use crate::plan::Plan;
use crate::run::Report;
use crate::seeds::run_and_explain;

/// The part of a plan that only these runs have.
#[derive(Clone)]
pub struct Exploration {
    pub is_destructive: bool,
    pub snapshots: SnapshotUse,
    pub partitions: u32,
    pub replication: u8,
    /// The buckets of the durability workload.
    pub buckets: BTreeMap<String, BucketSettings>,
}

#[derive(Clone, Copy, Default)]
pub struct SnapshotUse {
    /// Whether the nodes restart after their snapshots were taken, so that peers can recognize those.
    pub precedes_restart: bool,
    /// Whether the operator declares each restored snapshot, as the manual demands.
    pub is_declared: bool,
}

fn replay(seed: u64) -> String {
    format!("KV_SIM_TRACE=1 make explore SEED={seed}")
}

fn run_seed(seed: u64) -> Report {
    println!("seed {seed}: {}", plans::describe(&Plan::explore(seed)));
    run_and_explain(|| Plan::explore(seed), &replay(seed), true)
}

fn assert_pass(seeds: impl IntoIterator<Item = u64>) {
    let failed = Vec::from_iter(seeds.into_iter().filter(|seed| !run_seed(*seed).passes()));
    assert!(failed.is_empty(), "seeds {failed:?} fail");
}

#[test]
fn a_sample_passes() {
    assert_pass([9, 26, 33, 48, 70, 276, 424]);
}

/// Any change alters what a seed does, so these stand for no particular bug. The parts run in parallel, and in rotation
/// in CI.
mod fixed_seeds_pass {
    macro_rules! parts {
        ($($name:ident: $seeds:expr,)*) => {
            $(#[test]
            fn $name() {
                super::assert_pass($seeds);
            })*
        };
    }

    parts! {
        part_1: 1000..1010,
        part_2: 1010..1020,
        part_3: 1020..1030,
        part_4: 1030..1040,
        part_5: 1040..1050,
        part_6: 1050..1060,
    }
}

#[test]
#[ignore = "run by `make explore`"]
fn one_seed() {
    kv_core::mutants::activate(crate::mutants::selected());
    let report = run_seed(number("KV_SIM_SEED").unwrap_or(0));
    search::print_counts(&report.counts);
    assert!(report.passes());
}
