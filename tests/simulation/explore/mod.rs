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
//! before its reshardings, and one in twenty ends with [`undo`]. One in 41 is a [`bulk`] load.
//!
//! [`search`] runs fresh seeds in parallel. Any change to the nodes or the plans changes what a seed does in detail.

pub mod archive;
pub mod bulk;
pub mod census;
pub mod cluster_clients;
pub mod databases;
pub mod durability;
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

fn assert_pass(seeds: &[u64]) {
    let failed = Vec::from_iter(seeds.iter().filter(|seed| !run_seed(**seed).passes()));
    assert!(failed.is_empty(), "seeds {failed:?} fail");
}

#[test]
fn a_sample_passes() {
    assert_pass(&[9, 26, 33, 48, 70, 276, 424]);
}

const ONCE_FAILED: &[u64] = &[
    34,            // After snapshots of all nodes, one never got a session.
    46,            // A partition without a copy blocked every rebalance.
    106,           // Two damaged replicas of a shard were discarded, although the third was damaged too.
    256,           // An isolated node chose another primary than the majority did.
    355,           // Two nodes with cut journals waited for each other.
    361,           // With local quorums, a node that was cut off kept its subscribers.
    382,           // A plan removed the last replica of a shard.
    503,           // A store was rebuilt from others that were damaged too.
    1002,          // A bad block among the hints blocked a rebuild.
    2014,          // Two damaged nodes passed the only vote back and forth.
    3570,          // An empty store replaced a snapshot that had the only copy.
    5041,          // A recovery from an older log undid a `forget`, but the census still took the store for lost.
    1798854414741, // A learner never found out that it was rolled back.
    1798857106447, // A recovery chose a replica whose journal was then cut.
    1798857106497, // A repair waited for a lagging replica at every range.
    1798857106566, // An accepted loss named only some of the partitions that it cost.
    1798857106562, // Status did not mention the failed fsync of a damaged store.
    1798862089918, // A rebuild dropped a key with n=1 whose hint was unreadable.
    1798862089970, // After a restart, status no longer knew that the only copy of a partition was damaged.
    1798865673585, // An unreadable vote cost the last replica of a shard.
    1798866424606, // After snapshots, the longest log was damaged, and was dropped without a record.
    1798866424634, // After snapshots, a node kept waiting for a leader that had forgotten its term.
    1798866990531, // Status listed no step before a removed node had handed off its keys.
    1798868112075, // A bad block beside the transfer checkpoints kept the last store from opening.
    1798873107077, // After a snapshot, a leader resumed a term that it had forgotten.
    1798873107242, // After snapshots, a replica truncated a committed change of membership.
    1798873107566, // A cut journal erased a voter that a change of membership needed.
    1798875475369, // An old copy was replaced, although the other replica had lost the same writes.
    1798885640230, // A node with a full disk and one bad link coordinated writes.
    1798885640395, // A slow coordination leader did not resign, because it could not reach one voter.
    1798885640434, // Local quorums kept relying on the zone's only replica, behind a flapping link.
    1798887500230, // The coordination leader resigned, although the other voters could elect no successor.
    5396665315750, // An old copy without partitions was replaced, although its hints were the only copies.
    5396665375870, // Local quorums kept relying on the zone's only replica, whose disk was full.
    5396665316056, // Every update was first sent to a primary with a full disk, and timed out.
    1798890774883, // A leader that no voter could connect to prevented elections by renewing its read lease.
    1798900543986, // A repaired page over a bad block could be read but not copied, so a rebalance never ended.
    1798903497514, // A shard lost all its stores during a move to fewer ones, and found no founder.
    1798911598543, // A transfer overlooked the whole copy on a store with an accepted loss in another partition.
    1798920278332, // With a short grace period, an update waited for a slow zone until it timed out.
    1799084881334, // Status named `forget`, which overlooked the new voter of a moving shard and was refused.
    1799094862324, // The Rust client kept using an overloaded node that no peer could mark as slow.
    1799093924716, // The harness did not observe a replica during its shutdown.
    1799094862363, // The simulated operator took a snapshot of an empty store, which the real command refuses.
    1799101463354, // The checker expected a delete to outlast the only copy that a forced removal had left.
    10084,         // A retained claim was fenced after a one-way link had sent commands to the next primary.
    1799153176339, // An outdated bad-link mark kept a coordination leader that a healthy voter could not reach.
    1799153176435, // The only voter returned to a snapshot from before the change of voters, and status named no step.
    30046,         // A zone missed its own updates, because a primary that could not reach it ordered them.
    1799157801643, // The harness counted a forgotten store that had returned from a snapshot as a healthy node.
    1799392103172, // A fast monotonic clock took a hybrid clock ahead of the wall clocks, so an older write won.
    10352,         // A node that had just started moved a key without a lock, as if its peers were older.
    1799478599958, // The checker required a write whose last copy an undeclared snapshot took before its quarantine.
];

/// These failed with `KV_SIM_RESHARD`, and always reshard.
const FAILED_WITH_RESHARDING: &[u64] = &[
    1799170015027, // A shard stayed sealed after the only voter had returned to a snapshot from before the seal.
    1799170015031, // The harness counted a new shard as a copy before its swap.
    1799170015067, // Likewise, and it took the loss of that shard for the loss of the one that served.
    1799172877228, // The checker left too little time after links that had flapped were trusted again.
    1799174808489, // The checker required a delete that was part of a reported abandoned history.
    1799174808676, // The checker expected a handover before a link that had flapped was trusted again.
    1799174808762, // The harness missed that a snapshot had brought back a shard from before its swap.
    1799174808789, // The harness read the only copy of a shard, which was damaged.
    1799426129241, // A node founded a new shard after its swap, and a recovery continued from that empty replica.
    1799427073709, // Likewise, after a forced recovery.
    1799427073753, // The harness did not expect a cut journal to erase a new shard.
];

/// The parts run in parallel, and in rotation in CI.
macro_rules! once_failed_tests {
    ($($name:ident),*) => {
        const PARTS: &[&str] = &[$(stringify!($name)),*];
        $(#[test]
        fn $name() {
            let part = PARTS.iter().position(|name| *name == stringify!($name)).unwrap();
            let seeds = super::ONCE_FAILED.iter().chain(super::FAILED_WITH_RESHARDING).copied();
            super::assert_pass(&Vec::from_iter(seeds.skip(part).step_by(PARTS.len())));
        })*
    };
}

mod the_seeds_that_once_failed_pass {
    once_failed_tests!(part_1, part_2, part_3, part_4, part_5, part_6, part_7, part_8);
}

#[test]
#[ignore = "run by `make explore`"]
fn one_seed() {
    kv_core::mutants::activate(crate::mutants::selected());
    let report = run_seed(number("KV_SIM_SEED").unwrap_or(0));
    search::print_counts(&report.counts);
    assert!(report.passes());
}
