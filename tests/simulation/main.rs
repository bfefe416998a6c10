//! Deterministic cluster simulation. One seed drives complete nodes, a workload, a nemesis and an operator that changes
//! the ring. The resulting history is checked against [`kv_checkers::invariants`].
//!
//! `make explore` runs random plans, and `make sim` the fixed ones. A failure prints how to reproduce it. The tests
//! here run a few seeds, and check that runs are deterministic and that mutants are caught.

#[cfg(not(tokio_unstable))]
compile_error!(
    "the simulation needs `--cfg tokio_unstable`: without it a panicking actor is silent and select! is random"
);

#[path = "../../src/bin/kv-server/allocator.rs"]
mod allocator;
mod alone;
mod availability;
mod change_log;
mod cluster;
mod collection_workload;
mod copies;
mod damage;
mod expiring;
mod explore;
mod home;
mod hosts;
mod impaired;
mod judge;
mod logging;
mod machine;
mod many_nodes;
mod merge_workload;
mod mutants;
mod nemesis;
mod nookeeper;
mod operator;
mod plan;
mod programs;
mod recorder;
mod redis_clients;
mod redis_workload;
mod restorer;
mod routing;
mod run;
mod seeds;
mod sessions;
mod shrink;
mod slow_links;
mod transaction_workload;
mod warden;
mod watched;
mod workload;
mod zones;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator;
