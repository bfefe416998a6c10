//! The simulation: whole nodes, a workload, a nemesis, an operator who changes the ring, one seed; then the [`invariants`] judge the [`history`].
//!
//! `make sim SEEDS=200` runs many seeds; a failure prints its seed and how to run it again. The tests here run a few, show
//! that a seed fixes everything, and that each planted mutant is caught on its recorded seed.

mod history;
mod invariants;

#[path = "../nookeeper/alone.rs"]
mod alone;
mod availability;
mod cluster;
mod copies;
mod home;
mod judge;
#[allow(dead_code, reason = "shared with other test targets")]
#[path = "../support/linearizability.rs"]
mod linearizability;
#[path = "../nookeeper/lock.rs"]
mod lock;
mod machine;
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
mod run;
mod seeds;
mod sessions;
mod shrink;
#[path = "../support/simulated_net.rs"]
mod simulated_net;
mod warden;
mod watched;
mod workload;
