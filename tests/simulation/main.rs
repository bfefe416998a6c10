//! Deterministic cluster simulation. One seed drives complete nodes, a workload, a nemesis and an operator that changes
//! the ring. The resulting [`history`] is checked against the [`invariants`].
//!
//! `make sim SEEDS=200` runs many seeds, and a failure prints its seed and how to reproduce it. The tests here run a
//! few seeds, and check that runs are deterministic and that mutants are caught.

mod history;
mod invariants;

#[path = "../../src/bin/kv-server/allocator.rs"]
mod allocator;
#[path = "../nookeeper/alone.rs"]
mod alone;
mod availability;
mod change_log;
mod cluster;
mod collection_workload;
mod copies;
mod expiring;
mod home;
mod judge;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/linearizability.rs"]
mod linearizability;
#[path = "../nookeeper/lock.rs"]
mod lock;
mod machine;
mod many_nodes;
mod merge_workload;
mod mutants;
mod nemesis;
#[path = "../support/numbers.rs"]
mod numbers;
mod operator;
mod programs;
mod recorder;
#[allow(dead_code, reason = "stories use more of it")]
#[path = "../support/resp.rs"]
mod redis;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/redis_model.rs"]
mod redis_model;
mod redis_workload;
mod restorer;
mod routing;
mod run;
mod seeds;
mod sessions;
mod shrink;
#[path = "../support/simulated_net.rs"]
mod simulated_net;
mod slow_links;
mod transaction_workload;
mod warden;
mod watched;
mod workload;
mod zones;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;
