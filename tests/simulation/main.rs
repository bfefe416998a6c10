//! Deterministic cluster simulation. One seed drives complete nodes, a workload, a nemesis and an operator that changes
//! the ring. The resulting history is checked against [`kv_checkers::invariants`].
//!
//! `make sim SEEDS=200` runs many seeds, and a failure prints its seed and how to reproduce it. The tests here run a
//! few seeds, and check that runs are deterministic and that mutants are caught.

#[path = "../../src/bin/kv-server/allocator.rs"]
mod allocator;
mod alone;
mod availability;
mod change_log;
mod cluster;
mod collection_workload;
mod copies;
mod expiring;
mod home;
mod hosts;
mod impaired;
mod judge;
mod machine;
mod many_nodes;
mod merge_workload;
mod mutants;
mod nemesis;
mod nookeeper;
mod operator;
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
